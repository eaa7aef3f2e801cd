//! Contact policies, compiled.

use std::sync::Arc;

use super::lower::{ALWAYS, lower_comparison};
use super::predicate::Predicate;
use super::rules::Scopes;
use crate::catalog::TenantCatalog;
use crate::collections::SortDyn;
use crate::keys::{OfferKey, OutcomeKey, PolicyKey};
use crate::model::offer::{CapWindow, Enforcement};
use crate::model::policy::{ContactPolicy, OutcomeAction, PolicyConfig, TotalPeriod};
use crate::model::{Entity, Status};
use crate::primitives::counting::{Window, days_ms, hours_ms, longest_period_ms, rolling_ms};
use crate::primitives::schedule::LocalHours;
use crate::profile::state::view::Instant;
use crate::snapshot::slots::Names;
use crate::time::Period;

/// A period of time that resolves to a [`Window`] at a given instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowKind {
    /// All time, without a start or an end.
    Lifetime,
    /// The calendar period that contains the current time.
    Calendar(Period),
    /// A rolling window of this many milliseconds, ending now.
    Rolling(i64),
}

impl WindowKind {
    fn of(period: Period, window: CapWindow) -> Self {
        match window {
            CapWindow::Calendar => WindowKind::Calendar(period),
            CapWindow::Rolling => WindowKind::Rolling(rolling_ms(period)),
        }
    }

    /// Returns the window that contains `at`.
    pub fn at(&self, at: &Instant) -> Window {
        match self {
            WindowKind::Lifetime => Window::Lifetime,
            WindowKind::Calendar(period) => Window::Calendar(at.frame.span(*period)),
            WindowKind::Rolling(ms) => Window::Rolling { ms: *ms },
        }
    }
}

/// A limit on the number of impressions in a time window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The number of impressions at which the limit starts to block.
    pub max_count: u64,
    /// The window in which impressions are counted.
    pub window: WindowKind,
}

/// The set of impressions that limits apply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// Counts impressions separately for each policy scope that matches the candidate.
    ByScope,
    /// Counts all of the customer's impressions.
    All,
    /// Counts the impressions of the candidate itself.
    Own,
}

/// Limits on impressions: frequency caps, cooldowns, total and cross-channel caps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counting {
    /// The limits. Reaching any one of them blocks the candidate.
    pub limits: Vec<Limit>,
    /// The impressions that the limits count.
    pub tally: Tally,
    /// True if offers chosen earlier in the same response count as impressions.
    pub choices: bool,
}

/// The condition that a policy checks.
#[derive(Clone, Debug, PartialEq)]
pub enum PolicyCheck {
    /// Blocks when an impression limit is reached.
    Impressions(Counting),
    /// Applies when the customer had one of the outcomes within the lookback period.
    Outcomes {
        /// The outcomes that trigger the policy.
        outcomes: Vec<OutcomeKey>,
        /// The lookback period, in milliseconds.
        lookback_ms: i64,
        /// The action, which determines what is blocked.
        action: OutcomeAction,
    },
    /// Blocks customers who are in any of these segments.
    Segments(Vec<u32>),
    /// Blocks outside these local hours.
    Hours(LocalHours),
    /// Blocks an offer if another offer of the set was shown within the lookback period.
    Mutual {
        /// The mutually exclusive offers, sorted by key.
        offers: Vec<OfferKey>,
        /// The lookback period, in milliseconds.
        lookback_ms: i64,
    },
    /// Blocks an offer if another offer of its category was shown within the lookback period.
    Category {
        /// The lookback period, in milliseconds.
        lookback_ms: i64,
    },
    /// Allows candidates that other policies block, for customers in all of these segments.
    Override(Vec<u32>),
    /// Blocks the candidates for which a metric comparison is true.
    Predicate(Predicate),
}

impl PolicyCheck {
    /// Returns true if the check depends on the offers chosen earlier in the same response.
    pub(crate) fn counts_choices(&self) -> bool {
        match self {
            PolicyCheck::Impressions(counting) => counting.choices,
            PolicyCheck::Mutual { .. } | PolicyCheck::Category { .. } => true,
            PolicyCheck::Outcomes { .. }
            | PolicyCheck::Segments(_)
            | PolicyCheck::Hours(_)
            | PolicyCheck::Override(_)
            | PolicyCheck::Predicate(_) => false,
        }
    }

    /// Returns the minimum number of impressions, including earlier choices, at which the check can block.
    fn least(&self) -> u64 {
        let PolicyCheck::Impressions(counting) = self else { return 0 };
        counting.limits.iter().map(|limit| limit.max_count).min().unwrap_or(u64::MAX)
    }
}

/// A compiled policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// The key of the policy.
    pub key: PolicyKey,
    /// The policy's priority. Policies apply highest priority first, then by first key.
    pub priority: u8,
    /// True if mandatory offers bypass the policy.
    pub bypassable: bool,
    /// True if enforcement is strict: a decision reserves the impressions that it may cause.
    pub strict: bool,
    /// The condition that the policy checks.
    pub check: PolicyCheck,
    /// The scopes that the policy applies to.
    pub scopes: Scopes,
    /// The minimum number of impressions, including choices in the same response, at which the policy can block.
    pub(crate) least: u64,
}

impl Policy {
    pub(crate) fn new(
        catalog: &TenantCatalog,
        names: &mut Names,
        policy: &Entity<PolicyKey, ContactPolicy>,
    ) -> Option<Self> {
        let config = catalog.policy_config(policy.key)?;
        let check = compile_check(catalog, names, config)?;
        let restricts = !matches!(check, PolicyCheck::Override(_));
        Some(Policy {
            least: check.least(),
            key: policy.key,
            priority: policy.body.priority.0,
            bypassable: policy.body.is_bypassable(),
            strict: enforcement(config) == Enforcement::Strict,
            check,
            scopes: Scopes { restricts, ..Scopes::new(catalog, names, &policy.body.all_scopes()) },
        })
    }

    /// Returns the length of a strict policy's longest window in milliseconds; `None` for a lifetime or a soft policy.
    pub(crate) fn longest_window_ms(&self) -> Option<i64> {
        let (PolicyCheck::Impressions(counting), true) = (&self.check, self.strict) else { return None };
        let lengths = counting.limits.iter().filter_map(|limit| match limit.window {
            WindowKind::Lifetime => None,
            WindowKind::Calendar(period) => Some(longest_period_ms(period)),
            WindowKind::Rolling(ms) => Some(ms),
        });
        lengths.max()
    }
}

/// Compiles the active policies of `catalog`, sorted by priority (highest first), then first key.
pub(crate) fn compile(catalog: &TenantCatalog, names: &mut Names) -> Arc<[Policy]> {
    let active = catalog.policies().iter().filter(|policy| policy.body.status == Status::Active);
    let mut policies: Vec<_> = active.filter_map(|policy| Policy::new(catalog, names, policy)).collect();
    policies.sort_dyn_by_key(|policy| (std::cmp::Reverse(policy.priority), catalog.policies().first_key(policy.key)));
    policies.into()
}

fn enforcement(config: &PolicyConfig) -> Enforcement {
    match config {
        PolicyConfig::FrequencyCap(config) => config.enforcement,
        PolicyConfig::Cooldown(config) => config.enforcement,
        PolicyConfig::CrossChannelCap(config) => config.enforcement,
        PolicyConfig::CustomerTotalCap(config) => config.enforcement,
        PolicyConfig::BudgetExhausted(_)
        | PolicyConfig::OutcomeBased(_)
        | PolicyConfig::SegmentExclusion(_)
        | PolicyConfig::TimeWindow(_)
        | PolicyConfig::MutualExclusion(_)
        | PolicyConfig::AllowOverride(_)
        | PolicyConfig::CategorySuppression(_)
        | PolicyConfig::MetricCondition(_) => Enforcement::Soft,
    }
}

fn count(limits: Vec<Limit>, tally: Tally, choices: bool) -> PolicyCheck {
    PolicyCheck::Impressions(Counting { limits, tally, choices })
}

/// Compiles a policy's configuration into its check. Returns `None` for a policy that cannot block anything.
fn compile_check(catalog: &TenantCatalog, names: &mut Names, config: &PolicyConfig) -> Option<PolicyCheck> {
    Some(match config {
        PolicyConfig::FrequencyCap(config) => {
            let per = |max_count: Option<u64>, window| max_count.map(|max_count| Limit { max_count, window });
            let limits = [
                per(config.max_per_day, WindowKind::of(Period::Day, config.window)),
                per(config.max_per_week, WindowKind::of(Period::Week, config.window)),
                per(config.max_per_month, WindowKind::of(Period::Month, config.window)),
                per(config.max_total, WindowKind::Lifetime),
            ];
            count(limits.into_iter().flatten().collect(), Tally::ByScope, true)
        }
        PolicyConfig::Cooldown(config) => {
            let limit = Limit { max_count: 1, window: WindowKind::Rolling(hours_ms(config.cooldown_hours)) };
            count(vec![limit], Tally::ByScope, false)
        }
        // Budgets remove their offers before any policy runs.
        PolicyConfig::BudgetExhausted(_) => return None,
        PolicyConfig::OutcomeBased(config) => PolicyCheck::Outcomes {
            outcomes: config
                .outcomes
                .iter()
                .filter_map(|word| catalog.outcomes().get(word).map(|outcome| outcome.key))
                .collect(),
            lookback_ms: days_ms(config.lookback_days),
            action: config.action,
        },
        PolicyConfig::SegmentExclusion(config) => PolicyCheck::Segments(names.segments(&config.exclude_segments)),
        PolicyConfig::TimeWindow(config) => PolicyCheck::Hours(LocalHours::of_policy(config)),
        PolicyConfig::MutualExclusion(config) => {
            let mut offers: Vec<OfferKey> =
                config.offer_ids.iter().filter_map(|id| catalog.offers().key_of(&id.0)).collect();
            offers.sort_unstable();
            offers.dedup();
            PolicyCheck::Mutual { offers, lookback_ms: days_ms(config.lookback_days) }
        }
        PolicyConfig::CrossChannelCap(config) => {
            let window = WindowKind::Rolling(days_ms(config.period_days));
            count(vec![Limit { max_count: config.max_total, window }], Tally::Own, true)
        }
        PolicyConfig::CustomerTotalCap(config) => {
            let window = match config.period_type {
                TotalPeriod::Daily => WindowKind::of(Period::Day, config.window),
                TotalPeriod::Weekly => WindowKind::of(Period::Week, config.window),
                TotalPeriod::Monthly => WindowKind::of(Period::Month, config.window),
                TotalPeriod::Alltime => WindowKind::Lifetime,
            };
            count(vec![Limit { max_count: config.max_total, window }], Tally::All, true)
        }
        PolicyConfig::AllowOverride(config) => PolicyCheck::Override(names.segments(&config.required_segments)),
        PolicyConfig::CategorySuppression(config) => {
            PolicyCheck::Category { lookback_ms: days_ms(config.lookback_days) }
        }
        PolicyConfig::MetricCondition(config) => {
            // An export or a revert can bring a policy whose metric is archived. That must not lift the policy.
            let is_counted = catalog.metrics().by_name(&config.metric).is_some_and(|row| row.body.is_counting());
            let predicate = lower_comparison(names, config.condition());
            PolicyCheck::Predicate(if is_counted { predicate } else { ALWAYS })
        }
    })
}
