//! Offers, with their eligibility, budget, schedule and caps.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::fields::fault::Faults;
use crate::fields::moment::{MinuteOfDay, Moment};
use crate::fields::record::{Field, bounded, choice, default_is_empty, known_members, read_member, record};
use crate::fields::shape::{Declaration, Member, Shape};
use crate::keys::Micros;
use crate::model::{Percent, Ref, Status};
use crate::value::Value;

record! {
    /// Something that can be proposed to a customer, such as a product, a discount or a message.
    pub struct Offer {
        /// Display name, unique in the tenant, 1–255 characters.
        pub name: String => "name",
        /// Notes for your team.
        pub description: String => "description" = String::new(),
        /// Only active offers in active categories are candidates.
        pub status: Status => "status" = Status::Draft,
        /// A `general` offer competes with others. A `fallback` offer fills a slot that would otherwise stay empty.
        pub kind: OfferKind => "kind" = OfferKind::General,
        /// The offer's category, by id or name.
        pub category_id: Option<Ref> => "categoryId" = None,
        /// The name of the offer's category, instead of `categoryId`. The category is created if it does not exist.
        pub category: Option<String> => "category" = None,
        /// The offer's sub-category, by id or name. It must belong to the offer's category.
        pub sub_category_id: Option<Ref> => "subCategoryId" = None,
        /// The type of product. Score overrides and `offer_attribute` rules can test it.
        pub product_type: String => "productType" = String::new(),
        /// The offer's priority, from 0 to 100. It is the emphasis factor in scoring.
        pub priority: Percent => "priority" = Percent(50),
        /// The offer's value to the business, from 0 to 100. It is the default impact factor in scoring.
        pub business_value: Percent => "businessValue" = Percent(50),
        /// Share of the traffic among offers that tie in score, priority and business value, 0–1,000,000.
        pub split: f64 => "split" = 1.0,
        /// Profit per conversion.
        pub margin: f64 => "margin" = 0.0,
        /// Expected revenue per conversion.
        pub revenue_value: f64 => "revenueValue" = 0.0,
        /// Puts the offer first whatever its score. Requires a reason, an approver and an expiry time.
        pub mandatory: bool => "mandatory" = false,
        /// The reason why the offer is mandatory.
        pub mandatory_reason: Option<String> => "mandatoryReason" = None,
        /// The approver of the mandatory status.
        pub mandatory_approved_by: Option<String> => "mandatoryApprovedBy" = None,
        /// Time when the offer stops being mandatory and becomes a normal offer again.
        pub mandatory_expires_at: Option<Moment> => "mandatoryExpiresAt" = None,
        /// A short description that is returned with the offer.
        pub short_desc: String => "shortDesc" = String::new(),
        /// Conditions that a customer must meet to get this offer.
        pub eligibility: Eligibility => "eligibility" = Eligibility::default(),
        /// Spend and impression limits.
        pub budget: Budget => "budget" = Budget::default(),
        /// The times at which the offer may be proposed.
        pub schedule: Schedule => "schedule" = Schedule::default(),
        /// Limits on how often the offer is proposed, per customer or in total.
        pub caps: Vec<Cap> => "caps" = Vec::new(),
        /// A shorthand for daily, weekly and monthly caps per customer.
        pub frequency_caps: FrequencyCaps => "frequencyCaps" = FrequencyCaps::default(),
        /// Overrides of the tenant's fatigue settings.
        pub fatigue: FatigueOverride => "fatigue" = FatigueOverride::default(),
        /// The segments for which the offer is most relevant. The relevance signal `segmentMatch` uses them.
        pub preferred_segments: Vec<String> => "preferredSegments" = Vec::new(),
        /// Values for the category's custom fields.
        pub custom_fields: BTreeMap<String, Value> => "customFields" = BTreeMap::new(),
        /// Labels by which collections and filters select offers.
        pub tags: Vec<String> => "tags" = Vec::new(),
        /// Any data that your integrations need. Decisions do not read it.
        pub metadata: BTreeMap<String, Value> => "metadata" = BTreeMap::new(),
        /// Immediately withholds the offer from all decisions.
        pub emergency_excluded: bool => "emergencyExcluded" = false,
        /// The names that the offer had during its emergency exclusion. No other offer can take them.
        /// A write can add names, but only lifting the exclusion clears them.
        pub former_names: Vec<String> => "formerNames" = Vec::new(),
    }
}

choice! {
    /// The kind of an offer: a general offer competes with others, and a fallback offer does not.
    pub enum OfferKind {
        /// Competes with other offers, subject to rules, policies and caps.
        General => "general",
        /// Fills a slot that would otherwise stay empty. It has no constraints and never competes.
        Fallback => "fallback",
    }
}

record! {
    /// Conditions that a customer must meet to get an offer.
    pub struct Eligibility {
        /// The lowest propensity that qualifies, from 0 to 1.
        pub propensity_threshold: Option<f64> => "propensityThreshold" = None,
        /// The number of days that must have passed since the customer last saw this offer.
        pub recency: Option<f64> => "recency" = None,
        /// The segments that the customer must be in. All of them are required.
        pub required_segments: Vec<String> => "requiredSegments" = Vec::new(),
        /// The key of the model that estimates the propensity for the threshold.
        pub model_reference: Option<String> => "modelReference" = None,
    }
}

record! {
    /// Spend and impression limits.
    pub struct Budget {
        /// The maximum number of impressions over all customers and all time.
        pub max_impressions: Option<u64> => "maxImpressions" = None,
        /// The maximum amount to spend per calendar day.
        pub max_daily_budget: Option<Money> => "maxDailyBudget" = None,
        /// The amount that each counted action costs.
        pub cost_per_action: Option<Money> => "costPerAction" = None,
        /// The action that incurs the cost.
        pub count_on: CountOn => "countOn" = CountOn::Impression,
        /// Returns an order's cost to the daily budget when the order is refunded in full.
        pub return_on_refund: bool => "returnOnRefund" = true,
        /// The pacing of both limits: first come, first served (`asap`), to the customers with the highest
        /// scores (`value`), or evenly (`even`).
        pub pacing: Pacing => "pacing" = Pacing::Asap,
    }
}

record! {
    /// The times at which an offer may be proposed.
    pub struct Schedule {
        /// The date or time from which the offer may be proposed.
        pub start_date: Option<Moment> => "startDate" = None,
        /// The date or time at which the offer ends. A date includes the whole day, and a time at second 59 includes
        /// the whole minute.
        pub end_date: Option<Moment> => "endDate" = None,
        /// The allowed weekdays, from 0 (Sunday) to 6 (Saturday). Leave it empty for every day.
        pub days_of_week: Vec<u8> => "daysOfWeek" = Vec::new(),
        /// The time of day at which the offer may be proposed.
        pub time_window: Option<TimeWindow> => "timeWindow" = None,
    }
}

record! {
    /// A range of local times of day. A window that passes midnight belongs to the day on which it starts.
    pub struct TimeWindow {
        /// The start of the window, such as `08:00`.
        pub start: MinuteOfDay => "start",
        /// The end of the window, which is not included.
        pub end: MinuteOfDay => "end",
    }
}

record! {
    /// A limit on how often an offer may be proposed.
    pub struct Cap {
        /// The cap's name. Renaming keeps the count. Default: `scope-per-countOn-placementId`.
        pub key: Option<String> => "key" = None,
        /// The scope that the cap counts in: each customer (`profile`) or all customers together (`global`).
        pub scope: CapScope => "scope",
        /// The maximum number of counted events in the period.
        pub limit: u64 => "limit",
        /// The period that the limit applies to: `lifetime`, `day`, `week`, `month` or `{"hours": n}`.
        pub per: CapPer => "per" = CapPer::Lifetime,
        /// The kind of period: on the calendar, or rolling. Default: `calendar` for days, weeks and months, `rolling`
        /// for hours.
        pub window: Option<CapWindow> => "window" = None,
        /// The event that the cap counts.
        pub count_on: CountOn => "countOn" = CountOn::Impression,
        /// Limits the cap to propositions in this placement.
        pub placement_id: Option<Ref> => "placementId" = None,
        /// `strict` reserves a unit at the decision. `soft` counts only reported outcomes. Default: `strict` for
        /// decisions and impressions, otherwise `soft`.
        pub enforcement: Option<Enforcement> => "enforcement" = None,
        /// Seconds for which a proposition reserves its unit, 1–86,400.
        pub reservation_seconds: Option<u32> => "reservationSeconds" = None,
        /// Returns an order's unit to the cap when the order is refunded in full.
        pub return_on_refund: bool => "returnOnRefund" = true,
        /// The way in which the units are spread over the period. Only for strict global caps that do not roll.
        pub pacing: Pacing => "pacing" = Pacing::Asap,
    }
}

choice! {
    /// The way in which a global cap's units are spread over its period.
    pub enum Pacing {
        /// First come, first served.
        Asap => "asap",
        /// Gives the units to the customers for whom the offer scores highest.
        Value => "value",
        /// Spreads the units evenly over the offer's scheduled hours. Within each hour, the highest scores get them.
        Even => "even",
    }
}

choice! {
    /// The scope of a cap: each customer separately, or all customers together.
    pub enum CapScope {
        /// Counts for each profile separately.
        Profile => "profile",
        /// Counts for all profiles together.
        Global => "global",
    }
}

choice! {
    /// The way a cap's time window moves.
    pub enum CapWindow {
        /// The window always ends at the current time.
        Rolling => "rolling",
        /// The window restarts at the beginning of each calendar day, week or month.
        Calendar => "calendar",
    }
}

choice! {
    /// The enforcement of a limit: guaranteed (`strict`) or best effort (`soft`).
    pub enum Enforcement {
        /// The limit is never exceeded, because each decision reserves its units.
        Strict => "strict",
        /// Counts reported outcomes only, so the limit can be exceeded.
        Soft => "soft",
    }
}

/// The period of a cap or metric: a word, or `{"hours": n}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CapPer {
    /// All time.
    Lifetime,
    /// A day.
    Day,
    /// A week.
    Week,
    /// A month.
    Month,
    /// A number of hours, 1–8,760.
    Hours(u32),
}

bounded! {
    /// The length of a cap's period in hours, up to a year.
    pub struct CapHours(u32): 1..=8_760;
}

impl Field for CapPer {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        if let Some(members) = value.as_map() {
            let [hours] = known_members(members, &["hours"], faults);
            return read_member(hours, "hours", None, faults).map(|CapHours(hours)| CapPer::Hours(hours));
        }
        let per = match value.as_text() {
            Some("lifetime") => Some(CapPer::Lifetime),
            Some("day") => Some(CapPer::Day),
            Some("week") => Some(CapPer::Week),
            Some("month") => Some(CapPer::Month),
            _ => None,
        };
        faults.require(per, "must be lifetime, day, week, month or {\"hours\": n}")
    }

    fn write(&self) -> Value {
        match self {
            CapPer::Lifetime => Value::text("lifetime"),
            CapPer::Day => Value::text("day"),
            CapPer::Week => Value::text("week"),
            CapPer::Month => Value::text("month"),
            CapPer::Hours(hours) => Value::map([("hours", Value::Number(f64::from(*hours)))]),
        }
    }

    fn shape() -> Shape {
        let members = || vec![Member::required("hours", CapHours::shape())];
        let hours = Declaration { path: concat!(module_path!(), "::CapHours"), docs: "", members };
        Shape::Either(vec![Shape::Words(vec!["lifetime", "day", "week", "month"]), Shape::Object(hours)])
    }
}

/// The event that a cap or budget counts: `decision`, `impression`, or an outcome key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum CountOn {
    /// Counts each time that the offer is proposed.
    Decision,
    /// Counts each confirmed impression.
    Impression,
    /// Counts each outcome with this key, such as `click` or `conversion`.
    Outcome(String),
}

impl CountOn {
    /// Returns the word used in JSON.
    pub fn as_str(&self) -> &str {
        match self {
            CountOn::Decision => "decision",
            CountOn::Impression => "impression",
            CountOn::Outcome(key) => key,
        }
    }

    /// Returns the default enforcement. Caps on outcomes are soft, because the outcome may never come.
    pub fn default_enforcement(&self) -> Enforcement {
        match self {
            CountOn::Decision | CountOn::Impression => Enforcement::Strict,
            CountOn::Outcome(_) if self.is_redemption() => Enforcement::Strict,
            CountOn::Outcome(_) => Enforcement::Soft,
        }
    }

    /// Returns true for the outcome `redemption`, whose caps reserve at a hold and not at a decision.
    pub fn is_redemption(&self) -> bool {
        matches!(self, CountOn::Outcome(word) if word == "redemption")
    }
}

impl Field for CountOn {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        Some(match String::read(value, faults)?.as_str() {
            "decision" => CountOn::Decision,
            "impression" => CountOn::Impression,
            other => CountOn::Outcome(other.to_owned()),
        })
    }

    fn write(&self) -> Value {
        Value::text(self.as_str())
    }

    fn shape() -> Shape {
        Shape::TEXT
    }
}

record! {
    /// A shorthand for an offer's daily, weekly and monthly caps per customer.
    pub struct FrequencyCaps {
        /// The impression limits that apply to each customer.
        pub per_customer: PerCustomer => "perCustomer" = PerCustomer::default(),
    }
}

record! {
    /// Calendar limits on impressions of this offer for one profile.
    pub struct PerCustomer {
        /// The maximum number of impressions per calendar day.
        pub daily: Option<u64> => "daily" = None,
        /// The maximum number of impressions per calendar week.
        pub weekly: Option<u64> => "weekly" = None,
        /// The maximum number of impressions per calendar month.
        pub monthly: Option<u64> => "monthly" = None,
    }
}

record! {
    /// Overrides of the tenant's fatigue settings.
    pub struct FatigueOverride {
        /// The number of hours in which the fatigue from an impression halves. More than 0.
        pub half_life_hours: Option<f64> => "halfLifeHours" = None,
        /// The strength with which fatigue lowers the score. 0 turns fatigue off.
        pub strength: Option<f64> => "strength" = None,
    }
}

default_is_empty!(Eligibility, Budget, Schedule, FrequencyCaps, PerCustomer, FatigueOverride);

/// A non-negative amount of money with at most six decimals, stored in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Money(pub Micros);

impl Field for Money {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let amount = f64::read(value, faults)?;
        let micros = libm::round(amount * 1e6);
        if !(0.0..=1e9).contains(&amount) || libm::fabs(micros / 1e6 - amount) > 1e-9 {
            faults.add("must be an amount from 0 to 1000000000 with at most 6 decimals");
            return None;
        }
        Some(Money(Micros(micros as i64)))
    }

    fn write(&self) -> Value {
        Value::Number(self.0.0 as f64 / 1e6)
    }

    fn shape() -> Shape {
        Shape::number(0.0, 1e9)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::record::Record;

    #[test]
    fn a_single_field_is_written_as_in_the_whole_offer() {
        let body = Value::map([("name", Value::text("Bike")), ("margin", Value::Number(7.0))]);
        let offer = Offer::read(&body, &mut Faults::new()).unwrap();

        let members = Offer::MEMBERS.iter().map(|name| (*name, offer.write_member(name).unwrap()));
        assert_eq!(Value::map(members), offer.write());
        assert_eq!(offer.write_member("rate"), None);
    }
}
