//! Tenant settings, each with its default.

pub mod currency;
pub mod quotas;

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::calendar::{Calendar, WeekStart};
use crate::expr::{Name, Namespace};
use crate::fields::fault::Faults;
use crate::fields::record::{Field, choice, default_is_empty, record};
use crate::fields::shape::Shape;
use crate::limits::EVIDENCE_DAYS_DEFAULT;
use crate::model::settings::currency::Currency;
use crate::time::Day;
use crate::value::Value;

record! {
    /// A tenant's settings. A new time zone or week start applies from the next period.
    pub struct Settings {
        /// The tenant's IANA time zone, such as `Europe/Paris`.
        pub time_zone: String => "timeZone" = "UTC".to_owned(),
        /// The attribute that holds a customer's own IANA time zone. Quiet hours, profile caps and contact policies
        /// then use that zone.
        pub customer_time_zone_attribute: Option<String> => "customerTimeZoneAttribute" = None,
        /// A control group that is held out of every flow. Results are reported as the experiment `global-holdout`.
        pub global_holdout: Option<GlobalHoldout> => "globalHoldout" = None,
        /// First day of the week.
        pub week_start: WeekStart => "weekStart" = WeekStart::Monday,
        /// The maximum number of different mandatory offers per customer and day.
        pub mandatory_per_day: u32 => "mandatoryPerDay" = 5,
        /// Seconds for which a proposition reserves its units, 1–86,400.
        pub reservation_seconds: u32 => "reservationSeconds" = 900,
        /// Days for which outcomes are accepted for a `recommendationId`, 1–365.
        pub outcome_window_days: u32 => "outcomeWindowDays" = 90,
        /// The currency in which the values of outcomes and events are added up, such as `EUR`.
        pub reporting_currency: Option<Currency> => "reportingCurrency" = None,
        /// The value of one unit of each other currency in the reporting currency, such as `{"JPY": 0.0062}`.
        pub exchange_rates: BTreeMap<String, f64> => "exchangeRates" = BTreeMap::new(),
        /// The maximum number of slots in one request, from 1 to 100.
        pub max_slots: u32 => "maxSlots" = 30,
        /// The maximum number of removed offers that an explanation lists, up to 10,000.
        pub explain_limit: u32 => "explainLimit" = 100,
        /// The number of hours in which the fatigue from an impression halves. More than 0.
        pub fatigue_half_life_hours: f64 => "fatigueHalfLifeHours" = 72.0,
        /// The strength with which fatigue lowers the score of an offer that the customer has seen. 0 turns fatigue off.
        pub fatigue_strength: f64 => "fatigueStrength" = 0.3,
        /// The key of the flow for requests that name no flow and match no route.
        pub default_flow_key: Option<String> => "defaultFlowKey" = None,
        /// The flows to use for certain channels and placements.
        pub routes: Vec<Route> => "routes" = Vec::new(),
        /// Custom outcome types, in addition to the ten built-in ones.
        pub outcomes: Vec<CustomOutcome> => "outcomes" = Vec::new(),
        /// The shop's own event types that report a purchase, in addition to Order Completed, `purchase` and `conversion`.
        pub purchase_events: Vec<String> => "purchaseEvents" = Vec::new(),
        /// If true, each decision writes its propositions to the profile, so that any outcome or order can join them.
        pub keep_propositions: bool => "keepPropositions" = false,
        /// Days for which evidence for learning is kept, today included, 1–800. Older evidence is deleted.
        pub evidence_days: u32 => "evidenceDays" = EVIDENCE_DAYS_DEFAULT,
        /// Date ranges whose evidence is excluded from learning and experiments. Remove a range to include it again.
        pub dropped_evidence: Vec<DayRange> => "droppedEvidence" = Vec::new(),
        /// Date ranges that reports and the outcomes of experiments leave out, for all sources or for one kind. Remove a range to include it again.
        pub dropped_reports: Vec<DroppedDays> => "droppedReports" = Vec::new(),
        /// Percentage of decisions that are traced without being requested, 0–100.
        pub trace_percent: TracePercent => "tracePercent" = TracePercent(0.0),
        /// Up to 32 values that the decision log records with each decision, such as `customer.tier` or `context.page`.
        pub logged_attributes: Vec<String> => "loggedAttributes" = Vec::new(),
        /// Logs features for `proffer export training`, and traces a share of the decisions for `proffer evaluate`.
        pub training_data: Option<TrainingData> => "trainingData" = None,
        /// If true, the catalog changes only through approved change sets. Emergency exclusions and revocations never wait.
        pub require_approval: bool => "requireApproval" = false,
    }
}

record! {
    /// A control group across all flows.
    pub struct GlobalHoldout {
        /// The percentage of customers who are held out, from 0 to 100.
        pub percent: f64 => "percent",
        /// Days in which outcomes count after an offer was first proposed or withheld, 1–365.
        pub window_days: u32 => "windowDays" = 30,
    }
}

record! {
    /// The data that decisions record for training and evaluating models.
    pub struct TrainingData {
        /// Up to 200 expressions whose values the decision log records with each proposition, such as `offer.margin`.
        pub features: Vec<String> => "features" = Vec::new(),
        /// The keys of up to 10 models whose features are recorded too.
        pub model_keys: Vec<String> => "modelKeys" = Vec::new(),
        /// The least percentage of decisions that are traced, 0–100.
        pub trace_percent: TracePercent => "tracePercent" = TracePercent(10.0),
    }
}

record! {
    /// A range of days in UTC.
    pub struct DayRange {
        /// The first day, such as `2026-06-01`.
        pub from: Day => "from",
        /// The last day of the range.
        pub to: Day => "to",
    }
}

record! {
    /// A range of days, in the tenant's time zone, that reports leave out. That includes later refunds and corrections of
    /// the orders of those days. Only the spend stays.
    pub struct DroppedDays {
        /// The first day, such as `2026-06-01`.
        pub from: Day => "from",
        /// The last day of the range.
        pub to: Day => "to",
        /// The kind of caller whose records are left out. Default: all kinds.
        pub source: Option<SourceKind> => "source" = None,
    }
}

choice! {
    /// The kind of caller that asked for a decision or reported an outcome, in falling order of trust.
    pub enum SourceKind {
        /// A caller with an API key.
        Server => "server",
        /// A web page with a token that a server obtained: a customer token, or the event token of a server's decision.
        Token => "token",
        /// A web page without such a token. Anybody can make its calls.
        Anonymous => "anonymous",
    }
}

impl Field for Day {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let day = value.as_text().and_then(Day::parse);
        faults.require(day, "must be a date from 1970-01-01 to 2149-06-06, such as 2026-06-01")
    }

    fn write(&self) -> Value {
        Value::text(self.date().to_string())
    }

    fn shape() -> Shape {
        Shape::matching(r"^\d{4}-\d{2}-\d{2}$")
    }
}

/// The experiment key of the global holdout.
pub const GLOBAL_HOLDOUT: &str = "global-holdout";

impl Settings {
    /// Returns the value of one unit of `currency` in the reporting currency, or `None` if the tenant has set no such rate.
    pub fn exchange_rate(&self, currency: Currency) -> Option<f64> {
        let is_own = self.reporting_currency? == currency;
        if is_own { Some(1.0) } else { self.exchange_rates.get(&currency.to_string()).copied() }
    }

    /// Returns the share of decisions that are traced without being requested, from 0 to 1.
    pub fn traced_share(&self) -> f64 {
        self.training_data.as_ref().map_or(0.0, |training| training.trace_percent.0).max(self.trace_percent.0) / 100.0
    }

    /// Returns the name of the time zone attribute, without `customer.` before it.
    pub fn zone_attribute(&self) -> Option<String> {
        let name = Name::from(self.customer_time_zone_attribute.as_deref()?);
        Some(if name.namespace == Namespace::Customer { name.path } else { name.to_string() })
    }
}

/// The percentage of decisions that are traced, from 0 to 100.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct TracePercent(pub f64);

impl Field for TracePercent {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let percent = f64::read(value, faults)?;
        faults.require((0.0..=100.0).contains(&percent).then_some(TracePercent(percent)), "must be from 0 to 100")
    }

    fn write(&self) -> Value {
        Value::Number(self.0)
    }

    fn shape() -> Shape {
        Shape::number(0.0, 100.0)
    }
}

default_is_empty!(Settings);

record! {
    /// Sends requests on a channel (and placement) to a flow.
    pub struct Route {
        /// The channel whose requests are routed.
        pub channel_id: crate::model::Ref => "channelId",
        /// The placement whose requests are routed. Omit it for any placement of the channel.
        pub placement_id: Option<crate::model::Ref> => "placementId" = None,
        /// The key of the flow that decides these requests.
        pub decision_flow_key: String => "decisionFlowKey",
    }
}

record! {
    /// A tenant's own outcome type.
    pub struct CustomOutcome {
        /// The key that `respond` uses for this outcome.
        pub key: String => "key",
        /// The meaning of the outcome: positive, neutral or negative.
        pub sentiment: Sentiment => "sentiment" = Sentiment::Neutral,
    }
}

choice! {
    /// The classification of an outcome as evidence and for fatigue.
    pub enum Sentiment {
        /// A favorable response, such as a conversion.
        Positive => "positive",
        /// Neither a favorable nor an unfavorable response.
        Neutral => "neutral",
        /// An unfavorable response, such as a complaint.
        Negative => "negative",
    }
}

impl Calendar {
    /// Returns a tenant's calendar. Falls back to UTC if the time zone has since been removed from the zone database.
    pub fn of(settings: &Settings) -> Self {
        Self::new(&settings.time_zone, settings.week_start)
            .or_else(|_| Self::new("UTC", settings.week_start))
            .expect("UTC is in every database")
    }
}
