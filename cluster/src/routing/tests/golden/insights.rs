//! Examples of the questions about the whole cluster, and of their answers.

use proffer_engine::budget::pacing::{Pacer, Size, Timetable};
use proffer_engine::decide::request::SlotTarget;
use proffer_engine::keys::{CapKey, ChannelKey, CustomerId, OfferKey, PlacementKey, Revision};
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::command::decision::{EmptyReason, RemovalReason};
use proffer_engine::time::{Span, Timestamp};

use super::tenant;
use crate::decision_log::reading::WantedTraces;
use crate::delivery::{Bucket, Count, Day, DaysReport, DeliveryQuery, DeliveryReport, Fate, Window};
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::requests::{Progress, Spending};
use crate::routing::{Message, PeerAnswer, ToLeader, ToNode};
use crate::traces::TraceSummary;
use crate::types::group::Group;

pub(super) fn answers() -> [PeerAnswer; 6] {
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
    let timetable = Timetable { period: span, open: span, open_percent: vec![100], learns: true, is_even: false };
    let pacer = Pacer::new(Size { limit: 9, unit: 1 }, timetable, 6, Timestamp(1));
    let day = Day { proposed: [(OfferKey(6), 3)].into(), ..Day::empty(span) };
    [
        PeerAnswer::Meta(MetaAnswer::Spending(vec![Spending {
            cap: CapKey(4),
            span,
            limit: 9,
            spent: 5,
            used: 6,
            pacer: Some(pacer),
        }])),
        PeerAnswer::TraceSummaries(vec![summary]),
        PeerAnswer::Delivery(DeliveryReport {
            buckets: vec![Bucket { window: Window::Day, since: Timestamp(1), total, counts }],
            last_proposed: vec![(OfferKey(6), Timestamp(2))],
        }),
        PeerAnswer::Progress(Progress {
            lags: [(1, Some(2)), (3, None)].into(),
            moving: vec![Group::Meta],
            slots_to_move: 4,
        }),
        PeerAnswer::Console(Some("u".to_owned())),
        PeerAnswer::Days(DaysReport { since: Timestamp(1), days: vec![day] }),
    ]
}

pub(super) fn messages() -> [Message; 7] {
    [
        Message::Meta(MetaRequest::Spending(tenant())),
        Message::Node(ToNode::ListTraces(tenant())),
        Message::Node(ToNode::FindTraces {
            tenant: tenant(),
            wanted: WantedTraces {
                decisions: [DecisionId(9)].into(),
                span: Span { from: Timestamp(1), until: Timestamp(2) },
            },
        }),
        Message::Node(ToNode::Delivery(DeliveryQuery {
            tenant: tenant(),
            now: Timestamp(1),
            offer: Some(OfferKey(6)),
        })),
        Message::Leader(Group::Meta, ToLeader::Progress),
        Message::Node(ToNode::Console),
        Message::Node(ToNode::Days(tenant())),
    ]
}
