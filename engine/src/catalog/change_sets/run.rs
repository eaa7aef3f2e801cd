//! Applies a list of changes to a copy of a tenant's catalog, and describes their effect.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bincode::Encode;
use sha2::{Digest as _, Sha256};

use super::claims::claims_of;
use super::schedule::by_subject;
use super::{Change, ChangeSet, Digest, Subject, Write};
use crate::catalog::Catalog;
use crate::catalog::caps::CapDefinition;
use crate::catalog::command::{Actor, Op, Stamp};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::{Changed, Refusal, Touched, shown};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::site;
use crate::catalog::write::audit::differing;
use crate::codec::{self, decoded_size};
use crate::fields::fault::{Fault, Faults};
use crate::fields::record::Field;
use crate::keys::{Revision, TenantId};
use crate::limits::{CHANGE_SET_WORK_BYTES, FLOW_PUBLICATION_WORK_BYTES, WRITE_WORK_BYTES};
use crate::time::Timestamp;
use crate::value::Value;

/// The fields that [`State`] adds to a flow: the number of its newest version, and that version's content.
pub(super) const FLOW_VERSION: [&str; 2] = ["publishedVersion", "publishedConfig"];
/// The fields that may change after a publication without being a conflict for its revert.
pub(super) const UNCOMPARED: [&str; 5] =
    ["emergencyExcluded", "trustClaimedIds", "tokenVersion", "requireApproval", FLOW_VERSION[0]];

/// An entity or the settings at one revision. The default stands for an entity that does not exist.
#[derive(Default)]
pub(super) struct State {
    pub(super) name: String,
    pub(super) revision: Option<Revision>,
    pub(super) members: Value,
}

impl State {
    pub(super) fn of(tenant: &TenantCatalog, subject: &Subject) -> Self {
        let Subject::Entity(kind, id) = subject else {
            let revision = Some(tenant.state.settings_revision);
            let members = tenant.settings().write();
            return State { name: String::new(), revision, members };
        };
        let found = for_kind!(*kind, Body => Body::table(tenant).by_id(id).map(|row| {
            State { name: row.body.name().to_owned(), revision: Some(row.revision), members: row.body.write() }
        }));
        let mut state = found.unwrap_or_default();
        let flow = tenant.flows.key_of(id).filter(|_| *kind == EntityKind::Flow);
        if let Some(version) = flow.and_then(|flow| tenant.current_version(flow)) {
            let published = [Value::Number(version.number.into()), version.source.clone()];
            state.members = state.members.merge_patch(&Value::map(FLOW_VERSION.into_iter().zip(published)));
        }
        state
    }

    /// Returns a hash of the fields that a revert compares.
    pub(super) fn digest(&self) -> Digest {
        let members = self.members.as_map().into_iter().flatten();
        digest(&members.filter(|(name, _)| !UNCOMPARED.contains(&&***name)).collect::<Vec<_>>())
    }
}

pub(super) fn digest(value: &impl Encode) -> Digest {
    Sha256::digest(codec::encode(value)).into()
}

/// The context in which changes run.
#[derive(Clone, Copy)]
pub(super) struct Runner<'a> {
    /// The catalogs of all tenants, whose sites must keep distinct keys and hosts.
    pub(super) catalog: &'a Catalog,
    pub(super) tenant: &'a TenantId,
    pub(super) stamp: Stamp<'a>,
    /// The deleted entities that have a history in profiles.
    pub(super) with_history: &'a [Subject],
}

/// The result of running changes.
pub(super) struct Run {
    /// The tenant's catalog after the changes.
    pub(super) after: TenantCatalog,
    /// The changes, with ids in place of names and with the revisions that they are based on.
    pub(super) changes: Vec<Change>,
    /// One write for each affected subject, in the order in which the changes first reach them.
    pub(super) writes: Vec<Write>,
    /// The combined result of all operations. Its `id` is empty.
    pub(super) changed: Changed,
}

/// The refusal of one change.
pub(super) struct Failure {
    index: usize,
    /// The words that name the change's subject.
    subject: String,
    /// The field of the change that the refusal's pointers start from.
    member: &'static str,
    pub(super) refusal: Refusal,
}

/// The state of a run between two changes.
struct Progress<'a> {
    before: &'a TenantCatalog,
    copy: Catalog,
    subjects: Vec<Subject>,
    changed: Changed,
    /// The work so far, in bytes. See [`CHANGE_SET_WORK_BYTES`].
    work: usize,
}

impl Runner<'_> {
    /// Applies `changes` to a copy of `before`. O([`CHANGE_SET_WORK_BYTES`] + one change).
    ///
    /// To save the changes, pass the `live` catalog. Their revisions are then checked against it, and filled in.
    pub(super) fn run(
        &self,
        before: &TenantCatalog,
        changes: &[Change],
        live: Option<&TenantCatalog>,
    ) -> Result<Run, Failure> {
        let copy = Catalog::of_tenant(self.tenant.clone(), before.clone());
        let changed = Changed::plain("", Vec::new());
        let mut progress = Progress { before, copy, subjects: Vec::new(), changed, work: 0 };
        let mut resolved = Vec::with_capacity(changes.len());

        for (index, change) in changes.iter().enumerate() {
            let tenant = &progress.copy.tenants[self.tenant];
            let mut faults = Faults::new();
            let Some(subject) = change.subject(tenant, &mut faults) else {
                let refusal = Refusal::Invalid(faults.into_vec());
                return Err(Failure { index, subject: String::new(), member: "", refusal });
            };

            let base = State::of(before, &subject);
            let member = if change.set.is_null() { "" } else { "/set" };
            let new_name = change.set.as_map().and_then(|body| body.get("name")?.as_text()).filter(|_| change.create);
            let description = match (&subject, new_name) {
                (Subject::Entity(kind, _), Some(name)) => format!("the new {} {:?}", kind.noun(), shown(name)),
                _ => subject.describe(&base.name),
            };
            let fail = |member, refusal| Failure { index, subject: description.clone(), member, refusal };

            let revision = live.filter(|_| !change.create).and_then(|live| State::of(live, &subject).revision);
            let revision = revision.map(|revision| revision.0);
            if live.is_some() && change.revision.is_some() && change.revision != revision {
                let verb = if revision.is_some() { "changed" } else { "deleted" };
                return Err(fail(
                    "/revision",
                    Refusal::conflict(format!(
                        "was {verb} after this change was written; \
                         redo the change on the current version, or remove it from the change set"
                    )),
                ));
            }

            let subject = self.apply(&mut progress, change, subject).map_err(|refusal| fail(member, refusal))?;
            let mut change = Change { id: subject.kind_and_id().1.map(str::to_owned), revision, ..change.clone() };
            change.drop_repeated_switches(&base.members);
            resolved.push(change);
        }

        let Progress { mut copy, subjects, mut changed, .. } = progress;
        let after = copy.tenants.remove(self.tenant).expect("the copy is of this tenant");
        let writes: Vec<Write> =
            subjects.into_iter().map(|subject| Write::of(subject, &resolved, before, &after)).collect();
        changed.effect = Touched::normalize(changed.effect);

        Ok(Run { after, changes: resolved, writes, changed })
    }

    /// Like [`Runner::run`] for a stored set, whose changes must write their claims and nothing else.
    pub(super) fn run_saved(&self, before: &TenantCatalog, set: &ChangeSet) -> Result<Run, Refusal> {
        let run = self.run(before, &set.changes, None).map_err(Failure::of_stored)?;
        let refusal = |write: &Write, reason: &str| {
            Refusal::conflict(format!(
                "{}: {reason}; save the set again or, to build on a scheduled set, create a follow-up set with `after`",
                write.describe()
            ))
        };

        let mut unmatched = by_subject(&run.writes);
        for saved in &set.writes {
            let Some(actual) = unmatched.remove(&saved.subject) else {
                return Err(refusal(saved, "the change set would no longer write this entity"));
            };
            if let Some(reason) = saved.conflict(actual, before, &run.after) {
                return Err(refusal(saved, &reason));
            }
        }
        if let Some(extra) = unmatched.into_values().next() {
            return Err(refusal(extra, "the change set would now also write this entity"));
        }
        Ok(run)
    }

    /// Returns the catalog on which `set` is saved and reviewed: `live`, with the changes of the set that it builds on.
    pub(super) fn starting_point<'t>(
        &self,
        live: &'t TenantCatalog,
        set: &ChangeSet,
    ) -> Result<Cow<'t, TenantCatalog>, Refusal> {
        live.check_predecessor(set)?;
        let Some(earlier) = live.predecessor(set) else { return Ok(Cow::Borrowed(live)) };
        self.run_saved(live, earlier).map(|run| Cow::Owned(run.after)).map_err(|refusal| {
            Refusal::conflict(format!(
                "this set builds on {}, which conflicts with the live catalog: {}",
                earlier.describe(),
                refusal.reason()
            ))
        })
    }

    /// Applies one change. Returns its subject, with the id that the catalog has derived for a new category.
    fn apply(&self, progress: &mut Progress<'_>, change: &Change, mut subject: Subject) -> Result<Subject, Refusal> {
        for op in change.ops(&subject, self.with_history.contains(&subject)) {
            self.check(&progress.copy.tenants[self.tenant], &op)?;
            let changed = progress.copy.write(self.tenant, &op, &self.stamp)?;
            if let Subject::Entity(_, id) = &mut subject {
                id.clone_from(&changed.id);
            }

            let tenant = &progress.copy.tenants[self.tenant];
            if tenant.settings().require_approval != progress.before.settings().require_approval {
                return Err(Refusal::invalid(
                    "/requireApproval",
                    "cannot be changed in a change set; use PUT /api/v1/settings",
                ));
            }

            // Also if the offer is excluded already: the earlier exclusion may not have reached every node yet.
            progress.changed.excludes |= op.excludes_offer();
            if matches!(op, Op::PublishFlow { .. } | Op::RollbackFlow { .. }) {
                progress.work += FLOW_PUBLICATION_WORK_BYTES;
            }

            let also = changed.also.into_iter().map(|(kind, id)| Subject::Entity(kind, id));
            for written in also.chain([subject.clone()]) {
                let size = |tenant| decoded_size(&State::of(tenant, &written).members);
                progress.work += WRITE_WORK_BYTES + size(progress.before).max(size(tenant));
                if progress.work > CHANGE_SET_WORK_BYTES {
                    return Err(Refusal::conflict(
                        "this change takes the change set over its limit on written data; split the set",
                    ));
                }
                if !progress.subjects.contains(&written) {
                    progress.subjects.push(written);
                }
            }
            progress.changed.effect.extend(changed.effect);
        }

        Ok(subject)
    }

    /// Makes the checks that a direct write gets from its route, or from the other tenants' catalogs.
    fn check(&self, tenant: &TenantCatalog, op: &Op) -> Result<(), Refusal> {
        if let Op::Update { kind, id, patch: Value::Map(patch), .. } = op
            && let Some(kept) = tenant.kept(*kind, id, patch).first()
        {
            let message = "would be ignored, because it lifts an exclusion or revocation; \
                           send it in a change with no other fields, and never lower tokenVersion";
            return Err(Refusal::invalid(&format!("/{}", kept.member), message));
        }
        match (self.stamp.actor.admin, op) {
            (true, _) => site::check_names_are_free(self.catalog, self.tenant, op),
            (false, Op::UpdateSettings { .. }) => {
                Err(Refusal::Forbidden("only an admin may change the settings".to_owned()))
            }
            (false, _) => Ok(()),
        }
    }
}

impl TenantCatalog {
    /// Returns this catalog as an admin's publication of `set` at the time `now` would leave it.
    ///
    /// # Errors
    /// The reason why the set conflicts with the catalog.
    pub fn preview(&self, tenant: &TenantId, set: &ChangeSet, now: Timestamp) -> Result<TenantCatalog, String> {
        let stamp = Stamp { actor: &Actor::system("preview"), at: now, revision: Revision(self.revision().0 + 1) };
        let runner = Runner { catalog: &Catalog::new(), tenant, stamp, with_history: &[] };
        let run = runner.starting_point(self, set).and_then(|start| runner.run_saved(&start, set));
        run.map(|run| run.after).map_err(|refusal| refusal.reason())
    }
}

impl Write {
    fn of(subject: Subject, changes: &[Change], before: &TenantCatalog, after: &TenantCatalog) -> Self {
        let old = State::of(before, &subject);
        let new = State::of(after, &subject);

        let offer = if let Subject::Entity(EntityKind::Offer, id) = &subject { before.offers.key_of(id) } else { None };
        let claims = claims_of(&subject, changes, &old.members, &new.members);
        let result = new.digest();

        // A cap that one change removes and another adds again looks unchanged, but it is a new cap.
        let [old_caps, caps] = [before, after].map(|tenant| offer.map_or(&[][..], |key| tenant.caps(key)));
        let is_only_here = |cap: &CapDefinition, others: &[CapDefinition]| {
            !cap.is_covered_by_history() && others.iter().all(|other| other.cap != cap.cap)
        };
        let new_caps = caps.iter().filter(|cap| is_only_here(cap, old_caps)).map(|cap| cap.key.clone()).collect();
        let drops_count = old_caps.iter().any(|cap| is_only_here(cap, caps));

        let name = if new.revision.is_some() { new.name } else { old.name };
        let (before, after) = differing(old.members, new.members);
        Write {
            subject,
            name,
            before,
            after,
            new_caps,
            drops_count,
            base: old.revision,
            claims,
            expected: BTreeMap::new(),
            rules: BTreeSet::new(),
            result,
        }
    }

    pub(super) fn describe(&self) -> String {
        self.subject.describe(&self.name)
    }
}

impl Failure {
    /// Returns the refusal of a request that has the changes in its field `changes`.
    pub(super) fn in_request(self) -> Refusal {
        let Failure { index, subject, member, refusal } = self;
        let locate = |faults: Vec<Fault>| {
            let located =
                |Fault { pointer, message }| Fault { pointer: format!("/changes/{index}{member}{pointer}"), message };
            faults.into_iter().map(located).collect()
        };
        match refusal {
            Refusal::Invalid(faults) => Refusal::Invalid(locate(faults)),
            Refusal::Conflict { message, faults } => {
                Refusal::Conflict { message: format!("{subject}: {message}"), faults: locate(faults) }
            }
            Refusal::NotFound(what) => {
                Refusal::invalid(&format!("/changes/{index}/id"), format!("{what} does not exist"))
            }
            Refusal::Forbidden(reason) => Refusal::Forbidden(format!("{subject}: {reason}")),
            Refusal::RevisionMismatch { .. } => refusal,
        }
    }

    /// Returns the refusal of changes that were valid when they were stored.
    pub(super) fn of_stored(self) -> Refusal {
        let subject = self.subject.clone();
        match self.in_request() {
            Refusal::Invalid(faults) => {
                let first = faults.first().map(Fault::to_string).unwrap_or_default();
                Refusal::Conflict { message: format!("{subject}: {first}"), faults }
            }
            refusal @ (Refusal::Forbidden(_)
            | Refusal::NotFound(_)
            | Refusal::Conflict { .. }
            | Refusal::RevisionMismatch { .. }) => refusal,
        }
    }
}
