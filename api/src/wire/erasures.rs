//! The list of erased customers: `GET /cluster/erasures` writes it, `proffer backup restore` reads it.

use proffer_cluster::client::erasure::ErasureList;
use proffer_engine::calendar::iso;
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::TenantId;
use proffer_engine::profile::apply::erasures::Erasure;
use proffer_engine::time::Timestamp;

/// The erasures of all tenants.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Erasures {
    /// The id of the secret key that hashed the customer ids. A cluster restored from a backup has the same key.
    pub key_id: String,
    /// The time at which the list was made. Later erasures are not included.
    pub listed_at: String,
    items: Vec<ErasedCustomer>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
struct ErasedCustomer {
    /// A keyed hash of the tenant and the customer id. Only the cluster and its backups have the key.
    digest: String,
    at: String,
    /// The customer's tenant.
    #[serde(default)]
    tenant: String,
    /// True if the erasure counts toward the quota `visitorErasures`.
    #[serde(default)]
    visitor: bool,
}

impl Erasures {
    pub(crate) fn new(list: &ErasureList, listed_at: Timestamp) -> Self {
        let items = list.erasures.iter().map(|erasure| ErasedCustomer {
            digest: format!("{:016x}", erasure.digest),
            at: iso(erasure.at),
            tenant: erasure.tenant.to_string(),
            visitor: erasure.is_visitor,
        });
        Erasures { key_id: format!("{:016x}", list.key_id), listed_at: iso(listed_at), items: items.collect() }
    }

    /// Adds the erasures of an earlier list.
    pub fn include(&mut self, earlier: Erasures) {
        self.items.extend(earlier.items);
        self.items.sort_dyn_by(Ord::cmp);
        self.items.dedup();
    }

    /// Converts the list to the cluster's form; `None` if a hash or a time is malformed.
    pub fn parse(&self) -> Option<ErasureList> {
        let erasures = self.items.iter().map(|item| {
            let at = Timestamp(item.at.parse::<jiff::Timestamp>().ok()?.as_millisecond());
            Some(Erasure {
                digest: u64::from_str_radix(&item.digest, 16).ok()?,
                at,
                tenant: TenantId::new(&item.tenant),
                is_visitor: item.visitor,
            })
        });
        Some(ErasureList {
            key_id: u64::from_str_radix(&self.key_id, 16).ok()?,
            erasures: erasures.collect::<Option<_>>()?,
        })
    }
}
