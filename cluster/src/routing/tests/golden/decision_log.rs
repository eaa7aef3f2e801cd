//! Samples of the messages of the decision log.

use proffer_engine::keys::{Revision, ShardId};
use proffer_engine::profile::records::LogOffset;
use proffer_engine::profile::records::report::ReportPage;
use proffer_engine::profile::slots::Slots;
use proffer_engine::profile::state::merges::LoggedId;
use proffer_engine::time::{Day, Timestamp};

use super::tenant;
use crate::decision_log::Stream;
use crate::decision_log::reading::{Chunk, RecordFilter, StreamAnswer, StreamRead};
use crate::inbox::shard_request::{LogHead, Portion, Scan, ShardAnswer, ShardRequest};
use crate::routing::{Message, PeerAnswer, ToNode};

const AT: LogOffset = LogOffset { term: 1, index: 2, item: 3 };
const ID: LoggedId = LoggedId { hash: 9, after: Timestamp(0), through: Timestamp(1) };

pub(super) fn messages() -> [Message; 8] {
    let filter = RecordFilter { tenant: Some(tenant()), customers: vec![ID], since: Timestamp(2) };
    let scan = Scan::Report { tenant: tenant(), days: Day(1)..=Day(2), first: 3 };
    [
        Message::Shard(
            ShardId(5),
            ShardRequest::LogHead { generation: 1, erased_from: (Timestamp(2), ID), ticks: true },
        ),
        Message::Shard(ShardId(5), ShardRequest::Scan(scan, Portion { slots: Slots::none(), with_departed: false })),
        Message::Node(ToNode::ReadLog(StreamRead { stream: Stream::Shard(ShardId(5)), from: AT, filter, items: 4 })),
        Message::Node(ToNode::LogSegment {
            stream: Stream::SpoolOf(5),
            holes: vec![LogOffset::default()..AT],
            since: Timestamp(1),
        }),
        Message::Node(ToNode::FoldSpool),
        Message::Node(ToNode::IsCopyingLog),
        Message::Node(ToNode::UnreplicatedLog),
        Message::Node(ToNode::InheritLog(6)),
    ]
}

pub(super) fn answers() -> [PeerAnswer; 6] {
    let time = Timestamp(1);
    let revision = Revision(7);
    let erased = vec![(Timestamp(2), ID)];
    let head = LogHead { end: AT, time, generation: 3, epoch: 4, revision, erased, spools: Default::default() };
    [
        PeerAnswer::Shard(ShardAnswer::LogHead(Box::new(head))),
        PeerAnswer::Shard(ShardAnswer::Report(ReportPage { blocks: Vec::new(), next: Some(1), complete_from: Day(2) })),
        PeerAnswer::Log(
            StreamAnswer::Found(Chunk { frames: vec![1], weight: 2, next: AT, time, is_end: true }),
            revision,
        ),
        PeerAnswer::LogSegment(Some((AT, vec![1]))),
        PeerAnswer::IsCopyingLog(true),
        PeerAnswer::UnreplicatedLog(vec![(Stream::TracesOf(6), AT)]),
    ]
}
