//! The response of `recommend`, `decisions` and `simulate`. It resolves a decision's keys to ids and names, which it
//! borrows from the catalog that the decision used.

pub mod scores;

use std::borrow::Cow;

use proffer_cluster::requests::Decided;
use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::request::{SlotRequest, SlotTarget};
use proffer_engine::keys::{ChannelKey, OfferKey};
use proffer_engine::model::Status;
use proffer_engine::model::code_pool::CodeTerms;
use proffer_engine::model::creative::Creative;
use proffer_engine::model::creative::template::{self, Escape};
use proffer_engine::model::offer::Offer;
use proffer_engine::profile::command::decision::{
    Arm, CODE, EmptyReason, Factors, Funnel, PLACEHOLDERS, PROPERTIES, Proposition, PropositionKind, RemovalReason,
    Removed, SlotOutcome,
};
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use serde::ser::{Serialize, Serializer};

use crate::wire::answer::scores::RankingScores;
use crate::wire::comparison::Compared;
use crate::wire::pacing::PacingEntry;
use crate::wire::value::{Computed, Json, Number, looks_like, round_score};

/// The result of a decision.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecommendAnswer<'a> {
    /// The same value as `recommendationId`; null in a simulation.
    pub interaction_id: Option<&'a str>,
    /// The decision's id, for `respond`, `release` and `supersedes`.
    pub recommendation_id: Option<&'a str>,
    /// The customer id of the request.
    pub customer_id: &'a str,
    /// Key of the flow that decided; null for the base flow.
    pub decision_flow_key: Option<&'a str>,
    /// The published version of the flow that decided; 0 for the base flow.
    pub decision_flow_version: u32,
    /// Name of the request's channel.
    pub channel: Option<&'a str>,
    /// The number of entries in `decisions`.
    pub count: usize,
    /// The proposed offers, in the order of their slots.
    pub decisions: Vec<Entry<'a>>,
    /// The result of each slot, if the request named slots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slots: Option<Vec<SlotEntry<'a>>>,
    /// Details of how the decision was made.
    pub meta: Meta<'a>,
    /// The removed offers. Returned with `explain`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<RemovedList<'a>>,
}

/// A proposed offer, in the flow's `responseFormat`.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(untagged)]
#[allow(clippy::large_enum_variant, reason = "the large one is the usual one, and a box would cost an allocation")]
pub enum Entry<'a> {
    /// The entry of a flow with `responseFormat: compact`.
    Compact(#[serde(borrow)] CompactEntry<'a>),
    /// The entry of a flow with `responseFormat: standard`.
    Standard(StandardEntry<'a>),
}

impl<'a> Entry<'a> {
    /// Returns the id of the proposed offer.
    pub fn offer_id(&self) -> &'a str {
        match self {
            Entry::Compact(entry) => entry.offer_id,
            Entry::Standard(entry) => entry.offer_id,
        }
    }
}

/// A proposed offer with only its ids, score and rank.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
// A standard entry has all these fields too, and must not be read as a compact one.
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct CompactEntry<'a> {
    offer_id: &'a str,
    /// Score of the offer.
    pub score: Number,
    /// Position of the offer in the response, counted from 1.
    pub rank: usize,
    creative_id: Option<&'a str>,
    placement_id: Option<&'a str>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    promotion: Option<Promotion<'a>>,
}

/// The promotion code of a proposed offer.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Promotion<'a> {
    /// The code for this customer. A simulation shows only a shared code.
    code: Option<Cow<'a, str>>,
    terms: Terms,
}

/// The discount that a promotion code stands for. Fields that the pool does not set are absent.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "DiscountTerms")]
pub struct Terms {
    /// The discount in percent.
    #[serde(skip_serializing_if = "Option::is_none")]
    percent: Option<Number>,
    /// The discount as an amount of money.
    #[serde(skip_serializing_if = "Option::is_none")]
    amount: Option<Number>,
    /// The lowest subtotal of a cart that may use the code.
    #[serde(skip_serializing_if = "Option::is_none")]
    minimum: Option<Number>,
    /// The currency of `amount` and `minimum`.
    #[serde(skip_serializing_if = "Option::is_none")]
    currency: Option<String>,
}

impl From<&CodeTerms> for Terms {
    fn from(terms: &CodeTerms) -> Self {
        let [amount, minimum] = [terms.amount, terms.minimum].map(|money| Some(Number(money?.0.0 as f64 / 1e6)));
        Terms {
            percent: terms.percent.map(Number),
            amount,
            minimum,
            currency: terms.currency.map(|code| code.to_string()),
        }
    }
}

/// A proposed offer with all its details.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StandardEntry<'a> {
    /// Id of the offer.
    pub offer_id: &'a str,
    /// Name of the offer.
    pub offer_name: &'a str,
    /// Score of the offer.
    pub score: Number,
    /// Position of the offer in the response, counted from 1.
    pub rank: usize,
    priority: u8,
    #[serde(skip_deserializing)]
    #[schemars(!skip_deserializing)]
    personalization: Personalization<'a>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    #[schemars(!skip_deserializing)]
    properties: Option<Computed<'a>>,
    creative_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    #[schemars(!skip_deserializing)]
    creative: Option<CreativeEntry<'a>>,
    placement_id: Option<&'a str>,
    /// Key of the placement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    activity: Option<&'a str>,
    #[serde(borrow, skip_serializing_if = "Option::is_none")]
    promotion: Option<Promotion<'a>>,
    short_desc: &'a str,
    /// True if the offer is proposed because it is mandatory.
    pub mandatory: bool,
    /// True if the offer is a fallback.
    pub fallback: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// The factors of the score. Returned with `explain`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub explanation: Option<Box<EntryExplanation<'a>>>,
}

#[derive(Debug, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct CreativeEntry<'a> {
    content_type: &'a str,
    content: Content<'a>,
}

/// The content of a creative: as authored, or a copy with its placeholders filled in.
#[derive(Debug)]
pub struct Content<'a>(Cow<'a, Value>);

impl Content<'_> {
    /// Returns the content as the customer sees it.
    pub fn value(&self) -> &Value {
        &self.0
    }
}

looks_like! {
    Content<'_> => {},
    Personalization<'_> => {"type": "object"},
}

impl Serialize for Content<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Json(self.value()).serialize(serializer)
    }
}

/// The offer's computed fields by name. A field that could not be computed is null.
#[derive(Debug, Default)]
struct Personalization<'a>(Vec<(&'a str, &'a Value)>);

impl Serialize for Personalization<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, Computed(value))))
    }
}

/// The explanation of one proposition.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EntryExplanation<'a> {
    /// The factors of the score.
    #[serde(borrow)]
    pub ranking_scores: RankingScores<'a>,
}

/// The result for one slot.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SlotEntry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    placement: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    activity: Option<&'a str>,
    count: u32,
    fallback: bool,
    empty: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    funnel: Option<FunnelEntry>,
}

/// Number of offers left after each stage of the decision.
#[derive(Clone, Copy, Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FunnelEntry {
    /// Number of offers that the decision considered.
    pub total_candidates: u32,
    /// Number of offers left after qualification.
    pub after_qualification: u32,
    /// Number of offers left after suppression.
    pub after_suppression: u32,
    /// Number of offers left after contact policies.
    pub after_contact_policy: u32,
}

impl From<Funnel> for FunnelEntry {
    fn from(funnel: Funnel) -> Self {
        FunnelEntry {
            total_candidates: funnel.total_candidates,
            after_qualification: funnel.after_qualification,
            after_suppression: funnel.after_suppression,
            after_contact_policy: funnel.after_contact_policy,
        }
    }
}

/// Details of how the decision was made.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Meta<'a> {
    /// Number of offers left after each stage of the decision.
    #[serde(flatten)]
    pub funnel: FunnelEntry,
    /// True if a scoring model failed to score an offer.
    pub degraded_scoring: bool,
    /// The reason why nothing is proposed, for requests that named no slots.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub empty: Option<&'a str>,
    /// True if the customer is in the holdout of an experiment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub control_group: Option<bool>,
    /// The experiment that the customer takes part in, with the customer's arm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub experiment: Option<Experiment<'a>>,
    /// True if an offer was skipped because one of its global caps had no unit available.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub budget_limited: bool,
    /// The reason why the response is degraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub degraded: Option<&'a str>,
    /// True if the response to a retry omits offers that may no longer be shown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub excluded: bool,
    /// The offers that this response to a retry omits, each with its reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<RemovedEntry<'a>>,
    /// The decision's trace. Returned with `trace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trace: Option<Trace>,
}

/// An experiment, and the customer's arm in it.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Experiment<'a> {
    key: &'a str,
    arm: &'a str,
}

impl<'a> From<&'a Arm> for Experiment<'a> {
    fn from(arm: &'a Arm) -> Self {
        Experiment { key: &arm.experiment, arm: if arm.control { "control" } else { "treatment" } }
    }
}

/// The data for replaying a decision. The same catalog, profile, request, time and seed give the same result.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Trace {
    /// Seed of the random draws, as 16 hex digits.
    pub seed: String,
    /// Time of the decision.
    pub decided_at: String,
    /// The catalog revision that the decision used.
    pub revision: u64,
    /// The trace's id, for `GET /traces/{id}` on any node.
    pub id: String,
    /// The decision's signed inputs, for `POST /replay`. Null in the response to a retry, or if they are too large.
    pub record: Option<String>,
}

/// The offers that the decision removed.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct RemovedList<'a> {
    /// The removed offers, each with its reason.
    #[serde(borrow)]
    pub removed: Vec<RemovedEntry<'a>>,
    /// Warnings about attribute names that no profile has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The reason why an offer is not in the response.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemovedEntry<'a> {
    /// Id of the offer.
    pub offer_id: &'a str,
    /// Name of the offer.
    pub offer_name: &'a str,
    /// The first stage of the decision that removed the offer.
    pub stage: &'a str,
    /// The id of the rule, policy or guardrail that removed the offer.
    pub rule_id: Option<&'a str>,
    /// The name of the responsible rule, policy or cap, or else a short explanation.
    pub detail: Cow<'a, str>,
    /// The values that the removing rule compared. Returned for the first 100 removed offers.
    #[serde(skip_serializing_if = "Vec::is_empty", skip_deserializing)]
    #[schemars(!skip_deserializing)]
    pub compared: Vec<Compared<'a>>,
    /// The pacing figures of an offer that the stage `paced` removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pacing: Option<PacingEntry<'a>>,
}

fn promotion_code(chosen: &Proposition) -> Option<&Value> {
    chosen.computed.iter().find(|(index, _)| *index == CODE).map(|(_, code)| code)
}

/// Renders a decision's keys as the ids and names of the catalog.
#[derive(Clone, Copy, Debug)]
pub struct Words<'a> {
    /// The catalog that the decision used.
    pub catalog: &'a TenantCatalog,
    /// True if proposed offers are rendered with only their ids, scores and ranks.
    pub compact: bool,
}

impl<'a> Words<'a> {
    /// Returns the name of a channel.
    pub fn channel(self, channel: ChannelKey) -> Option<&'a str> {
        self.catalog.channels().get(channel).map(|channel| channel.body.name.as_str())
    }

    /// Renders a proposition; `None` if its offer was deleted since, which only happens in the response to a retry.
    pub fn entry(
        self,
        rank: usize,
        chosen: &'a Proposition,
        expires: Option<Timestamp>,
        factors: Option<&Factors>,
    ) -> Option<Entry<'a>> {
        let offer = self.catalog.offers().get(chosen.offer)?;
        let creative = self.catalog.creatives().get(chosen.creative);
        let placement = self.catalog.placements().get(chosen.placement);
        let score = Number(round_score(chosen.score));
        let creative_id = creative.map(|creative| creative.id.as_str());
        let placement_id = placement.map(|placement| placement.id.as_str());

        let pool = self.catalog.pool_of(chosen.offer).filter(|pool| pool.body.status == Status::Active);
        let promotion = pool.map(|pool| Promotion {
            code: promotion_code(chosen).and_then(Value::as_text).map(Cow::Borrowed),
            terms: Terms::from(&pool.body.terms),
        });

        if self.compact {
            return Some(Entry::Compact(CompactEntry {
                offer_id: &offer.id,
                score,
                rank,
                creative_id,
                placement_id,
                promotion,
            }));
        }

        Some(Entry::Standard(StandardEntry {
            offer_id: &offer.id,
            offer_name: &offer.body.name,
            score,
            rank,
            priority: offer.body.priority.0,
            personalization: self.personalization(chosen),
            properties: properties(chosen),
            creative_id,
            creative: creative.map(|creative| CreativeEntry {
                content_type: &creative.body.content_type,
                content: self.content(chosen, &offer.body, &creative.body),
            }),
            placement_id,
            placement: placement.and_then(|placement| placement.body.key.as_deref()),
            activity: chosen.activity.and_then(|key| self.catalog.activities().get(key)?.body.key.as_deref()),
            promotion,
            short_desc: &offer.body.short_desc,
            mandatory: chosen.kind == PropositionKind::Mandatory,
            fallback: chosen.kind == PropositionKind::Fallback,
            expires_at: expires.map(iso),
            explanation: factors.map(|factors| {
                Box::new(EntryExplanation { ranking_scores: RankingScores::new(factors, self.catalog, chosen.offer) })
            }),
        }))
    }

    /// Returns a creative's content, with its placeholders filled in.
    pub fn content(self, chosen: &'a Proposition, offer: &Offer, creative: &'a Creative) -> Content<'a> {
        if !template::has_placeholders(&creative.content) {
            return Content(Cow::Borrowed(&creative.content));
        }
        let computed = self.personalization(chosen);
        let evaluated = chosen.computed.iter().find(|(index, _)| *index == PLACEHOLDERS);
        let value = |name: &str| {
            if name == template::PROMOTION_CODE {
                return promotion_code(chosen).cloned().unwrap_or_default();
            }
            let found = computed.0.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).clone());
            let found = found.or_else(|| evaluated?.1.as_map()?.get(name).cloned());
            found.or_else(|| offer.custom_fields.get(name).cloned()).unwrap_or_default()
        };
        Content(Cow::Owned(template::fill(&creative.content, Escape::of(&creative.content_type), &value)))
    }

    fn personalization(self, chosen: &'a Proposition) -> Personalization<'a> {
        if chosen.computed.is_empty() {
            return Personalization(Vec::new());
        }
        let category = self
            .catalog
            .offers()
            .get(chosen.offer)
            .and_then(|offer| self.catalog.categories().by_id(&offer.body.category_id.as_ref()?.0));
        let fields = category.map_or(&[][..], |category| &category.body.custom_fields);
        let named = |(index, value): &'a (u16, Value)| Some((fields.get(usize::from(*index))?.name.as_str(), value));
        Personalization(chosen.computed.iter().filter_map(named).collect())
    }

    /// Renders the result of one slot.
    pub fn slot(self, slot: SlotRequest, outcome: SlotOutcome, funnel: Option<Funnel>) -> SlotEntry<'a> {
        let (placement, activity) = match slot.target {
            SlotTarget::Placement(key) => {
                (self.catalog.placements().get(key).and_then(|p| p.body.key.as_deref()), None)
            }
            SlotTarget::Activity(key) => (None, self.catalog.activities().get(key).and_then(|a| a.body.key.as_deref())),
        };
        SlotEntry {
            placement,
            activity,
            count: outcome.count,
            fallback: outcome.fallback,
            empty: outcome.empty.map(empty_reason),
            funnel: funnel.map(FunnelEntry::from),
        }
    }

    /// Returns the offers that an explanation lists as removed.
    pub fn removed(self, decided: &'a Decided) -> Vec<RemovedEntry<'a>> {
        let entries =
            decided.decision.explanation.iter().flat_map(|explanation| &explanation.removed).filter_map(|removed| {
                let comparisons = decided.comparisons.get(&removed.offer).into_iter().flatten();
                let compared = comparisons.map(Compared::new).collect();
                Some(RemovedEntry { compared, ..self.removed_entry(removed)? })
            });
        entries.collect()
    }

    /// Returns the offers that the response to a retry omits, because they may no longer be shown.
    pub fn withdrawn(self, decided: &Decided) -> Vec<RemovedEntry<'a>> {
        let offer = |rank: u16| decided.decision.propositions[usize::from(rank) - 1].offer;
        decided
            .excluded
            .iter()
            .filter_map(|(rank, reason)| {
                self.removed_entry(&Removed { offer: offer(*rank), reason: *reason, pacing: None })
            })
            .collect()
    }

    /// Renders an offer that was not proposed, with the given stage and detail; `None` if the offer was deleted.
    pub fn with_reason(self, offer: OfferKey, stage: &'static str, detail: Cow<'a, str>) -> Option<RemovedEntry<'a>> {
        let offer = self.catalog.offers().get(offer)?;
        Some(RemovedEntry {
            offer_id: &offer.id,
            offer_name: &offer.body.name,
            stage,
            rule_id: None,
            detail,
            compared: Vec::new(),
            pacing: None,
        })
    }

    /// Renders a removed offer; `None` if the offer was deleted since the decision.
    pub fn removed_entry(self, removed: &Removed) -> Option<RemovedEntry<'a>> {
        let (stage, rule_id, detail): (_, Option<&'a str>, Cow<'a, str>) = match removed.reason {
            RemovalReason::Status if self.catalog.creative_without_code(removed.offer).is_some() => {
                ("status", None, "a creative shows a promotion code, but the offer has no active code pool".into())
            }
            RemovalReason::Status => ("status", None, "the offer or its category is not active".into()),
            RemovalReason::Schedule => ("schedule", None, "outside its dates, days or hours".into()),
            RemovalReason::EmergencyExcluded => ("emergency_exclusion", None, "excluded in an emergency".into()),
            RemovalReason::Inventory => ("inventory", None, "not in the inventory or collection".into()),
            RemovalReason::Creative => (
                "creative",
                None,
                "no active creative for the channel or placement; activate a draft or add one".into(),
            ),
            RemovalReason::Rule(key) => match self.catalog.rules().get(key) {
                Some(rule) => ("qualification", Some(rule.id.as_str()), rule.body.name.as_str().into()),
                None => ("qualification", None, "a qualification rule".into()),
            },
            RemovalReason::Eligibility => ("eligibility", None, "the offer's own eligibility".into()),
            RemovalReason::OptOut => ("opt_out", None, "the customer opted out".into()),
            RemovalReason::Excluded => ("excluded", None, "excluded by the request or its pageKey".into()),
            RemovalReason::ProfileCap(cap) => ("profile_cap", None, self.cap(removed.offer, cap)),
            RemovalReason::GlobalCap(cap) => ("global_cap", None, self.cap(removed.offer, cap)),
            RemovalReason::MandatoryPerDay => {
                ("mandatory_per_day", None, "the customer reached the daily limit of mandatory offers".into())
            }
            RemovalReason::Policy(key) => match self.catalog.policies().get(key) {
                Some(policy) => ("contact_policy", Some(policy.id.as_str()), policy.body.name.as_str().into()),
                None => ("contact_policy", None, "a contact policy".into()),
            },
            RemovalReason::ZeroFactor => ("score", None, "a factor of its score is 0".into()),
            RemovalReason::Outscored => ("rank", None, "others scored higher".into()),
            RemovalReason::LostTie => ("rank", None, "lost a tie".into()),
            RemovalReason::Paced(cap) => ("paced", None, self.cap(removed.offer, cap)),
            RemovalReason::Coupled => ("coupling", None, "another slot of its atomic channel stayed empty".into()),
            RemovalReason::Filter { flow, node } => {
                let version = self.catalog.current_version(flow);
                let node = version.and_then(|version| version.config.all_nodes().get(usize::from(node)).copied());
                ("filter", None, node.map_or("a filter of the flow".into(), |node| node.id.as_str().into()))
            }
            RemovalReason::Guardrail(key) => match self.catalog.guardrails().get(key) {
                Some(guardrail) => ("guardrail", Some(guardrail.id.as_str()), guardrail.body.name.as_str().into()),
                None => ("guardrail", None, "a guardrail".into()),
            },
            RemovalReason::Contended => {
                ("contention", None, "concurrent decisions took the last unit of a cap first".into())
            }
        };

        let entry = self.with_reason(removed.offer, stage, detail)?;
        let pacing = removed.pacing.map(|paced| PacingEntry::new(self.catalog, removed.offer, paced));
        Some(RemovedEntry { rule_id, pacing, ..entry })
    }

    fn cap(self, offer: OfferKey, cap: proffer_engine::keys::CapKey) -> Cow<'a, str> {
        let known = self.catalog.caps(offer).iter().find(|known| known.cap == cap);
        known.map_or("a cap".into(), |known| known.key.as_str().into())
    }
}

/// Returns the properties that the flow set on a proposition.
fn properties(chosen: &Proposition) -> Option<Computed<'_>> {
    let set = chosen.computed.iter().find(|(index, _)| *index == PROPERTIES);
    set.map(|(_, properties)| Computed(properties))
}

/// Returns the API's name for the reason why a slot or a decision has no offers.
pub fn empty_reason(reason: EmptyReason) -> &'static str {
    match reason {
        EmptyReason::NoCandidate => "no_candidate",
        EmptyReason::Inactive => "inactive",
        EmptyReason::FallbackUnavailable => "fallback_unavailable",
        EmptyReason::Coupling => "coupling",
        EmptyReason::Limit => "limit",
        EmptyReason::Holdout => "holdout",
    }
}
