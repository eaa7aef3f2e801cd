//! Merges three profiles with each other. Any step after `Expect` may be repeated, and any shard that finds an open merge advances it.

use super::*;

const CUSTOMERS: [&str; 3] = ["a", "b", "c"];

#[derive(Clone, Debug)]
enum Event3 {
    Begin { from: usize, into: usize },
    Show(usize),
    Drive(Index),
    GiveUp(Index),
    Again(Index),
    Restart(usize),
}

fn event3() -> impl Strategy<Value = Event3> {
    prop_oneof![
        3 => (0..3_usize, 0..3_usize).prop_map(|(from, into)| Event3::Begin { from, into }),
        4 => (0..3_usize).prop_map(Event3::Show),
        10 => any::<Index>().prop_map(Event3::Drive),
        1 => any::<Index>().prop_map(Event3::GiveUp),
        4 => any::<Index>().prop_map(Event3::Again),
        1 => (0..2_usize).prop_map(Event3::Restart),
    ]
}

/// Three customers in two shards, and everything that anybody ever said to them: it may come again at any time.
#[derive(Default)]
struct Three {
    shards: [ShardState; 2],
    said: Vec<(usize, ShardOp)>,
    merges: u64,
    shown: u64,
}

fn shard_of(customer: &str) -> usize {
    usize::from(customer == "c")
}

impl Three {
    fn say(&mut self, at: &str, merge: MergeId, said: MergeStep) -> Outcome {
        let op = step(at, merge, said);
        self.said.push((shard_of(at), op.clone()));
        run(&mut self.shards[shard_of(at)], START, op)
    }

    fn open(&self) -> Vec<OpenMerge> {
        self.shards.iter().flat_map(ShardState::open_merges).collect()
    }

    /// Takes one step of an open merge, as a shard's leader does. The step may have no effect.
    fn drive(&mut self, open: &OpenMerge) {
        let here = &*open.id.customer.0;
        let other = &*open.other.0;
        let merge = open.merge;
        match open.arriving {
            Some(Arriving::Expected) => match self.say(other, merge, seal(here)) {
                Outcome::Refused(Refusal::Moving) => {}
                Outcome::Refused(_) => drop(self.say(here, merge, MergeStep::Abandon)),
                Outcome::Took(_)
                | Outcome::Responded(_)
                | Outcome::Released { .. }
                | Outcome::Imported { .. }
                | Outcome::Done => {
                    let transfer = self.shards[shard_of(other)].transfer(&id(other), merge).unwrap();
                    self.say(here, merge, MergeStep::Receive(Box::new(transfer)));
                }
            },
            Some(Arriving::Received | Arriving::Settled) => {
                for arrival in &open.inherited {
                    let redirect = MergeStep::Redirect { from: open.other.clone(), into: open.id.customer.clone() };
                    self.say(&arrival.from.0, arrival.merge, redirect);
                }
                self.say(other, merge, MergeStep::Leave);
                self.say(here, merge, MergeStep::Settle);
            }
            None => {
                let profile = self.shards[shard_of(other)].profile(&id(other));
                let arrivals = profile.as_deref().and_then(Profile::merges).map_or(&[][..], Merges::arrivals);
                match arrivals.iter().find(|arrival| arrival.merge == merge).map(|arrival| arrival.arriving) {
                    None => drop(self.say(here, merge, MergeStep::Reopen)),
                    Some(Arriving::Settled) => drop(self.say(here, merge, MergeStep::Leave)),
                    Some(Arriving::Expected | Arriving::Received) => {}
                }
            }
        }
    }

    fn run(&mut self, event: &Event3) {
        match event {
            Event3::Begin { from, into } => {
                self.merges += 1;
                let from = CUSTOMERS[*from];
                let into = CUSTOMERS[*into];
                // The cluster retries this step under a new id, which is another `Begin`.
                run(&mut self.shards[shard_of(into)], START, step(into, MergeId(self.merges), expect(from)));
            }
            Event3::Show(who) => {
                let who = CUSTOMERS[*who];
                let key = u128::from(self.shown) + 1;
                let respond = responding(who, key, None, 1, IMPRESSION, START);
                let outcome = run(&mut self.shards[shard_of(who)], START, ShardOp::Respond(Box::new(respond)));
                self.shown += u64::from(outcome == Outcome::Responded(Responded::default()));
            }
            Event3::Drive(which) => {
                let open = self.open();
                if !open.is_empty() {
                    self.drive(&open[which.index(open.len())]);
                }
            }
            Event3::GiveUp(which) => {
                let open: Vec<_> = self.open().into_iter().filter(|of| of.arriving.is_some()).collect();
                if !open.is_empty() {
                    let open = &open[which.index(open.len())];
                    self.say(&open.id.customer.0, open.merge, MergeStep::Abandon);
                }
            }
            Event3::Again(which) => {
                if !self.said.is_empty() {
                    let (shard, op) = self.said[which.index(self.said.len())].clone();
                    run(&mut self.shards[shard], START, op);
                }
            }
            Event3::Restart(shard) => {
                let state = &mut self.shards[*shard];
                *state = ShardState::decode_chunks(state.encode_chunks()).unwrap();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(250, 64)))]

    #[test]
    fn whatever_is_said_again_and_whoever_is_merged_with_whom_everything_counts_once_and_nobody_stays_sealed(
        events in prop::collection::vec(event3(), 0..60),
    ) {
        let mut three = Three::default();
        for event in &events {
            three.run(event);
        }
        for _ in 0..20 {
            for open in three.open() {
                three.drive(&open);
            }
        }
        prop_assert_eq!(three.open(), []);
        let mut count = 0;
        for customer in CUSTOMERS {
            let Some(profile) = three.shards[shard_of(customer)].profile(&id(customer)) else { continue };
            match profile.check_active(START) {
                Ok(()) => count += profile.impressions(Counted::All, Window::Lifetime, START),
                Err(Refusal::Moved { into }) => {
                    let leads_to = three.shards[shard_of(&into.0)].profile(&id(&into.0));
                    prop_assert!(leads_to.is_some_and(|profile| profile.check_active(START).is_ok()));
                    prop_assert!(profile.exposures.is_empty());
                }
                Err(refusal) => prop_assert!(false, "{}", refusal),
            }
        }
        prop_assert_eq!(count, three.shown);
    }
}
