//! The days that admins have dropped from a tenant's reports and experiments (docs/adr/0079).
//!
//! The stored rows stay as they are, and a report skips them. So removing a range brings its sums back.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::catalog::TenantCatalog;
use crate::keys::SiteRowKey;
use crate::model::settings::DroppedDays;
use crate::profile::records::Origin;

/// The `droppedReports` of a tenant's settings and of its sites.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Drops {
    of_tenant: Vec<DroppedDays>,
    of_sites: BTreeMap<SiteRowKey, Vec<DroppedDays>>,
}

impl Drops {
    /// Returns the drops that `catalog` sets. O(sites + ranges).
    pub fn of(catalog: &TenantCatalog) -> Self {
        let mut of_sites = BTreeMap::new();
        for site in catalog.sites().iter().filter(|site| !site.body.dropped_reports.is_empty()) {
            // A site that was deleted and has returned has rows under its earlier keys too.
            for key in catalog.sites().keys_of(&site.id) {
                of_sites.insert(key, site.body.dropped_reports.clone());
            }
        }

        Drops { of_tenant: catalog.settings().dropped_reports.clone(), of_sites }
    }

    /// Returns true if reports leave out the sums of `origin`. O(ranges of the tenant and of one site).
    pub(crate) fn covers(&self, Origin { source, day }: Origin) -> bool {
        let of_site = source.site().and_then(|site| self.of_sites.get(&site));
        let mut ranges = self.of_tenant.iter().chain(of_site.into_iter().flatten());
        ranges.any(|days| (days.from..=days.to).contains(&day) && days.source.is_none_or(|kind| kind == source.kind()))
    }
}
