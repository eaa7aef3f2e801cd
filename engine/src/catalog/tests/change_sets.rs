//! Change sets in stored catalogs. `api/tests/it/change_sets` has their behavior.

use super::{Fixture, json};
use crate::catalog::change_sets::{Change, ChangeSetStatus, SetAction, When};
use crate::catalog::{Catalog, Op};
use crate::fields::record::Field;
use crate::time::Timestamp;

#[test]
fn a_schedule_survives_a_restart_and_is_suspended_by_a_restore() {
    let mut fixture = Fixture::furnished();
    let change = json(r#"{"kind": "offers", "id": "o1", "set": {"priority": 1}}"#);
    let changes = vec![Change::read(&change, &mut Default::default()).unwrap()];
    let op = |action| Op::ChangeSet { id: "set".to_owned(), action };
    fixture.apply(op(SetAction::Create { name: "Set".to_owned(), changes })).unwrap();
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
