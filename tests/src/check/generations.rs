//! The checker of `simulate --change-sets`. Each change set stamps one number, its generation, into all offers and
//! creatives. So each answer shows the set that it came from.

use std::collections::BTreeSet;

use serde_json::Value;

/// Number of offers. One decision returns all of them.
pub const OFFERS: usize = 50;
/// Number of creatives. Together with the offers, they are too many for one step of a transaction.
pub const CREATIVES: usize = 250;

/// Returns the id of an offer.
pub fn offer_id(number: usize) -> String {
    format!("o{number}")
}

/// A way to read the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// A decision with all offers.
    Decision,
    /// The list of offers.
    Offers,
    /// The list of creatives.
    Creatives,
}

/// The oldest catalog that a read accepts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Floor {
    /// The value of the header `X-Min-Catalog-Revision`.
    pub revision: u64,
    /// That revision has replaced every publication that was applied before this time.
    pub replaced_ms: u64,
}

/// A read, with the promises that held when it was sent.
#[derive(Clone, Debug)]
pub struct Read {
    /// The route that is read.
    pub view: View,
    /// The oldest acceptable catalog.
    pub floor: Floor,
    /// The offers whose exclusion was acknowledged.
    pub excluded: BTreeSet<String>,
}

/// A call that may publish a set. While its outcome is unknown, it can take effect at any time.
struct Publication {
    /// The generations that it may publish: none after a refusal, and several for a revert after an unknown outcome.
    generations: BTreeSet<u64>,
    sent_ms: u64,
    /// Time of the first proof that it was applied.
    applied_ms: Option<u64>,
}

impl Publication {
    fn may_be_live(&self, floor: Floor) -> bool {
        self.applied_ms.is_none_or(|applied_ms| applied_ms >= floor.replaced_ms)
    }
}

/// The clients' knowledge of the catalog. Drafts and invalid sets are not recorded, so no read may show them.
#[derive(Default)]
pub struct Generations {
    publications: Vec<Publication>,
    /// The floor that covers all acknowledged publications.
    pub floor: Floor,
    /// The offers whose exclusion was requested.
    pub maybe_excluded: BTreeSet<String>,
    /// The offers whose exclusion was acknowledged.
    pub excluded: BTreeSet<String>,
}

impl Generations {
    /// Records a call that may publish one of `generations`, and returns its number.
    pub fn begin(&mut self, generations: BTreeSet<u64>, now_ms: u64) -> usize {
        self.publications.push(Publication { generations, sent_ms: now_ms, applied_ms: None });
        self.publications.len() - 1
    }

    /// Records that a publication has made `revision`.
    pub fn acknowledge(&mut self, number: usize, revision: u64, now_ms: u64) {
        let publication = &mut self.publications[number];
        publication.applied_ms.get_or_insert(now_ms);

        self.floor.revision = self.floor.revision.max(revision);
        self.floor.replaced_ms = self.floor.replaced_ms.max(publication.sent_ms);
    }

    /// Records that a publication was refused or suspended.
    ///
    /// # Errors
    /// A read has already shown it.
    pub fn refuse(&mut self, number: usize) -> Result<(), String> {
        let publication = &mut self.publications[number];
        let generations = std::mem::take(&mut publication.generations);

        match publication.applied_ms {
            Some(at_ms) => Err(format!("generation {generations:?} was refused, but a read showed it at {at_ms} ms")),
            None => Ok(()),
        }
    }

    /// Returns the generations that a read with this floor may show.
    pub fn possible(&self, floor: Floor) -> BTreeSet<u64> {
        let live = self.publications.iter().filter(|publication| publication.may_be_live(floor));
        live.flat_map(|publication| publication.generations.iter().copied()).collect()
    }

    /// Checks the answer to a read, and returns its generation.
    ///
    /// # Errors
    /// The answer breaks a promise.
    pub fn check(&mut self, read: &Read, body: &Value, now_ms: u64) -> Result<u64, String> {
        let field = if read.view == View::Decision { "decisions" } else { "items" };
        let items = body[field].as_array().ok_or_else(|| format!("the answer has no {field}"))?;
        self.check_entities(read, items)?;
        let generation = generation_of(read.view, items)?;

        let possible = self.possible(read.floor);
        let mut causes = self
            .publications
            .iter_mut()
            .filter(|publication| publication.may_be_live(read.floor) && publication.generations.contains(&generation));
        let Some(cause) = causes.next() else {
            return Err(format!("generation {generation} is unpublished or replaced; expected one of {possible:?}"));
        };

        if causes.next().is_none() {
            cause.applied_ms.get_or_insert(now_ms);
        }
        Ok(generation)
    }

    /// Checks that no entity is missing, and that exactly the excluded offers are out of service.
    fn check_entities(&self, read: &Read, items: &[Value]) -> Result<(), String> {
        let is_in_service = |offer: &&Value| offer["status"] == "active" && offer["emergencyExcluded"] == false;
        let served: BTreeSet<&str> = match (read.view, items.len()) {
            (View::Decision, _) => items.iter().filter_map(|item| item["offerId"].as_str()).collect(),
            (View::Offers, OFFERS) => {
                items.iter().filter(is_in_service).filter_map(|item| item["id"].as_str()).collect()
            }
            (View::Creatives, CREATIVES) => return Ok(()),
            (View::Offers | View::Creatives, count) => return Err(format!("the list has {count} entities")),
        };

        for id in (0..OFFERS).map(offer_id) {
            let is_served = served.contains(id.as_str());
            if is_served && read.excluded.contains(&id) {
                return Err(format!("the offer {id} is in service after its exclusion was acknowledged"));
            }
            if !is_served && !self.maybe_excluded.contains(&id) {
                return Err(format!("the offer {id} is missing, but nobody has excluded it"));
            }
        }
        Ok(())
    }
}

fn generation_of(view: View, items: &[Value]) -> Result<u64, String> {
    let pointers: &[&str] = match view {
        View::Decision => &["/shortDesc", "/creative/content/generation"],
        View::Offers => &["/shortDesc"],
        View::Creatives => &["/content/generation"],
    };

    let mut stamps: BTreeSet<Option<u64>> = BTreeSet::new();
    for item in items {
        stamps.extend(pointers.iter().map(|pointer| item.pointer(pointer)?.as_str()?.parse::<u64>().ok()));
    }

    match stamps.first() {
        Some(Some(generation)) if stamps.len() == 1 => Ok(*generation),
        _ => Err(format!("the answer mixes the generations {stamps:?}")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a checker that knows the acknowledged generation 0.
    fn checker() -> Generations {
        let mut checker = Generations::default();
        let first = checker.begin([0].into(), 0);
        checker.acknowledge(first, 1, 1);
        checker
    }

    /// Returns items that have the fields of every view.
    fn items(generation: u64, count: usize) -> Vec<Value> {
        let stamp = generation.to_string();
        let content = json!({"generation": stamp});
        let item = |id: String| {
            json!({"id": id, "offerId": id, "status": "active", "emergencyExcluded": false, "shortDesc": stamp,
                "content": content, "creative": {"content": content}})
        };
        (0..count).map(offer_id).map(item).collect()
    }

    /// Checks a read that is answered at 50 ms.
    fn show(checker: &mut Generations, view: View, items: &[Value]) -> Result<u64, String> {
        let read = Read { view, floor: checker.floor, excluded: checker.excluded.clone() };
        checker.check(&read, &json!({"decisions": items, "items": items}), 50)
    }

    fn decide(checker: &mut Generations, generation: u64) -> Result<u64, String> {
        show(checker, View::Decision, &items(generation, OFFERS))
    }

    #[test]
    fn a_mix_or_a_missing_entity_is_rejected_in_every_view() {
        for (view, count, pointer) in [
            (View::Decision, OFFERS, "/shortDesc"),
            (View::Decision, OFFERS, "/creative/content/generation"),
            (View::Offers, OFFERS, "/shortDesc"),
            (View::Creatives, CREATIVES, "/content/generation"),
        ] {
            let mut checker = checker();
            checker.begin([1].into(), 10);
            let mut items = items(0, count);
            assert_eq!(show(&mut checker, view, &items), Ok(0));
            assert!(show(&mut checker, view, &items[1..]).is_err());

            *items[7].pointer_mut(pointer).unwrap() = json!("1");
            assert!(show(&mut checker, view, &items).unwrap_err().contains("mixes"));
        }
    }

    #[test]
    fn a_draft_or_a_refused_generation_is_rejected() {
        let mut checker = checker();
        assert!(decide(&mut checker, 1).is_err());

        let unseen = checker.begin([1].into(), 10);
        assert_eq!(checker.refuse(unseen), Ok(()));
        assert!(decide(&mut checker, 1).is_err());

        let seen = checker.begin([2].into(), 20);
        assert_eq!(decide(&mut checker, 2), Ok(2));
        assert!(checker.refuse(seen).is_err());
    }

    #[test]
    fn only_a_revert_brings_a_replaced_generation_back() {
        let mut checker = checker();
        let publication = checker.begin([1].into(), 10);
        checker.acknowledge(publication, 2, 11);
        assert!(decide(&mut checker, 0).is_err());

        let revert = checker.begin([0].into(), 20);
        checker.acknowledge(revert, 3, 21);
        assert_eq!(decide(&mut checker, 0), Ok(0));
        assert!(decide(&mut checker, 1).is_err());
    }

    #[test]
    fn an_unknown_outcome_may_take_effect_late_but_only_once() {
        let mut checker = checker();
        checker.begin([1].into(), 10);
        let second = checker.begin([2].into(), 20);
        checker.acknowledge(second, 2, 21);
        assert_eq!(decide(&mut checker, 1), Ok(1));

        let third = checker.begin([3].into(), 60);
        checker.acknowledge(third, 4, 61);
        assert_eq!(checker.possible(checker.floor), BTreeSet::from([3]));
    }

    #[test]
    fn an_acknowledged_exclusion_is_neither_served_nor_lifted() {
        let mut checker = checker();
        let mut items = items(0, OFFERS);
        checker.maybe_excluded.insert(offer_id(0));
        assert_eq!(show(&mut checker, View::Decision, &items), Ok(0));

        checker.excluded.insert(offer_id(0));
        for view in [View::Decision, View::Offers] {
            assert!(show(&mut checker, view, &items).unwrap_err().contains("exclusion"));
        }

        items[0]["emergencyExcluded"] = json!(true);
        assert_eq!(show(&mut checker, View::Offers, &items), Ok(0));
        assert_eq!(show(&mut checker, View::Decision, &items[1..]), Ok(0));
    }
}
