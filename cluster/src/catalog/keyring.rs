//! Holders of API keys, by the MACs of their secrets.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::catalog::{Catalog, Role};
use proffer_engine::keys::TenantId;
use proffer_engine::time::Timestamp;
use subtle::ConstantTimeEq;

/// The holders of API keys, by MAC. One half of a MAC is the lookup key. The other is compared in constant time, so
/// that timing does not reveal how close a guess was.
#[derive(Debug, Default)]
pub(crate) struct Keyring(BTreeMap<[u8; 16], ([u8; 16], Arc<Identity>)>);

impl Keyring {
    /// Builds the keyring from the API keys of all tenants. O(keys).
    pub(crate) fn of(catalog: &Catalog) -> Self {
        let mut keys = Keyring::default();
        for (tenant, catalog) in catalog.tenants() {
            for key in catalog.api_keys() {
                for secret in key.secrets() {
                    let tenant = tenant.clone();
                    let id = Some(key.id.clone());
                    let name = key.name.clone();
                    let holder = Identity { tenant, key: id, name, roles: key.roles.clone(), until: secret.until };
                    keys.add(&secret.mac, Arc::new(holder));
                }
            }
        }
        keys
    }

    /// Registers `holder` as the identity of the secret with this MAC.
    pub(crate) fn add(&mut self, mac: &[u8; 32], holder: Arc<Identity>) {
        let [place, proof] = halves(mac);
        self.0.insert(place, (proof, holder));
    }

    /// Returns the identity that this MAC authenticates. O(log secrets).
    pub(crate) fn holder(&self, mac: &[u8; 32]) -> Option<&Arc<Identity>> {
        let [place, proof] = halves(mac);
        let (known, holder) = self.0.get(&place)?;
        bool::from(known.ct_eq(&proof)).then_some(holder)
    }
}

fn halves(mac: &[u8; 32]) -> [[u8; 16]; 2] {
    [std::array::from_fn(|index| mac[index]), std::array::from_fn(|index| mac[16 + index])]
}

/// An authenticated caller: the holder of an API key, or the subject of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The tenant that the caller belongs to.
    pub tenant: TenantId,
    /// The public id of the API key; `None` for a token.
    pub key: Option<String>,
    /// The caller's name.
    pub name: String,
    /// The caller's roles.
    pub roles: Vec<Role>,
    /// The expiry time of the caller's secret or token.
    pub until: Timestamp,
}

impl Identity {
    /// Returns the identity of a caller without credentials, such as a site's page.
    pub fn anonymous(tenant: TenantId) -> Self {
        Identity { tenant, key: None, name: String::new(), roles: Vec::new(), until: Timestamp::FOREVER }
    }

    /// Returns true if the caller has no role.
    pub fn is_anonymous(&self) -> bool {
        self.roles.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::TenantId;
    use proffer_engine::time::Timestamp;

    use super::*;

    #[test]
    fn every_bit_of_a_mac_counts() {
        let tenant = TenantId::new("t");
        let until = Timestamp::FOREVER;
        let holder = Identity { tenant, key: Some("k".to_owned()), name: "k".to_owned(), roles: Vec::new(), until };
        let mac = std::array::from_fn(|index| index as u8);
        let mut ring = Keyring::default();
        ring.add(&mac, Arc::new(holder));
        assert_eq!(ring.holder(&mac).map(|holder| holder.name.as_str()), Some("k"));
        for bit in 0..256 {
            let mut other = mac;
            other[bit / 8] ^= 1 << (bit % 8);
            assert!(ring.holder(&other).is_none(), "bit {bit}");
        }
    }
}
