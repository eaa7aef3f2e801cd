//! Hash slots move to a new shard (docs/adr/0061).
//!
//! The shards are real [`ShardState`]s, and the map is the real [`ShardMap`]. A message that was sent may be delivered at any later time, any
//! number of times, which also covers drivers that have lost the leadership. Clients call any shard, as with a stale route. A shard may be
//! force-recovered from a survivor that lacks its last change. The driver's steps are those of `cluster/src/membership/scaling.rs`.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};

use clap::ValueEnum;
use proffer_cluster::types::sharding::{MapStep, ShardMap};
use proffer_engine::budget::ledger::Ledger;
use proffer_engine::codec::encode;
use proffer_engine::keys::{CustomerId, Revision, ShardId, TenantId};
use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::ShardOp;
use proffer_engine::profile::command::handover::HandoverStep;
use proffer_engine::profile::slots::{Slot, SlotKey, Slots};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;
use stateright::{Model, Property};

use crate::merges::{impression_of, run};

/// A rule of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Rule {
    /// The recipient gets the parcel after the map has changed; else as soon as it is packed.
    ReceivedWhenAssigned,
    /// The donor drops the parcel after the recipient has confirmed it; else as soon as the map has changed.
    DiscardedWhenConfirmed,
    /// The map takes only a parcel of the donor's current generation; else any.
    AssignedForItsGeneration,
    /// The map takes only a confirmation of the recipient's current generation; else any.
    ConfirmedForItsGeneration,
}

impl Rule {
    /// All rules.
    pub const ALL: [Rule; 4] = [
        Rule::ReceivedWhenAssigned,
        Rule::DiscardedWhenConfirmed,
        Rule::AssignedForItsGeneration,
        Rule::ConfirmedForItsGeneration,
    ];
}

/// The bounds of the search. The cluster has one shard, and is scaled to two.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The number of handovers that move the slots. One customer moves in each.
    pub handovers: u16,
    /// The number of forced recoveries.
    pub recoveries: u64,
}

/// The protocol within bounds.
#[derive(Clone, Debug)]
pub struct Handovers {
    /// The bounds of the search.
    pub bounds: Bounds,
    /// The rule that is left out of the protocol.
    pub left_out: Option<Rule>,
}

/// A message of a driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Mail {
    /// A step for the shard with this number.
    Shard(usize, HandoverStep),
    /// A step for the map, with its epoch.
    Map(u64, MapStep),
}

/// Something that can happen.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// A driver reads the map and the shards, and sends what they call for.
    Drive,
    /// A message arrives, for the first time or again.
    Deliver(Mail),
    /// A customer's one impression is sent to a shard, for the first time or again.
    Show {
        /// The customer's number.
        customer: u16,
        /// The shard's number.
        shard: usize,
    },
    /// A shard is force-recovered.
    Recover {
        /// The shard's number.
        shard: usize,
        /// True if the survivor lacks the shard's last change.
        lags: bool,
    },
}

/// One state of the model.
#[derive(Clone)]
pub struct State {
    map: ShardMap,
    shards: [ShardState; 2],
    /// Each shard before its last change, while a recovery may still come.
    earlier: Option<[ShardState; 2]>,
    mail: BTreeMap<Vec<u8>, Mail>,
    /// The number of times that each customer's impression was acknowledged as new.
    counted: BTreeMap<u16, u64>,
    /// The bytes that identify all of the above.
    bytes: Vec<u8>,
}

impl State {
    fn seal(&mut self) {
        let shards = self.shards.iter().chain(self.earlier.iter().flatten()).map(ShardState::hash);
        self.bytes =
            encode(&(&self.map, shards.collect::<Vec<_>>(), self.mail.keys().collect::<Vec<_>>(), &self.counted));
    }

    fn send(&mut self, mail: Mail) {
        let key = match &mail {
            Mail::Shard(shard, step) => encode(&(0, shard, step)),
            Mail::Map(epoch, step) => encode(&(1, epoch, step)),
        };
        self.mail.insert(key, mail);
    }

    fn apply(&mut self, shard: usize, op: ShardOp) -> Outcome {
        let before = self.shards[shard].clone();
        let outcome = run(&mut self.shards[shard], op);
        if let Some(earlier) = self.earlier.as_mut().filter(|_| before.hash() != self.shards[shard].hash()) {
            earlier[shard] = before;
        }
        outcome
    }

    fn recoveries(&self) -> u64 {
        self.shards.iter().map(StateReader::generation).sum()
    }
}

impl Handovers {
    fn keeps(&self, rule: Rule) -> bool {
        self.left_out != Some(rule)
    }

    fn slots_per_handover(&self) -> u16 {
        2_048_u16.div_ceil(self.bounds.handovers)
    }

    /// Returns a customer whose slot moves in the handover with this number, from 0.
    fn customer(&self, number: u16) -> ProfileId {
        let ids =
            (0..).map(|id: u32| ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new(id.to_string()) });
        let moves_in = |Slot(slot)| (4_095 - slot) / self.slots_per_handover();
        ids.into_iter()
            .find(|id| moves_in(SlotKey::default().slot(&id.tenant, &id.customer.0)) == number)
            .expect("ids are endless")
    }

    /// Returns the messages that the map and the shards call for.
    fn next_mail(&self, state: &State) -> Vec<Mail> {
        let [donor, recipient] = &state.shards;
        let epoch = state.map.epoch();
        let packed = |epoch| donor.outgoing_part(0).filter(|part| part.label.epoch == epoch);
        let receive = |epoch| packed(epoch).map(|part| Mail::Shard(1, HandoverStep::Receive(part)));
        let discard = Mail::Shard(0, HandoverStep::Discard { epoch });
        let mail = match (state.map.handover(), state.map.next_move()) {
            (None, None) => [None, None, None],
            (None, Some(next)) => {
                let epoch = epoch + 1;
                let most = next.slots.min(self.slots_per_handover());
                let assign = |slots| {
                    Mail::Map(epoch, MapStep::Assign { slots, loans: Vec::new(), generation: donor.generation() })
                };
                let early = receive(epoch).filter(|_| !self.keeps(Rule::ReceivedWhenAssigned));
                [
                    Some(Mail::Shard(0, HandoverStep::Pack { epoch, slots: most })),
                    packed(epoch).map(|part| assign(part.label.slots)),
                    early,
                ]
            }
            (Some(handover), _) if !handover.is_received => {
                let confirm = Mail::Map(epoch, MapStep::Confirm { generation: recipient.generation() });
                let early = (!self.keeps(Rule::DiscardedWhenConfirmed)).then_some(discard);
                [receive(epoch), (recipient.share().epoch >= epoch).then_some(confirm), early]
            }
            (Some(_), _) => [Some(discard), packed(epoch).is_none().then_some(Mail::Map(epoch, MapStep::Finish)), None],
        };
        mail.into_iter().flatten().collect()
    }

    fn deliver(&self, state: &mut State, mail: Mail) {
        match mail {
            Mail::Shard(shard, step) => drop(state.apply(shard, ShardOp::Handover(Box::new(step)))),
            Mail::Map(epoch, step) => {
                let generation_of = |shard: ShardId| match step {
                    MapStep::Assign { generation, .. } if !self.keeps(Rule::AssignedForItsGeneration) => generation,
                    MapStep::Confirm { generation } if !self.keeps(Rule::ConfirmedForItsGeneration) => generation,
                    _ => state.shards[usize::from(shard.0)].generation(),
                };
                // A refused step changes nothing.
                let _ = state.map.advance(epoch, &step, generation_of);
            }
        }
    }

    /// Returns true if a driver that runs from here on ends with even shares, each where the map says.
    fn converges(&self, state: &State) -> bool {
        let mut state = State { earlier: None, ..state.clone() };
        for _ in 0..8 * self.bounds.handovers {
            self.next_mail(&state).into_iter().for_each(|mail| self.deliver(&mut state, mail));
        }
        let is_placed = |(shard, held): (ShardId, &ShardState)| {
            held.share().slots == state.map.slots_of(shard) && held.outgoing_part(0).is_none()
        };
        let is_kept = |(customer, counted): (&u16, &u64)| {
            let profiles = state.shards.iter().filter_map(|shard| shard.profile(&self.customer(*customer)));
            profiles.map(|profile| profile.exposures.len() as u64).sum::<u64>() == *counted
        };
        state.map.slots_to_move() == 0
            && state.map.all().zip(&state.shards).all(is_placed)
            && (state.recoveries() > 0 || state.counted.iter().all(is_kept))
    }
}

impl Model for Handovers {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let shards = [Slots::all(), Slots::none()].map(|slots| ShardState::holding(SlotKey::default(), slots));
        let mut map = ShardMap::even(1);
        let earlier = (self.bounds.recoveries > 0).then(|| shards.clone());
        map.grow(2);
        let mut state =
            State { map, shards, earlier, mail: BTreeMap::new(), counted: BTreeMap::new(), bytes: Vec::new() };
        state.seal();
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(Step::Drive);
        steps.extend(state.mail.values().cloned().map(Step::Deliver));
        for shard in 0..2 {
            // After a loss, an impression may count again.
            steps.extend(
                (0..self.bounds.handovers)
                    .filter(|_| state.recoveries() == 0)
                    .map(|customer| Step::Show { customer, shard }),
            );
            steps.extend(
                [false, true].into_iter().filter(|_| state.earlier.is_some()).map(|lags| Step::Recover { shard, lags }),
            );
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Drive => self.next_mail(state).into_iter().for_each(|mail| next.send(mail)),
            Step::Deliver(mail) => self.deliver(&mut next, mail),
            Step::Show { customer, shard } => {
                if next.apply(shard, impression_of(self.customer(customer), 1))
                    == Outcome::Responded(Default::default())
                {
                    *next.counted.entry(customer).or_default() += 1;
                }
            }
            Step::Recover { shard, lags } => {
                let mut survivor = if lags { &state.earlier.as_ref()?[shard] } else { &state.shards[shard] }.clone();
                let id = ShardId(shard as u16);
                let generation = state.shards[shard].generation() + 1;
                let expected = state.map.expected_of(id);
                survivor.force_recover(&expected, generation, (&Ledger::default(), id), Revision(1), Timestamp(5));
                next.earlier.as_mut()?[shard] = survivor.clone();
                next.shards[shard] = survivor;
                next.earlier.take_if(|_| state.recoveries() + 1 == self.bounds.recoveries);
            }
        }
        next.seal();
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no slot is served by two shards", |_, state: &State| {
                state.shards[0].share().slots.intersection(&state.shards[1].share().slots).is_empty()
            }),
            Property::always("a repeated impression counts once", |_, state: &State| {
                state.counted.values().all(|times| *times == 1)
            }),
            Property::always(
                "a driver can finish, and every profile is kept unless a majority was lost",
                Self::converges,
            ),
            Property::sometimes("the scaling ends", |_, state: &State| state.map.slots_to_move() == 0),
        ]
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.bytes.hash(hasher);
    }
}

impl fmt::Debug for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shares =
            self.shards.each_ref().map(|shard| (shard.generation(), shard.share().epoch, &shard.share().slots));
        formatter
            .debug_struct("State")
            .field("handover", &self.map.handover())
            .field("shards", &shares)
            .finish_non_exhaustive()
    }
}
