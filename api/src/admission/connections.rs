//! Tracks open connections and decides whether to accept another. The accept loop checks here, so that one client cannot use up the connections that
//! others need.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use proffer_cluster::types::metrics::Counter;

use crate::admission::rates::{MACHINE_BITS, network};
use crate::limits::CONNECTIONS_OF_ONE;

/// The node's connection limit, shared fairly between clients.
///
/// One client may hold [`CONNECTIONS_OF_ONE`] times as many connections as are still free. A lone proxy thus gets
/// most connections, and some remain for others (Choudhury and Hahne, "Dynamic queue length thresholds", 1998).
#[derive(Debug, Default)]
pub struct Connections {
    limit: usize,
    open: Mutex<Open>,
    /// Number of connections refused because the node or the client was at its connection limit.
    pub refused: Counter,
}

#[derive(Debug, Default)]
struct Open {
    all: usize,
    by_network: HashMap<u128, usize>,
}

/// A permit for one open connection. Dropping it frees the connection's slot.
#[derive(Debug)]
pub struct Connected {
    to: Arc<Connections>,
    network: u128,
}

impl Connections {
    /// Creates a tracker that allows `limit` connections at a time.
    pub fn new(limit: usize) -> Self {
        Connections { limit, ..Connections::default() }
    }

    /// Admits a connection from `address`. Returns `None` if that client or the node is at its limit. O(1).
    pub fn take(self: &Arc<Self>, address: IpAddr) -> Option<Connected> {
        let network = network(address, MACHINE_BITS);
        let mut open = self.open();
        let free = self.limit.saturating_sub(open.all);
        let of_one = open.by_network.get(&network).copied().unwrap_or_default();
        if of_one >= free.saturating_mul(CONNECTIONS_OF_ONE) {
            self.refused.add(1);
            return None;
        }
        open.all += 1;
        open.by_network.insert(network, of_one + 1);
        Some(Connected { to: Arc::clone(self), network })
    }

    /// Returns the maximum number of open connections.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the number of open connections.
    pub fn count(&self) -> usize {
        self.open().all
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        // Nothing in here panics half-way.
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Connected {
    fn drop(&mut self) {
        let mut open = self.to.open();
        open.all -= 1;
        if let Some(of_one) = open.by_network.get_mut(&self.network) {
            *of_one -= 1;
            if *of_one == 0 {
                open.by_network.remove(&self.network);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_takes_what_it_gets_leaves_places_to_others_and_gives_its_own_back() {
        let connections = Arc::new(Connections::new(1_000));
        let take_all = |address: &str| -> Vec<Connected> {
            let address = address.parse().unwrap();
            std::iter::from_fn(|| connections.take(address)).collect()
        };
        let one = take_all("10.0.0.1");
        assert_eq!(one.len(), 900);
        let other = take_all("10.0.0.2");
        let third = take_all("2001:db8::1");
        assert_eq!((other.len(), third.len()), (90, 9));
        assert!(connections.take("2001:db8::2".parse().unwrap()).is_none(), "one machine's network");
        let last = connections.take("10.0.0.3".parse().unwrap());
        assert!(last.is_some());
        assert!(connections.take("10.0.0.4".parse().unwrap()).is_none(), "there are a thousand");
        assert_eq!((connections.count(), connections.refused.get()), (1_000, 5));
        drop((one, other, third, last));
        assert_eq!(connections.count(), 0);
        assert!(connections.open().by_network.is_empty());
        assert_eq!(take_all("10.0.0.2").len(), 900);
    }
}
