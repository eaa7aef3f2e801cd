//! The result of a decision, as keys and numbers; `api` turns them into text.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::budget::worth::Worth;
use crate::expr::Spender;
use crate::keys::{
    ActivityKey, CapKey, ChannelKey, CreativeKey, FlowKey, GuardrailKey, ModelKey, OfferKey, PlacementKey, PolicyKey,
    Revision, RuleKey,
};
use crate::profile::command::CapTake;
use crate::profile::tallies::receptions::FeatureBins;
use crate::profile::tallies::strata::Stratum;
use crate::value::Value;

/// An answer. The same snapshot, profile, escrow view, request, now and seed give the same bytes.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Decision {
    /// Catalog revision it was decided under.
    pub revision: Revision,
    /// Flow that decided.
    pub flow: FlowChoice,
    /// In slot order; rank is the position from 1.
    pub propositions: Vec<Proposition>,
    /// One per requested slot.
    pub slots: Vec<SlotOutcome>,
    /// The reason why nothing is proposed, if nothing is and the request named no slots.
    pub empty: Option<EmptyReason>,
    /// Number of offers left after each step.
    pub funnel: Funnel,
    /// The experiment's arm, if the flow runs one.
    pub arm: Option<Arm>,
    /// The propositions that a held-out customer would have received.
    pub ghosts: Vec<Ghost>,
    /// The customer's feature bins for the online learners that this decision will train, if any proposition is evidence.
    pub feature_bins: Vec<FeatureBins>,
    /// Flags about the decision as a whole.
    pub remarks: Remarks,
    /// On request.
    pub explanation: Option<Box<Explanation>>,
}

/// Flags about a decision as a whole. The stored flags are encoded as one byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remarks {
    /// An offer was passed over because its shard held no unit of a global cap.
    pub budget_limited: bool,
    /// A model could not score what is proposed: 0.5 stood in its place.
    pub degraded: bool,
    /// The work budget was exceeded, mostly by this. Such a decision proposes nothing, and is never stored.
    pub over_budget: Option<Spender>,
}

impl Encode for Remarks {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (u8::from(self.budget_limited) | u8::from(self.degraded) << 1).encode(encoder)
    }
}

impl<C> Decode<C> for Remarks {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let bits = u8::decode(decoder)?;
        if bits > 3 {
            return Err(DecodeError::OtherString(format!("{bits} are no remarks of a decision")));
        }
        Ok(Remarks { budget_limited: bits & 1 != 0, degraded: bits & 2 != 0, over_budget: None })
    }
}
bincode::impl_borrow_decode!(Remarks);

/// The flow that made the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FlowChoice {
    /// `None`: the base flow.
    pub key: Option<FlowKey>,
    /// Published version; 0 for the base flow.
    pub version: u32,
    /// `compact` asks for ids, scores and ranks only.
    pub compact: bool,
}

/// One offer chosen for one slot.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Proposition {
    /// The offer.
    pub offer: OfferKey,
    /// Its content, or [`CreativeKey::NONE`].
    pub creative: CreativeKey,
    /// Channel it goes to, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// Placement it fills, or [`PlacementKey::NONE`].
    pub placement: PlacementKey,
    /// Activity it answers.
    pub activity: Option<ActivityKey>,
    /// Index into the request's slots.
    pub slot: Option<u16>,
    /// exp of the log-sum score, less the worth of a paced unit; 1 for mandatory, 0 for fallback offers.
    pub score: f64,
    /// The way the offer entered the answer.
    pub kind: PropositionKind,
    /// Units it takes.
    pub takes: Vec<CapTake>,
    /// Computed fields of its category, evaluated for this customer, in declaration order: (field index, value). After them
    /// what the flow sets beside them, as one map under [`PROPERTIES`].
    pub computed: Vec<(u16, Value)>,
}

/// The number under which a proposition's computed values hold the properties that the flow sets: no category has so many
/// fields.
pub const PROPERTIES: u16 = u16::MAX;

/// The same for the values of the creative's placeholders, as one map by their source.
pub const PLACEHOLDERS: u16 = u16::MAX - 1;

/// The way a proposition entered the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PropositionKind {
    /// Won its place by score.
    Regular,
    /// Prepended.
    Mandatory,
    /// Nothing else was left.
    Fallback,
}

/// The result for one requested slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SlotOutcome {
    /// Propositions in it.
    pub count: u32,
    /// Filled by the fallback offer.
    pub fallback: bool,
    /// The reason why the slot is empty, if it is.
    pub empty: Option<EmptyReason>,
}

/// The reason why a slot is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EmptyReason {
    /// Nothing was eligible and there is no fallback.
    NoCandidate,
    /// The placement, its channel, the activity, its collection or the flow is not active (or gone).
    Inactive,
    /// The fallback offer may not be shown (status, exclusion, excluded by the request, no creative).
    FallbackUnavailable,
    /// A sibling of an atomic channel stayed empty.
    Coupling,
    /// The answer's limit was used up by earlier slots.
    Limit,
    /// The customer is held out.
    Holdout,
}

/// Distinct offers left after each step, over the union of all slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Funnel {
    /// After status, schedule, exclusion, inventory, collection, creative match.
    pub total_candidates: u32,
    /// After hard rules.
    pub after_qualification: u32,
    /// After opt-outs, excludes, caps, budgets, escrow.
    pub after_suppression: u32,
    /// After contact policies.
    pub after_contact_policy: u32,
}

/// A customer's place in an experiment.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Arm {
    /// Name of the experiment.
    pub experiment: String,
    /// Held out.
    pub control: bool,
    /// The stratum in which the customer counts for uplift; `None`: the customer is not counted.
    pub stratum: Option<Stratum>,
}

/// A proposition withheld from a held-out customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ghost {
    /// The offer that would have been proposed.
    pub offer: OfferKey,
    /// With which content.
    pub creative: CreativeKey,
}

/// The explanation of why a decision gave this answer.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Explanation {
    /// One per proposition, same order.
    pub factors: Vec<Factors>,
    /// Offers that were removed or outscored, by offer key, up to the limit asked for.
    pub removed: Vec<Removed>,
}

/// Factors of a score: the log-sum's terms as plain numbers.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Factors {
    /// P.
    pub propensity: f64,
    /// The source of P.
    pub source: PropensitySource,
    /// The model that scores the offer for this customer, if one does.
    pub model: Option<ModelKey>,
    /// The one that does so for others, and the P that it would give.
    pub shadow: Option<(ModelKey, f64)>,
    /// R.
    pub relevance: f64,
    /// I.
    pub impact: f64,
    /// E.
    pub emphasis: f64,
    /// τ; 0 while there is no estimate.
    pub tau: f64,
    /// Uplift base 1 + t.
    pub uplift: f64,
    /// Product of failed match rules' multipliers.
    pub matching: f64,
    /// Fatigue factor.
    pub fatigue: f64,
    /// Product of ranking rules' boosts.
    pub boost: f64,
    /// Exponents: Wp, Wr, Wi, We, Wu (those of the method, for the others as it implies).
    pub weights: [f64; 5],
    /// The value of the flow's objectives, which replaces the method's score.
    pub optimized: Option<f64>,
    /// The effect of pacing, if it has any.
    pub pacing: Option<PacedScore>,
}

/// The effect of pacing on a score: `before − unit_worth` ranks.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct PacedScore {
    /// The paced cap whose unit is worth most.
    pub cap: CapKey,
    /// The score before pacing.
    pub before: f64,
    /// The worth of one unit of each paced cap, together.
    pub unit_worth: Worth,
}

/// One offer that is not in the answer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Removed {
    /// The offer.
    pub offer: OfferKey,
    /// By what; the first in pipeline order.
    pub reason: RemovalReason,
    /// The numbers behind [`RemovalReason::Paced`].
    pub pacing: Option<PacedScore>,
}

/// The first step that removed an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum RemovalReason {
    /// Not active, or its category is not.
    Status,
    /// Outside its dates, days or hours.
    Schedule,
    /// Emergency exclusion.
    EmergencyExcluded,
    /// Not in the flow's inventory or the slot's collection.
    Inventory,
    /// No creative for the channel or placement.
    Creative,
    /// A qualification rule.
    Rule(RuleKey),
    /// Its own `eligibility` object.
    Eligibility,
    /// The customer opted out.
    OptOut,
    /// The request excluded it.
    Excluded,
    /// A profile cap.
    ProfileCap(CapKey),
    /// A global cap or budget with nothing free here.
    GlobalCap(CapKey),
    /// Too many mandatory offers today.
    MandatoryPerDay,
    /// A contact policy.
    Policy(PolicyKey),
    /// A factor of 0 in its score.
    ZeroFactor,
    /// Others scored higher.
    Outscored,
    /// It was chosen, and its slot emptied with another of its atomic channel.
    Coupled,
    /// It was chosen, and others took its last unit first.
    Contended,
    /// A filter.
    Filter {
        /// The flow that contains the filter.
        flow: FlowKey,
        /// Its place among all nodes of the flow.
        node: u16,
    },
    /// A hard guardrail.
    Guardrail(GuardrailKey),
    /// A unit of this cap is worth its whole score, or so much that it lost its place.
    Paced(CapKey),
    /// It equals a chosen offer in score, priority and business value, and the tie went to that offer for this customer.
    LostTie,
}

impl Explanation {
    /// Accounts for offers that were `lost` after they had been chosen, and are not `answered`: they came further than any
    /// other. At most `limit` are listed.
    pub fn account_for(&mut self, lost: &[OfferKey], answered: impl Fn(OfferKey) -> bool, limit: usize) {
        let mut lost: Vec<OfferKey> = lost.iter().copied().filter(|offer| !answered(*offer)).collect();
        lost.sort_unstable();
        lost.dedup();
        self.removed.retain(|removed| lost.binary_search(&removed.offer).is_err());
        self.removed.extend(lost.into_iter().map(|offer| Removed {
            offer,
            reason: RemovalReason::Contended,
            pacing: None,
        }));
        furthest(&mut self.removed, limit, |removed| (removed.offer, &removed.reason));
    }
}

/// Leaves the `limit` offers that came furthest, by key.
pub(crate) fn furthest<T>(removed: &mut Vec<T>, limit: usize, read: impl Fn(&T) -> (OfferKey, &RemovalReason)) {
    if limit < removed.len() {
        removed.select_nth_unstable_by_key(limit, |removed| {
            let (offer, reason) = read(removed);
            (std::cmp::Reverse(depth(reason)), offer)
        });
        removed.truncate(limit);
    }
    removed.sort_unstable_by_key(|removed| read(removed).0);
}

/// Returns how far an offer got before its removal; later pipeline steps give higher values.
pub(crate) fn depth(reason: &RemovalReason) -> u8 {
    match reason {
        RemovalReason::Status => 0,
        RemovalReason::Schedule => 1,
        RemovalReason::EmergencyExcluded => 2,
        RemovalReason::Inventory => 3,
        RemovalReason::Creative => 4,
        RemovalReason::Rule(_)
        | RemovalReason::Eligibility
        | RemovalReason::Filter { .. }
        | RemovalReason::Guardrail(_) => 5,
        RemovalReason::OptOut => 6,
        RemovalReason::Excluded => 7,
        RemovalReason::ProfileCap(_) => 8,
        RemovalReason::GlobalCap(_) => 9,
        RemovalReason::MandatoryPerDay => 10,
        RemovalReason::Policy(_) => 11,
        RemovalReason::ZeroFactor => 12,
        RemovalReason::Outscored => 13,
        RemovalReason::LostTie => 14,
        RemovalReason::Paced(_) => 15,
        RemovalReason::Coupled => 16,
        RemovalReason::Contended => 17,
    }
}

/// The source of a propensity P.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PropensitySource {
    /// The offer's own outcomes.
    Offer,
    /// The outcomes of the offer's category.
    Category,
    /// The outcomes of all offers.
    Global,
    /// Nothing: there are too few.
    Default,
    /// A model's prediction or sample.
    Model,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn remarks_take_one_byte() {
        for (budget_limited, degraded, byte) in [(false, false, 0), (true, false, 1), (false, true, 2), (true, true, 3)]
        {
            let remarks = Remarks { budget_limited, degraded, over_budget: None };
            let bytes = codec::encode(&remarks);
            assert_eq!(bytes, [byte]);
            assert_eq!(codec::decode::<Remarks>("remarks", &bytes).unwrap(), remarks);
        }
        assert!(codec::decode::<Remarks>("remarks", &[4]).is_err());
    }

    #[test]
    fn what_was_lost_after_it_was_chosen_is_told_as_that_and_before_others() {
        let removed = |offer, reason| Removed { offer: OfferKey(offer), reason, pacing: None };
        let explained = || Explanation {
            factors: Vec::new(),
            removed: vec![
                removed(1, RemovalReason::Status),
                removed(2, RemovalReason::Excluded),
                removed(3, RemovalReason::Outscored),
            ],
        };
        let lost = [OfferKey(9), OfferKey(2), OfferKey(9), OfferKey(7)];
        let answered = |offer| offer == OfferKey(7);
        let (two, nine) = (removed(2, RemovalReason::Contended), removed(9, RemovalReason::Contended));
        let mut whole = explained();
        whole.account_for(&lost, answered, 10);
        let [status, _, outscored] = explained().removed.try_into().unwrap();
        assert_eq!(whole.removed, [status, two.clone(), outscored, nine.clone()]);
        let mut short = explained();
        short.account_for(&lost, answered, 2);
        assert_eq!(short.removed, [two, nine]);
    }
}
