//! A merged profile is what one would be to which everything happened.

use super::*;

#[derive(Clone, Debug)]
enum Action {
    Take { offer: u32, global: bool },
    Respond { which: Index, click: bool },
    OptOut(u32),
    View(i64),
    Wait(i64),
}

fn action() -> impl Strategy<Value = (bool, Action)> {
    let action = prop_oneof![
        4 => (1..5_u32, any::<bool>()).prop_map(|(offer, global)| Action::Take { offer, global }),
        5 => (any::<Index>(), any::<bool>()).prop_map(|(which, click)| Action::Respond { which, click }),
        1 => (1..5_u32).prop_map(Action::OptOut),
        2 => (-9..9_i64).prop_map(Action::View),
        3 => prop_oneof![0..HOUR_MS, 0..2 * DAY_MS].prop_map(Action::Wait),
    ];
    (any::<bool>(), action)
}

/// The anonymous profile, the known profile, and a reference profile that receives all events.
#[derive(Default)]
struct Fixture {
    source: ShardState,
    target: ShardState,
    both: ShardState,
    merged: bool,
    now: Timestamp,
    taken: Vec<(bool, u64, u32)>,
    count: u64,
}

impl Fixture {
    fn tell(&mut self, anonymous: bool, op: impl Fn(&str) -> ShardOp) -> (Outcome, Outcome) {
        let now = self.now;
        let apart = if anonymous && !self.merged {
            run(&mut self.source, now, op("anonymous"))
        } else {
            run(&mut self.target, now, op("ann"))
        };
        (apart, run(&mut self.both, now, op("ann")))
    }

    fn run(&mut self, anonymous: bool, action: &Action) {
        self.count += 1;
        let count = self.count;
        let key = u128::from(self.count);
        let now = self.now;
        let (apart, both) = match *action {
            Action::Wait(ms) => {
                self.now = self.now.plus_ms(ms);
                return;
            }
            Action::Take { offer, global } => {
                self.taken.push((anonymous, count, offer));
                self.tell(anonymous, |who| taking(who, count, offer, now, units(now, global, 1_000)))
            }
            Action::Respond { which, click } => {
                if self.taken.is_empty() {
                    return;
                }
                let (anonymous, decision, offer) = self.taken[which.index(self.taken.len())];
                let outcome = if click { CLICK } else { IMPRESSION };
                let respond = |who: &str| responding(who, key, Some(decision), offer, outcome, now);
                self.tell(anonymous, |who| ShardOp::Respond(Box::new(respond(who))))
            }
            Action::OptOut(offer) => self.tell(anonymous, |who| {
                let respond = responding(who, key, None, offer, OutcomeKey(4), now);
                let counts = Vec::new();
                ShardOp::Respond(Box::new(Respond {
                    opt_out: Some(OptOut::Offer(OfferKey(offer))),
                    withheld: true,
                    counts,
                    ..respond
                }))
            }),
            Action::View(number) => self.tell(anonymous, |who| viewing(who, key, number, now)),
        };
        assert_eq!(apart, both, "{action:?}");
    }

    fn merge(&mut self, twice: bool) {
        let now = self.now;
        let mut said: Vec<(bool, ShardOp)> = Vec::new();
        let mut say = |fixture: &mut Fixture, at_source: bool, op: ShardOp| {
            said.push((at_source, op));
            let again = if twice { 0 } else { said.len() - 1 };
            for (at_source, op) in &said[again..] {
                let state = if *at_source { &mut fixture.source } else { &mut fixture.target };
                run(state, now, op.clone());
            }
        };
        say(self, false, step("ann", MERGE, expect("anonymous")));
        say(self, true, step("anonymous", MERGE, seal("ann")));
        let transfer = self.source.transfer(&id("anonymous"), MERGE).unwrap();
        say(self, false, step("ann", MERGE, MergeStep::Receive(Box::new(transfer))));
        say(self, true, step("anonymous", MERGE, MergeStep::Leave));
        say(self, false, step("ann", MERGE, MergeStep::Settle));
        self.merged = true;
    }

    fn compare(&self, later: i64) -> Result<(), TestCaseError> {
        let now = self.now.plus_ms(later);
        let profiles = [&self.target, &self.both].map(|state| state.profile(&id("ann")).unwrap_or_default());
        let [merged, one] = profiles.each_ref().map(|profile| &**profile);
        let counted = (1..5).flat_map(|key| {
            [
                Counted::Offer(OfferKey(key)),
                Counted::Category(CategoryKey(key % 2)),
                Counted::Creative(CreativeKey(key)),
            ]
        });
        for counted in counted.chain([Counted::All, Counted::Channel(ChannelKey(1))]) {
            for window in windows(now) {
                prop_assert_eq!(merged.impressions(counted, window, now), one.impressions(counted, window, now));
            }
        }
        for (metric, window) in (0..).zip(windows(now)) {
            let cap = CapKey(metric + 1);
            prop_assert_eq!(merged.cap_used(cap, window, now), one.cap_used(cap, window, now), "cap in {:?}", window);
            let tally = |of: &Profile| of.metrics()?.tally(MetricKey(metric), 1, &GroupRef::default(), now, window);
            prop_assert_eq!(tally(merged), tally(one));
        }
        for offer in (1..5).map(OfferKey) {
            prop_assert_eq!(merged.last_shown(offer), one.last_shown(offer));
            let category = |of: &Profile| of.exposures.of_offer(offer).last()?.category();
            prop_assert_eq!(category(merged), category(one));
            prop_assert_eq!(merged.fatigue(offer, 1e7, now), one.fatigue(offer, 1e7, now));
        }
        prop_assert_eq!(merged.opt_outs(), one.opt_outs());
        let outcomes = |of: &Profile| of.outcomes().iter().map(|of| u64::from(of.times)).sum::<u64>();
        prop_assert_eq!(outcomes(merged), outcomes(one));
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(75, 25)))]

    #[test]
    fn a_merged_profile_is_what_one_would_be_to_which_everything_happened(
        before in prop::collection::vec(action(), 0..40), twice: bool, after in prop::collection::vec(action(), 0..15),
        free in 0..8_u64, later in 0..3 * DAY_MS,
    ) {
        let mut fixture = Fixture { now: START, ..Fixture::default() };
        grant(&mut fixture.source, START, 100);
        grant(&mut fixture.target, START, 100);
        grant(&mut fixture.both, START, 1_000);
        for (anonymous, action) in &before {
            fixture.run(*anonymous, action);
        }
        // The target's shard has so many left: what the source held beyond that has lapsed.
        let most = account(&fixture.target).free().min(free);
        let others = account(&fixture.target).free() - most;
        let now = fixture.now;
        run(&mut fixture.target, now, taking("other", u64::MAX, 1, now, {
            let mut units = units(now, true, 1_000);
            units.retain(|unit| unit.cap == ACCOUNT.cap);
            vec![CapTake { account: TakeAccount::Global { account: ACCOUNT, amount: others }, ..units[0] }]
        }));
        fixture.merge(twice);
        fixture.compare(0)?;
        let profile = fixture.target.profile(&id("ann"));
        let held = profile.iter().flat_map(|of| of.interactions.iter().flat_map(|of| of.reservations.iter()));
        let global = held.filter(|held| matches!(held.account, TakeAccount::Global { .. })).count() as u64;
        prop_assert_eq!(account(&fixture.target).reserved(), global + others, "each hold has a unit, and each unit a hold");
        prop_assert_eq!(account(&fixture.source).reserved(), 0);
        for state in [&fixture.source, &fixture.target] {
            let held = account(state);
            prop_assert_eq!(i128::from(held.free() + held.reserved()) + held.spent(), 100);
            let restored = ShardState::decode_chunks(state.encode_chunks()).unwrap();
            prop_assert_eq!(restored.hash(), state.hash());
            prop_assert!(!restored.is_merging());
        }
        let asked = responding("anonymous", u128::MAX, None, 1, IMPRESSION, now);
        let moved = Refusal::Moved { into: CustomerId::new("ann") };
        prop_assert_eq!(run(&mut fixture.source, now, ShardOp::Respond(Box::new(asked))), Outcome::Refused(moved));
        for (anonymous, action) in &after {
            if !matches!(action, Action::Take { global: true, .. }) {
                fixture.run(*anonymous, action);
            }
        }
        fixture.compare(later)?;
    }
}
