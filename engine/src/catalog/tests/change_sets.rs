//! Change sets in stored catalogs. `api/tests/it/change_sets` has their behavior.

use super::{Fixture, json};
use crate::catalog::change_sets::{Change, ChangeSetStatus, SetAction, When};
use crate::catalog::{Actor, Catalog, Command, Op};
use crate::fields::record::Field;
use crate::keys::{Revision, TenantId};
use crate::time::Timestamp;

#[test]
fn a_schedule_survives_a_restart_and_is_suspended_by_a_restore() {
    let mut fixture = Fixture::furnished();
    let change = json(r#"{"kind": "offers", "id": "o1", "set": {"priority": 1}}"#);
    let changes = vec![Change::read(&change, &mut Default::default()).unwrap()];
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
    let changes = vec![Change::read(&change, &mut Default::default()).unwrap()];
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
    let failing = fixture.tenant().failing_sets(&tenant, Timestamp(0), &[], &|| true).unwrap();
    assert_eq!(failing.iter().map(|failing| failing.set.id.as_str()).collect::<Vec<_>>(), ["b"]);
    assert!(fixture.tenant().failing_sets(&tenant, Timestamp(0), &[], &|| false).is_none());
    assert_eq!([60_000, 60_001].map(|ms| failing[0].set.is_overdue(LATER.plus_ms(ms))), [false, true]);
}
