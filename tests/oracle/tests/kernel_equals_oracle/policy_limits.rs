//! The oracle's reading of a policy's limits.

use proffer_engine::calendar::UTC;
use proffer_engine::model::offer::{CapWindow, Enforcement};
use proffer_engine::model::policy::FrequencyCap;
use proffer_engine::primitives::counting::Window;
use proffer_engine::time::Timestamp;
use proffer_oracle::policy_limits::frequency_limits;

#[test]
fn frequency_limits_are_those_given() {
    let frame = UTC.frame(Timestamp(0));
    let config = FrequencyCap {
        max_per_day: Some(1),
        max_per_week: None,
        max_per_month: Some(9),
        max_total: Some(20),
        window: CapWindow::Calendar,
        enforcement: Enforcement::Soft,
    };
    let limits: Vec<_> = frequency_limits(&config, &frame).collect();
    assert_eq!(limits, [(Window::Calendar(frame.day), 1), (Window::Calendar(frame.month), 9), (Window::Lifetime, 20)]);
}
