//! Sources of evidence, and a tenant's rules for weighting and dropping evidence (docs/adr/0056).

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::catalog::TenantCatalog;
use crate::collections::CollectByInsert;
use crate::keys::SiteRowKey;
use crate::limits::EVIDENCE_DAYS_DEFAULT;
use crate::model::settings::DayRange;
use crate::profile::command::trust::Trust;
use crate::profile::records::dropped::Drops;
use crate::time::Day;

/// The weight of evidence that counts in full. Weights are in hundredths.
pub const FULL_WEIGHT: u8 = 100;

/// The callers that a piece of evidence came from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Source {
    /// Callers with an API key or a customer token.
    #[default]
    Known,
    /// The anonymous callers of a site.
    Site(SiteRowKey),
}

/// The facts about a decision's caller that determine how the decision counts for learning. Holds no IP address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Provenance {
    /// The caller's proof of identity.
    pub trust: Trust,
    /// True if the caller's IP address had exceeded its daily limit of visitors. The decision and its outcomes are then
    /// not used for learning.
    pub is_excess: bool,
}

impl Provenance {
    /// Returns true if the caller's outcome counts in an experiment. A visitor whom the site enrolled has passed the limit
    /// of an address, and may convert from any other.
    pub(crate) fn may_convert(self, enrolled_by: Source) -> bool {
        !self.is_excess || enrolled_by == self.source()
    }

    /// Returns the source that the decision's evidence is kept under.
    pub fn source(self) -> Source {
        match self.trust {
            Trust::Key | Trust::Token(_) => Source::Known,
            Trust::Anonymous(site) => Source::Site(site),
        }
    }
}

/// The settings of a tenant and its sites that concern evidence. Each shard holds a copy, because `apply` has no
/// catalog.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Rules {
    /// The number of days that are kept, today included.
    pub(crate) days: u32,
    pub(crate) dropped: Vec<DayRange>,
    /// The weight and the dropped days of each site.
    pub(crate) sites: BTreeMap<SiteRowKey, (u8, Vec<DayRange>)>,
    /// The next unused site key. An unlisted site with a lower key was deleted; any other is newer than these rules.
    pub(crate) next_site: SiteRowKey,
    /// The days whose conversions uplift leaves out, as reports do.
    pub(crate) dropped_reports: Drops,
}

impl Default for Rules {
    fn default() -> Self {
        Rules {
            days: EVIDENCE_DAYS_DEFAULT,
            dropped: Vec::new(),
            sites: BTreeMap::new(),
            next_site: SiteRowKey(0),
            dropped_reports: Drops::default(),
        }
    }
}

impl Rules {
    /// Returns the rules that `catalog` sets. O(sites).
    pub fn of(catalog: &TenantCatalog) -> Self {
        let sites = catalog.sites().iter().map(|site| {
            let weight = libm::round(site.body.evidence_weight * f64::from(FULL_WEIGHT)) as u8;
            (site.key, (weight, site.body.dropped_evidence.clone()))
        });
        Rules {
            days: catalog.settings().evidence_days,
            dropped: catalog.settings().dropped_evidence.clone(),
            sites: sites.collect_by_insert(),
            next_site: catalog.sites().next_key().unwrap_or(SiteRowKey(u32::MAX)),
            dropped_reports: Drops::of(catalog),
        }
    }

    /// Returns true if an admin has dropped the evidence of `source` on `day`.
    pub(crate) fn is_dropped(&self, source: Source, day: Day) -> bool {
        let of_site = match source {
            Source::Known => None,
            Source::Site(site) => self.sites.get(&site),
        };
        let mut ranges = self.dropped.iter().chain(of_site.into_iter().flat_map(|(_, dropped)| dropped));
        ranges.any(|range| (range.from..=range.to).contains(&day))
    }

    /// Returns the weight of evidence from `source`, in hundredths. Dropped days are not considered.
    pub(crate) fn weight(&self, source: Source) -> u8 {
        let Source::Site(site) = source else { return FULL_WEIGHT };
        let unlisted = if site < self.next_site { 0 } else { FULL_WEIGHT };
        self.sites.get(&site).map_or(unlisted, |(weight, _)| *weight)
    }

    /// Returns true if experiments count the customers that `source` enrolled on `day`.
    pub fn counts(&self, source: Source, day: Day) -> bool {
        self.weight(source) > 0 && !self.is_dropped(source, day)
    }
}
