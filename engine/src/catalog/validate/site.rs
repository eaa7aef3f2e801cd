//! Validates sites.

use std::collections::BTreeSet;

use crate::catalog::Catalog;
use crate::catalog::command::Op;
use crate::catalog::entity::{Authored, Context, Deletion, FORCE_REMEDY, Findings, entity_ref_of, resolve};
use crate::catalog::kinds::EntityKind;
use crate::catalog::outcomes::OPT_OUT;
use crate::catalog::refusal::{Refusal, shown};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::catalog::validate::settings;
use crate::collections::SortDyn;
use crate::fields::fault::Faults;
use crate::keys::{SiteRowKey, TenantId};
use crate::limits::{SITE_ITEMS_MAX, SITE_KEY_BYTES_MAX, SITE_TEXT_CHARS_MAX};
use crate::model::Entity;
use crate::model::activity::Activity;
use crate::model::settings::SourceKind;
use crate::model::site::{Site, SiteKind, SiteSlot, is_host_name, normal_origin};
use crate::value::Value;

/// The error message for a write to a site by an actor without the admin role.
const ADMINS_ONLY: &str =
    "only an admin may create, change or delete a site, because a site allows calls without an API key";

impl Authored for Site {
    const ROWS_MAX: usize = 100;
    const UNIQUE_NAME: bool = true;
    const DEPENDENT: &'static [(&'static str, &'static str)] =
        &[("kind", "orgId"), ("kind", "publicUrl"), ("kind", "slots"), ("kind", "events"), ("kind", "tcfVendorId")];

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("kind", Value::text("proffer")), ("siteKey", Value::text("-"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        if !context.actor.admin {
            findings.forbidden = Some(ADMINS_ONLY.to_owned());
        }

        let tenant = context.tenant;
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        if !is_plain_word(&self.site_key) {
            faults.add_at("siteKey", not_plain_word());
        }
        if tenant.sites.iter().any(|other| other.body.site_key == self.site_key && Some(other.key) != context.key()) {
            findings.dependent.add_at("siteKey", taken(&self.site_key));
        }

        check_visitor_key(self, context, findings);

        let faults = &mut findings.faults;
        check_origins(self, faults);
        check_hosts(self, context, faults);
        text::check_words("claimedAttributes", &self.claimed_attributes, SITE_ITEMS_MAX, faults);
        text::check_words("claimedSegments", &self.claimed_segments, SITE_ITEMS_MAX, faults);
        text::check_words("traits", &self.traits, SITE_ITEMS_MAX, faults);
        text::check_count("trackedEvents", &self.tracked_events, SITE_ITEMS_MAX, faults);
        faults.each_in("trackedEvents", &self.tracked_events, |tracked, faults| {
            text::check_name("event", &tracked.event, faults);
            text::check_range("maxValue", tracked.max_value, 0.0, 1e9, faults);
        });

        text::check_range("capPercentPerAddress", self.cap_percent_per_address, 0.01, 100.0, faults);
        text::check_range("capPercentAnonymous", self.cap_percent_anonymous, 0.01, 100.0, faults);
        let hundredths = self.evidence_weight * 100.0;
        if !(0.0..=100.0).contains(&hundredths) || (hundredths - libm::round(hundredths)).abs() > 1e-9 {
            faults.add_at("evidenceWeight", "must be from 0 to 1, in steps of 0.01");
        }
        settings::check_dropped_days(&self.dropped_evidence, &self.dropped_reports, faults);
        faults.each_in("droppedReports", &self.dropped_reports, |days, faults| {
            if days.source == Some(SourceKind::Server) {
                faults.add_at("source", "must be token or anonymous; drop the days of servers in the settings");
            }
        });

        match (self.kind, &self.org_id) {
            (SiteKind::Alloy, None) => faults.add_at(
                "orgId",
                "is required for a site of kind alloy; copy the orgId from the page's Alloy configuration",
            ),
            (SiteKind::Alloy, Some(org)) if !is_plain_word(&org.replacen('@', "_", 1)) => {
                faults.add_at("orgId", "must look like 0123ABCD@AdobeOrg");
            }
            _ => {}
        }
        if self.tcf_vendor_id.is_some_and(|id| !(1..=u32::from(u16::MAX)).contains(&id)) {
            faults.add_at("tcfVendorId", format!("must be from 1 to {}", u16::MAX));
        }

        let members = [
            ("orgId", self.org_id.is_some(), SiteKind::Alloy),
            ("tcfVendorId", self.tcf_vendor_id.is_some(), SiteKind::Alloy),
            ("publicUrl", self.public_url.is_some(), SiteKind::Kevel),
            ("events", !self.events.is_empty(), SiteKind::Kevel),
        ];
        check_kind(self.kind, members, faults);
        check_events(self, tenant, faults);

        text::check_count("slots", &self.slots, SITE_ITEMS_MAX, faults);
        let mut names = Vec::new();
        faults.each_in("slots", self.slots.iter_mut().take(SITE_ITEMS_MAX), |slot, faults| {
            let Some(name) = check_slot(self.kind, slot, tenant, faults) else { return };
            if names.contains(&name) && !faults.allows_stale() {
                faults.add(
                    "matches the same requests as an earlier slot; \
                     remove it, or give it another scope (on a kevel site, another adType, siteId or zoneId)",
                );
            }
            names.push(name);
        });
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        let mut activities: Vec<_> =
            self.slots.iter().filter_map(|slot| entity_ref_of::<Activity>(tenant, &slot.activity_id)).collect();
        activities.sort_dyn_by(Ord::cmp);
        activities.dedup();
        activities
    }

    fn check_deletion(row: &Entity<SiteRowKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        if !deletion.actor.admin {
            findings.forbidden = Some(ADMINS_ONLY.to_owned());
        }

        if !row.body.dropped_reports.is_empty() {
            findings.conflicts.add(
                "deleting the site would return its dropped days to the reports; archive the site, or empty its \
                 droppedReports first",
            );
        }

        let key = row.body.visitor_key();
        let has_heir = deletion.tenant.sites_of_visitors(key).any(|other| other.key != row.key);
        if deletion.has_history && !has_heir && !deletion.force {
            let message = format!(
                "the site's visitors have opt-outs, which no other site would honor; archive the site, \
                 or first create its successor with the visitorKey {key:?}, or {FORCE_REMEDY}"
            );
            findings.conflicts.add_at("force", message);
        }
    }
}

/// Returns true for text that needs no escaping in a path or a cookie's name.
fn is_plain_word(text: &str) -> bool {
    (1..=SITE_KEY_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// Fills in the `visitorKey`, and refuses to change it: the visitors' opt-outs are stored under it.
fn check_visitor_key(site: &mut Site, context: &Context<'_, Site>, findings: &mut Findings) {
    let stored = context.before.map(|row| row.body.visitor_key());
    match (site.visitor_key.as_deref(), stored) {
        (None, _) => site.visitor_key = Some(stored.unwrap_or(&site.site_key).to_owned()),
        (Some(sent), None) if !is_plain_word(sent) => findings.faults.add_at("visitorKey", not_plain_word()),
        (Some(sent), Some(stored)) if sent != stored => findings.conflicts.add_at(
            "visitorKey",
            format!(
                "cannot be changed from {stored:?}, because visitors would lose their opt-outs; \
                 set it to that value again, even if the siteKey changes"
            ),
        ),
        (Some(_), _) => {}
    }
}

fn not_plain_word() -> String {
    format!("must be 1 to {SITE_KEY_BYTES_MAX} letters, digits, dots, - or _")
}

fn taken(site_key: &str) -> String {
    format!("another site of this cluster has the siteKey {:?}; choose a different key", shown(site_key))
}

fn check_origins(site: &mut Site, faults: &mut Faults) {
    text::check_count("allowedOrigins", &site.allowed_origins, SITE_ITEMS_MAX, faults);
    let normal = |text: &String| normal_origin(text).filter(|origin| origin.len() <= SITE_TEXT_CHARS_MAX);
    let example = "https://www.shop.example or https://*.shop.example";
    faults.each_in("allowedOrigins", &mut site.allowed_origins, |origin, faults| match normal(origin) {
        Some(normal) => *origin = normal,
        None => faults.add(format!("must be an origin without a path, such as {example}")),
    });
    if let Some(url) = &mut site.public_url {
        match normal(url).filter(|origin| !origin.contains('*')) {
            Some(normal) => *url = normal,
            None => faults.add_at("publicUrl", "must be an origin without a path, such as https://offers.shop.example"),
        }
    }
}

/// Checks the hosts. Proffer cannot tell who owns a host, so an operator must trust a tenant before it lists a new one.
fn check_hosts(site: &Site, context: &Context<'_, Site>, faults: &mut Faults) {
    text::check_count("hosts", &site.hosts, SITE_ITEMS_MAX, faults);
    faults.each_in("hosts", &site.hosts, |host, faults| {
        let is_new = context.before.is_none_or(|row| !row.body.hosts.contains(host));
        if !is_host_name(host) || host.len() > SITE_TEXT_CHARS_MAX {
            faults.add("must be a host name in lower case and without a port, such as offers.shop.example");
        } else if is_new && !context.tenant.quotas().may_claim_hosts {
            faults.add(
                "would reserve the host for this tenant, which needs permission; \
                 ask an operator to set the quota mayClaimHosts",
            );
        }
    });
}

/// Refuses fields meant for another kind of site. Each item is `(name, is set, kind of site that uses the field)`.
fn check_kind<const N: usize>(kind: SiteKind, members: [(&str, bool, SiteKind); N], faults: &mut Faults) {
    for (member, _, reader) in members.into_iter().filter(|(_, is_given, reader)| *is_given && *reader != kind) {
        faults.add_at(member, format!("is allowed only for sites of kind {}", reader.as_str()));
    }
}

fn check_events(site: &Site, tenant: &TenantCatalog, faults: &mut Faults) {
    text::check_count("events", &site.events, SITE_ITEMS_MAX, faults);
    text::check_distinct("events", &site.events.iter().map(|event| event.id).collect::<Vec<_>>(), faults);
    faults.each_in("events", &site.events, |event, faults| {
        text::check_range("maxValue", event.max_value, 0.0, 1e9, faults);
        match tenant.outcomes().get(&event.outcome).map(|outcome| outcome.key) {
            None if faults.allows_stale() => {}
            None => faults.add_at("outcome", tenant.outcomes().unknown(&event.outcome)),
            Some(OPT_OUT) => faults.add_at("outcome", "must not be opt_out; use Kevel's optOut call"),
            Some(_) => {}
        }
    });
}

/// Checks a slot. Returns the name and the numbers by which a page asks for it.
fn check_slot(
    kind: SiteKind,
    slot: &mut SiteSlot,
    tenant: &TenantCatalog,
    faults: &mut Faults,
) -> Option<(Option<String>, [Option<u32>; 3])> {
    // Requests name an activity by its key, so that works here too.
    if let Some(activity) = tenant.activity(&slot.activity_id.0) {
        slot.activity_id.0.clone_from(&activity.id);
    }
    let activity = resolve::<Activity>(tenant, "activityId", &mut slot.activity_id, faults);

    for (member, given) in [("scope", &slot.scope), ("selector", &slot.selector)] {
        if given.as_ref().is_some_and(|text| !(1..=SITE_TEXT_CHARS_MAX).contains(&text.chars().count())) {
            faults.add_at(member, format!("must have 1 to {SITE_TEXT_CHARS_MAX} characters"));
        }
    }

    let members = [
        ("selector", slot.selector.is_some(), SiteKind::Alloy),
        ("adType", slot.ad_type.is_some(), SiteKind::Kevel),
        ("siteId", slot.site_id.is_some(), SiteKind::Kevel),
        ("zoneId", slot.zone_id.is_some(), SiteKind::Kevel),
    ];
    check_kind(kind, members, faults);

    if kind != SiteKind::Kevel {
        let key = tenant.activities.get(activity?)?.body.key.clone();
        return Some((slot.scope.clone().or(key), [None; 3]));
    }

    if slot.scope.is_some() {
        faults.add_at("scope", "is not allowed for sites of kind kevel; use adType instead");
    }
    if slot.ad_type.is_none() {
        faults.add_at(
            "adType",
            "is required for a site of kind kevel; use one of the numbers that your requests send in adTypes",
        );
    }
    Some((None, [Some(slot.ad_type?), slot.site_id, slot.zone_id]))
}

/// Refuses a write that gives a site the `siteKey` or a host of another tenant's site. O(sites of the cluster and their
/// hosts).
pub(crate) fn check_names_are_free(catalog: &Catalog, own: &TenantId, op: &Op) -> Result<(), Refusal> {
    let (Op::Create { kind: EntityKind::Site, body, .. } | Op::Update { kind: EntityKind::Site, patch: body, .. }) = op
    else {
        return Ok(());
    };

    let member = |name| body.as_map().and_then(|body| body.get(name));
    let others = || catalog.tenants().filter(|(id, _)| *id != own).flat_map(|(_, tenant)| tenant.sites().iter());
    let mut conflicts = Faults::new();
    if let Some(site_key) = member("siteKey").and_then(Value::as_text)
        && others().any(|site| site.body.site_key == site_key)
    {
        conflicts.add_at("siteKey", taken(site_key));
    }

    let hosts = member("hosts").and_then(Value::as_list).unwrap_or_default();
    let hosts: BTreeSet<_> = hosts.iter().filter_map(Value::as_text).collect();
    if let Some(host) = others().flat_map(|site| &site.body.hosts).find(|host| hosts.contains(host.as_str())) {
        conflicts.add_at(
            "hosts",
            format!("a site of another tenant already uses the host {:?}; choose a different host", shown(host)),
        );
    }

    Refusal::from_findings(Faults::new(), conflicts)
}
