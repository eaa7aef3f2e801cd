//! Examples of the answers to questions about the whole cluster.

use proffer_engine::decide::request::SlotTarget;
use proffer_engine::keys::{CapKey, ChannelKey, CustomerId, OfferKey, PlacementKey, Revision};
use proffer_engine::profile::decision::{EmptyReason, RemovalReason};
use proffer_engine::time::{Span, Timestamp};

use crate::delivery::{Bucket, Count, DeliveryReport, Fate, Window};
use crate::inbox::meta_request::MetaAnswer;
use crate::requests::Spending;
use crate::routing::Answer;
use crate::traces::TraceSummary;

pub(super) fn answers() -> [Answer; 4] {
    let span = Span { from: Timestamp(1), until: Timestamp(2) };
    let summary = TraceSummary {
        id: "i".to_owned(),
        customer: CustomerId::new("c"),
        at: Timestamp(1),
        revision: Revision(7),
        channel: Some(ChannelKey(3)),
        flow: None,
        slots: vec![SlotTarget::Placement(PlacementKey(4))],
        offers: vec![OfferKey(6)],
        empty: Some(EmptyReason::Holdout),
        is_budget_limited: true,
        is_degraded: false,
    };
    let total = Count { samples: 2, decisions: 8.0 };
    let counts = vec![((OfferKey(6), Fate::Removed(RemovalReason::Schedule)), total)];
    [
        Answer::Meta(MetaAnswer::Spending(vec![Spending { cap: CapKey(4), span, limit: 9, spent: 5 }])),
        Answer::TraceSummaries(vec![summary]),
        Answer::Delivery(DeliveryReport {
            buckets: vec![Bucket { window: Window::Day, since: Timestamp(1), total, counts }],
            last_proposed: vec![(OfferKey(6), Timestamp(2))],
        }),
        Answer::Console(Some("u".to_owned())),
    ]
}
