//! Random calls about six ids, compared with a naive model of persons.

use std::collections::{BTreeMap, BTreeSet};

use proffer_fuzz::{Choices, soak};
use serde_json::{Map, Value, json};

use super::{is_refused_as_moved, random_bytes, status, try_order};
use crate::real_cases::{Shop, names};

/// Bounds on whether a profile is opted out. Each opt-out call is a fact, and has the number of its step.
#[derive(Clone, Default)]
struct Consent {
    /// The facts that the profile has received once, and has not lifted. With any of them, it must be opted out.
    standing: BTreeSet<u32>,
    /// All facts that the profile has ever received.
    received: BTreeSet<u32>,
    /// False if the profile must not be opted out.
    may_be_out: bool,
}

impl Consent {
    fn opt_out(&mut self, fact: u32) {
        self.standing.insert(fact);
        self.received.insert(fact);
        self.may_be_out = true;
    }

    fn opt_in(&mut self) {
        self.standing.clear();
        self.may_be_out = false;
    }

    fn take_in(&mut self, source: &Consent) {
        self.standing.extend(source.standing.difference(&self.received));
        self.received.extend(&source.received);
        self.may_be_out |= source.may_be_out;
    }
}

/// The state of one id in the model.
#[derive(Default)]
struct Id {
    name: String,
    link: Option<usize>,
    /// The alias of `link` that this id was merged into.
    parent: Option<usize>,
    attributes: Map<String, Value>,
    consent: Consent,
    /// The orders that count no second time under this id. An erased one has the person for whom it was counted.
    orders: BTreeMap<usize, Option<usize>>,
    /// The orders of a device's erased user. The next user does not inherit them.
    erased_orders: BTreeMap<usize, Option<usize>>,
    /// The orders that have gone to other profiles through this id's links.
    moved_orders: BTreeSet<usize>,
}

/// The naive model. Its calls return the expected status.
struct People([Id; 6]);

impl People {
    fn person(&self, id: usize) -> usize {
        self.0[id].link.unwrap_or(id)
    }

    /// Returns the id, and the aliases through which it leads to its person.
    fn chain(&self, id: usize) -> Vec<usize> {
        std::iter::successors(Some(id), |id| self.0[*id].parent).collect()
    }

    fn is_device(&self, id: usize) -> bool {
        self.0[id].name.starts_with("visitor:")
    }

    fn is_linked_device(&self, id: usize) -> bool {
        self.is_device(id) && self.0[id].link.is_some()
    }

    fn merge(&mut self, from: usize, into: usize) -> u16 {
        let target = self.person(into);
        if from == into || self.is_linked_device(into) {
            return 409;
        }
        if self.person(from) == target {
            if from != target && !self.chain(into).contains(&from) {
                self.0[from].parent = (into != target).then_some(into);
            }
            return 200;
        }
        if !self.is_device(from) && (self.is_device(into) || self.0[from].link.is_some()) {
            return 409;
        }

        let parents = if into == target { Vec::new() } else { self.chain(into) };
        for &parent in &parents {
            self.pass_consent(from, parent);
            let orders = Vec::from_iter(self.0[from].orders.keys().copied());
            self.0[parent].moved_orders.extend(orders);
        }

        if self.has_order_erased_twice(from, target) {
            for (giver, taker) in [(from, target), (target, from)] {
                if !self.is_device(taker) {
                    self.pass_consent(giver, taker);
                }
            }
            return 409;
        }

        let attributes = std::mem::take(&mut self.0[from].attributes);
        self.0[target].attributes.extend(attributes);
        self.pass_consent(from, target);

        let adopted = std::mem::take(&mut self.0[target].erased_orders);
        self.0[target].orders.extend(adopted);

        let orders = std::mem::take(&mut self.0[from].orders);
        self.0[from].moved_orders.extend(orders.keys());
        for (order, buyer) in orders {
            let known = self.0[target].orders.entry(order).or_default();
            *known = known.or(buyer);
        }
        let of_erased_user = std::mem::take(&mut self.0[from].erased_orders);
        self.0[from].moved_orders.extend(of_erased_user.keys());

        self.0[from].link = Some(target);
        self.0[from].parent = parents.first().copied();
        let parent = (!self.is_device(from)).then_some(from);
        for id in self.0.iter_mut().filter(|id| id.link == Some(from)) {
            id.link = Some(target);
            id.parent = id.parent.or(parent);
        }
        200
    }

    fn pass_consent(&mut self, giver: usize, taker: usize) {
        let given = self.0[giver].consent.clone();
        self.0[taker].consent.take_in(&given);
    }

    /// Ends the link of an id. The aliases that came with it go back to it, and the devices sign out.
    fn unlink(&mut self, id: usize) {
        self.0[id].link = None;
        self.0[id].parent = None;
        let came_along = Vec::from_iter((0..self.0.len()).filter(|other| self.0[*other].parent == Some(id)));

        for other in came_along {
            self.unlink(other);
            if !self.is_device(other) {
                self.merge(other, id);
            }
        }
    }

    fn has_order_erased_twice(&self, from: usize, target: usize) -> bool {
        let Id { orders, erased_orders, .. } = &self.0[target];
        orders.iter().chain(erased_orders).any(|(order, buyer)| {
            let other = self.0[from].orders.get(order).copied().flatten();
            buyer.zip(other).is_some_and(|(buyer, other)| buyer != other)
        })
    }

    fn opt_in(&mut self, id: usize) -> u16 {
        if self.is_linked_device(id) {
            return 409;
        }

        let person = self.person(id);
        self.0[person].consent.opt_in();
        self.chain(id).into_iter().for_each(|id| self.0[id].consent.opt_in());
        204
    }

    fn erase(&mut self, id: usize) -> u16 {
        if self.is_linked_device(id) {
            return 409;
        }

        let person = self.person(id);
        self.0[person].attributes.clear();
        for buyer in self.0[person].orders.values_mut() {
            buyer.get_or_insert(person);
        }
        for other in 0..self.0.len() {
            let was_linked = self.0[other].link.take_if(|link| *link == person).is_some();
            if was_linked {
                self.0[other].parent = None;
            }
            if was_linked && !self.is_device(other) {
                self.0[other].consent = self.0[person].consent.clone();
                self.0[other].orders = self.0[person].orders.clone();
            } else if was_linked {
                self.0[other].erased_orders = self.0[person].orders.clone();
            }
        }
        204
    }

    /// Makes one random call, in the shop and in the model.
    async fn step(&mut self, shop: &Shop, choices: &mut Choices<'_>, number: u32) {
        let id = choices.below(self.0.len());
        let other = choices.below(self.0.len());
        let is_bulk = choices.flag();
        let person = self.person(id);
        let name = self.0[id].name.clone();
        let path = format!("profiles/{name}");

        let (method, path, body, expected) = match choices.below(15) {
            0 | 1 => {
                let attributes = Map::from_iter([(format!("a{number}"), json!(1))]);
                self.0[person].attributes.extend(attributes.clone());
                match is_bulk {
                    true => (
                        "POST",
                        "import/profiles".to_owned(),
                        json!({"customerId": name, "attributes": attributes}),
                        200,
                    ),
                    false => ("PATCH", path, json!({"attributes": attributes}), 200),
                }
            }
            2 | 3 => {
                self.0[person].consent.opt_out(number);
                self.chain(id).into_iter().for_each(|id| self.0[id].consent.opt_out(number));
                match is_bulk {
                    true => ("POST", "import/opt-outs".to_owned(), json!({"customerId": name}), 200),
                    false => ("PUT", format!("{path}/preferences"), json!({"optOuts": [{"scope": "all"}]}), 200),
                }
            }
            4 => ("DELETE", format!("{path}/opt-outs"), Value::Null, self.opt_in(id)),
            5 => ("DELETE", path, Value::Null, self.erase(id)),
            6 => {
                self.unlink(id);
                ("DELETE", format!("{path}/alias"), Value::Null, 204)
            }
            7..=9 => {
                let number = other % 2;
                let chain = self.chain(id);
                let has_moved =
                    chain.iter().chain([&person]).any(|known| self.0[*known].moved_orders.contains(&number));
                let Id { orders, erased_orders, .. } = &mut self.0[person];
                let is_new = !has_moved && !erased_orders.contains_key(&number) && !orders.contains_key(&number);
                orders.extend(is_new.then_some((number, None)));
                for linked in chain.into_iter().filter(|linked| *linked != person) {
                    self.0[linked].moved_orders.insert(number);
                }

                eprintln!("order {number} of {name}");
                let answer = try_order(shop, &name, &number.to_string(), 10).await;
                assert!(answer["repeat"] == !is_new || has_moved && is_refused_as_moved(&answer), "{answer}");
                return;
            }
            10 if id != person => return self.opt_in_and_link_again(shop, id).await,
            _ => ("POST", format!("{path}/merge"), json!({"from": self.0[other].name}), self.merge(other, id)),
        };

        eprintln!("{method} {path} {body}");
        assert_eq!(status(shop, method, &path, body).await, expected);
    }

    /// Has the person of a linked id opt in, ends the link, and merges the id again. That must bring no opt-out back.
    async fn opt_in_and_link_again(&mut self, shop: &Shop, id: usize) {
        let person = self.person(id);
        let [name, person_name] = [id, person].map(|id| self.0[id].name.clone());
        eprintln!("{person_name} opts in, and {name} is linked again");

        assert_eq!(status(shop, "DELETE", &format!("profiles/{person_name}/opt-outs"), Value::Null).await, 204);
        self.opt_in(person);
        assert_eq!(status(shop, "DELETE", &format!("profiles/{name}/alias"), Value::Null).await, 204);
        self.unlink(id);
        assert_eq!(super::merge(shop, &name, &person_name).await, self.merge(id, person));

        self.0[person].consent.may_be_out = false;
        self.check(shop).await;
    }

    async fn check(&self, shop: &Shop) {
        for (id, Id { name, .. }) in self.0.iter().enumerate() {
            let person = &self.0[self.person(id)];
            let profile = shop.node.call("GET", &format!("/api/v1/profiles/{name}"), "").await.json();

            assert_eq!(profile["customerId"].as_str().unwrap_or(name), person.name);
            assert_eq!(profile["attributes"].as_object().cloned().unwrap_or_default(), person.attributes, "{name}");

            let is_out = names(&shop.simulate(name).await).is_empty();
            assert!(is_out || person.consent.standing.is_empty(), "{name} has lost an opt-out");
            assert!(!is_out || person.consent.may_be_out, "{name} has lost an opt-in");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn all_ids_of_a_person_act_alike_and_only_an_opt_in_lifts_an_opt_out() {
    let shop = Shop::with_cap(json!({"scope": "profile", "limit": 1000})).await;
    for seed in 0..soak(40) {
        let bytes = random_bytes(seed);
        let mut choices = Choices::new(&bytes);
        let ids = ["a", "b", "c", "d", "visitor:web:v", "visitor:web:w"];
        let mut people = People(ids.map(|id| Id { name: format!("{id}{seed}"), ..Id::default() }));

        for number in 1..=32_u32 {
            people.step(&shop, &mut choices, number).await;
            if number.is_multiple_of(4) {
                people.check(&shop).await;
            }
        }
    }
}
