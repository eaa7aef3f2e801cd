//! Tests of API keys in the catalog.

use super::{Fixture, summary};
use crate::catalog::{ApiKey, Catalog, NewApiKey, Op, Refusal, Role};
use crate::limits::API_SECRETS_MAX;
use crate::time::{HOUR_MS, Timestamp};

/// Commands of a fixture come a millisecond after the other from here.
const BEGIN: Timestamp = Timestamp(1_700_000_000_000);

fn later(hours: i64) -> Timestamp {
    BEGIN.plus_ms(hours * HOUR_MS)
}

fn new(id: &str, role: Role, expires_at: Timestamp) -> NewApiKey {
    let id = id.to_owned();
    let name = id.clone();
    NewApiKey { id, name, roles: vec![role], mac: [1; 32], expires_at, is_from_file: false }
}

impl Fixture {
    fn key(&self, id: &str) -> &ApiKey {
        self.tenant().api_key(id).unwrap()
    }

    /// First byte of each secret's MAC, and until when it lets in.
    fn secrets(&self, id: &str) -> Vec<(u8, Timestamp)> {
        self.key(id).secrets().map(|secret| (secret.mac[0], secret.until)).collect()
    }

    fn rotate(&mut self, mac: u8, expires_at: Option<Timestamp>, earlier_until: Timestamp) -> Result<(), Refusal> {
        let op = Op::RotateApiKey { id: "k".to_owned(), mac: [mac; 32], expires_at, earlier_until };
        self.apply(op).map(drop)
    }

    fn revoke(&mut self, id: &str) -> Result<(), Refusal> {
        self.apply(Op::RevokeApiKey { id: id.to_owned() }).map(drop)
    }
}

#[test]
fn a_second_rotation_does_not_cut_off_those_who_never_saw_the_first() {
    let mut fixture = Fixture::empty();
    fixture.apply(Op::CreateApiKey(new("k", Role::Channel, Timestamp::FOREVER))).unwrap();
    fixture.rotate(2, None, later(24)).unwrap();
    assert_eq!(fixture.secrets("k"), [(2, Timestamp::FOREVER), (1, later(24))]);
    fixture.rotate(3, None, later(48)).unwrap();
    assert_eq!(fixture.secrets("k"), [(3, Timestamp::FOREVER), (2, later(48)), (1, later(24))]);
    fixture.rotate(4, None, BEGIN).unwrap();
    assert_eq!(fixture.secrets("k"), [(4, Timestamp::FOREVER)], "without an overlap only the new one works");
}

#[test]
fn as_many_earlier_secrets_work_as_there_is_room_for() {
    let mut fixture = Fixture::empty();
    fixture.apply(Op::CreateApiKey(new("k", Role::Channel, Timestamp::FOREVER))).unwrap();
    let mut rotated = 0;
    while fixture.rotate(2, None, later(1)).is_ok() {
        rotated += 1;
    }
    assert_eq!((rotated, fixture.key("k").earlier.len()), (API_SECRETS_MAX - 1, API_SECRETS_MAX - 1));
    fixture.rotate(3, None, BEGIN).unwrap();
}

#[test]
fn a_rotation_prolongs_a_key_only_if_told_to() {
    let mut fixture = Fixture::empty();
    fixture.apply(Op::CreateApiKey(new("k", Role::Channel, later(2)))).unwrap();
    fixture.rotate(2, None, later(1)).unwrap();
    assert_eq!(fixture.secrets("k"), [(2, later(2)), (1, later(1))]);
    fixture.rotate(3, Some(later(9)), later(5)).unwrap();
    assert_eq!(fixture.secrets("k"), [(3, later(9)), (2, later(2)), (1, later(1))]);
    assert_eq!(summary(&fixture.rotate(4, Some(BEGIN), later(5)).unwrap_err()).1, ["/expiresAt"]);
}

#[test]
fn the_last_key_that_lets_an_administrator_in_stays() {
    let mut fixture = Fixture::empty();
    fixture.apply(Op::CreateApiKey(new("first", Role::Admin, Timestamp::FOREVER))).unwrap();
    fixture.apply(Op::CreateApiKey(new("editor", Role::Editor, Timestamp::FOREVER))).unwrap();
    // It has expired by the time of the next command.
    let brief = Timestamp(BEGIN.0 + fixture.history.len() as i64 + 2);
    fixture.apply(Op::CreateApiKey(new("brief", Role::Admin, brief))).unwrap();
    assert_eq!(summary(&fixture.revoke("first").unwrap_err()).0, "conflict");
    fixture.revoke("editor").unwrap();
    fixture.apply(Op::CreateApiKey(new("second", Role::Admin, Timestamp::FOREVER))).unwrap();
    fixture.revoke("first").unwrap();
    assert!(fixture.tenant().api_key("first").is_none());
    assert_eq!(summary(&fixture.revoke("first").unwrap_err()).0, "not found");
}

#[test]
fn revoking_the_admin_keys_spares_other_roles_and_the_keys_of_the_cluster() {
    let mut fixture = Fixture::empty();
    for (id, roles) in [
        ("admin", vec![Role::Viewer, Role::Admin]),
        ("channel", vec![Role::Channel]),
        ("monitor", vec![Role::Admin, Role::Monitor]),
        ("operator", vec![Role::Admin, Role::Operator]),
    ] {
        fixture.apply(Op::CreateApiKey(NewApiKey { roles, ..new(id, Role::Admin, Timestamp::FOREVER) })).unwrap();
    }
    fixture.apply(Op::RevokeAdminKeys).unwrap();
    let left: Vec<&str> = fixture.tenant().api_keys().map(|key| key.id.as_str()).collect();
    assert_eq!(left, ["channel", "monitor", "operator"]);
    assert_eq!(summary(&fixture.apply(Op::RevokeAdminKeys).unwrap_err()).0, "conflict", "nothing is left to revoke");
}

#[test]
fn a_full_table_still_takes_a_key_from_a_file() {
    let mut fixture = Fixture::empty();
    let key = |id: &str| new(id, Role::Admin, Timestamp::FOREVER);
    for number in 0..crate::limits::API_KEYS_MAX {
        fixture.apply(Op::CreateApiKey(key(&format!("k{number}")))).unwrap();
    }
    fixture.apply(Op::CreateApiKey(key("more"))).unwrap_err();
    fixture.apply(Op::CreateApiKey(NewApiKey { is_from_file: true, ..key("rescue") })).unwrap();
}

#[test]
fn a_name_cannot_steer_the_terminal_that_lists_it() {
    let mut fixture = Fixture::empty();
    let mut create = |name: &str| {
        fixture
            .apply(Op::CreateApiKey(NewApiKey { name: name.to_owned(), ..new("k", Role::Admin, Timestamp::FOREVER) }))
    };
    for name in ["a\u{1b}b", "a\rb", "a\u{9b}b", "a\u{202e}b"] {
        create(name).unwrap_err();
    }
    create("two\nlines").unwrap();
}

#[test]
fn a_revoked_key_from_a_file_never_comes_back() {
    let mut fixture = Fixture::empty();
    let brought = || Op::CreateApiKey(NewApiKey { is_from_file: true, ..new("k", Role::Channel, Timestamp::FOREVER) });
    fixture.apply(brought()).unwrap();
    assert!(fixture.apply(brought()).unwrap_err().to_string().contains("exists"));
    fixture.revoke("k").unwrap();
    fixture.catalog = Catalog::from_records(fixture.catalog.records()).unwrap();
    assert!(fixture.apply(brought()).unwrap_err().to_string().contains("was revoked"));
    assert!(fixture.tenant().api_key("k").is_none());
}

#[test]
fn a_wrong_key_is_refused_with_every_pointer() {
    let mut fixture = Fixture::empty();
    let wrong = NewApiKey { name: String::new(), roles: Vec::new(), ..new("k", Role::Admin, BEGIN) };
    let refusal = fixture.apply(Op::CreateApiKey(wrong)).unwrap_err();
    assert_eq!(summary(&refusal), ("invalid", ["/expiresAt", "/name", "/roles"].map(str::to_owned).to_vec()));
    let twice = NewApiKey { roles: vec![Role::Admin; 2], ..new("k", Role::Admin, Timestamp::FOREVER) };
    assert_eq!(summary(&fixture.apply(Op::CreateApiKey(twice)).unwrap_err()).0, "invalid");
}

#[test]
fn a_key_cannot_pass_for_the_holder_of_a_token() {
    let key = NewApiKey { name: "Bob, jwt:bob".to_owned(), ..new("k", Role::Approver, Timestamp::FOREVER) };
    assert!(matches!(Fixture::empty().apply(Op::CreateApiKey(key)), Err(Refusal::Invalid(_))));
}
