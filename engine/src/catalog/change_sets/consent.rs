//! Warns about writes after which opt-outs cover less, and about exclusions that are not published yet.

use super::content::Version;
use super::{Content, Subject, Write, moves, revokes};
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::model::Status;

/// Maximum number of names that get a warning of their own.
const NAMES_LISTED_MAX: usize = 10;

/// A subject, with its old and its new version.
pub(super) type Edit<'a> = (&'a Subject, &'a Version, &'a Version);

impl EntityKind {
    /// The kinds whose writes can make opt-outs cover less.
    pub const AFFECTING_OPT_OUTS: [EntityKind; 7] = [
        EntityKind::Channel,
        EntityKind::Category,
        EntityKind::Offer,
        EntityKind::Creative,
        EntityKind::Placement,
        EntityKind::Activity,
        EntityKind::Site,
    ];
}

impl Content {
    /// Returns the opt-out warnings of the writes for which `is_wanted` is true. O(writes · log entities).
    pub fn opt_out_warnings(
        &self,
        before: &TenantCatalog,
        after: &TenantCatalog,
        is_wanted: &dyn Fn(&Write) -> bool,
    ) -> Vec<String> {
        let writes = EntityKind::AFFECTING_OPT_OUTS.into_iter().flat_map(|kind| self.writes_of(kind));
        let edits: Vec<_> =
            writes.filter(|write| is_wanted(write)).map(|write| (&write.subject, &write.old, &write.new)).collect();
        warnings_of(before, after, &edits)
    }

    /// Returns the warnings about live rules, policies and guardrails that a revert restores without what they read.
    pub(super) fn stale_reader_warnings(&self, after: &TenantCatalog) -> Vec<String> {
        let kinds = [EntityKind::Rule, EntityKind::Policy, EntityKind::Guardrail];
        let warnings = kinds.into_iter().flat_map(|kind| self.writes_of(kind)).filter_map(|write| {
            let Subject::Entity(kind, id) = &write.subject else { return None };
            let is_live = after.status(*kind, id) == Some(Status::Active);
            is_live.then(|| after.restored_stale_warning(*kind, id))?
        });
        warnings.take(NAMES_LISTED_MAX).collect()
    }

    /// Returns the writes that exclude an offer, or revoke a site's tokens or trust. O(writes).
    pub fn revocations(&self) -> impl Iterator<Item = &Write> {
        self.writes().filter(|write| write.has_revocation())
    }
}

impl Write {
    /// Returns true if the write excludes an existing offer, or revokes an existing site's tokens or trust.
    pub fn has_revocation(&self) -> bool {
        let (Version::Entity(old, _), Version::Entity(new, _)) = (&self.old, &self.new) else { return false };
        if let (AnyEntity::Offer(old), AnyEntity::Offer(new)) = (old, new) {
            return new.body.emergency_excluded && !old.body.emergency_excluded;
        }

        let kind = self.subject.kind();
        kind == Some(EntityKind::Site)
            && self.difference().1.as_map().into_iter().flatten().any(|(name, value)| revokes(kind, name, value))
    }
}

impl TenantCatalog {
    /// Returns the opt-out warnings of a direct write, which has changed an entity since `before`.
    pub fn opt_out_warnings(&self, before: &TenantCatalog, kind: EntityKind, id: &str) -> Vec<String> {
        if !EntityKind::AFFECTING_OPT_OUTS.contains(&kind) {
            return Vec::new();
        }

        let subject = Subject::Entity(kind, id.to_owned());
        let [old, new] = [before, self].map(|tenant| Version::of(tenant, &subject));
        warnings_of(before, self, &[(&subject, &old, &new)])
    }
}

fn warnings_of(before: &TenantCatalog, after: &TenantCatalog, edits: &[Edit<'_>]) -> Vec<String> {
    let has_opt_outs = |subject: &Subject| subject.kind().is_some_and(|kind| EntityKind::WITH_OPT_OUTS.contains(&kind));
    let named =
        || edits.iter().filter(|(subject, old, new)| has_opt_outs(subject) && new.exists() && old.name() != new.name());
    let taken =
        named().filter_map(|edit| taken_name(before, after, *edit).or_else(|| reused_channel_name(after, *edit)));
    let freed = named().filter_map(|edit| freed_channel_name(after, *edit));
    let mut found = taken.chain(freed);

    let mut warnings: Vec<String> = found.by_ref().take(NAMES_LISTED_MAX).collect();
    if found.next().is_some() {
        warnings.push("further names change, and OPT-OUTS DO NOT FOLLOW A NAME; check each one".to_owned());
    }

    warnings.extend(edits.iter().filter_map(|edit| retired_site_key(after, *edit)));
    warnings.extend(edits.iter().filter_map(|edit| successor_of_deleted_site(before, *edit)));
    warnings.extend(edits.iter().filter_map(|edit| unidentified_customers(before, *edit)));
    warnings.extend(moves::warnings_of(before, after, edits));
    warnings
}

/// Returns a warning if an entity takes a name that another one has had.
fn taken_name(before: &TenantCatalog, after: &TenantCatalog, (subject, _, new): Edit<'_>) -> Option<String> {
    let Subject::Entity(kind, id) = subject else { return None };
    let name = new.name();
    let latest = for_kind!(*kind, Body => Body::table(before).by_name(name).map(|row| row.id.as_str()));
    let holder = latest.or_else(|| after.former_holder(*kind, name)).filter(|holder| *holder != id.as_str())?;

    let noun = kind.noun();
    Some(format!(
        "customers who opted out of {name:?} CAN BE CONTACTED AGAIN, because that name moves to the {noun} {id}, \
         and their opt-outs stay with the {noun} {holder}; keep the name on {holder}, \
         or import those opt-outs for the other {noun}"
    ))
}

/// Returns a warning if a channel takes the name of a deleted one, whose opt-outs may still be stored.
fn reused_channel_name(after: &TenantCatalog, (_, _, new): Edit<'_>) -> Option<String> {
    let Version::Entity(AnyEntity::Channel(channel), _) = new else { return None };
    let name = &channel.body.name;
    let deleted = after.deleted_channel(name)?;
    Some(format!(
        "any customers who opted out of the deleted channel {deleted} CAN BE CONTACTED AGAIN, \
         because {name:?} is now another channel; if there are any, import their opt-outs for it"
    ))
}

/// Returns a warning if no channel has a renamed channel's old name, by which requests may still ask for it.
fn freed_channel_name(after: &TenantCatalog, (_, old, new): Edit<'_>) -> Option<String> {
    let is_channel = matches!(old, Version::Entity(AnyEntity::Channel(_), _));
    (is_channel && after.channels().by_name(old.name()).is_none()).then(|| {
        format!(
            "opt-outs stay with the channel {:?}, NOT WITH ITS OLD NAME {:?}; \
             use the new name in requests, and give the old name to no other channel",
            new.name(),
            old.name()
        )
    })
}

/// Returns a warning if a `siteKey` goes out of use. It is part of the id of each visitor, so no other site knows their opt-outs.
fn retired_site_key(after: &TenantCatalog, (_, old, _): Edit<'_>) -> Option<String> {
    let Version::Entity(AnyEntity::Site(old), _) = old else { return None };
    let key = &old.body.site_key;
    let was_active = old.body.status == Status::Active;
    let is_retired = after.site(key).is_none_or(|site| was_active && site.body.status != Status::Active);

    is_retired.then(|| {
        format!(
            "visitors who opted out on the site {:?} CAN BE CONTACTED AGAIN under any other key, because their ids contain \
             the old siteKey {key:?}; if its pages get a new key, export their opt-outs and import them under that key",
            old.body.name
        )
    })
}

/// Returns a warning if a site with a new key may replace a deleted one. A `DELETE` has no body that could have warned.
fn successor_of_deleted_site(before: &TenantCatalog, (_, old, new): Edit<'_>) -> Option<String> {
    let (Version::Absent, Version::Entity(AnyEntity::Site(new), _)) = (old, new) else { return None };
    let (_, deleted) = before.sites().memory();
    let (_, id) = deleted.into_iter().rfind(|(_, id)| **id != new.id && !before.has_id(EntityKind::Site, id))?;

    (!before.has_served(&new.body.site_key)).then(|| {
        format!(
            "if the site {:?} replaces a deleted one, such as {id}, visitors who opted out there CAN BE CONTACTED AGAIN; \
             use the old siteKey, or export their opt-outs and import them under the new key",
            new.body.name
        )
    })
}

/// Returns a warning if a site stops accepting the plain ids by which its pages identify customers, or takes
/// over the `siteKey` of another site, whose tokens it does not accept.
fn unidentified_customers(before: &TenantCatalog, (_, old, new): Edit<'_>) -> Option<String> {
    let Version::Entity(AnyEntity::Site(new), _) = new else { return None };
    let is_revoked = match old {
        Version::Entity(AnyEntity::Site(old), _) if old.body.site_key == new.body.site_key => {
            old.body.trust_claimed_ids && !new.body.trust_claimed_ids
        }
        _ => before.has_served(&new.body.site_key),
    };

    is_revoked.then(|| {
        format!(
            "customers who opted out CAN BE CONTACTED AGAIN on the site {:?}, if its pages send plain ids or the tokens \
             of another site, which now name anonymous visitors; have your server issue new customer tokens",
            new.body.name
        )
    })
}
