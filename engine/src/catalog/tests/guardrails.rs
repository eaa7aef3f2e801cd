//! Guardrails as they are written and stored.

use super::{Fixture, json, summary};
use crate::catalog::{Catalog, EntityKind};
use crate::keys::TenantId;

#[test]
fn every_fault_of_a_guardrail_is_told_with_its_pointer() {
    let mut fixture = Fixture::furnished();
    let mut create = |body: &str| match fixture.create(EntityKind::Guardrail, "g", json(body)) {
        Ok(_) => Vec::new(),
        Err(refusal) => summary(&refusal).1,
    };
    let faulty = r#"{"name":"","expression":"customer.age >","mode":"firm","multiplier":0.05,"priority":101,"x":1}"#;
    assert_eq!(create(faulty), ["/expression", "/mode", "/multiplier", "/name", "/priority", "/x"]);
    assert_eq!(create(r#"{"name":"g"}"#), ["/expression"]);
    assert_eq!(create(r#"{"name":"g","expression":"customer.age + 1"}"#), ["/expression"]);
    assert_eq!(create(r#"{"name":"g","expression":"metric.clicks > 1"}"#), ["/expression"]);
    assert_eq!(create(r#"{"name":"g","expression":"offer.margin > 0 || customer.staff"}"#), [""; 0]);
    let again = fixture.create(EntityKind::Guardrail, "h", json(r#"{"name":"g","expression":"true"}"#));
    assert_eq!(summary(&again.unwrap_err()), ("conflict", vec!["/name".to_owned()]));
}

#[test]
fn a_catalog_with_guardrails_reads_back() {
    let mut fixture = Fixture::furnished();
    let without = fixture.catalog.records().count();
    fixture.create(EntityKind::Guardrail, "g", json(r#"{"name":"g","expression":"true","mode":"soft"}"#)).unwrap();
    let records: Vec<Vec<u8>> = fixture.catalog.records().collect();
    assert_eq!(records.len(), without + 3, "the guardrail, the revision before, and who made it");
    let restored = Catalog::from_records(&records).unwrap();
    assert!(restored.records().eq(records));
    let shown = |catalog: &Catalog| catalog.tenant(&TenantId::new("t")).unwrap().get(EntityKind::Guardrail, "g");
    assert_eq!(shown(&restored), shown(&fixture.catalog));
    // Its id is remembered when it is gone.
    fixture.delete(EntityKind::Guardrail, "g", false).unwrap();
    let again = json(r#"{"name":"g","expression":"true"}"#);
    assert_eq!(summary(&fixture.create(EntityKind::Guardrail, "g", again).unwrap_err()).0, "conflict");
}
