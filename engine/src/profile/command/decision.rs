//! The result of a decision, as keys and numbers; `api` turns them into text.

use std::sync::Arc;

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
use crate::model::settings::currency::Currency;
use crate::profile::command::cap_takes::CapTakes;
use crate::profile::tallies::receptions::FeatureBins;
use crate::profile::tallies::strata::Stratum;
use crate::value::Value;

/// The result of a decision. The same snapshot, profile, escrow view, request, time and seed give the same bytes.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Decision {
    /// The catalog revision that the decision was made under.
    pub revision: Revision,
    /// The flow that made the decision.
    pub flow: FlowChoice,
    /// The proposed offers, in slot order. A proposition's rank is its position, from 1.
    pub propositions: Vec<Proposition>,
    /// The result of each requested slot.
    pub slots: Vec<SlotOutcome>,
    /// The reason why the decision has no propositions. `None` if it has some, or if the request named slots: each slot
    /// then has its own reason.
    pub empty: Option<EmptyReason>,
    /// Number of offers left after each step.
    pub funnel: Funnel,
    /// The customer's arm, if the flow runs an experiment.
    pub arm: Option<Arm>,
    /// The propositions that a held-out customer would have received.
    pub ghosts: Vec<Ghost>,
    /// The customer's feature bins for the online learners that this decision will train. Empty if no proposition is
    /// used for learning.
    pub feature_bins: Vec<FeatureBins>,
    /// The currency that the request named in `context.currency`, if that is a currency code.
    pub currency: Option<Currency>,
    /// Flags about the decision as a whole.
    pub remarks: Remarks,
    /// The explanation of the decision, if the request asked for one.
    pub explanation: Option<Box<Explanation>>,
}

/// Flags about a decision as a whole. The stored flags are encoded as one byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remarks {
    /// True if an offer was skipped because the shard held no unit of one of its global caps.
    pub budget_limited: bool,
    /// True if a model could not score a proposed offer, so that a propensity of 0.5 was used.
    pub degraded: bool,
    /// If the decision exceeded its limit of evaluation steps, the part of the catalog that used the most steps. Such a
    /// decision is not stored.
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
            return Err(DecodeError::OtherString(format!("a decision has the invalid flags {bits}")));
        }
        Ok(Remarks { budget_limited: bits & 1 != 0, degraded: bits & 2 != 0, over_budget: None })
    }
}
bincode::impl_borrow_decode!(Remarks);

/// The flow that made the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FlowChoice {
    /// The key of the flow; `None` for the built-in base flow.
    pub key: Option<FlowKey>,
    /// The flow's published version; 0 for the base flow.
    pub version: u32,
    /// True if the response has only ids, scores and ranks.
    pub compact: bool,
}

/// One offer chosen for one slot.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Proposition {
    /// The key of the offer.
    pub offer: OfferKey,
    /// The creative to show, or [`CreativeKey::NONE`].
    pub creative: CreativeKey,
    /// The channel that the offer is shown on, or [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The placement that the offer fills, or [`PlacementKey::NONE`].
    pub placement: PlacementKey,
    /// The activity that the offer was chosen for, if any.
    pub activity: Option<ActivityKey>,
    /// Index into the request's slots.
    pub slot: Option<u16>,
    /// The offer's score minus the pacing price of its cap units; 1 for mandatory offers and 0 for fallback offers.
    pub score: f64,
    /// The reason why the offer is in the answer: regular, mandatory or fallback.
    pub kind: PropositionKind,
    /// The cap units that the proposition reserves or uses.
    pub takes: CapTakes,
    /// The values of the offer's computed fields for this customer, as (field index, value), in the order in which the
    /// category declares the fields. The properties that the flow sets follow as one map, with the index
    /// [`PROPERTIES`].
    pub computed: Vec<(u16, Value)>,
}

/// The field index of the flow's properties in [`Proposition::computed`]. No category has this many fields.
pub const PROPERTIES: u16 = u16::MAX;

/// The field index of the creative's placeholder values in [`Proposition::computed`]: one map, keyed by expression.
pub const PLACEHOLDERS: u16 = u16::MAX - 1;

/// The field index of the promotion code in [`Proposition::computed`]. Only the node that answers the client adds it.
pub const CODE: u16 = u16::MAX - 2;

/// The reason why a proposition is in the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PropositionKind {
    /// The offer won its place by score.
    Regular,
    /// The offer is mandatory, and comes before the ranked offers.
    Mandatory,
    /// The offer is the fallback, because no other offer was left.
    Fallback,
}

/// The result for one requested slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SlotOutcome {
    /// The number of propositions in the slot.
    pub count: u32,
    /// True if the fallback offer filled the slot.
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
    /// The channel is atomic (it fills all of its slots or none), and another of its slots stayed empty.
    Coupling,
    /// Earlier slots used up the request's limit on the number of offers.
    Limit,
    /// The customer is in a holdout group, and gets no offers.
    Holdout,
}

/// The number of distinct offers left after each step of a decision, over all slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Funnel {
    /// Offers left after the checks of status, schedule, exclusion, inventory, collection and creative.
    pub total_candidates: u32,
    /// Offers left after the hard qualification rules.
    pub after_qualification: u32,
    /// Offers left after opt-outs, the request's exclusions, caps and budgets.
    pub after_suppression: u32,
    /// Offers left after contact policies.
    pub after_contact_policy: u32,
}

/// A customer's arm in an experiment.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Arm {
    /// Name of the experiment.
    pub experiment: String,
    /// True if the customer is held out (in the control arm).
    pub control: bool,
    /// The stratum in which the customer counts for uplift; `None`: the customer is not counted.
    pub stratum: Option<Stratum>,
}

/// A proposition withheld from a held-out customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ghost {
    /// The offer that would have been proposed.
    pub offer: OfferKey,
    /// The creative that would have been shown.
    pub creative: CreativeKey,
}

/// The score factors of a decision's propositions, and the reasons why other offers were left out.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Explanation {
    /// The score factors of each proposition, in the order of the propositions.
    pub factors: Vec<Factors>,
    /// Offers that were removed or outscored, by offer key, up to the limit asked for.
    pub removed: Vec<Removed>,
}

/// The factors that make up an offer's score.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Factors {
    /// The propensity P: the estimated probability of a positive outcome.
    pub propensity: f64,
    /// The source of the propensity.
    pub source: PropensitySource,
    /// The model that scores the offer for this customer, if one does.
    pub model: Option<ModelKey>,
    /// In a champion-challenger comparison, the model that this customer is not assigned to, and the propensity that it
    /// would give.
    pub shadow: Option<(ModelKey, f64)>,
    /// The relevance factor R.
    pub relevance: f64,
    /// The impact factor I.
    pub impact: f64,
    /// The emphasis factor E.
    pub emphasis: f64,
    /// The estimated uplift τ; 0 while there is no estimate.
    pub tau: f64,
    /// The uplift factor, before its exponent is applied.
    pub uplift: f64,
    /// The product of the multipliers of the `match` rules that the offer failed.
    pub matching: f64,
    /// Fatigue factor.
    pub fatigue: f64,
    /// Product of ranking rules' boosts.
    pub boost: f64,
    /// The exponents of propensity, relevance, impact, emphasis and uplift, as the ranking method sets or implies them.
    pub weights: [f64; 5],
    /// The value of the flow's objectives, which replaces the method's score.
    pub optimized: Option<f64>,
    /// The effect of pacing, if it has any.
    pub pacing: Option<PacedScore>,
    /// The value of each model that the score formula reads; `None` if the model could not score.
    pub model_values: Vec<(ModelKey, Option<f64>)>,
    /// The features that moved the values of the offer's tree models most.
    pub features: Vec<FeatureEffect>,
    /// True if the decision explored, so that chance and not the score gave the offer its rank.
    pub is_explored: bool,
}

/// The effect of one feature on the value of a tree model.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct FeatureEffect {
    /// The model that reads the feature.
    pub model: ModelKey,
    /// The feature's expression.
    pub expression: Arc<str>,
    /// The change of the sum of the leaves against its mean in training. For a probability, the unit is log-odds.
    pub effect: f64,
}

/// The effect of pacing on a score: the offer is ranked by `before − unit_worth`.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct PacedScore {
    /// The offer's paced cap with the highest pacing price.
    pub cap: CapKey,
    /// The score before pacing.
    pub before: f64,
    /// The sum of the pacing prices of the offer's paced caps.
    pub unit_worth: Worth,
}

/// An offer that was left out of the answer, with the reason.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Removed {
    /// The key of the offer.
    pub offer: OfferKey,
    /// The first step of the pipeline that removed the offer.
    pub reason: RemovalReason,
    /// The score and the pacing price, if the reason is [`RemovalReason::Paced`].
    pub pacing: Option<PacedScore>,
}

/// The first step that removed an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum RemovalReason {
    /// The offer or its category is not active, or a creative shows a code without an active pool.
    Status,
    /// The time is outside the offer's dates, days or hours.
    Schedule,
    /// An emergency exclusion covers the offer.
    EmergencyExcluded,
    /// The offer is not in the flow's inventory or the slot's collection.
    Inventory,
    /// The offer has no creative for the channel or placement.
    Creative,
    /// A qualification rule removed the offer.
    Rule(RuleKey),
    /// The customer does not meet the offer's `eligibility`.
    Eligibility,
    /// The customer opted out.
    OptOut,
    /// The request excluded the offer.
    Excluded,
    /// The customer has reached a profile cap of the offer.
    ProfileCap(CapKey),
    /// The shard has no free unit of a global cap or budget.
    GlobalCap(CapKey),
    /// The customer has reached the daily limit of mandatory offers.
    MandatoryPerDay,
    /// A contact policy blocked the offer.
    Policy(PolicyKey),
    /// A factor of the offer's score is 0.
    ZeroFactor,
    /// Other offers scored higher.
    Outscored,
    /// The offer was chosen, but its channel is atomic (it fills all of its slots or none), and another slot stayed
    /// empty.
    Coupled,
    /// The offer was chosen, but other decisions took its last cap unit first.
    Contended,
    /// A filter node of a flow removed the offer.
    Filter {
        /// The flow that contains the filter.
        flow: FlowKey,
        /// The filter's index among all nodes of the flow.
        node: u16,
    },
    /// A hard guardrail removed the offer.
    Guardrail(GuardrailKey),
    /// Pacing of this cap lowered the offer's score to 0, or enough to cost the offer its place.
    Paced(CapKey),
    /// The offer tied with a chosen offer in score, priority and business value, and lost the tie-break for this
    /// customer.
    LostTie,
}

impl Explanation {
    /// Marks as [`RemovalReason::Contended`] each offer in `lost` (those whose last cap unit another decision took),
    /// unless `answered` reports that the offer is in the answer. Then keeps only the `limit` removed offers that got
    /// furthest in the pipeline.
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

/// Keeps the `limit` offers that got furthest in the pipeline, sorted by key.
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
    /// The propensity was learned from the offer's own outcomes.
    Offer,
    /// The propensity was learned from the outcomes of the offer's category.
    Category,
    /// The propensity was learned from the outcomes of all offers.
    Global,
    /// The default propensity, because there are too few outcomes.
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
        let two = removed(2, RemovalReason::Contended);
        let nine = removed(9, RemovalReason::Contended);
        let mut whole = explained();
        whole.account_for(&lost, answered, 10);
        let [status, _, outscored] = explained().removed.try_into().unwrap();
        assert_eq!(whole.removed, [status, two.clone(), outscored, nine.clone()]);
        let mut short = explained();
        short.account_for(&lost, answered, 2);
        assert_eq!(short.removed, [two, nine]);
    }
}
