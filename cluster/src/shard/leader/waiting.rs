//! Callers that wait for an entry to commit, for units, or for another leader.

use proffer_engine::profile::overlay::Sequence;
use tokio::time::Instant;

use super::ShardLeader;
use crate::inbox::dry_run::Draft;
use crate::inbox::shard_request::{DecideRequest, ReadRequest, ShardRequest};
use crate::shard::work::{Answer, Origin, Waiter, Work};
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::metrics::Stage;

impl ShardLeader {
    /// From when on those whose entry is under way are kept waiting no longer: cut off from the others, this replica may not learn for as
    /// long as it likes what became of it.
    pub(super) fn doubted_at(&self) -> Option<Instant> {
        let is_awaited = self.in_flight.iter().any(|pending_command| pending_command.origin.is_awaited());
        let lost_at = self.lost_at.filter(|_| is_awaited);
        lost_at.map(|lost_at| lost_at + self.context.timing.longest_election())
    }

    /// Tells everybody whose entry is under way that it is not known what becomes of it: who may repeat it does so where another leads.
    pub(super) fn doubt_in_flight(&mut self) {
        let awaited = self.in_flight.iter_mut().filter(|pending_command| pending_command.origin.is_awaited());
        let origins: Vec<Origin> =
            awaited.map(|pending_command| std::mem::replace(&mut pending_command.origin, Origin::Doubted)).collect();
        for origin in origins {
            self.fail(origin, &Error::Unknown);
        }
    }

    /// Tells everybody who waits, but for those whose entry is under way, that this replica does not lead.
    pub(super) fn hand_back_unless_led(&mut self) {
        if self.leader.is_some() {
            return;
        }
        for request in self.context.inbox.turn_away() {
            self.redo.push_back(Work::ShardRequest(request));
        }
        let waiting = std::mem::take(&mut self.redo).into_iter();
        let parked = std::mem::take(&mut self.parked).into_iter();
        let behind = std::mem::take(&mut self.behind).into_iter();
        let parked = parked.map(|(_, request)| Work::ShardRequest(ShardRequest::Decide(Box::new(request))));
        for work in waiting.chain(parked).chain(behind.map(|(_, work)| work)) {
            self.refuse(work, Error::NotLed { reason: "the customer's shard".to_owned() });
        }
    }

    /// Answers now, or when what was read has committed.
    pub(in crate::shard) fn answer_decision(
        &mut self,
        until: Option<Sequence>,
        mut request: Box<DecideRequest>,
        draft: Box<Draft>,
    ) {
        match until.filter(|_| !is(InjectedFault::AnsweredFromOverlay)) {
            Some(until) => {
                request.stage_timer.enter(Stage::Commit, Instant::now());
                self.waiting.push_back(Waiter { until, answer: Answer::Decide(request, draft) });
            }
            None => request.answer(draft),
        }
    }

    /// Refuses now, or when what was read has committed.
    pub(in crate::shard) fn refuse_when(&mut self, until: Option<Sequence>, work: Work, error: Error) {
        match until {
            Some(until) => self.waiting.push_back(Waiter { until, answer: Answer::Refused(work, error) }),
            None => self.refuse(work, error),
        }
    }

    pub(in crate::shard) fn answer_read_later(&mut self, until: Sequence, read: ReadRequest) {
        self.waiting.push_back(Waiter { until, answer: Answer::Read(read) });
    }

    pub(in crate::shard) fn begin_again(&mut self, request: ShardRequest) {
        self.redo.push_back(Work::ShardRequest(request));
        self.hand_back_unless_led();
    }

    /// A decision waits for units until `until`.
    pub(in crate::shard) fn park(&mut self, until: Instant, request: DecideRequest) {
        self.parked.push((until, request));
    }

    pub(super) fn unpark(&mut self, which: impl Fn(Instant) -> bool) {
        let ready: Vec<_> = self.parked.extract_if(.., |(until, _)| which(*until)).collect();
        for (_, mut request) in ready {
            request.waited = true;
            self.redo.push_back(Work::ShardRequest(ShardRequest::Decide(Box::new(request))));
        }
    }

    /// Everything up to `through` has committed.
    pub(super) fn release(&mut self, through: Sequence) {
        while let Some(waiter) = self.waiting.pop_front_if(|waiter| waiter.until <= through) {
            match waiter.answer {
                Answer::Decide(request, draft) => request.answer(draft),
                Answer::Read(read) => self.read(read),
                Answer::Refused(work, error) => self.refuse(work, error),
            }
        }
    }

    /// Answers the caller that waits for a command that was not executed.
    pub(in crate::shard) fn fail(&mut self, origin: Origin, error: &Error) {
        match origin {
            Origin::Decide(request, _) => request.reply.send(Err(error.clone())),
            Origin::Respond(request) => request.reply.send(Err(error.clone())),
            Origin::Write(tally) => tally.refused(error.clone()),
            Origin::Own => self.own_failed(),
            Origin::Doubted => {}
        }
    }

    /// Answers the caller that waits for work that will not be done.
    pub(super) fn refuse(&mut self, work: Work, error: Error) {
        match work {
            Work::ShardRequest(request) => request.fail(error),
            Work::Op(_, tally) => tally.refused(error),
            Work::Own(_) => self.own_failed(),
        }
    }
}
