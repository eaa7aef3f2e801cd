//! The last steps before a catalog change is acknowledged. Shards receive their totals and fences and return excess
//! units, and all nodes enforce any exclusion.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::keys::ShardId;
use proffer_engine::profile::command::ShardOp;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::pending::Served;
use crate::inbox::shard_request::ShardRequest;
use crate::meta::job::{Acknowledgment, Duties};
use crate::meta::leader::Context;
use crate::requests::Changed;
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{
    ESCROW_MESSAGES_MAX, OVER_READ_MS, OVER_READS_MAX, SHARD_NOTICE_WAIT_MS, TELL_SHARDS_AGAIN_MS,
};

/// Finishes a committed catalog change, then answers its caller. Waits briefly for shards, so that new budgets are
/// usable and excess units are returned. A shard without a leader catches up through the ledger's rounds and
/// [`Fences`](super::fences::Fences). Exclusions do not depend on that: every node enforces them, and checks its
/// answers again before sending them. A caller that stops waiting gets no guarantee.
pub(super) async fn acknowledge(context: Context, ready: Acknowledgment) {
    let Acknowledgment { result, mut reply, duties, generations, fenced, .. } = ready;
    let result = tokio::select! {
        biased;
        result = see_to(&context, result, (duties, generations), fenced) => result,
        () = reply.closed() => None,
    };
    if let Some(result) = result {
        reply.send(Ok(MetaAnswer::Changed(Box::new(result))));
    }
}

/// Completes a committed catalog change: sends the changed budgets to the shards, and waits until any emergency
/// exclusion in the change is in force on all nodes. Then returns the `result` of the change. Returns `None`
/// if the task that grants leases stopped before it confirmed the exclusion.
async fn see_to(
    context: &Context,
    mut result: Result<Changed, Error>,
    (duties, generations): (Duties, BTreeMap<ShardId, u64>),
    fenced: Option<oneshot::Receiver<()>>,
) -> Option<Result<Changed, Error>> {
    let sent = tell(context, duties.notices, &generations);
    // The ledger's rounds go on with whom this leaves out.
    let _ = tokio::time::timeout(Duration::from_millis(SHARD_NOTICE_WAIT_MS), sent).await;
    let over_by = give_back(context, duties.over).await;
    if let Ok(changed) = &mut result {
        changed.over_by = over_by;
    }
    match fenced.filter(|_| !is(InjectedFault::ExclusionNotAwaited)) {
        Some(fenced) => fenced.await.ok().map(|()| result),
        None => Some(result),
    }
}

/// Sends the ledger's budget totals to shards, and waits until every shard has committed them.
async fn tell(context: &Context, notices: Vec<(ShardId, EscrowMessage)>, generations: &BTreeMap<ShardId, u64>) {
    let mut messages: BTreeMap<ShardId, Vec<EscrowMessage>> = BTreeMap::new();
    for (shard, message) in notices {
        messages.entry(shard).or_default().push(message);
    }
    let ops = messages.into_iter().map(|(shard, messages)| {
        // A later generation leaves it be: it holds nothing that it could give back.
        let generation = generations.get(&shard).copied().unwrap_or(0);
        let messages = messages.chunks(ESCROW_MESSAGES_MAX);
        let escrow = messages.map(|messages| ShardOp::Escrow { generation, messages: messages.to_vec() });
        (shard, escrow.collect::<Vec<_>>())
    });
    let mut waiting: Vec<_> = ops.map(|(shard, ops)| (shard, order(context, shard, ops.clone()), ops)).collect();
    while let Some((shard, answer, ops)) = waiting.pop() {
        if !matches!(answer.await, Ok(Ok(_))) {
            tokio::time::sleep(Duration::from_millis(TELL_SHARDS_AGAIN_MS)).await;
            waiting.push((shard, order(context, shard, ops.clone()), ops));
        }
    }
}

/// Sends operations to a shard's leader, on whichever node it runs.
pub(super) fn order(context: &Context, shard: ShardId, ops: Vec<ShardOp>) -> oneshot::Receiver<Result<Served, Error>> {
    context.shards[usize::from(shard.0)].submit_internal(ShardRequest::internal_write(ops))
}

/// Waits briefly for shards to return the units above a lowered limit. Returns the excess that remains.
async fn give_back(context: &Context, over: Vec<AccountId>) -> u64 {
    let mut over_by = 0;
    for _ in 0..OVER_READS_MAX {
        if over.is_empty() {
            break;
        }
        let Ok(answer) = context.inbox.send(MetaRequest::Over(over.clone()), Instant::now()) else { break };
        let Ok(Ok(MetaAnswer::Over(units))) = answer.await else { break };
        over_by = units;
        if over_by == 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(OVER_READ_MS)).await;
    }
    over_by
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proffer_engine::keys::{CapKey, Revision};
    use proffer_engine::level::Level;
    use tokio::task::JoinSet;

    use super::super::fences::Fences;
    use super::*;
    use crate::catalog::roster::NodeInfo;
    use crate::catalog::view::Views;
    use crate::inbox::background::Background;
    use crate::inbox::meta::{Awaited, MetaInbox};
    use crate::inbox::pending::Pending;
    use crate::inbox::shard::ShardInbox;
    use crate::inbox::shard_request::ShardAnswer;
    use crate::lease::LeaseHolder;
    use crate::meta::membership_coordinator::Whereabouts;
    use crate::ports::testing::{InlineOffload, ManualClock};
    use crate::types::founding::Founding;

    /// A meta group's context, with shards that nobody leads.
    fn context(shards: u16) -> Context {
        let views = Arc::new(Views::default());
        let clock = Arc::new(ManualClock::new(proffer_engine::time::Timestamp(0)));
        let inbox = Arc::new(MetaInbox::default());
        inbox.open(Arc::new(|| {}), Arc::new(|| {}));
        Context {
            inbox,
            shards: (0..shards).map(|_| Arc::new(ShardInbox::new())).collect(),
            lease_holder: Arc::new(LeaseHolder::new(Arc::clone(&clock) as _, Arc::clone(&views))),
            views,
            background: Arc::new(Background::new(Arc::new(InlineOffload))),
            clock,
            founding: Founding::new([1; 16], shards),
            whereabouts: Whereabouts::of(NodeInfo::default()),
            violations: Arc::default(),
            can: Level::NEWEST,
        }
    }

    fn message(account: AccountId) -> EscrowMessage {
        EscrowMessage {
            account,
            granted: 1,
            span: proffer_engine::time::Span::ALWAYS,
            unit: 1,
            cooling_ms: 0,
            recall: proffer_engine::budget::message::Recall::Nothing,
            closed: false,
            version: 0,
            soft: None,
            quote: None,
            kind: Default::default(),
            is_sold_out: false,
            edition: Default::default(),
        }
    }

    /// Returns the operations that a shard was asked to apply.
    fn asked(context: &Context, shard: usize) -> Option<(Vec<ShardOp>, Box<Pending>)> {
        let pending = context.shards[shard].next()?;
        let ShardRequest::Write { ops, .. } = &pending.request else { panic!("only writes are sent") };
        Some((ops.clone(), pending))
    }

    /// Returns the acknowledgment of a change that must reach a leaderless shard, and the receiver of its answer.
    fn ready(context: &Context, fenced: Option<oneshot::Receiver<()>>) -> (Acknowledgment, Awaited) {
        let answer = context.inbox.send(MetaRequest::Holdings, Instant::now()).unwrap();
        let reply = context.inbox.next_call().unwrap().reply;
        let account = AccountId { tenant: 0, cap: CapKey(1), ordinal: 0 };
        let mut duties = Duties::default();
        duties.notices.push((ShardId(0), message(account)));
        let result = Err(Error::Unknown);
        let generations = BTreeMap::new();
        (Acknowledgment { result, reply, duties, generations, fence: Some(Revision(7)), fenced }, answer)
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_that_nobody_leads_delays_an_answer_and_no_more() {
        let context = context(1);
        let (fence, fenced) = oneshot::channel();
        let (ready, mut answer) = ready(&context, Some(fenced));
        tokio::spawn(acknowledge(context.clone(), ready));
        tokio::time::sleep(Duration::from_millis(2 * SHARD_NOTICE_WAIT_MS)).await;
        assert!(answer.try_recv().is_err(), "a node may decide without the exclusion");
        fence.send(()).unwrap();
        tokio::time::timeout(Duration::from_millis(1), answer)
            .await
            .expect("nothing else is waited for")
            .unwrap()
            .unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_that_is_gone_leaves_its_room_and_nothing_goes_on_for_it() {
        let context = context(1);
        let (_fence, fenced) = oneshot::channel();
        let (ready, answer) = ready(&context, Some(fenced));
        let acknowledging = tokio::spawn(acknowledge(context.clone(), ready));
        tokio::time::sleep(Duration::from_millis(2 * SHARD_NOTICE_WAIT_MS)).await;
        assert!(!acknowledging.is_finished(), "a node may decide without the exclusion");
        drop(answer);
        tokio::time::timeout(Duration::from_millis(1), acknowledging).await.expect("nobody waits for it").unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_is_told_of_the_newest_fence_until_it_has_heard_of_it_and_by_one_order_at_a_time() {
        let context = context(2);
        let mut tasks = JoinSet::new();
        let fences = Fences::new(&context, &mut tasks);
        for fence in 1..=100 {
            fences.raise(Revision(fence), Level::FIRST, 2);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        for shard in 0..2 {
            let (ops, pending) = asked(&context, shard).unwrap();
            assert_eq!(ops, [ShardOp::Fence(Revision(1))]);
            assert!(asked(&context, shard).is_none(), "shard {shard} has not answered the first");
            pending.answer(Err(Error::Unknown));
        }
        tokio::time::sleep(Duration::from_millis(TELL_SHARDS_AGAIN_MS - 10)).await;
        assert!(asked(&context, 0).is_none(), "not again at once");
        tokio::time::sleep(Duration::from_millis(20)).await;
        for shard in 0..2 {
            let (ops, pending) = asked(&context, shard).unwrap();
            assert_eq!(ops, [ShardOp::Fence(Revision(100))]);
            pending.answer(Ok(Served::Answer(ShardAnswer::Applied(1))));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(asked(&context, 0).is_none(), "it has heard");
        fences.raise(Revision(0), Level(2), 2);
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(asked(&context, 1).unwrap().0, [ShardOp::Level(Level(2))]);
    }
}
