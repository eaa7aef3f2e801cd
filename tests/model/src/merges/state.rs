//! The state, the possible steps and their effects.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use proffer_engine::catalog::outcomes::IMPRESSION;
use proffer_engine::codec::encode;
use proffer_engine::keys::{ChannelKey, CreativeKey, CustomerId, OfferKey, PlacementKey, Revision, TenantId};
use proffer_engine::model::settings::Sentiment;
use proffer_engine::primitives::counting::Window;
use proffer_engine::profile::apply::merging::OpenMerge;
use proffer_engine::profile::apply::{Outcome, Refusal, Responded, apply};
use proffer_engine::profile::command::{
    Counted, Idempotency, Leader, Merge, MergeStep, Position, Respond, ShardCommand, ShardOp,
};
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::merges::{Arrival, Arriving, Leaving, MergeId, Merges as Known};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;

use super::{Merges, Rule};

const CUSTOMERS: usize = 3;
const NOW: Timestamp = Timestamp(5);
const LEADER: Leader = Leader { term: 1, replica: 1 };

/// A step of a merge on its way to the shard of a profile.
#[derive(Clone, Debug, PartialEq)]
pub struct Mail(Merge);

/// Something that can happen.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// The next merge is asked for.
    Begin,
    /// Somebody is shown something, if their profile answers.
    Show(usize),
    /// A shard's leader continues a merge that is open there.
    GoOn(usize, MergeId),
    /// Something that was sent arrives, for the first time or again.
    Deliver(Mail),
    /// Something that was sent does not arrive any more.
    Drop(Mail),
}

/// One state of the model.
#[derive(Clone)]
pub struct State {
    /// One for each customer.
    shards: [ShardState; CUSTOMERS],
    /// The messages that were sent and are not lost, by their bytes.
    mail: BTreeMap<Vec<u8>, Mail>,
    begun: usize,
    shown: u64,
    opened_again: bool,
    /// The bytes that identify the shards.
    bytes: Arc<[u8]>,
}

fn id(customer: usize) -> ProfileId {
    ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new(["a", "b", "c"][customer]) }
}

fn number(customer: &CustomerId) -> usize {
    (0..CUSTOMERS).find(|number| id(*number).customer == *customer).expect("there are no others")
}

pub(crate) fn run(state: &mut ShardState, op: ShardOp) -> Outcome {
    let command = ShardCommand { now: NOW, leader: LEADER, revision: Revision(1), op, caller: Default::default() };
    apply(state, Position { leader: LEADER, index: 1 }, &command)
}

fn merge(at: usize, merge: MergeId, step: MergeStep) -> Merge {
    let ProfileId { tenant, customer } = id(at);
    Merge { tenant, customer, merge, step }
}

pub(crate) fn impression_of(ProfileId { tenant, customer }: ProfileId, key: u64) -> ShardOp {
    ShardOp::Respond(Box::new(Respond {
        tenant,
        customer,
        idempotency: Idempotency { key: u128::from(key), body: 1, until: Timestamp(1 << 50) },
        inherited: Default::default(),
        proposition: None,
        decided_at: None,
        answerable_until: None,
        offer: OfferKey(1),
        creative: CreativeKey::NONE,
        channel: ChannelKey::NONE,
        placement: PlacementKey::NONE,
        category: None,
        outcome: IMPRESSION,
        sentiment: Sentiment::Neutral,
        value: None,
        client_time: None,
        evidence: false,
        provenance: Default::default(),
        feature_bins: Vec::new(),
        counts: Vec::new(),
        opt_out: None,
        withheld: false,
        is_bare_opt_out: false,
        has_event_token: false,
        record_key: None,
        holdouts: None,
        order: None,
        metrics: Default::default(),
    }))
}

impl State {
    pub(super) fn new() -> Self {
        let shards = std::array::from_fn(|_| ShardState::new());
        let bytes = Arc::default();
        let mut state = State { shards, mail: BTreeMap::new(), begun: 0, shown: 0, opened_again: false, bytes };
        state.seal();
        state
    }

    /// Makes equal states equal.
    pub(super) fn seal(&mut self) {
        self.bytes = self.shards.iter().flat_map(ShardState::encode_chunks).flatten().collect();
    }

    fn key(&self) -> impl Hash + PartialEq + '_ {
        let mail: Vec<&[u8]> = self.mail.keys().map(Vec::as_slice).collect();
        (&self.bytes, mail, self.begun, self.shown, self.opened_again)
    }

    fn send(&mut self, mail: Merge) {
        self.mail.insert(encode(&mail), Mail(mail));
    }

    fn profile(&self, customer: usize) -> Option<Cow<'_, Profile>> {
        self.shards[customer].profile(&id(customer))
    }

    fn merges(&self, customer: usize) -> Known {
        self.profile(customer).and_then(|profile| profile.merges().cloned()).unwrap_or_default()
    }

    fn arrivals(&self, customer: usize) -> Vec<Arrival> {
        self.merges(customer).arrivals().to_vec()
    }

    fn open(&self) -> Vec<(usize, OpenMerge)> {
        let of = |customer: usize| self.shards[customer].open_merges().into_iter().map(move |open| (customer, open));
        (0..CUSTOMERS).flat_map(of).collect()
    }

    pub(super) fn shown(&self) -> u64 {
        self.shown
    }

    /// Returns the uses that count, or will. Those of a sealed profile count only if no other has taken it in.
    pub(super) fn counted(&self) -> u64 {
        let counts = |customer: &usize| {
            let merges = self.merges(*customer);
            let away = merges.away();
            let Some(away) = away.filter(|away| matches!(away.leaving, Leaving::Sealed(_))) else { return true };
            let mut arrivals = self.arrivals(number(&away.into)).into_iter();
            !arrivals.any(|arrival| arrival.merge == away.merge && arrival.arriving != Arriving::Expected)
        };
        let count =
            |customer| self.profile(customer).map_or(0, |of| of.impressions(Counted::All, Window::Lifetime, NOW));
        (0..CUSTOMERS).filter(counts).map(count).sum()
    }

    pub(super) fn has_left(&self) -> bool {
        (0..CUSTOMERS).any(|customer| {
            let home = self.profile(customer).map_or(Ok(()), |profile| profile.check_active(NOW));
            matches!(home, Err(Refusal::Moved { .. }))
        })
    }

    /// Returns true if each merged id leads straight to a profile that knows it, so that an erasure finds the id.
    pub(super) fn are_links_known(&self) -> bool {
        (0..CUSTOMERS).all(|customer| {
            let merges = self.merges(customer);
            let away = merges.away();
            let Some(away) = away.filter(|away| matches!(away.leaving, Leaving::Gone(..))) else { return true };
            self.arrivals(number(&away.into)).iter().any(|arrival| arrival.merge == away.merge)
        })
    }

    pub(super) fn has_opened_again(&self) -> bool {
        self.opened_again
    }
}

impl Merges {
    fn keeps(&self, rule: Rule) -> bool {
        self.left_out != Some(rule)
    }

    pub(super) fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        if state.begun < self.bounds.merges.len() {
            steps.push(Step::Begin);
        }
        if state.shown < self.bounds.shown {
            steps.extend((0..CUSTOMERS).map(Step::Show));
        }
        if state.mail.len() < self.bounds.mail {
            steps.extend(state.open().into_iter().map(|(customer, open)| Step::GoOn(customer, open.merge)));
        }
        for mail in state.mail.values() {
            steps.push(Step::Deliver(mail.clone()));
            steps.push(Step::Drop(mail.clone()));
        }
    }

    pub(super) fn take_step(&self, state: &mut State, step: Step) {
        match step {
            Step::Begin => {
                let (from, into) = self.bounds.merges[state.begun];
                state.begun += 1;
                let step = MergeStep::Expect { from: id(from).customer, through: None, is_distinct: false };
                let expect = merge(into, MergeId(state.begun as u64), step);
                run(&mut state.shards[into], ShardOp::Merge(Box::new(expect)));
            }
            Step::Show(customer) => {
                let outcome = run(&mut state.shards[customer], impression_of(id(customer), state.shown + 1));
                state.shown += u64::from(outcome == Outcome::Responded(Responded::default()));
            }
            Step::GoOn(customer, merge) => self.go_on(state, customer, merge),
            Step::Deliver(mail) => self.deliver(state, mail.0),
            Step::Drop(mail) => drop(state.mail.remove(&encode(&mail.0))),
        }
    }

    fn go_on(&self, state: &mut State, here: usize, of: MergeId) {
        let open = state.shards[here].open_merges().into_iter().find(|open| open.merge == of);
        let Some(OpenMerge { other, arriving, inherited, .. }) = open else { return };
        // Among three customers, a source has at most one alias.
        if let Some(alias) = inherited.first() {
            let redirect = MergeStep::Redirect { from: other, into: id(here).customer };
            return state.send(merge(number(&alias.from), alias.merge, redirect));
        }

        let other = number(&other);
        let (at, step) = match arriving {
            Some(Arriving::Expected) => (other, MergeStep::Seal { into: id(here).customer }),
            Some(Arriving::Received | Arriving::Settled) => (other, MergeStep::Leave),
            None => {
                match state.arrivals(other).iter().find(|arrival| arrival.merge == of).map(|known| known.arriving) {
                    None => (here, MergeStep::Reopen),
                    Some(Arriving::Settled) => (here, MergeStep::Leave),
                    Some(Arriving::Expected | Arriving::Received) if !self.keeps(Rule::OpenedWhenUnknown) => {
                        (here, MergeStep::Reopen)
                    }
                    Some(Arriving::Expected | Arriving::Received) => return,
                }
            }
        };
        state.send(merge(at, of, step));
    }

    fn deliver(&self, state: &mut State, mail: Merge) {
        let here = number(&mail.customer);
        let of = mail.merge;
        let is_seal = matches!(mail.step, MergeStep::Seal { .. });
        if is_seal && !self.keeps(Rule::SealedBeforeRead) {
            // Read as it is, and sealed only when the target has everything.
            let mut read = state.shards[here].clone();
            run(&mut read, ShardOp::Merge(Box::new(mail.clone())));
            if let (Some(transfer), MergeStep::Seal { into }) = (read.transfer(&id(here), of), &mail.step) {
                let target = number(into);
                state.send(merge(target, of, MergeStep::Receive(Box::new(transfer))));
                if state.arrivals(target).iter().any(|known| known.merge == of && known.arriving == Arriving::Received)
                {
                    state.shards[here] = read;
                }
            }
            return;
        }
        if let MergeStep::Receive(_) = &mail.step
            && !self.keeps(Rule::ReceivedWhenExpected)
            && state.arrivals(here).iter().all(|known| known.merge != of)
        {
            let from = id(self.bounds.merges[of.0 as usize - 1].0).customer;
            run(
                &mut state.shards[here],
                ShardOp::Merge(Box::new(merge(
                    here,
                    of,
                    MergeStep::Expect { from, through: None, is_distinct: false },
                ))),
            );
        }
        let outcome = run(&mut state.shards[here], ShardOp::Merge(Box::new(mail.clone())));
        let refused = matches!(outcome, Outcome::Refused(_)) && outcome != Outcome::Refused(Refusal::Moving);
        match mail.step {
            MergeStep::Seal { into } if refused => {
                if self.keeps(Rule::RefusedIsGivenUp) {
                    state.send(merge(number(&into), of, MergeStep::Abandon));
                }
            }
            MergeStep::Seal { into } => {
                if let Some(transfer) = state.shards[here].transfer(&id(here), of) {
                    state.send(merge(number(&into), of, MergeStep::Receive(Box::new(transfer))));
                    if !self.keeps(Rule::LeftWhenReceived) {
                        state.send(merge(here, of, MergeStep::Leave));
                    }
                }
            }
            MergeStep::Leave => {
                let target = self.bounds.merges[of.0 as usize - 1].1;
                state.send(merge(target, of, MergeStep::Settle));
            }
            MergeStep::Redirect { from, into } => {
                let pair = (number(&from), number(&into));
                let place = self.bounds.merges.iter().position(|asked| *asked == pair).expect("it was asked for");
                state.send(merge(pair.0, MergeId(place as u64 + 1), MergeStep::Leave));
            }
            MergeStep::Reopen | MergeStep::Abandon => state.opened_again = true,
            MergeStep::Expect { .. }
            | MergeStep::Receive(_)
            | MergeStep::Settle
            | MergeStep::Forget
            | MergeStep::Suppress { .. }
            | MergeStep::Remember { .. }
            | MergeStep::NoteGiven { .. }
            | MergeStep::NoteParent(_)
            | MergeStep::NoteReturn(_)
            | MergeStep::Import { .. }
            | MergeStep::OptIn { .. }
            | MergeStep::ForfeitLoans(_)
            | MergeStep::Unlink => {}
        }
    }

    /// From here on everything arrives, and whoever leads goes on with what is open.
    pub(super) fn converges_after_healing(&self, state: &State) -> bool {
        let mut healed = state.clone();
        for _ in 0..20 {
            while let Some((_, mail)) = healed.mail.pop_first() {
                self.deliver(&mut healed, mail.0);
            }
            for (customer, open) in healed.open() {
                self.go_on(&mut healed, customer, open.merge);
            }
        }
        healed.open().is_empty() && healed.counted() == healed.shown
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl fmt::Debug for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let merges: Vec<_> = (0..CUSTOMERS).map(|customer| self.merges(customer)).collect();
        let mail = self.mail.values();
        formatter.debug_struct("State").field("merges", &merges).field("mail", &mail).finish_non_exhaustive()
    }
}
