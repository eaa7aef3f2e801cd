//! The windows and limits of the contact policies that count impressions.

use proffer_engine::model::policy::{CrossChannelCap, CustomerTotalCap, FrequencyCap, TotalPeriod};
use proffer_engine::primitives::counting::{Window, days_ms, period_window};
use proffer_engine::time::{CalendarFrame, Period};

/// Returns the window and the value of each limit that a `frequency_cap` policy sets: daily, weekly, monthly, total.
pub fn frequency_limits(config: &FrequencyCap, frame: &CalendarFrame) -> impl Iterator<Item = (Window, u64)> {
    let per = |period| period_window(period, config.window, frame);
    [
        (per(Period::Day), config.max_per_day),
        (per(Period::Week), config.max_per_week),
        (per(Period::Month), config.max_per_month),
        (Window::Lifetime, config.max_total),
    ]
    .into_iter()
    .filter_map(|(window, limit)| Some((window, limit?)))
}

/// Returns the window and the limit of a `customer_total_cap` policy.
pub fn total_limit(config: &CustomerTotalCap, frame: &CalendarFrame) -> (Window, u64) {
    let window = match config.period_type {
        TotalPeriod::Daily => period_window(Period::Day, config.window, frame),
        TotalPeriod::Weekly => period_window(Period::Week, config.window, frame),
        TotalPeriod::Monthly => period_window(Period::Month, config.window, frame),
        TotalPeriod::Alltime => Window::Lifetime,
    };
    (window, config.max_total)
}

/// Returns the window and the limit of a `cross_channel_cap` policy.
pub fn cross_channel_limit(config: &CrossChannelCap) -> (Window, u64) {
    (Window::Rolling { ms: days_ms(config.period_days) }, config.max_total)
}
