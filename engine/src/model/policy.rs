//! Contact policies: has this profile been contacted too much?

use crate::expr::operator::Operator;
use crate::expr::{Condition, Name};
use crate::fields::moment::MinuteOfDay;
use crate::fields::record::{choice, record};
use crate::fields::tagged::tagged;
use crate::model::offer::{CapWindow, Enforcement};
use crate::model::rule::{Scope, ScopeKind, single_or_several};
use crate::model::{Percent, Ref, Status};
use crate::value::Value;

record! {
    /// A limit on contact. `config` holds the members its `rule_type` names; see [`PolicyConfig`].
    pub struct ContactPolicy {
        /// Display name.
        pub name: String => "name",
        /// Free text.
        pub description: String => "description" = String::new(),
        /// Only active policies bind.
        pub status: Status => "status" = Status::Active,
        /// The kind of scope that selects the propositions the policy applies to.
        pub scope: Option<ScopeKind> => "scope" = None,
        /// The thing of that kind.
        pub scope_id: Option<Ref> => "scopeId" = None,
        /// Several scopes, OR-ed, instead of `scope`.
        pub scopes: Vec<Scope> => "scopes" = Vec::new(),
        /// The type of limit.
        pub rule_type: PolicyType => "ruleType",
        /// Its parameters.
        pub config: Value as PolicyConfig => "config" = Value::map::<&str>([]),
        /// Highest first; the first that blocks is the one named.
        pub priority: Percent => "priority" = Percent(50),
        /// True if mandatory offers pass it by; default false for frequency_cap and cross_channel_cap, else true.
        pub bypassable: Option<bool> => "bypassable" = None,
    }
}

tagged! {
    /// The type of limit that a contact policy sets.
    pub enum PolicyType => "ruleType";

    /// The typed `config` of a contact policy.
    pub enum PolicyConfig {
        /// Limits a customer's impressions within the policy's scope per day, week, month or lifetime.
        FrequencyCap(FrequencyCap) => "frequency_cap",
        /// Requires a pause after each impression within the policy's scope.
        Cooldown(Cooldown) => "cooldown",
        /// Blocks offers whose budget is used up. Budgets apply even without this policy.
        BudgetExhausted(BudgetExhausted) => "budget_exhausted",
        /// Blocks offers after an outcome such as a dismissal or a complaint.
        OutcomeBased(OutcomeBased) => "outcome_based",
        /// Blocks offers for customers in any of the listed segments.
        SegmentExclusion(SegmentExclusion) => "segment_exclusion",
        /// Allows contact only on certain weekdays and at certain hours.
        TimeWindow(ContactWindow) => "time_window",
        /// Blocks the other offers of a set after the customer has seen one of them.
        MutualExclusion(MutualExclusion) => "mutual_exclusion",
        /// Limits a customer's impressions of each offer across all channels.
        CrossChannelCap(CrossChannelCap) => "cross_channel_cap",
        /// Limits a customer's impressions across all offers and channels.
        CustomerTotalCap(CustomerTotalCap) => "customer_total_cap",
        /// Lifts all blocking policies within its scope. Caps, budgets and opt-outs still apply.
        AllowOverride(AllowOverride) => "allow_override",
        /// Blocks the other offers of a category after the customer has seen one of them.
        CategorySuppression(CategorySuppression) => "category_suppression",
        /// Blocks offers while one of the customer's behavioral metrics meets a condition.
        MetricCondition(PolicyMetric) => "metric_condition",
    }
}

record! {
    /// At most so many impressions; what is counted follows the scope.
    pub struct FrequencyCap {
        /// A day.
        pub max_per_day: Option<u64> => "maxPerDay" = None,
        /// A week.
        pub max_per_week: Option<u64> => "maxPerWeek" = None,
        /// A month.
        pub max_per_month: Option<u64> => "maxPerMonth" = None,
        /// Ever.
        pub max_total: Option<u64> => "maxTotal" = None,
        /// Calendar (default), or rolling 24 h, 7 d, 30 d.
        pub window: CapWindow => "window" = CapWindow::Calendar,
        /// Count after the fact (default), or reserve like a cap.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

record! {
    /// No impression within so many hours of the last.
    pub struct Cooldown {
        /// Hours, > 0.
        pub cooldown_hours: f64 => "cooldownHours",
        /// Count after the fact (default), or reserve like a cap.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

record! {
    /// Blocks offers whose budget is used up.
    pub struct BudgetExhausted {
        /// Look at lifetime impressions.
        pub check_impressions: bool => "checkImpressions" = true,
        /// Look at the daily money.
        pub check_daily_budget: bool => "checkDailyBudget" = true,
    }
}

choice! {
    /// The offers that an outcome-based policy suppresses after the outcome.
    pub enum OutcomeAction {
        /// The offer that had it.
        SuppressOffer => "suppress_offer",
        /// Its category.
        SuppressCategory => "suppress_category",
        /// Everything in the policy's scope.
        SuppressAll => "suppress_all",
    }
}

record! {
    /// Blocks after certain outcomes.
    pub struct OutcomeBased {
        /// Outcome keys.
        pub outcomes: Vec<String> => "outcomes",
        /// Days back, > 0.
        pub lookback_days: f64 => "lookbackDays",
        /// Selects the offers that are blocked.
        pub action: OutcomeAction => "action" = OutcomeAction::SuppressOffer,
    }
}

record! {
    /// Blocks profiles in any of these segments.
    pub struct SegmentExclusion {
        /// Any of them.
        pub exclude_segments: Vec<String> => "excludeSegments",
    }
}

record! {
    /// Contact allowed only then; outside it blocks. Local time, wraps midnight like an offer's schedule.
    pub struct ContactWindow {
        /// Weekdays, 0 = Sunday; empty = all.
        pub allowed_days: Vec<u8> => "allowedDays" = Vec::new(),
        /// First minute.
        pub start: Option<MinuteOfDay> => "start" = None,
        /// First minute after.
        pub end: Option<MinuteOfDay> => "end" = None,
    }
}

record! {
    /// Allows only one of these offers to be shown within the lookback period.
    pub struct MutualExclusion {
        /// The set.
        pub offer_ids: Vec<Ref> => "offerIds",
        /// Days back, > 0.
        pub lookback_days: f64 => "lookbackDays",
    }
}

record! {
    /// Each candidate's own impressions over all channels.
    pub struct CrossChannelCap {
        /// At most.
        pub max_total: u64 => "maxTotal",
        /// In so many rolling days, > 0.
        pub period_days: f64 => "periodDays",
        /// Count after the fact (default), or reserve like a cap.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

choice! {
    /// Stretch of time of a total.
    pub enum TotalPeriod {
        /// A day.
        Daily => "daily",
        /// A week.
        Weekly => "weekly",
        /// A month.
        Monthly => "monthly",
        /// Ever.
        Alltime => "alltime",
    }
}

record! {
    /// All impressions of the profile.
    pub struct CustomerTotalCap {
        /// At most.
        pub max_total: u64 => "maxTotal",
        /// In this stretch.
        pub period_type: TotalPeriod => "periodType",
        /// Calendar (default), or rolling 24 h, 7 d, 30 d.
        pub window: CapWindow => "window" = CapWindow::Calendar,
        /// Count after the fact (default), or reserve like a cap.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

record! {
    /// No parameters.
    pub struct AllowOverride {
        /// Segments the profile must all have for the override to match; empty = always.
        pub required_segments: Vec<String> => "requiredSegments" = Vec::new(),
    }
}

record! {
    /// After an offer of the same category was shown, so many days nothing else of it.
    pub struct CategorySuppression {
        /// Days back, > 0.
        pub lookback_days: f64 => "lookbackDays",
    }
}

record! {
    /// Blocks while the condition holds.
    pub struct PolicyMetric {
        /// Name of a behavioral metric.
        pub metric: String => "metric",
        /// The group to read, if the metric is grouped by a property.
        pub group: Option<String> => "group" = None,
        /// The comparison operator.
        pub operator: Operator => "operator",
        /// With what.
        pub value: Value => "value" = Value::Null,
    }
}

impl PolicyMetric {
    /// Returns the name that is read, and the condition on it.
    pub fn condition(&self) -> (Name, Condition) {
        (Name::of_metric(&self.metric, self.group.as_deref()), Condition::new(self.operator, &self.value))
    }
}

impl ContactPolicy {
    /// The scopes that apply: `scopes` if given, else the single one (default global).
    pub fn all_scopes(&self) -> Vec<Scope> {
        single_or_several(self.scope, self.scope_id.as_ref(), &self.scopes)
    }

    /// Returns true if mandatory offers pass this policy by.
    pub fn is_bypassable(&self) -> bool {
        self.bypassable.unwrap_or(!matches!(self.rule_type, PolicyType::FrequencyCap | PolicyType::CrossChannelCap))
    }
}
