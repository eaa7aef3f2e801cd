//! Contact policies, compiled.

use super::lower::{ALWAYS, lower_comparison};
use super::predicate::Predicate;
use super::rules::Scopes;
use crate::catalog::TenantCatalog;
use crate::keys::{OfferKey, OutcomeKey, PolicyKey};
use crate::model::offer::{CapWindow, Enforcement};
use crate::model::policy::{ContactPolicy, OutcomeAction, PolicyConfig, TotalPeriod};
use crate::model::{Entity, Status};
use crate::primitives::counting::{Window, days_ms, hours_ms, rolling_ms};
use crate::primitives::schedule::LocalHours;
use crate::profile::state::view::Instant;
use crate::snapshot::slots::Names;
use crate::time::Period;

/// A stretch of time that becomes a [`Window`] at an instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowKind {
    /// For ever.
    Lifetime,
    /// The calendar period around now.
    Calendar(Period),
    /// The last so many milliseconds.
    Rolling(i64),
}

impl WindowKind {
    fn of(period: Period, window: CapWindow) -> Self {
        match window {
            CapWindow::Calendar => WindowKind::Calendar(period),
            CapWindow::Rolling => WindowKind::Rolling(rolling_ms(period)),
        }
    }

    /// The window around `at`.
    pub fn at(&self, at: &Instant) -> Window {
        match self {
            WindowKind::Lifetime => Window::Lifetime,
            WindowKind::Calendar(period) => Window::Calendar(at.frame.span(*period)),
            WindowKind::Rolling(ms) => Window::Rolling { ms: *ms },
        }
    }
}

/// A limit on impressions in a stretch of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// Blocks once so many are counted.
    pub most: u64,
    /// In this stretch.
    pub window: WindowKind,
}

/// The set of impressions that limits apply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tally {
    /// For each scope that binds, that scope's own kind of thing.
    ByScope,
    /// All of the profile.
    All,
    /// The candidate's own.
    Own,
}

/// Limits on impressions: frequency caps, cooldowns, total and cross-channel caps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counting {
    /// Any of these bars.
    pub limits: Vec<Limit>,
    /// The impressions that the limits count.
    pub tally: Tally,
    /// True if earlier choices of the same answer count like impressions.
    pub choices: bool,
}

/// The condition that a policy checks.
#[derive(Clone, Debug, PartialEq)]
pub enum PolicyCheck {
    /// Impressions.
    Impressions(Counting),
    /// Outcomes within the time.
    Outcomes {
        /// Any of these.
        outcomes: Vec<OutcomeKey>,
        /// Milliseconds back.
        lookback_ms: i64,
        /// The action, which determines what is blocked.
        action: OutcomeAction,
    },
    /// Customers in any of these segments.
    Segments(Vec<u32>),
    /// Outside these hours.
    Hours(LocalHours),
    /// Another offer of the set was shown within the time.
    Mutual {
        /// The set, sorted.
        offers: Vec<OfferKey>,
        /// Milliseconds back.
        lookback_ms: i64,
    },
    /// Another offer of the category was shown within the time.
    Category {
        /// Milliseconds back.
        lookback_ms: i64,
    },
    /// Lets through what others block, for customers in all of these segments.
    Override(Vec<u32>),
    /// Blocks the candidates for which a metric comparison is true.
    Predicate(Predicate),
}

impl PolicyCheck {
    /// Returns true if later choices of one answer look at earlier ones.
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

    /// Fewest impressions, choices included, with which it can bar anything.
    fn least(&self) -> u64 {
        let PolicyCheck::Impressions(counting) = self else { return 0 };
        counting.limits.iter().map(|limit| limit.most).min().unwrap_or(u64::MAX)
    }
}

/// A compiled policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// The key of the policy.
    pub key: PolicyKey,
    /// Highest first, then by key.
    pub priority: u8,
    /// True if mandatory offers pass it by.
    pub bypassable: bool,
    /// True if it reserves.
    pub strict: bool,
    /// The condition that the policy checks.
    pub check: PolicyCheck,
    /// The scopes that the policy applies to.
    pub scopes: Scopes,
    /// Fewest impressions, choices of the same answer included, with which it can bar anything.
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
        Some(Policy {
            least: check.least(),
            key: policy.key,
            priority: policy.body.priority.0,
            bypassable: policy.body.is_bypassable(),
            strict: enforcement(config) == Enforcement::Strict,
            check,
            scopes: Scopes::new(catalog, names, &policy.body.all_scopes()),
        })
    }
}

/// All active policies of a tenant.
#[derive(Clone, Debug, Default)]
pub struct PolicyTable {
    /// By priority, then key.
    pub(crate) policies: Box<[Policy]>,
}

impl PolicyTable {
    /// Compiles the policies of `catalog`.
    pub(crate) fn new(catalog: &TenantCatalog, names: &mut Names) -> Self {
        let active = catalog.policies().iter().filter(|policy| policy.body.status == Status::Active);
        let mut policies: Vec<_> = active.filter_map(|policy| Policy::new(catalog, names, policy)).collect();
        policies.sort_by_key(|policy| (std::cmp::Reverse(policy.priority), policy.key));
        PolicyTable { policies: policies.into() }
    }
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

/// Returns `None` for a policy that cannot block anything.
fn compile_check(catalog: &TenantCatalog, names: &mut Names, config: &PolicyConfig) -> Option<PolicyCheck> {
    Some(match config {
        PolicyConfig::FrequencyCap(config) => {
            let per = |most: Option<u64>, window| most.map(|most| Limit { most, window });
            let limits = [
                per(config.max_per_day, WindowKind::of(Period::Day, config.window)),
                per(config.max_per_week, WindowKind::of(Period::Week, config.window)),
                per(config.max_per_month, WindowKind::of(Period::Month, config.window)),
                per(config.max_total, WindowKind::Lifetime),
            ];
            count(limits.into_iter().flatten().collect(), Tally::ByScope, true)
        }
        PolicyConfig::Cooldown(config) => {
            let limit = Limit { most: 1, window: WindowKind::Rolling(hours_ms(config.cooldown_hours)) };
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
            count(vec![Limit { most: config.max_total, window }], Tally::Own, true)
        }
        PolicyConfig::CustomerTotalCap(config) => {
            let window = match config.period_type {
                TotalPeriod::Daily => WindowKind::of(Period::Day, config.window),
                TotalPeriod::Weekly => WindowKind::of(Period::Week, config.window),
                TotalPeriod::Monthly => WindowKind::of(Period::Month, config.window),
                TotalPeriod::Alltime => WindowKind::Lifetime,
            };
            count(vec![Limit { most: config.max_total, window }], Tally::All, true)
        }
        PolicyConfig::AllowOverride(config) => PolicyCheck::Override(names.segments(&config.required_segments)),
        PolicyConfig::CategorySuppression(config) => {
            PolicyCheck::Category { lookback_ms: days_ms(config.lookback_days) }
        }
        PolicyConfig::MetricCondition(config) => {
            // Pausing a metric must not lift a policy.
            let is_counted =
                catalog.metrics().by_name(&config.metric).is_some_and(|row| row.body.status == Status::Active);
            let predicate = lower_comparison(names, config.condition());
            PolicyCheck::Predicate(if is_counted { predicate } else { ALWAYS })
        }
    })
}
