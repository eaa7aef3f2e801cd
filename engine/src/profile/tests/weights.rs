//! A profile's weight bounds its decoded size, also for metrics, experiments and merges at their limits.

use crate::codec::decoded_size;
use crate::keys::{CustomerId, MetricKey, OfferKey};
use crate::limits::*;
use crate::primitives::counting::Window;
use crate::profile::state::merges::{Arrival, Arriving};
use crate::profile::state::metrics::{Feed, Group};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::tallies::evidence_rules::Source;
use crate::profile::tallies::experiments::{Enrollment, ExperimentId};
use crate::profile::tests::{fuzz, golden};
use crate::time::{DAY_MS, Timestamp};

fn check(fill: impl FnOnce(&mut InteractionHistory)) {
    let mut profile = Profile::default();
    fill(profile.interactions.get_or_insert_default());
    let size = decoded_size(&profile);
    let weight = profile.weight();
    assert!(size <= weight, "{size} bytes weigh {weight}");
}

#[test]
fn full_metrics_weigh_at_least_their_size() {
    check(|history| {
        let group = Group { property: Some("p".repeat(METRIC_GROUP_BYTES).as_str().into()), ..Group::default() };
        let feed = Feed { group, window: Window::Rolling { ms: 90 * DAY_MS }, ..golden::metrics().feeds[1].clone() };
        for metric in 0..METRICS_MAX {
            let feed = Feed { metric: MetricKey(metric.try_into().unwrap()), ..feed.clone() };
            (0..90).for_each(|day| history.metrics.feed(&feed, Timestamp(day * DAY_MS)));
        }
        assert_eq!(history.metrics.series().len(), METRICS_MAX);
    });
}

#[test]
fn full_experiments_weigh_at_least_their_size() {
    check(|history| {
        let offers: Vec<_> = (0..(INTERACTIONS_PER_PROFILE / EXPERIMENTS_PER_PROFILE) as u32).map(OfferKey).collect();
        for number in 0..EXPERIMENTS_PER_PROFILE {
            let experiment = ExperimentId::of(&number.to_string());
            let enrollment = Enrollment { experiment, offers: offers.clone(), ..fuzz::enrollment() };
            assert!(!history.experiments.enroll(&enrollment, Source::default(), Timestamp(0)).is_empty());
        }
    });
}

#[test]
fn full_merges_weigh_at_least_their_size() {
    check(|history| {
        let arrival = |number| Arrival {
            merge: Default::default(),
            from: CustomerId::new(format!("{number:0200}")),
            at: Timestamp(0),
            arriving: Arriving::Settled,
            trust: Default::default(),
            via: None,
            is_alias: true,
            is_distinct: false,
            parent: None,
            ended_at: Timestamp(0),
            user_since: Timestamp(0),
        };
        history.merges.change(|known| known.arrivals.extend((0..MERGES_PER_PROFILE).map(arrival)));
        assert_eq!(history.merges.arrivals().len(), MERGES_PER_PROFILE);
    });
}
