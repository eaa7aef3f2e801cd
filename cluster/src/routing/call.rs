//! The one loop that brings a request to a group's leader. It finds the leader, sends the request, and retries as the request allows.

use std::time::Duration;

use proffer_engine::keys::ShardId;
use proffer_engine::profile::command::ShardOp;
use proffer_engine::profile::slots::Slot;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{Instrument, debug_span};

use super::{LeaderClient, Message, PeerAnswer};
use crate::requests::LeaderLocation;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{BULK_WAIT_MS, LEADER_POLL_MS, REROUTE_MS};

/// A request to the leader of a group.
///
/// [`LeaderClient::call`] only borrows a request, because it may have to repeat it. A request on a hot path keeps its body in an `Arc`, so that
/// [`Request::serve`] copies nothing.
pub(crate) trait Request: Sync {
    /// The type that identifies the request's Raft group: `ShardId` for a request that only shards serve.
    type Group: Copy + Into<Group> + Send;
    /// The result of the request. A remote leader sends it as a [`PeerAnswer`].
    type Answer: TryFrom<PeerAnswer> + Send;

    /// Returns the retry policy of the request.
    fn retry(&self) -> Retry;

    /// Returns true if the request waits for an overloaded leader. By default, the request fails at once.
    fn waits_for_room(&self) -> bool {
        false
    }

    /// Serves the request on this node, without encoding it. Fails with [`Error::NotLed`] if this node does not lead the group.
    fn serve(
        &self,
        client: &LeaderClient,
        group: Self::Group,
        deadline: Instant,
    ) -> impl Future<Output = Result<Self::Answer, Error>> + Send;

    /// Returns the message that carries the request to another node.
    fn message(&self, group: Self::Group) -> Message;
}

/// The retry policy of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// The request is sent only once, for example because a newer request follows soon.
    Never,
    /// The request waits for a leader. It is never repeated after an unknown outcome, because it could take effect twice.
    IfNotApplied,
    /// The request is repeated even after an unknown outcome. A later failure is then reported as an unknown outcome.
    Idempotent,
    /// The request is repeated even after an unknown outcome. It changes nothing, so errors are reported unchanged.
    Read,
}

impl Retry {
    /// Returns the policy for a write of one operation.
    pub(crate) fn of(op: &ShardOp) -> Retry {
        if op.is_repeatable() { Retry::Idempotent } else { Retry::IfNotApplied }
    }
}

/// The event that the next attempt waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Leader,
    Room,
    Handover,
}

/// The retry state of one call.
struct Attempts {
    retry: Retry,
    waits_for_room: bool,
    /// True if the request follows its slot to another shard.
    follows_slot: bool,
    /// True if an earlier attempt may have taken effect.
    in_doubt: bool,
}

impl Attempts {
    /// Records a failed attempt; `left` is the time to the deadline. Returns the event to wait for, or the final error.
    fn failed(&mut self, error: Error, left: Duration) -> Result<Wait, Error> {
        let is_lost = error == Error::Unknown;
        let may_repeat = match self.retry {
            Retry::Never => false,
            Retry::IfNotApplied => matches!(error, Error::NotLed { .. }),
            Retry::Idempotent | Retry::Read => is_lost || matches!(error, Error::NotLed { .. }),
        };
        self.in_doubt |= is_lost && self.retry == Retry::Idempotent;

        let is_moving = self.follows_slot && matches!(error, Error::WrongShard { .. });
        if is_moving && left > Duration::from_millis(LEADER_POLL_MS) {
            return Ok(Wait::Handover);
        }
        // The call ends a little early, so that its caller still learns that nothing was begun.
        if may_repeat && left > Duration::from_millis(LEADER_POLL_MS) {
            return Ok(Wait::Leader);
        }

        let error = match self.waits_for_room && matches!(error, Error::Overloaded { .. }) {
            true if left.is_zero() => Error::Expired,
            true => return Ok(Wait::Room),
            false => error,
        };
        // A refusal for good is the leader's last word, also about the earlier attempt. A merged profile is asked again.
        let is_final = !error.retryable() && !matches!(error, Error::Moved { .. } | Error::Forwarded { .. });
        Err(if self.in_doubt && !is_final { error.in_doubt() } else { error })
    }
}

/// Pauses before the caller routes a request of several slots again, after a shard has refused or interrupted it.
///
/// # Errors
/// `refusal`, if the deadline is near.
pub(crate) async fn pause_before_rerouting(refusal: Error, deadline: Instant) -> Result<(), Error> {
    if Instant::now() + Duration::from_millis(LEADER_POLL_MS) >= deadline {
        return Err(refusal);
    }
    sleep(Duration::from_millis(REROUTE_MS)).await;
    Ok(())
}

/// The failure of one request in the sequence that [`repeat`] runs.
pub(crate) enum FailedStep {
    /// The request is safe to apply twice.
    Repeatable(Error),
    /// The request must take effect at most once, so an unknown outcome ends the sequence.
    AtMostOnce(Error),
}

impl From<Error> for FailedStep {
    fn from(error: Error) -> Self {
        FailedStep::Repeatable(error)
    }
}

/// Repeats a sequence of requests by the rules of [`Retry::Idempotent`], as far as its [`FailedStep`] allows.
///
/// # Errors
/// As [`LeaderClient::call`].
pub(crate) async fn repeat<T, F>(deadline: Instant, mut sequence: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, FailedStep>>,
{
    let mut attempts =
        Attempts { retry: Retry::Idempotent, waits_for_room: false, follows_slot: false, in_doubt: false };
    loop {
        match sequence().await {
            Ok(result) => return Ok(result),
            Err(FailedStep::AtMostOnce(Error::Unknown)) => return Err(Error::Unknown),
            Err(FailedStep::AtMostOnce(error) | FailedStep::Repeatable(error)) => {
                attempts.failed(error, deadline.saturating_duration_since(Instant::now()))?
            }
        };
        sleep(Duration::from_millis(LEADER_POLL_MS)).await;
    }
}

impl LeaderClient {
    /// Sends a request to the leader of a group, which may be this node. Retries until the deadline, as [`Request::retry`] allows.
    ///
    /// # Errors
    /// [`Error::NotLed`] if no leader was found in time, [`Error::Unknown`] if an attempt may have taken effect, or the leader's own error.
    pub(crate) fn call<'a, R: Request<Group: Sync>>(
        &'a self,
        group: R::Group,
        request: &'a R,
        deadline: Instant,
    ) -> impl Future<Output = Result<R::Answer, Error>> {
        self.call_routed(move || group, false, request, deadline)
    }

    /// Sends a request to the leader of the shard that holds a hash slot. While the slot moves, the request waits, and
    /// then goes to the slot's new shard.
    ///
    /// # Errors
    /// As [`LeaderClient::call`], and [`Error::WrongShard`] if the move does not end in time.
    pub(crate) fn call_slot<'a, R: Request<Group = ShardId>>(
        &'a self,
        slot: Slot,
        request: &'a R,
        deadline: Instant,
    ) -> impl Future<Output = Result<R::Answer, Error>> {
        self.call_routed(move || self.local.owner(slot), true, request, deadline)
    }

    async fn call_routed<R: Request>(
        &self,
        route: impl Fn() -> R::Group,
        follows_slot: bool,
        request: &R,
        deadline: Instant,
    ) -> Result<R::Answer, Error> {
        let mut attempts = Attempts {
            retry: request.retry(),
            waits_for_room: request.waits_for_room(),
            follows_slot,
            in_doubt: false,
        };
        loop {
            let group = route();
            let leader = self.locate(group.into())?;
            let result = match leader {
                LeaderLocation::Here => request.serve(self, group, deadline).await,
                LeaderLocation::At(node) => {
                    // Boxed, so that a local call does not carry this future's state.
                    let asking = Box::pin(async { self.ask(node, &request.message(group), deadline).await });
                    let span = debug_span!("forward", otel.kind = "client", to = %format_args!("n{node}"));
                    let answer = asking.instrument(span).await;
                    answer.and_then(|answer| answer.try_into().map_err(|_unexpected| Error::Unknown))
                }
                LeaderLocation::Nowhere => Err(Error::no_leader(&group.into().in_words())),
            };
            let error = match result {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            // A removed node never hears of a leader again, so its callers should try another node at once.
            let until = if self.local.lease_holder.is_removed() { Instant::now() } else { deadline };
            match attempts.failed(error, until.saturating_duration_since(Instant::now()))? {
                Wait::Leader => self.wait_for_other_leader(group.into(), leader).await,
                Wait::Room => sleep(Duration::from_millis(BULK_WAIT_MS)).await,
                Wait::Handover => sleep(Duration::from_millis(REROUTE_MS)).await,
            }
        }
    }

    /// Returns the location of a group's leader. This is only a hint, because leaders change. O(nodes).
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is no such group.
    pub(crate) fn locate(&self, group: Group) -> Result<LeaderLocation, Error> {
        if self.local.leads(group)? {
            return Ok(LeaderLocation::Here);
        }
        Ok(self.leader_elsewhere(group).map_or(LeaderLocation::Nowhere, LeaderLocation::At))
    }

    /// Waits briefly for a group's leader to move away from `was`. Not every move is signaled, so the wait times out.
    async fn wait_for_other_leader(&self, group: Group, was: LeaderLocation) {
        let mut changes = self.directory.watch();
        let until = Instant::now() + Duration::from_millis(LEADER_POLL_MS);
        while self.locate(group) == Ok(was) && matches!(timeout_at(until, changes.changed()).await, Ok(Ok(()))) {}
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::CustomerId;

    use super::*;

    const LONG: Duration = Duration::from_secs(1);
    const SHORT: Duration = Duration::from_millis(LEADER_POLL_MS);
    const BUSY: Error = Error::Overloaded { retry_after_ms: 7 };

    fn attempts(retry: Retry) -> Attempts {
        Attempts { retry, waits_for_room: false, follows_slot: false, in_doubt: false }
    }

    #[test]
    fn policy_decides_which_failures_are_retried() {
        for (retry, if_not_led, if_unknown) in [
            (Retry::Never, false, false),
            (Retry::IfNotApplied, true, false),
            (Retry::Idempotent, true, true),
            (Retry::Read, true, true),
        ] {
            for (error, is_retried) in
                [(Error::no_leader("x"), if_not_led), (Error::Unknown, if_unknown), (BUSY, false)]
            {
                let expected = if is_retried { Ok(Wait::Leader) } else { Err(error.clone()) };
                assert_eq!(attempts(retry).failed(error.clone(), LONG), expected, "{retry:?} after {error:?}");
                assert_eq!(attempts(retry).failed(error.clone(), SHORT), Err(error), "{retry:?} near the deadline");
            }
        }
    }

    #[test]
    fn write_stays_in_doubt_after_a_lost_attempt_but_a_read_does_not() {
        let after_loss = |retry, error| {
            let mut attempts = attempts(retry);
            assert_eq!(attempts.failed(Error::Unknown, LONG), Ok(Wait::Leader));
            assert_eq!(attempts.failed(Error::no_leader("x"), LONG), Ok(Wait::Leader));
            attempts.failed(error, SHORT).unwrap_err()
        };
        for error in [Error::no_leader("x"), BUSY, Error::Expired, Error::Moved { into: CustomerId::new("ann") }] {
            assert_eq!(after_loss(Retry::Idempotent, error.clone()), Error::Unknown);
            assert_eq!(after_loss(Retry::Read, error.clone()), error);
        }
        assert_eq!(after_loss(Retry::Idempotent, Error::KeyReused), Error::KeyReused);
    }

    #[test]
    fn request_that_waits_for_room_expires_at_its_deadline() {
        let mut attempts = Attempts { waits_for_room: true, ..attempts(Retry::IfNotApplied) };
        assert_eq!(attempts.failed(BUSY, SHORT), Ok(Wait::Room));
        assert_eq!(attempts.failed(BUSY, Duration::ZERO), Err(Error::Expired));
    }
}
