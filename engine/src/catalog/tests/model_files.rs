//! Model files: their upload in pieces, their quota, and how long they are kept.

use std::sync::Arc;

use super::{Fixture, json};
use crate::catalog::change_sets::{Change, SetAction};
use crate::catalog::{Catalog, EntityKind, FilePiece, Op, Refusal};
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::forest::{Feature, Forest, Head, Inputs, Library, Link, Split, Test, Tree};
use crate::keys::TenantId;
use crate::limits::{MODEL_FILE_GRACE_MS, MODEL_FILE_TRACED_MS};
use crate::snapshot::Snapshot;

/// Returns a forest of `trees` stumps on `offer.priority`. `leaf` makes it differ from others.
fn forest(leaf: f64, trees: u32) -> Forest {
    let test = Test { feature: 0, left: Inputs::AtMost(50.0), is_missing_left: true, is_zero_missing: false };
    let tree =
        Tree { splits: vec![Split { test, left_leaves: 1, mean: 0.0 }], leaves: vec![0.0, leaf], linear: Vec::new() };
    let features = vec![Feature { name: "offer.priority".to_owned(), categories: None, is_coded: false }];
    let library = Library::LightGbm;
    let objective = "binary".to_owned();
    let link = Link::Logistic(1.0);
    let head = Head { library, objective, link, base: 0.0, divisor: 1.0, missing: None, features, trees };
    Forest { head: Arc::new(head), trees: std::iter::repeat_n(Arc::new(tree), trees as usize).collect() }
}

fn body(hash: &str) -> String {
    format!(r#"{{"name": "m", "modelType": "boosted_trees", "config": {{"file": "{hash}"}}}}"#)
}

impl Fixture {
    fn put(&mut self, hash: &str, piece: &FilePiece) -> Result<(), Refusal> {
        self.apply(Op::PutModelFile { hash: hash.to_owned(), piece: piece.clone() }).map(drop)
    }

    fn upload(&mut self, leaf: f64) -> Result<String, Refusal> {
        let (hash, pieces) = FilePiece::with_hash(&forest(leaf, 2));
        pieces.iter().try_for_each(|piece| self.put(&hash, piece)).map(|()| hash)
    }

    /// Lets time pass, and starts the upload that removes unneeded files. Returns true for the files that are left.
    fn keeps<const N: usize>(&mut self, ms: i64, hashes: [&str; N]) -> [bool; N] {
        self.revision += ms as u64;
        self.upload(self.revision as f64).unwrap();
        hashes.map(|hash| self.tenant().forest(hash).is_some())
    }
}

#[test]
fn a_file_is_usable_only_once_all_pieces_have_come_in_order() {
    let mut fixture = Fixture::empty();
    let whole = forest(1.0, 3);
    let (hash, pieces) = FilePiece::with_hash(&whole);
    let trail = fixture.tenant().trail().head();
    let run = |from: usize, to| FilePiece::Trees(from as u32, whole.trees[from..to].to_vec());
    assert!(fixture.put(&hash, &run(0, 1)).is_err(), "the head comes first");
    fixture.put(&hash, &pieces[0]).unwrap();
    assert!(fixture.put(&hash, &run(1, 2)).is_err(), "a piece is missing");
    fixture.put(&hash, &run(0, 2)).unwrap();
    assert!(fixture.create(EntityKind::Model, "m", json(&body(&hash))).is_err());
    // A snapshot in the middle of an upload keeps what has come.
    fixture.catalog = Catalog::from_records(fixture.catalog.records()).unwrap();
    let malformed = Tree { leaves: vec![0.0; 3], ..Tree::clone(&whole.trees[0]) };
    assert!(fixture.put(&hash, &FilePiece::Trees(2, vec![Arc::new(malformed)])).is_err());
    [&pieces[0], &run(1, 3), &run(0, 3)].into_iter().for_each(|piece| fixture.put(&hash, piece).unwrap());
    assert_eq!(**fixture.tenant().forest(&hash).unwrap(), whole);
    assert_eq!((fixture.tenant().trail().head(), fixture.tenant().history.steps().count()), (trail, 0));
    fixture.create(EntityKind::Model, "m", json(&body(&hash))).unwrap();
    assert_eq!(Catalog::from_records(fixture.catalog.records()).unwrap().hash(), fixture.catalog.hash());
}

#[test]
fn a_replaced_file_is_kept_for_replays_and_then_takes_its_history_along() {
    let mut fixture = Fixture::empty();
    let [old, new, drafted, unused] = [1.0, 2.0, 3.0, 4.0].map(|leaf| fixture.upload(leaf).unwrap());
    fixture.create(EntityKind::Model, "m", json(&body(&old))).unwrap();
    let then = fixture.tenant().revision();
    let change = json(&format!(r#"{{"kind": "algorithm-models", "id": "m", "set": {}}}"#, body(&drafted)));
    let changes = vec![Change::read(&change, &mut Faults::new()).unwrap()];
    assert_eq!(fixture.keeps(MODEL_FILE_GRACE_MS / 2, [&unused, &new]), [true, true]);
    fixture.update(EntityKind::Model, "m", &body(&new)).unwrap();
    fixture
        .apply(Op::ChangeSet {
            id: "set".to_owned(),
            action: SetAction::Create { name: "set".to_owned(), changes: changes.into(), after: None },
        })
        .unwrap();
    assert_eq!(fixture.keeps(MODEL_FILE_TRACED_MS - 1_000, [&old, &new, &drafted, &unused]), [true, true, true, false]);
    assert!(fixture.tenant().at(then).is_some());
    assert_eq!(fixture.keeps(2_000, [&old, &new, &drafted]), [false, true, true]);
    assert!(!fixture.tenant().knows(then));
}

#[test]
fn a_file_beyond_the_quota_is_refused_and_changes_nothing() {
    let mut fixture = Fixture::empty();
    let first = fixture.upload(1.0).unwrap();
    let quota = format!(r#"{{"modelBytes": {}}}"#, fixture.tenant().model_bytes() * 3 / 2);
    fixture.apply(Op::UpdateQuotas { patch: json(&quota) }).unwrap();
    let before = fixture.catalog.hash();
    assert!(fixture.upload(2.0).unwrap_err().to_string().contains("modelBytes"));
    assert_eq!(fixture.catalog.hash(), before);
    assert_eq!(fixture.keeps(MODEL_FILE_GRACE_MS, [&first]), [false]);
}

#[test]
fn masks_are_computed_only_for_changed_offers_and_only_within_the_quota() {
    let mut fixture = Fixture::empty();
    let hash = fixture.upload(1.0).unwrap();
    fixture.create(EntityKind::Model, "m", json(&body(&hash))).unwrap();
    for number in 0..80 {
        let offer =
            format!(r#"{{"name": "o{number}", "eligibility": {{"propensityThreshold": 0.1, "modelReference": "m"}}}}"#);
        fixture.create(EntityKind::Offer, &format!("o{number}"), json(&offer)).unwrap();
    }
    let mut snapshot = Snapshot::compile(&TenantId::new("t"), fixture.tenant(), fixture.tenant().revision());
    assert_eq!((snapshot.mask_cells(), snapshot.fill_masks(|| true)), (160, 80));
    let mut offers_after = |fixture: &mut Fixture, op: Op| {
        let changed = fixture.apply(op).unwrap();
        snapshot = snapshot.update(fixture.tenant(), &changed.effect, fixture.tenant().revision());
        let offers = snapshot.fill_masks(|| true);
        assert_eq!(snapshot.rebuild(fixture.tenant(), fixture.tenant().revision()).fill_masks(|| true), 0);
        (offers, snapshot.mask_cells() > 0)
    };
    let edit = |number: u32, patch: &str| Op::Update {
        kind: EntityKind::Offer,
        id: format!("o{number}"),
        patch: json(patch),
        expected: None,
    };
    for number in 0..30 {
        assert_eq!(offers_after(&mut fixture, edit(number, &format!(r#"{{"priority": {}}}"#, 60 + number))), (1, true));
    }
    assert_eq!(offers_after(&mut fixture, edit(70, r#"{"description": "no feature"}"#)), (0, true));
    assert_eq!(
        offers_after(&mut fixture, Op::UpdateSettings { patch: json(r#"{"maxSlots": 3}"#), expected: None }),
        (0, true)
    );
    let quota = json(&format!(r#"{{"compiledCells": {}}}"#, fixture.tenant().compiled_cells() + 100));
    assert_eq!(offers_after(&mut fixture, Op::UpdateQuotas { patch: quota }), (0, false));
}
