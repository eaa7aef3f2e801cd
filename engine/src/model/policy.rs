//! Contact policies: limits on how often and when a customer is contacted, across offers.

use crate::expr::operator::Operator;
use crate::expr::{Condition, Name};
use crate::fields::moment::MinuteOfDay;
use crate::fields::record::{choice, record};
use crate::fields::shape::Limit::{Alternative, Items, Positive, Range};
use crate::fields::tagged::tagged;
use crate::limits::{LIST_ITEMS_MAX, LOOKBACK_DAYS_MAX, ROLLING_TIMES};
use crate::model::offer::{CapWindow, Enforcement};
use crate::model::rule::{Scope, ScopeKind, single_or_several};
use crate::model::{Percent, Ref, Status};
use crate::value::Value;

record! {
    /// A limit on how often or when a customer is contacted.
    pub struct ContactPolicy {
        /// Display name.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Only active policies apply.
        pub status: Status => "status" = Status::Active,
        /// The kind of entity that the policy is limited to, such as a channel. Default: the policy applies to every
        /// offer.
        pub scope: Option<ScopeKind> => "scope" = None,
        /// The entity that the policy is limited to, by id or name. Required unless the scope is `global`.
        pub scope_id: Option<Ref> => "scopeId" = None,
        /// Several scopes, instead of `scope`. The policy applies wherever at least one of them matches.
        pub scopes: Vec<Scope> => "scopes" = Vec::new(),
        /// The type of limit. It determines the fields of `config`.
        pub rule_type: PolicyType => "ruleType",
        /// The settings of the limit. An update changes only the settings that it sends, unless it changes the type.
        pub config: Value as PolicyConfig => "config" = Value::map::<&str>([]),
        /// The order in which policies are checked, from 0 to 100, highest first. Explanations name the first policy
        /// that blocks an offer.
        pub priority: Percent => "priority" = Percent(50),
        /// Lets mandatory offers ignore this policy. Default: false for `frequency_cap` and `cross_channel_cap`,
        /// otherwise true.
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
    /// The settings of a `frequency_cap` policy. Set at least one limit.
    pub struct FrequencyCap {
        /// The maximum number of impressions per customer in a day, up to 1,000.
        pub max_per_day: Option<u64> => "maxPerDay" = None; Range(0.0, ROLLING_TIMES as f64); Alternative,
        /// The maximum number of impressions per customer in a week, up to 1,000.
        pub max_per_week: Option<u64> => "maxPerWeek" = None; Range(0.0, ROLLING_TIMES as f64); Alternative,
        /// The maximum number of impressions per customer in a month, up to 1,000.
        pub max_per_month: Option<u64> => "maxPerMonth" = None; Range(0.0, ROLLING_TIMES as f64); Alternative,
        /// The maximum number of impressions per customer over all time, up to 1,000.
        pub max_total: Option<u64> => "maxTotal" = None; Range(0.0, ROLLING_TIMES as f64); Alternative,
        /// `calendar` counts by calendar day, week and month. `rolling` counts the last 24 hours, 7 days and 30 days.
        pub window: CapWindow => "window" = CapWindow::Calendar,
        /// `soft` counts only confirmed impressions, so simultaneous requests can exceed the limit. `strict` also
        /// counts offers that were proposed and are still reserved.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

record! {
    /// The settings of a `cooldown` policy.
    pub struct Cooldown {
        /// The number of hours to wait after an impression. More than 0, and at most 8,760.
        pub cooldown_hours: f64 => "cooldownHours"; Positive(LOOKBACK_DAYS_MAX * 24.0),
        /// `soft` counts only confirmed impressions, so simultaneous requests can exceed the limit. `strict` also
        /// counts offers that were proposed and are still reserved.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

record! {
    /// The settings of a `budget_exhausted` policy. The policy has no effect, because budgets always apply.
    /// At least one of its fields must be true.
    pub struct BudgetExhausted {
        /// Has no effect: an offer's lifetime limit on impressions always applies.
        pub check_impressions: bool => "checkImpressions" = true,
        /// Has no effect: an offer's daily budget always applies.
        pub check_daily_budget: bool => "checkDailyBudget" = true,
    }
}

choice! {
    /// The offers that an outcome-based policy suppresses after the outcome.
    pub enum OutcomeAction {
        /// Suppresses only the offer that had the outcome.
        SuppressOffer => "suppress_offer",
        /// Suppresses all offers in the category of the offer that had the outcome.
        SuppressCategory => "suppress_category",
        /// Suppresses every offer in the policy's scope.
        SuppressAll => "suppress_all",
    }
}

record! {
    /// The settings of an `outcome_based` policy.
    pub struct OutcomeBased {
        /// The keys of the outcomes that trigger the block, such as `complaint`. `impression` is not allowed.
        pub outcomes: Vec<String> => "outcomes"; Items(1, LIST_ITEMS_MAX),
        /// The number of days that the block lasts after the outcome. More than 0, and at most 365.
        pub lookback_days: f64 => "lookbackDays"; Positive(LOOKBACK_DAYS_MAX),
        /// The offers to block: the offer that had the outcome, its whole category, or every offer in the policy's scope.
        pub action: OutcomeAction => "action" = OutcomeAction::SuppressOffer,
    }
}

record! {
    /// The settings of a `segment_exclusion` policy.
    pub struct SegmentExclusion {
        /// The segments to exclude. A customer in any one of them is blocked.
        pub exclude_segments: Vec<String> => "excludeSegments"; Items(1, LIST_ITEMS_MAX),
    }
}

record! {
    /// The settings of a `time_window` policy, in local time. A window that passes midnight belongs to the day on which
    /// it starts.
    pub struct ContactWindow {
        /// The weekdays on which contact is allowed, from 0 (Sunday) to 6 (Saturday). Leave it empty for every day.
        pub allowed_days: Vec<u8> => "allowedDays" = Vec::new(); Range(0.0, 6.0); Alternative,
        /// The time of day from which contact is allowed, such as `08:00`. Required with `end`.
        pub start: Option<MinuteOfDay> => "start" = None; Alternative,
        /// The time of day from which contact is blocked again, such as `21:00`. Required with `start`.
        pub end: Option<MinuteOfDay> => "end" = None,
    }
}

record! {
    /// The settings of a `mutual_exclusion` policy.
    pub struct MutualExclusion {
        /// The offers that exclude each other, by id or name. List at least two.
        pub offer_ids: Vec<Ref> => "offerIds"; Items(2, LIST_ITEMS_MAX),
        /// The number of days that an impression of one offer blocks the others. More than 0, and at most 365.
        pub lookback_days: f64 => "lookbackDays"; Positive(LOOKBACK_DAYS_MAX),
    }
}

record! {
    /// The settings of a `cross_channel_cap` policy.
    pub struct CrossChannelCap {
        /// The maximum number of times that a customer sees each offer in the period, up to 1,000.
        pub max_total: u64 => "maxTotal"; Range(0.0, ROLLING_TIMES as f64),
        /// The length of the rolling period in days. More than 0, and at most 365.
        pub period_days: f64 => "periodDays"; Positive(LOOKBACK_DAYS_MAX),
        /// `soft` counts only confirmed impressions, so simultaneous requests can exceed the limit. `strict` also
        /// counts offers that were proposed and are still reserved.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

choice! {
    /// The period in which a `customer_total_cap` policy counts impressions.
    pub enum TotalPeriod {
        /// A day.
        Daily => "daily",
        /// A week.
        Weekly => "weekly",
        /// A month.
        Monthly => "monthly",
        /// All time.
        Alltime => "alltime",
    }
}

record! {
    /// The settings of a `customer_total_cap` policy.
    pub struct CustomerTotalCap {
        /// The maximum number of impressions per customer in the period, up to 1,000.
        pub max_total: u64 => "maxTotal"; Range(0.0, ROLLING_TIMES as f64),
        /// The period that the limit applies to: a day, a week, a month or all time.
        pub period_type: TotalPeriod => "periodType",
        /// `calendar` counts by calendar day, week and month. `rolling` counts the last 24 hours, 7 days and 30 days.
        pub window: CapWindow => "window" = CapWindow::Calendar,
        /// `soft` counts only confirmed impressions, so simultaneous requests can exceed the limit. `strict` also
        /// counts offers that were proposed and are still reserved.
        pub enforcement: Enforcement => "enforcement" = Enforcement::Soft,
    }
}

record! {
    /// The settings of an `allow_override` policy.
    pub struct AllowOverride {
        /// The override applies only to customers in all of these segments. Leave it empty for every customer.
        pub required_segments: Vec<String> => "requiredSegments" = Vec::new(); Items(0, LIST_ITEMS_MAX),
    }
}

record! {
    /// The settings of a `category_suppression` policy.
    pub struct CategorySuppression {
        /// The number of days that an impression blocks the category's other offers. More than 0, and at most 365.
        pub lookback_days: f64 => "lookbackDays"; Positive(LOOKBACK_DAYS_MAX),
    }
}

record! {
    /// The settings of a `metric_condition` policy.
    pub struct PolicyMetric {
        /// The name of the behavioral metric to test.
        pub metric: String => "metric",
        /// If the metric is grouped by an event property, the property value whose group is tested.
        pub group: Option<String> => "group" = None,
        /// The operator that compares the metric with the value. Offers are blocked while the comparison is true.
        pub operator: Operator => "operator",
        /// The value to compare with. Operators such as `in` and `between` take a list. Omit it for `exists` and
        /// `not_exists`.
        pub value: Value => "value" = Value::Null,
    }
}

impl PolicyMetric {
    /// Returns the name of the value to test, and the condition that tests it.
    pub fn condition(&self) -> (Name, Condition) {
        (Name::of_metric(&self.metric, self.group.as_deref()), Condition::new(self.operator, &self.value))
    }
}

impl ContactPolicy {
    /// Returns the policy's scopes: `scopes` if given, otherwise the single `scope`, which defaults to global.
    pub fn all_scopes(&self) -> Vec<Scope> {
        single_or_several(self.scope, self.scope_id.as_ref(), &self.scopes)
    }

    /// Returns true if mandatory offers ignore this policy.
    pub fn is_bypassable(&self) -> bool {
        self.bypassable.unwrap_or(!matches!(self.rule_type, PolicyType::FrequencyCap | PolicyType::CrossChannelCap))
    }
}
