//! Warns about writes after which opt-outs cover less, and about exclusions that are not published yet.

use super::content::Version;
use super::{Content, Subject, Write, moves, revokes};
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::model::Status;
use crate::model::site::Site;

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

    /// Returns true if the visitors of a site stay with another site when `write` deletes it, or when the revert of
    /// its creation does. The writes are then applied to `live`, or taken back from it.
    pub fn passes_visitors_on(&self, write: &Write, live: &TenantCatalog) -> bool {
        let is_reverted = write.is_creation();
        let Some(key) = write.old.visitor_key().or(write.new.visitor_key()) else { return false };
        let is_untouched = |id: &String| self.write(&Subject::Entity(EntityKind::Site, id.clone())).is_none();
        let is_heir = |other: &Write| if is_reverted { &other.old } else { &other.new }.visitor_key() == Some(key);

        live.sites_of_visitors(key).any(|site| is_untouched(&site.id)) || self.writes_of(EntityKind::Site).any(is_heir)
    }

    /// Returns the writes that exclude an offer, or revoke a site's tokens or trust. O(writes).
    pub fn revocations(&self) -> impl Iterator<Item = &Write> {
        self.writes().filter(|write| write.has_revocation())
    }
}

impl Version {
    fn visitor_key(&self) -> Option<&str> {
        if let Version::Entity(AnyEntity::Site(site), _) = self { Some(site.body.visitor_key()) } else { None }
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

    warnings.extend(named().filter_map(|edit| compared_name(after, *edit)).take(NAMES_LISTED_MAX));
    warnings.extend(edits.iter().filter_map(|edit| abandoned_visitors(after, *edit)));
    warnings.extend(edits.iter().filter_map(|edit| separate_visitors(before, after, *edit)));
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

/// Returns a warning if rules or formulas may compare the old name of a category or a channel.
fn compared_name(after: &TenantCatalog, (subject, old, new): Edit<'_>) -> Option<String> {
    let fields = [(EntityKind::Category, "offer.category"), (EntityKind::Channel, "attributes.channel")];
    let (_, field) = fields.into_iter().find(|(kind, _)| subject.kind() == Some(*kind) && old.exists())?;
    after.index.is_any_read(|name| name == field).then(|| {
        format!(
            "a rule, guardrail or formula reads {field}, whose value {:?} becomes {:?}; \
             update any that names the old value",
            old.name(),
            new.name()
        )
    })
}

/// Returns a warning if some visitors lose their last active site, or their last site of any status.
fn abandoned_visitors(after: &TenantCatalog, (_, old, _): Edit<'_>) -> Option<String> {
    let Version::Entity(AnyEntity::Site(old), _) = old else { return None };
    let key = old.body.visitor_key();
    let is_served = after.sites_of_visitors(key).any(|site| site.body.status == Status::Active);
    let is_gone = after.sites_of_visitors(key).next().is_none();

    (is_gone || old.body.status == Status::Active && !is_served).then(|| {
        format!(
            "visitors who opted out on the site {:?} CAN BE CONTACTED AGAIN if its pages move to a site with other \
             visitors; create its successor with the visitorKey {key:?}",
            old.body.name
        )
    })
}

/// Returns a warning if a site may take over the pages of another one, but does not share that site's visitors.
/// That can be any site with new visitors, because apps and servers send no origin.
fn separate_visitors(before: &TenantCatalog, after: &TenantCatalog, (_, old, new): Edit<'_>) -> Option<String> {
    let Version::Entity(AnyEntity::Site(new), _) = new else { return None };
    let site = &new.body;
    let has_new_visitors =
        !before.sites().is_id_used(&new.id) && before.sites_of_visitors(site.visitor_key()).next().is_none();
    let shared_origin =
        |other: &Site| matches!(old, Version::Entity(AnyEntity::Site(old), _) if old.body.shares_origin(other));

    // A site that the same write creates has no visitors yet.
    let others = after.sites().iter().filter(|other| before.has_id(EntityKind::Site, &other.id));
    let others = others.map(|other| &other.body).filter(|other| other.visitor_key() != site.visitor_key());
    let affected = others.filter(|other| has_new_visitors || site.shares_origin(other) && !shared_origin(other));

    let other = affected.min_by_key(|other| (!site.shares_origin(other), other.kind != site.kind))?;
    Some(format!(
        "visitors who opted out on another site, such as {:?}, CAN BE CONTACTED AGAIN on the site {:?}; if both \
         sites serve the same people, create this one with the other's visitorKey {:?} instead",
        other.name,
        site.name,
        other.visitor_key()
    ))
}

/// Returns a warning if a site stops accepting the plain ids by which its pages identify customers, or takes
/// over the `siteKey` or the `visitorKey` of another site, whose tokens it does not accept.
fn unidentified_customers(before: &TenantCatalog, (_, old, new): Edit<'_>) -> Option<String> {
    let Version::Entity(AnyEntity::Site(new), _) = new else { return None };
    let is_revoked = match old {
        Version::Entity(AnyEntity::Site(old), _) if old.body.site_key == new.body.site_key => {
            old.body.trust_claimed_ids && !new.body.trust_claimed_ids
        }
        // A site that returns, or that returns to its first key, still accepts its tokens.
        Version::Entity(..) if new.body.site_key == new.body.visitor_key() => before.site(&new.body.site_key).is_some(),
        Version::Absent if before.sites().is_id_used(&new.id) => before.site(&new.body.site_key).is_some(),
        Version::Absent if before.sites_of_visitors(new.body.visitor_key()).next().is_some() => true,
        _ => before.has_served(&new.body.site_key),
    };

    is_revoked.then(|| {
        format!(
            "customers who opted out CAN BE CONTACTED AGAIN on the site {:?}, if its pages send plain ids or the tokens \
             of another site, which now name anonymous visitors, or the visitor ids of a site with another visitorKey; \
             have your server issue new customer tokens",
            new.body.name
        )
    })
}
