//! Change sets in stored catalogs. `api/tests/it/change_sets` has their behavior.

use super::{Fixture, json};
use crate::catalog::change_sets::{Change, ChangeSetStatus, Depth, Piece, SetAction, Step, Subject, When};
use crate::catalog::{Actor, Catalog, Command, EntityKind, NewApiKey, Op, Refusal, Role, TenantCatalog};
use crate::codec;
use crate::fields::record::Field;
use crate::keys::{Revision, TenantId};
use crate::limits::TRANSACTION_IDLE_MS;
use crate::time::Timestamp;
use crate::value::Value;

#[test]
fn a_schedule_survives_a_restart_and_is_suspended_by_a_restore() {
    let mut fixture = Fixture::furnished();
    let change = json(r#"{"kind": "offers", "id": "o1", "set": {"priority": 1}}"#);
    let changes = vec![Change::read(&change, &mut Default::default()).unwrap()].into();
    let op = |action| Op::ChangeSet { id: "set".to_owned(), action };
    fixture.apply(op(SetAction::Create { name: "Set".to_owned(), changes, after: None })).unwrap();
    let hash = fixture.tenant().change_set("set").unwrap().hash.clone();
    let publish = |when| op(SetAction::Publish { hash: hash.clone(), when, with_history: Vec::new() });
    fixture.apply(publish(When::At(Timestamp(1_800_000_000_000)))).unwrap();
    assert!(fixture.apply(publish(When::Due)).is_err());

    let scheduled = fixture.tenant().change_set("set").cloned();
    fixture.catalog = Catalog::from_records(fixture.catalog.records().collect::<Vec<_>>()).unwrap();
    assert_eq!(fixture.tenant().change_set("set"), scheduled.as_ref());
    fixture.catalog.suspend_schedules();
    let set = fixture.tenant().change_set("set").unwrap();
    assert_eq!((set.status(), &set.schedule), (ChangeSetStatus::Suspended, &None));
    fixture.apply(publish(When::Now)).unwrap();
}

const LATER: Timestamp = Timestamp(1_800_000_000_000);

fn publication(fixture: &Fixture, id: &str, when: When) -> Op {
    let hash = fixture.tenant().change_set(id).unwrap().hash.clone();
    Op::ChangeSet { id: id.to_owned(), action: SetAction::Publish { hash, when, with_history: Vec::new() } }
}

/// Schedules an update of the offer `o1`, without the projection that a node makes first.
fn schedule(fixture: &mut Fixture, id: &str, patch: &str, at: Timestamp) {
    let change = json(&format!(r#"{{"kind": "offers", "id": "o1", "set": {patch}}}"#));
    let changes = vec![Change::read(&change, &mut Default::default()).unwrap()].into();
    let action = SetAction::Create { name: id.to_owned(), changes, after: None };
    fixture.apply(Op::ChangeSet { id: id.to_owned(), action }).unwrap();
    let op = publication(fixture, id, When::At(at));
    fixture.apply(op).unwrap();
}

#[test]
fn due_sets_keep_their_order_across_restarts_and_only_an_exclusion_overtakes() {
    use ChangeSetStatus::{Published, Scheduled};
    let mut fixture = Fixture::furnished();
    schedule(&mut fixture, "start", r#"{"priority": 1}"#, LATER);
    schedule(&mut fixture, "end", r#"{"priority": 2}"#, LATER.plus_ms(1));
    schedule(&mut fixture, "stop", r#"{"emergencyExcluded": true}"#, LATER.plus_ms(2));

    for (id, status) in [("end", Scheduled), ("stop", Published), ("start", Published), ("end", Published)] {
        fixture.catalog = Catalog::from_records(fixture.catalog.records().collect::<Vec<_>>()).unwrap();
        let op = publication(&fixture, id, When::Due);
        let command = Command { tenant: TenantId::new("t"), actor: Actor::system("test"), at: LATER.plus_ms(2), op };
        let revision = Revision(fixture.tenant().revision().0 + 1);
        assert_eq!(fixture.catalog.apply(revision, &command).is_ok(), status == Published, "{id}");
        assert_eq!(fixture.tenant().change_set(id).unwrap().status(), status, "{id}");
    }
    assert!(!fixture.tenant().has_schedule());
}

#[test]
fn a_projection_finds_the_loser_of_two_racing_schedules_unless_it_is_stopped() {
    let mut fixture = Fixture::furnished();
    schedule(&mut fixture, "a", r#"{"priority": 1}"#, LATER);
    schedule(&mut fixture, "b", r#"{"priority": 2}"#, LATER);

    let tenant = TenantId::new("t");
    let failing = fixture.tenant().failing_sets(&tenant, Timestamp(0), &[], Depth::Full, &|| true).unwrap();
    assert_eq!(failing.iter().map(|failing| failing.set.id.as_str()).collect::<Vec<_>>(), ["b"]);
    assert!(fixture.tenant().failing_sets(&tenant, Timestamp(0), &[], Depth::Full, &|| false).is_none());
    assert_eq!([60_000, 60_001].map(|ms| failing[0].set.is_overdue(LATER.plus_ms(ms))), [false, true]);
}

fn editor_key() -> NewApiKey {
    NewApiKey {
        id: "key".to_owned(),
        name: "Key".to_owned(),
        roles: vec![Role::Editor],
        mac: [7; 32],
        expires_at: Timestamp::FOREVER,
        is_from_file: false,
    }
}

/// Two replicas, of which one restarts from its records after every command.
#[derive(Default)]
struct Replicas {
    steady: Catalog,
    restarting: Catalog,
    revision: u64,
    now: Timestamp,
}

impl Replicas {
    /// Applies a command to both replicas, and returns the transaction that it leaves open.
    fn apply(&mut self, actor: &str, op: Op) -> Result<Option<Revision>, Refusal> {
        self.revision += 1;
        let revision = Revision(self.revision);
        let command = Command { tenant: TenantId::new("t"), actor: Actor::system(actor), at: self.now, op };
        let result = self.steady.apply(revision, &command);
        assert_eq!(self.restarting.apply(revision, &command), result, "at {revision}");

        let records: Vec<_> = self.restarting.records().collect();
        self.restarting = Catalog::from_records(&records).unwrap();
        assert!(self.steady.records().eq(records), "at {revision}");
        result.map(|changed| changed.open)
    }

    /// Runs an action of several steps to its end, with the operation `between` after its first step.
    fn act(&mut self, actor: &str, id: &str, action: SetAction, between: Option<Op>) {
        let id = self.apply(actor, Op::ChangeSet { id: id.to_owned(), action }).unwrap().unwrap();
        if let Some(op) = between {
            assert_eq!(self.apply("other", op), Ok(None));
        }
        while self.apply(actor, Op::Transaction { id, step: Step::Continue(None) }).unwrap().is_some() {}
    }

    fn tenant(&self) -> &TenantCatalog {
        self.restarting.tenant(&TenantId::new("t")).unwrap()
    }

    fn count_priority(&self, priority: u8) -> usize {
        self.tenant().offers().iter().filter(|offer| offer.body.priority.0 == priority).count()
    }
}

#[test]
fn a_replica_that_restarts_after_every_step_equals_one_that_never_does() {
    const OFFERS: usize = 500;
    let changes = |create: bool, priority: u8| -> Vec<Change> {
        let change = |number| {
            let set = json(&format!(r#"{{"name": "Offer {number}", "priority": {priority}}}"#));
            Change { create, set, ..Change::of(&Subject::Entity(EntityKind::Offer, format!("o{number}"))) }
        };
        (0..OFFERS).map(change).collect()
    };
    let exclusion = |id: &str| {
        let patch = json(r#"{"emergencyExcluded": true}"#);
        Some(Op::Update { kind: EntityKind::Offer, id: id.to_owned(), patch, expected: None })
    };
    let mut replicas = Replicas { now: LATER, ..Replicas::default() };
    replicas.apply("author", Op::CreateTenant).unwrap();

    // The first attempt expires.
    let import =
        SetAction::Apply { name: "Import".to_owned(), changes: changes(true, 1).into(), with_history: Vec::new() };
    let id =
        replicas.apply("author", Op::ChangeSet { id: "lost".to_owned(), action: import.clone() }).unwrap().unwrap();
    let edit =
        Op::Create { kind: EntityKind::Offer, id: "own".to_owned(), body: json(r#"{"name": "Own", "priority": 9}"#) };
    assert_eq!(replicas.apply("other", edit.clone()), Err(Refusal::Busy));
    replicas.now = LATER.plus_ms(TRANSACTION_IDLE_MS + 1);
    replicas.apply("other", edit).unwrap();
    assert!(replicas.apply("author", Op::Transaction { id, step: Step::Continue(None) }).is_err());

    replicas.act("author", "import", import, Some(Op::CreateApiKey(editor_key())));
    assert!(replicas.tenant().api_key("key").is_some());

    let draft = SetAction::Create { name: "Edit".to_owned(), changes: changes(false, 2).into(), after: None };
    replicas.act("author", "edit", draft, None);
    let hash = replicas.tenant().change_set("edit").unwrap().hash.clone();
    replicas.act("approver", "edit", SetAction::Approve(hash.clone()), None);
    assert_eq!(replicas.count_priority(1), OFFERS);

    let publish = SetAction::Publish { hash, when: When::Now, with_history: Vec::new() };
    replicas.act("author", "edit", publish, exclusion("o0"));
    assert_eq!(replicas.count_priority(2), OFFERS);

    replicas.act(
        "author",
        "edit",
        SetAction::Revert { id: "undo".to_owned(), has_history: false, restart: false },
        exclusion("o1"),
    );
    assert_eq!(replicas.count_priority(1), OFFERS);
    assert_eq!(replicas.tenant().offers().iter().filter(|offer| offer.body.emergency_excluded).count(), 2);
    assert_eq!(replicas.restarting.hash(), replicas.steady.hash());
}

#[test]
fn an_earlier_set_on_other_fields_does_not_let_an_end_overtake_its_start() {
    let mut fixture = Fixture::furnished();
    schedule(&mut fixture, "other", r#"{"priority": 1}"#, LATER);
    schedule(&mut fixture, "end", r#"{"status": "active"}"#, LATER.plus_ms(1));
    schedule(&mut fixture, "start", r#"{"status": "paused"}"#, LATER.plus_ms(2));

    let failing = fixture.tenant().failing_sets(&TenantId::new("t"), Timestamp(0), &[], Depth::Full, &|| true).unwrap();
    assert_eq!(failing.iter().map(|failing| failing.set.id.as_str()).collect::<Vec<_>>(), ["end"]);
}

/// Returns an import of new offers that needs several steps.
fn long_import() -> Op {
    let change = |number| {
        let set = json(&format!(r#"{{"name": "New {number}"}}"#));
        Change { create: true, set, ..Change::of(&Subject::Entity(EntityKind::Offer, format!("new{number}"))) }
    };
    let changes: Vec<_> = (0..200).map(change).collect();
    let action = SetAction::Apply { name: "Import".to_owned(), changes: changes.into(), with_history: Vec::new() };
    Op::ChangeSet { id: "import".to_owned(), action }
}

#[test]
fn a_long_set_of_exclusions_overtakes_open_transactions_which_then_finish() {
    let changes = |patch: &str| -> Vec<Change> {
        let subjects = (0..200).map(|number| Subject::Entity(EntityKind::Offer, format!("new{number}")));
        subjects.map(|subject| Change { set: json(patch), ..Change::of(&subject) }).collect()
    };
    let draft = |id: &str, patch: &str| {
        let action = SetAction::Create { name: id.to_owned(), changes: changes(patch).into(), after: None };
        Op::ChangeSet { id: id.to_owned(), action }
    };
    let begin = |fixture: &mut Fixture, op: Op| {
        let id = fixture.apply(op).unwrap().open.unwrap();
        Op::Transaction { id, step: Step::Continue(None) }
    };
    let finish = |fixture: &mut Fixture, step: Op| while fixture.apply(step.clone()).unwrap().open.is_some() {};

    let mut fixture = Fixture::empty();
    for op in [long_import(), draft("edit", r#"{"priority": 2}"#)] {
        let step = begin(&mut fixture, op);
        finish(&mut fixture, step);
    }
    let op = publication(&fixture, "edit", When::Now);
    let publishing = begin(&mut fixture, op);
    let saving = begin(&mut fixture, draft("other", r#"{"priority": 3}"#));

    let exclusions = changes(r#"{"emergencyExcluded": true}"#).into();
    let action = SetAction::Propose { name: "Proposal".to_owned(), changes: exclusions };
    let step = begin(&mut fixture, Op::ChangeSet { id: "proposal".to_owned(), action });
    finish(&mut fixture, step);

    let step = begin(&mut fixture, draft("stop", r#"{"emergencyExcluded": true}"#));
    finish(&mut fixture, step);
    finish(&mut fixture, saving);
    let op = publication(&fixture, "stop", When::Now);
    let excluding = begin(&mut fixture, op);
    fixture.catalog = Catalog::from_records(fixture.catalog.records().collect::<Vec<_>>()).unwrap();
    assert_eq!(fixture.apply(publishing.clone()), Err(Refusal::Busy));

    finish(&mut fixture, excluding);
    assert!(fixture.tenant().offers().iter().all(|offer| offer.body.emergency_excluded));
    finish(&mut fixture, publishing);
    assert!(fixture.tenant().offers().iter().all(|offer| offer.body.emergency_excluded && offer.body.priority.0 == 2));
}

#[test]
fn a_publication_loses_no_category_that_an_exclusion_has_created() {
    let mut fixture = Fixture::furnished();
    let id = fixture.apply(long_import()).unwrap().open.unwrap();
    for name in ["Recalled", "Cards"] {
        let patch = format!(r#"{{"emergencyExcluded": true, "category": "{name}"}}"#);
        fixture.update(EntityKind::Offer, "o3", &patch).unwrap();
    }

    while fixture.apply(Op::Transaction { id, step: Step::Continue(None) }).is_ok() {}
    assert!(fixture.tenant().categories().by_name("Recalled").is_some());
}

#[test]
fn refused_changes_count_against_the_quota_as_they_arrive() {
    let mut replicas = Replicas { now: LATER, ..Replicas::default() };
    replicas.apply("author", Op::CreateTenant).unwrap();
    let patch = json(r#"{"catalogBytes": 200000, "changeSetBytes": 200000}"#);
    replicas.apply("operator", Op::UpdateQuotas { patch }).unwrap();

    let set = Value::map([("name", Value::text("x".repeat(150_000)))]);
    let change = Change { set, ..Change::of(&Subject::Entity(EntityKind::Offer, "missing".to_owned())) };
    let mut changes = Piece::from(vec![change; 3]);
    let second = changes.split().remove(0);

    let action = SetAction::Create { name: "Large".to_owned(), changes, after: None };
    let id = replicas.apply("author", Op::ChangeSet { id: "set".to_owned(), action }).unwrap().unwrap();
    let refusal = replicas.apply("author", Op::Transaction { id, step: Step::Continue(Some(second)) }).unwrap_err();
    assert!(refusal.reason().contains("catalogBytes"), "{refusal}");
}

#[test]
fn a_restore_drops_an_open_transaction() {
    let mut fixture = Fixture::empty();
    fixture.apply(long_import()).unwrap().open.unwrap();
    fixture.catalog.suspend_schedules();
    assert!(fixture.tenant().transactions.is_empty() && fixture.tenant().offers().by_id("new0").is_none());
}

#[test]
fn a_revoked_key_can_only_cancel_its_transaction() {
    let mut fixture = Fixture::empty();
    fixture.apply(Op::CreateApiKey(editor_key())).unwrap();
    let tenant = TenantId::new("t");
    let actor = Actor { key: Some((tenant.clone(), "key".to_owned())), ..Actor::system("editor") };
    let mut apply = |revision, op| {
        let command = Command { tenant: tenant.clone(), actor: actor.clone(), at: LATER, op };
        fixture.catalog.apply(Revision(revision), &command)
    };

    let id = apply(3, long_import()).unwrap().open.unwrap();
    apply(4, Op::RevokeApiKey { id: "key".to_owned() }).unwrap();
    assert!(apply(5, Op::Transaction { id, step: Step::Continue(None) }).is_err());
    apply(6, Op::Transaction { id, step: Step::Cancel }).unwrap();
    assert!(fixture.tenant().transactions.is_empty());
}

#[test]
fn a_key_signs_until_its_rotation_whatever_the_clocks_of_the_nodes_say() {
    let mut fixture = Fixture::furnished();
    schedule(&mut fixture, "set", r#"{"priority": 1}"#, LATER);
    let [reschedule, due] = [When::At(LATER.plus_ms(1)), When::Due].map(|when| publication(&fixture, "set", when));

    let tenant = TenantId::new("t");
    let actor = Actor { key: Some((tenant.clone(), "key".to_owned())), ..Actor::system("editor") };
    let mut apply = |actor: &Actor, offset_ms, op| {
        let command = Command { tenant: tenant.clone(), actor: actor.clone(), at: LATER.plus_ms(offset_ms), op };
        fixture.catalog.apply(Revision(fixture.tenant().revision().0 + 1), &command)
    };

    // Each command comes from a node whose clock is behind that of the one before.
    let admin = Actor::system("admin");
    apply(&admin, -10, Op::CreateApiKey(editor_key())).unwrap();
    apply(&actor, -20, reschedule).unwrap();
    let id = apply(&actor, -30, long_import()).unwrap().open.unwrap();

    let rotation = Op::RotateApiKey { id: "key".to_owned(), mac: [8; 32], expires_at: None, earlier_until: LATER };
    apply(&admin, -40, rotation).unwrap();
    assert!(apply(&actor, -30, Op::Transaction { id, step: Step::Continue(None) }).is_err());
    apply(&actor, -30, Op::Transaction { id, step: Step::Cancel }).unwrap();

    apply(&admin, 1, due).unwrap();
    assert_eq!(fixture.tenant().change_set("set").unwrap().status(), ChangeSetStatus::Suspended);
}

#[test]
fn a_huge_change_is_refused_by_a_command_that_replicas_can_read() {
    let set = Value::text("x".repeat(codec::MAX_ENCODED_BYTES));
    let changes = vec![Change { set, ..Change::of(&Subject::Settings) }].into();
    let action = SetAction::Create { name: "Huge".to_owned(), changes, after: None };
    let bytes = codec::encode(&Op::ChangeSet { id: "set".to_owned(), action });

    let refusal = Fixture::empty().apply(codec::decode("an operation", &bytes).unwrap()).unwrap_err();
    assert!(refusal.faults()[0].message.contains("is too large"), "{refusal}");
}

#[test]
fn an_import_from_a_stale_view_is_refused_only_if_it_repeats_a_later_write() {
    for is_draft in [false, true] {
        let mut fixture = Fixture::empty();
        let stale = TenantCatalog::clone(fixture.tenant());
        let import = |id: &str, name: &str| {
            let set = Value::map([("name", Value::text(name))]);
            let change = Change { create: true, set, ..Change::of(&Subject::Entity(EntityKind::Offer, id.to_owned())) };
            let changes = Piece::from(vec![change]).based_on(&stale);

            let name = name.to_owned();
            let action = if is_draft {
                SetAction::Propose { name, changes }
            } else {
                SetAction::Apply { name, changes, with_history: Vec::new() }
            };
            Op::ChangeSet { id: id.to_owned(), action }
        };

        fixture.apply(import("first", "Card")).unwrap();
        assert_eq!(fixture.apply(import("second", "Card")), Err(Refusal::Stale));
        fixture.apply(import("third", "Loan")).unwrap();
    }
}
