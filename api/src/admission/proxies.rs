//! Finds the address of a visitor behind proxies (docs/adr/0051).

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
pub use ipnet::IpNet;

/// The header to which each proxy appends the address of its caller.
const FORWARDED_FOR: &str = "x-forwarded-for";

/// Parses a network such as `10.0.0.0/8`, or a single address.
///
/// # Errors
/// A message if the text is neither, or if the network covers the whole internet.
pub fn parse_network(text: &str) -> Result<IpNet, &'static str> {
    let network = text.trim().parse().or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
    match network {
        Ok(network) if network.prefix_len() == 0 => {
            Err("must not cover every address, because each visitor would count as a proxy; list only your proxies")
        }
        Ok(network) => Ok(network),
        Err(_) => Err("must be an IP address, or a network such as 10.0.0.0/8"),
    }
}

/// A sign of a misconfigured proxy. All visitors behind that proxy count as one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyFault {
    /// A private address that is not a trusted proxy sends `X-Forwarded-For`.
    Undeclared,
    /// A public address that is not a trusted proxy sends `X-Forwarded-For`. Any client can cause this fault.
    Foreign,
    /// A trusted proxy sends no visitor address in `X-Forwarded-For`.
    Silent,
}

impl ProxyFault {
    /// Returns a sentence that tells the operator how to set up the proxy at `peer`.
    pub fn advice(self, peer: IpAddr) -> String {
        let harm = "so all visitors behind it share the limits of one address";
        match self {
            ProxyFault::Undeclared | ProxyFault::Foreign => format!(
                "{peer} sends X-Forwarded-For but is not a trusted proxy, {harm}; if it is your proxy, start each \
                 node with --trusted-proxies {peer}, or with the proxy's network"
            ),
            ProxyFault::Silent => {
                format!(
                    "the trusted proxy {peer} sends no visitor address, {harm}; configure the proxy to append the \
                     address to X-Forwarded-For"
                )
            }
        }
    }
}

/// Returns the visitor's IP address for a call from `peer`. If a proxy is misconfigured, returns `peer` and the fault.
///
/// Each proxy appends its caller's address to `X-Forwarded-For`. The last entry that is not a trusted proxy is the
/// visitor. Earlier entries are ignored, because the visitor can forge them.
pub fn visitor_address(trusted: &[IpNet], peer: IpAddr, headers: &HeaderMap) -> (IpAddr, Option<ProxyFault>) {
    let peer = peer.to_canonical();
    let is_trusted = |address: &IpAddr| trusted.iter().any(|network| network.contains(address));
    if !is_trusted(&peer) {
        let fault = if is_private(peer) { ProxyFault::Undeclared } else { ProxyFault::Foreign };
        return (peer, headers.contains_key(FORWARDED_FOR).then_some(fault));
    }
    let lines = headers.get_all(FORWARDED_FOR).iter().rev();
    let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    let visitor = entries.map(parse_entry).find(|address| !address.as_ref().is_some_and(is_trusted)).flatten();
    visitor.map_or((peer, Some(ProxyFault::Silent)), |visitor| (visitor, None))
}

/// Parses one address of `X-Forwarded-For`, with or without a port.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let entry = str::from_utf8(entry).ok()?.trim();
    let address: Option<IpAddr> = entry.parse().ok().or_else(|| Some(entry.parse::<SocketAddr>().ok()?.ip()));
    address.map(|address| address.to_canonical())
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback() || address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(trusted: &[&str], peer: &str, lines: &[&str]) -> String {
        let trusted: Vec<_> = trusted.iter().map(|network| parse_network(network).unwrap()).collect();
        let mut headers = HeaderMap::new();
        lines.iter().for_each(|line| _ = headers.append(FORWARDED_FOR, line.parse().unwrap()));
        let (address, fault) = visitor_address(&trusted, peer.parse().unwrap(), &headers);
        fault.map_or(address.to_string(), |fault| format!("{address} {fault:?}"))
    }

    #[test]
    fn the_whole_internet_is_no_proxy() {
        assert!(parse_network("0.0.0.0/0").is_err() && parse_network("::/0").is_err());
    }

    #[test]
    fn the_visitor_is_the_last_entry_that_is_no_trusted_proxy() {
        let trusted = ["10.0.0.0/8", "192.0.2.1"];
        for lines in [&["198.51.100.1, 203.0.113.7, 192.0.2.1"][..], &["198.51.100.1", "203.0.113.7:4711", "10.1.1.1"]]
        {
            assert_eq!(found(&trusted, "::ffff:10.0.0.1", lines), "203.0.113.7");
        }
        assert_eq!(found(&trusted, "10.0.0.1", &["198.51.100.1, unknown"]), "10.0.0.1 Silent");
        assert_eq!(found(&trusted, "10.0.0.1", &[]), "10.0.0.1 Silent");
    }

    #[test]
    fn the_header_of_a_stranger_changes_nothing() {
        assert_eq!(found(&[], "203.0.113.7", &["198.51.100.1"]), "203.0.113.7 Foreign");
        assert_eq!(found(&["10.0.0.0/8"], "192.168.0.1", &["198.51.100.1"]), "192.168.0.1 Undeclared");
    }

    #[test]
    fn a_private_proxy_that_nobody_declared_is_one_address() {
        assert_eq!(found(&[], "10.0.0.1", &["198.51.100.1"]), "10.0.0.1 Undeclared");
        assert_eq!(found(&[], "10.0.0.1", &[]), "10.0.0.1");
    }
}
