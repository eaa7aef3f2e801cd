//! Traces: a decision's result and all of its inputs except the catalog. Replaying a trace with the catalog of its
//! revision reproduces the decision byte for byte, on any node (docs/adr/0019).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::ReferenceRow;
use crate::codec::{self, DecodeError};
use crate::decide::context::{Scratch, StrataRead, TauRead};
use crate::decide::kernel::decide;
use crate::decide::request::{Explain, Request};
use crate::keys::{CapKey, FlowKey, OfferKey, Revision, SchemaKey, Symbol};
use crate::learn::{Learned, Tallies};
use crate::profile::command::decision::{Decision, EmptyReason, Proposition, PropositionKind};
use crate::profile::packed::values::PackedValue;
use crate::profile::state::Profile;
use crate::profile::state::view::{EscrowView, Free, Instant, Subject};
use crate::profile::store::symbols::Symbols;
use crate::snapshot::{Binding, Snapshot};
use crate::time::{CalendarFrame, Timestamp};

/// The propositions that a decision keeps when concurrent requests repeatedly take the cap units that it needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Contention {
    /// There was no contention, so the whole decision remains.
    #[default]
    None,
    /// Only the offers that need no cap unit remain.
    Units,
    /// Only fallback offers remain, because they cannot be refused.
    Everything,
}

impl Contention {
    /// Returns true unless this level of contention rules out the proposition.
    pub fn keeps(self, proposition: &Proposition) -> bool {
        match (self, proposition.kind) {
            (Contention::None, _) | (_, PropositionKind::Fallback) => true,
            (Contention::Units, PropositionKind::Regular | PropositionKind::Mandatory) => proposition.takes.is_empty(),
            (Contention::Everything, PropositionKind::Regular | PropositionKind::Mandatory) => false,
        }
    }

    /// Removes the propositions that this level of contention rules out, and updates the slots' outcomes.
    pub fn withhold(self, decision: &mut Decision) {
        if self == Contention::None {
            return;
        }
        decision.propositions.retain(|proposition| self.keeps(proposition));
        if decision.slots.is_empty() && decision.propositions.is_empty() {
            decision.empty.get_or_insert(EmptyReason::NoCandidate);
        }
        for (number, slot) in (0u16..).zip(&mut decision.slots) {
            let left = decision.propositions.iter().filter(|proposition| proposition.slot == Some(number)).count();
            slot.count = left as u32;
            if left == 0 {
                slot.fallback = false;
                slot.empty.get_or_insert(EmptyReason::NoCandidate);
            }
        }
    }
}

/// The first byte of an encoded trace. Users keep traces, so releases change the encoding only as docs/adr/0073 says.
const VERSION: u8 = 5;

/// The inputs and the result of one decision, from which it can be replayed.
#[derive(Clone, Debug, PartialEq)]
pub struct Trace {
    /// The inputs read from one shard and one request, and the decision.
    pub recorded: Recorded,
    /// The shared reference rows that the decision read.
    rows: Vec<(SchemaKey, ReferenceRow)>,
    /// The learned statistics behind propensity (P) and uplift (τ), shared with all decisions that used them.
    learned: Arc<Learned>,
    /// The strata that the decision read. Only these strata are stored.
    strata: StrataRead,
}

/// The core of a [`Trace`]: the request, the shard's state that was read, and the decision.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Recorded {
    /// The catalog revision that the decision used.
    pub revision: Revision,
    /// The request. Its `exclude_offers` include the offers in `refused`.
    pub request: Request,
    /// Offers that the shard refused to reserve, because concurrent requests had taken their last cap units.
    pub refused: Vec<OfferKey>,
    /// The time of the decision, by the clock of the shard's log.
    pub now: Timestamp,
    /// The tenant's calendar at the time of the decision.
    pub frame: CalendarFrame,
    /// The seed of random draws.
    pub seed: u64,
    /// The names of the profile's symbols, which the trace renumbers from 0.
    names: Vec<Arc<str>>,
    /// The profile, without idempotency keys, experiments and merges; `None` for an unknown customer.
    profile: Option<Profile>,
    /// The units that the shard could spend, for the caps that were looked up.
    escrow: Vec<(CapKey, Option<Free>)>,
    /// The part of the decision that remained after contention.
    pub contention: Contention,
    /// The resulting decision.
    pub decision: Decision,
}

/// The first difference between two decisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The path of the field that differs, such as `Decision/propositions/Proposition/score`.
    pub path: String,
    /// The value in the trace.
    pub recorded: String,
    /// The value in the replayed decision.
    pub replayed: String,
}

/// An escrow wrapper that records every lookup, for a trace.
pub struct Noting<'a> {
    escrow: &'a dyn EscrowView,
    seen: RefCell<BTreeMap<CapKey, Option<Free>>>,
}

impl<'a> Noting<'a> {
    /// Wraps `escrow`, with no lookups recorded yet.
    pub fn new(escrow: &'a dyn EscrowView) -> Self {
        Noting { escrow, seen: RefCell::default() }
    }

    /// Returns the values that were looked up, by cap.
    pub fn into_seen(self) -> Vec<(CapKey, Option<Free>)> {
        self.seen.into_inner().into_iter().collect()
    }
}

impl EscrowView for Noting<'_> {
    fn free(&self, cap: CapKey, now: Timestamp) -> Option<Free> {
        let free = self.escrow.free(cap, now);
        self.seen.borrow_mut().insert(cap, free);
        free
    }
}

/// An escrow that answers from the lookups recorded in a trace.
struct RecordedEscrow<'a> {
    seen: &'a [(CapKey, Option<Free>)],
    /// Supplies the free units of a cap that was not looked up.
    unseen: fn(CapKey) -> Option<Free>,
}

impl EscrowView for RecordedEscrow<'_> {
    fn free(&self, cap: CapKey, _: Timestamp) -> Option<Free> {
        match self.seen.binary_search_by_key(&cap, |(cap, _)| *cap) {
            Ok(place) => self.seen[place].1,
            Err(_) => (self.unseen)(cap),
        }
    }
}

fn plenty(cap: CapKey) -> Option<Free> {
    Some(Free::unlimited(cap))
}

/// The inputs of a decision other than the request and the customer.
#[derive(Clone, Debug)]
pub struct Read {
    /// Time when the decision was made.
    pub at: Instant,
    /// The seed of random draws.
    pub seed: u64,
    /// The escrow lookups that the decision made. See [`Noting::into_seen`].
    pub escrow: Vec<(CapKey, Option<Free>)>,
    /// Offers that the shard refused to reserve in earlier attempts at this decision.
    pub refused: Vec<OfferKey>,
    /// The part of the decision that remained after contention.
    pub contention: Contention,
    /// The learned statistics of how customers respond to offers, at the time of the decision.
    pub learned: Arc<Learned>,
    /// The reference rows that the decision read. See [`Scratch::take_rows`].
    pub rows: Vec<(SchemaKey, ReferenceRow)>,
    /// The strata that the decision read. See [`Scratch::strata`].
    pub strata: StrataRead,
}

impl Trace {
    /// Creates the trace of `decision`, which answered `request` for `subject`. O(profile).
    pub fn new(subject: Subject<'_>, request: &Request, read: Read, decision: &Decision) -> Self {
        let Read { at, seed, escrow, refused, contention, learned, rows, strata } = read;
        let mut names = Vec::new();
        let profile = subject.profile.map(|profile| {
            let mut profile = profile.clone();
            if let Some(interactions) = profile.interactions.as_mut() {
                interactions.keyed = Default::default();
                interactions.experiments = Default::default();
                interactions.merges = Default::default();
            }
            names = rename(&mut profile, subject.symbols);
            profile
        });

        let recorded = Recorded {
            revision: decision.revision,
            request: Request { explain: Explain::Off, ..request.clone() },
            refused,
            now: at.now,
            frame: at.frame,
            seed,
            names,
            profile,
            escrow,
            contention,
            decision: Decision { explanation: None, ..decision.clone() },
        };
        Trace { recorded, rows, learned, strata }
    }

    /// Replays the decision. `snapshot` must be the compiled catalog of the trace's revision, except for its reference
    /// rows, which are replaced with the trace's.
    pub fn replay(&self, snapshot: &Snapshot) -> Decision {
        let then = (!snapshot.references.is_empty() || snapshot.revision != self.recorded.revision)
            .then(|| snapshot.with_rows(self.recorded.revision, &self.rows));
        let Recorded { request, seed, .. } = &self.recorded;
        let mut decision =
            self.decide(then.as_ref().unwrap_or(snapshot), request, |_| None, *seed, &mut Scratch::new());
        self.recorded.contention.withhold(&mut decision);
        decision
    }

    /// Decides the recorded request under another catalog and its reference rows. `flow`, if given, overrides the
    /// request's flow. Caps that the trace did not read count as unlimited.
    pub fn decide_under(&self, snapshot: &Snapshot, flow: Option<FlowKey>) -> Decision {
        let Recorded { request, seed, .. } = &self.recorded;
        self.decide_with(
            snapshot,
            &Request { flow: flow.or(request.flow), ..request.clone() },
            *seed,
            &mut Scratch::new(),
        )
    }

    /// Decides `request` for the traced customer. Caps that the trace did not read count as unlimited.
    pub(super) fn decide_with(
        &self,
        snapshot: &Snapshot,
        request: &Request,
        seed: u64,
        scratch: &mut Scratch,
    ) -> Decision {
        self.decide(snapshot, request, plenty, seed, scratch)
    }

    fn decide(
        &self,
        snapshot: &Snapshot,
        request: &Request,
        unseen: fn(CapKey) -> Option<Free>,
        seed: u64,
        scratch: &mut Scratch,
    ) -> Decision {
        let Recorded { escrow, now, frame, .. } = &self.recorded;
        let escrow = RecordedEscrow { seen: escrow, unseen };
        let (profile, symbols) = self.customer();
        let subject = Subject { profile: profile.as_ref(), symbols: &symbols };
        let at = Instant { now: *now, frame: *frame };
        decide(snapshot, subject, &mut Binding::new(), &escrow, &self.learned, request, &at, seed, scratch)
    }

    /// Returns the customer's profile at the time of the decision, and the names of its symbols.
    pub(super) fn customer(&self) -> (Option<Profile>, Symbols) {
        let Recorded { names, profile, .. } = &self.recorded;
        let mut symbols = Symbols::default();
        for name in names {
            symbols.intern(name);
        }
        (profile.clone(), symbols)
    }

    /// Returns the learned statistics that the decision read.
    pub(super) fn learned(&self) -> &Learned {
        &self.learned
    }

    /// Returns the first difference between `decision` and the traced decision, or `None` if they are identical.
    pub fn difference(&self, decision: &Decision) -> Option<Difference> {
        if codec::encode(&self.recorded.decision) == codec::encode(decision) {
            return None;
        }

        let recorded = format!("{:#?}", self.recorded.decision);
        let replayed = format!("{decision:#?}");
        let mut path: Vec<&str> = Vec::new();
        let mut lines = recorded.lines().zip(replayed.lines());
        let found = lines.find(|(one, other)| {
            let depth = (one.len() - one.trim_start().len()) / 4;
            path.truncate(depth);
            path.push(one.trim().split([':', ' ', '(', '{']).next().unwrap_or_default());
            one != other
        });

        let (one, other) = found.unwrap_or(("nothing more", "more, or nothing"));
        Some(Difference { path: path.join("/"), recorded: one.trim().to_owned(), replayed: other.trim().to_owned() })
    }

    /// Serializes the trace. O(profile + offers + strata that were read).
    pub fn encode(&self) -> Vec<u8> {
        let tallies = self.tallies();
        let is_neutral = self.learned.is_neutral() && tallies.strata.is_empty() && tallies.receptions.is_empty();
        let tallies = if is_neutral { Tallies::default() } else { tallies };
        codec::encode(&(VERSION, &self.recorded, tallies, &self.rows))
    }

    /// Returns the learned counts that the decision used. Strata (customer groups) that it did not read are left out.
    fn tallies(&self) -> Tallies {
        let learned = self.learned.tallies();
        let strata = match self.strata.tau {
            TauRead::Of(model) if !self.learned.uplifts().is_empty() => learned.strata_of(model),
            TauRead::Of(_) | TauRead::None => &[],
        };
        let receptions = self.strata.learners.iter().flat_map(|model| learned.receptions_of(*model));
        Tallies {
            all: learned.all,
            offers: learned.offers.clone(),
            categories: learned.categories.clone(),
            strata: strata.to_vec(),
            receptions: receptions.copied().collect(),
        }
    }

    /// Deserializes a trace.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt or have another version. The content is not validated, so trust the source.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let [VERSION, body @ ..] = bytes else {
            return Err(DecodeError::new(
                "a trace",
                format!(
                    "this build reads only version {VERSION} of the trace format; \
                     replay the trace with the build that recorded it"
                ),
            ));
        };
        let (recorded, tallies, rows): (Recorded, Tallies, _) = codec::decode("a trace", body)?;
        let tau = tallies.strata.first().map_or(TauRead::None, |(place, _)| TauRead::Of(place.model));
        let mut learners: Vec<_> = tallies.receptions.iter().map(|(place, _)| place.model).collect();
        learners.dedup();
        let strata = StrataRead { tau, learners };
        Ok(Trace { recorded, rows, learned: Arc::new(Learned::new(tallies)), strata })
    }
}

/// Renumbers the profile's symbols from 0, keeping their order, and returns their names. The profile then needs no dictionary.
fn rename(profile: &mut Profile, symbols: &Symbols) -> Vec<Arc<str>> {
    let mut used: Vec<Symbol> = profile.symbols().collect();
    used.sort_unstable();
    used.dedup();

    let renumber = |symbol| Symbol(used.partition_point(|known| *known < symbol) as u32);
    profile.rename(renumber, |word| PackedValue::of_word(word, &symbols.words));
    used.iter().map(|symbol| Arc::clone(symbols.name(*symbol))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{CategoryKey, ChannelKey, CreativeKey, CustomerId, ModelKey, PlacementKey, TenantId};
    use crate::model::algorithm::Learner;
    use crate::profile::command::decision::{FlowChoice, Funnel, Remarks, SlotOutcome};
    use crate::profile::tallies::evidence::Tally;
    use crate::profile::tallies::strata::{Cohort, Cohorts, StratumKey};
    use crate::time::Span;
    use crate::value::Value;

    fn decision() -> Decision {
        let proposition = Proposition {
            offer: OfferKey(70),
            creative: CreativeKey::NONE,
            channel: ChannelKey(7),
            placement: PlacementKey(8),
            activity: None,
            slot: Some(0),
            score: 0.75,
            kind: PropositionKind::Regular,
            takes: Default::default(),
            computed: Vec::new(),
        };
        Decision {
            revision: Revision(300),
            flow: FlowChoice { key: None, version: 0, compact: false },
            propositions: vec![proposition],
            slots: vec![SlotOutcome { count: 1, fallback: false, empty: None }],
            empty: None,
            funnel: Funnel {
                total_candidates: 4,
                after_qualification: 3,
                after_suppression: 2,
                after_contact_policy: 1,
            },
            arm: None,
            ghosts: Vec::new(),
            feature_bins: Vec::new(),
            currency: None,
            remarks: Remarks::default(),
            explanation: None,
        }
    }

    fn trace() -> Trace {
        trace_of(Tallies::default())
    }

    fn trace_of(tallies: Tallies) -> Trace {
        trace_with(tallies, Vec::new())
    }

    fn trace_with(tallies: Tallies, rows: Vec<(SchemaKey, ReferenceRow)>) -> Trace {
        let request = Request {
            channel: Some(ChannelKey(7)),
            limit: Some(3),
            context: vec![("city".into(), Value::text("Bonn"))],
            exclude_offers: vec![OfferKey(3)],
            explain: Explain::Full { limit: 10 },
            ..Request::new(TenantId::new("acme"), CustomerId::new("ann"))
        };
        let mut symbols = Symbols::default();
        for name in ["unused", "age", "other", "vip"] {
            symbols.intern(name);
        }
        let profile = Profile {
            attributes: [(Symbol(1), Value::Number(41.0))].into_iter().collect(),
            segments: Box::new([Symbol(3)]),
            ..Profile::default()
        };
        let day = Span { from: Timestamp(0), until: Timestamp(86_400_000) };
        let frame = CalendarFrame { valid: day, weekday: 4, minute_of_day: 3, day, week: day, month: day };
        let read = Read {
            at: Instant { now: Timestamp(1_000), frame },
            seed: 7,
            escrow: vec![(CapKey(9), None)],
            refused: vec![OfferKey(3)],
            contention: Contention::None,
            learned: Arc::new(Learned::new(tallies)),
            rows,
            strata: StrataRead::default(),
        };
        let subject = Subject { profile: Some(&profile), symbols: &symbols };
        Trace::new(subject, &request, read, &decision())
    }

    /// Returns the encoded tallies and rows of a trace, in hexadecimal. The bytes before them must match [`trace`].
    fn tail_of(bytes: &[u8]) -> String {
        let head = codec::encode(&(VERSION, trace().recorded));
        bytes.strip_prefix(&head[..]).unwrap().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn a_trace_keeps_its_bytes_and_names_only_what_the_profile_has() {
        let trace = trace();
        assert_eq!(trace.recorded.names.iter().map(|name| &**name).collect::<Vec<_>>(), ["age", "vip"]);
        let bytes = trace.encode();
        assert_eq!(Trace::decode(&bytes).unwrap(), trace);
        let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        insta::assert_snapshot!(hex.concat());
        let mut unknown = bytes;
        for version in [0, VERSION - 1, VERSION + 1] {
            unknown[0] = version;
            let refusal = Trace::decode(&unknown).unwrap_err().to_string();
            assert_eq!(
                refusal,
                "cannot decode a trace: this build reads only version 5 of the trace format; \
                 replay the trace with the build that recorded it"
            );
        }
        assert!(Trace::decode(&[]).is_err());
    }

    #[test]
    fn a_trace_has_the_reference_rows_that_were_read() {
        let row: ReferenceRow = Arc::from([Value::text("gold"), Value::Bool(true)]);
        let trace = trace_with(Tallies::default(), vec![(SchemaKey(3), row)]);
        let bytes = trace.encode();
        assert_eq!(Trace::decode(&bytes).unwrap(), trace);
        assert_eq!(tail_of(&bytes), "0000000000000103020304676f6c640101");
    }

    #[test]
    fn a_trace_has_the_tallies_that_p_followed_from() {
        let tally = |shown, positive| Tally { shown, positive };
        let tallies = Tallies {
            all: tally(30, 3),
            offers: vec![(OfferKey(70), tally(30, 3))],
            categories: vec![(CategoryKey(2), tally(20, 1))],
            ..Tallies::default()
        };
        let plain = trace().encode();
        let trace = trace_of(tallies.clone());
        let bytes = trace.encode();
        let read = Trace::decode(&bytes).unwrap();
        assert_eq!((&read, read.learned.tallies()), (&trace, &tallies));
        assert_eq!(tail_of(&bytes), "1e0301461e0301021401000000");
        // Too little to change any P is left out.
        let few = Tallies { all: tally(9, 9), ..Tallies::default() };
        assert_eq!(trace_of(few).encode(), plain);
    }

    #[test]
    fn a_trace_has_the_strata_of_the_model_that_was_read_and_no_others() {
        let cohort = |converted| Cohort::new(100, converted, 1);
        let cohorts = Cohorts { treated: cohort(30), control: cohort(10) };
        let of = |model| (StratumKey { model, offer: OfferKey(70), stratum: 0 }, cohorts);
        let without_model = of(None);
        let one = of(Some(ModelKey(4)));
        let other = of(Some(ModelKey(5)));
        let mut trace = trace_of(Tallies { strata: vec![without_model, one, other], ..Tallies::default() });
        assert_eq!(trace.encode(), self::trace().encode(), "τ was not read");
        for (place, cohorts) in [without_model, one, other] {
            trace.strata.tau = TauRead::Of(place.model);
            let read = Trace::decode(&trace.encode()).unwrap();
            assert_eq!(read.learned.tallies().strata, [(place, cohorts)]);
            let tau = |trace: &Trace| trace.learned.uplifts().of(place.model, Learner::T, 0).tau(OfferKey(70));
            assert!(tau(&trace) > 0.1 && tau(&read) == tau(&trace));
            assert_eq!(read.encode(), trace.encode());
        }
    }

    #[test]
    fn the_first_difference_is_told_with_its_path() {
        let trace = trace();
        assert_eq!(trace.difference(&decision()), None);
        let mut other = decision();
        other.propositions[0].score = 0.5;
        other.remarks.budget_limited = true;
        let found = trace.difference(&other).unwrap();
        assert_eq!(found.path, "Decision/propositions/Proposition/score");
        assert_eq!((found.recorded.as_str(), found.replayed.as_str()), ("score: 0.75,", "score: 0.5,"));
    }

    #[test]
    fn what_others_left_is_withheld_and_reported_for_the_slots() {
        let mut all = decision();
        all.propositions.push(Proposition { kind: PropositionKind::Fallback, ..all.propositions[0].clone() });
        let left = |contention: Contention, decision: &Decision| {
            let mut decision = decision.clone();
            contention.withhold(&mut decision);
            (decision.propositions.len(), decision.slots[0].count, decision.slots[0].empty)
        };
        assert_eq!(left(Contention::Units, &all), (2, 2, None), "neither takes a unit");
        assert_eq!(left(Contention::Everything, &all), (1, 1, None));
        assert_eq!(left(Contention::Everything, &decision()), (0, 0, Some(EmptyReason::NoCandidate)));
    }
}
