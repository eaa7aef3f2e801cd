//! Warnings about writes that are valid, but probably not what their author meant.

use crate::calendar::Calendar;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::write::probes::CustomerReads;
use crate::catalog::write::readers::inactive_schema_warning;
use crate::catalog::write::revocations::Kept;
use crate::model::Status;
use crate::model::site::{Site, SiteSlot};
use crate::time::Timestamp;
use crate::value::Value;

/// Maximum number of entities that the write of a site checks for hidden data.
const READERS_CHECKED_MAX: usize = 2_000;

/// Returns the warning about an entity that is a draft.
pub(crate) fn draft_warning(kind: EntityKind) -> String {
    let remedy = if kind == EntityKind::Flow { "publish it" } else { "set its status to active" };
    format!("a draft {} is NOT LIVE; {remedy} to use it in decisions", kind.noun())
}

impl TenantCatalog {
    /// Returns warnings about an entity that is valid but may not behave as intended, such as a draft that is not live.
    /// `sent` is the request body that was just written.
    pub fn warnings(&self, kind: EntityKind, id: &str, sent: &Value, now: Timestamp) -> Vec<String> {
        let found =
            for_kind!(kind, Body => Body::table(self).by_id(id).map(|row| (row.body.name(), row.body.status())));
        let Some((name, status)) = found else { return Vec::new() };
        let noun = kind.noun();

        let mut warnings = Vec::new();
        if status == Status::Draft && kind != EntityKind::Metric {
            warnings.push(draft_warning(kind));
        } else if kind == EntityKind::Collection
            && self.collections().by_id(id).is_some_and(|row| row.body.is_everything())
        {
            warnings.push(
                "a collection without tags and offers includes every offer; add tags or offers to narrow it".to_owned(),
            );
        }

        if let Some(offer) = self.offers().by_id(id).filter(|_| kind == EntityKind::Offer && status == Status::Active)
            && let Some(end) = &offer.body.schedule.end_date
            && Calendar::of(self.settings()).resolve_end(end) <= now
        {
            warnings.push(format!(
                "the offer {name:?} is active but NOT LIVE: its endDate {} has passed; \
                 extend the schedule, or archive the offer",
                end.0
            ));
        }

        if let Some(offer) = self.offers().by_id(id).filter(|_| kind == EntityKind::Offer)
            && let Some(fault) = self.custom_value_fault(&offer.body)
        {
            warnings.push(format!("the custom fields of the offer {name:?} do not match its category: {fault}"));
        }

        if let Some(creative) = self.creatives().by_id(id).filter(|_| kind == EntityKind::Creative)
            && let Some(active) = creative.body.inspect_markup().active
            && let Some(site) = self.site_refusing_active_html(&creative.body.channel_id.0)
        {
            warnings.push(format!(
                "the creative {name:?} is NOT SHOWN on the site {site:?}, because its HTML contains {active}; \
                 remove that, or set allowActiveHtml on the site"
            ));
        }

        if let Some(pool) = self.code_pools().by_id(id).filter(|_| kind == EntityKind::CodePool)
            && let Some(offer) = self.offers().key_of(&pool.body.offer_id.0)
            && !self.caps(offer).iter().any(|cap| cap.count_on.is_redemption())
        {
            warnings.push(format!(
                "the codes of {name:?} can be redeemed WITHOUT LIMIT; \
                 to limit them, give their offer a cap with countOn redemption"
            ));
        }

        if kind == EntityKind::Schema {
            warnings.extend(inactive_schema_warning(self, id));
        }
        warnings.extend(self.missing_code_warning(kind, id));
        warnings.extend(self.claimed_id_warning(kind, id, sent));

        let Some(sent) = sent.as_map() else { return warnings };
        for Kept { member, reason } in self.kept(kind, id, sent) {
            warnings.push(format!("{member} was not changed: the {noun} {name:?} {reason}"));
        }

        for (member, kind) in [("name", kind), ("category", EntityKind::Category)] {
            if let Some(name) = sent.get(member).and_then(Value::as_text)
                && let Some(similar) = self.other_spelling(kind, name)
            {
                let noun = kind.noun();
                warnings.push(format!(
                    "the {noun} {name:?} differs from the {noun} {similar:?} only in case or white space; \
                     if they are meant to be the same, keep only one"
                ));
            }
        }

        warnings
    }

    /// Returns a warning if a missing code stops an offer, or the offer of a pool or a creative.
    fn missing_code_warning(&self, kind: EntityKind, id: &str) -> Option<String> {
        let offer = if kind == EntityKind::Offer {
            self.offers().by_id(id)?
        } else if kind == EntityKind::CodePool {
            self.offers().by_id(&self.code_pools().by_id(id)?.body.offer_id.0)?
        } else if kind == EntityKind::Creative {
            let creative = &self.creatives().by_id(id)?.body;
            self.offers().by_id(&creative.offer_id.0).filter(|offer| self.lacks_code(offer.key, creative))?
        } else {
            return None;
        };

        let creative = self.creative_without_code(offer.key).filter(|_| offer.body.status == Status::Active)?;
        Some(format!(
            "the offer {:?} is NOT LIVE while it has no active code pool, because its creative {:?} shows a code; \
             activate a pool, or pause the creative",
            offer.body.name, creative.name
        ))
    }

    /// Returns a warning if a condition reads data that a site hides from claimed ids.
    fn claimed_id_warning(&self, kind: EntityKind, id: &str, sent: &Value) -> Option<String> {
        use EntityKind::{Flow, Guardrail, Policy, Rule};
        let trusting = self.sites().iter().filter(|site| site.body.trust_claimed_ids);
        if matches!(kind, Policy | Guardrail | Flow | Rule) {
            let sites: Vec<_> = trusting.map(|site| &site.body).collect();
            return self.hidden_read(&sites, kind, id, sent);
        }

        let site = self.sites().by_id(id).filter(|site| kind == EntityKind::Site && site.body.trust_claimed_ids)?;
        let policies = self.policies().iter().map(|row| (Policy, &row.id));
        let guardrails = self.guardrails().iter().map(|row| (Guardrail, &row.id));
        let flows = self.flows().iter().map(|row| (Flow, &row.id));
        let rules = self.rules().iter().map(|row| (Rule, &row.id));
        let mut readers = policies.chain(guardrails).chain(flows).chain(rules).take(READERS_CHECKED_MAX);
        readers.find_map(|(kind, id)| self.hidden_read(&[&site.body], kind, id, &Value::Null))
    }

    /// Describes the first data that an entity reads and one of `sites` hides.
    fn hidden_read(&self, sites: &[&Site], kind: EntityKind, id: &str, sent: &Value) -> Option<String> {
        if sites.is_empty() {
            return None;
        }

        let mut reads = CustomerReads::default();
        reads.add(self, kind, id, sent);
        let (site, [noun, name, remedy]) =
            sites.iter().find_map(|site| Some((&site.name, reads.hidden_by(self, site)?)))?;

        let reader = for_kind!(kind, Body => Body::table(self).by_id(id).map(|row| row.body.name()))?;
        let result = if kind == EntityKind::Flow { "lose some or all offers" } else { "lose offers" };
        Some(format!(
            "the {} {reader:?} reads the {noun} {name:?}, which the site {site:?} hides, \
             so ALL CLAIMED IDS can {result}; {remedy}, or use customer tokens",
            kind.noun()
        ))
    }

    /// Returns the name of a site that has a slot on `channel` and does not allow HTML that can run code.
    /// O(slots of all sites).
    fn site_refusing_active_html(&self, channel: &str) -> Option<&str> {
        let is_on_channel = |slot: &SiteSlot| {
            let activity = self.activities().by_id(&slot.activity_id.0);
            let placement = activity.and_then(|activity| self.placements().by_id(&activity.body.placement_id.0));
            placement.is_some_and(|placement| placement.body.channel_id.0 == channel)
        };
        let mut sites = self.sites().iter().map(|site| &site.body);
        sites
            .find(|site| !site.allow_active_html && site.slots.iter().any(is_on_channel))
            .map(|site| site.name.as_str())
    }

    /// Returns the name of an entity that differs from `name` only in case or white space. O(log entities).
    pub fn other_spelling(&self, kind: EntityKind, name: &str) -> Option<&str> {
        for_kind!(kind, Body => Body::table(self).other_spelling(name, Body::name))
    }

    /// Returns the status of an entity; `None` if it does not exist.
    pub fn status(&self, kind: EntityKind, id: &str) -> Option<Status> {
        for_kind!(kind, Body => Some(Body::table(self).by_id(id)?.body.status()))
    }
}
