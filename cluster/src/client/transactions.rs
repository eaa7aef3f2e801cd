//! Catalog writes. The calling node drives a write that needs several commands to its end (docs/adr/0078).

use std::time::Duration;

use proffer_engine::catalog::change_sets::{Piece, SetAction, Step};
use proffer_engine::catalog::{Command, Op, Refusal};
use proffer_engine::keys::Revision;
use proffer_engine::value::Value;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::catalog::command::is_exclusion;
use crate::client::change_sets::DeletionWatch;
use crate::client::handle::Handle;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::requests::Changed;
use crate::routing::soon;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{CHANGE_RETRY_PAUSE, CHANGED_HERE_MS, EDIT_PAUSE_MAX, PART_TIMEOUT};
use crate::types::task;
use crate::types::throttle::Work;

impl Handle {
    /// Changes the catalog atomically, and returns once this node's decisions use the change. For an emergency
    /// exclusion, also waits until no shard can reserve budget under an older catalog.
    ///
    /// # Errors
    /// [`Error::Refused`] with the reason, if the catalog refuses the change. [`Error::Unavailable`] if another
    /// transaction of the tenant lasts until the deadline.
    pub async fn change(&self, mut command: Command, deadline: Instant) -> Result<Changed, Error> {
        let mut pieces = Vec::new();
        if let Op::ChangeSet { action, .. } = &mut command.op {
            pieces = action.piece_mut().map(Piece::split).unwrap_or_default();
            self.renew_time(&mut command);
        }

        let mut watch = DeletionWatch::new();
        let mut changed = self.begin_change(&mut command, &pieces, &mut watch, deadline).await?;
        if let Some(id) = changed.change.open {
            let mut open = Transaction { handle: self, first: &command, id, is_open: true, is_in_doubt: false };
            changed = match open.run(&pieces, &mut watch, deadline).await {
                Ok(changed) => changed,
                Err(error) => return Err(open.fail(error, deadline).await),
            };
        }

        // It is in force where the catalog is led. Whoever reads here next finds it here too, unless this node is far behind.
        let patience = Instant::now() + Duration::from_millis(CHANGED_HERE_MS);
        let _ = self.wait_for_revision(&command.tenant, changed.revision, deadline.min(patience)).await;
        Ok(changed)
    }

    /// Sends the first command of a write, and repeats it while another transaction keeps it out.
    async fn begin_change(
        &self,
        command: &mut Command,
        pieces: &[Piece],
        watch: &mut DeletionWatch,
        deadline: Instant,
    ) -> Result<Changed, Error> {
        loop {
            let mut permit = None;
            if let Some(throttle) = self.throttle_in_force(&command.tenant).filter(|_| !self.is_urgent(command)) {
                permit = Some(throttle.acquire_within(Work::Edit, deadline).await?);
                self.renew_time(command);
            }

            let error = match self.send_change(command.clone(), deadline).await {
                Err(Error::Refused(busy @ Refusal::Busy)) => Error::unavailable(busy.to_string()),
                // Without its other pieces, the command has published nothing.
                Err(Error::Unknown) if !pieces.is_empty() => interrupted(),
                result => return result,
            };
            drop(permit);

            watch.check(self, command, pieces, deadline).await?;
            pause_before_repeating(error, deadline).await?;
            self.renew_time(command);
        }
    }

    /// Sends one command to the catalog's leader.
    pub(crate) async fn send_change(&self, command: Command, deadline: Instant) -> Result<Changed, Error> {
        self.open()?;
        let deadline = deadline.min(Instant::now() + PART_TIMEOUT);
        let request = MetaRequest::Change(Box::new(command));
        let answer = self.inner.leader_client.call(Group::Meta, &request, deadline).await?;
        if let MetaAnswer::Changed(result) = answer { *result } else { Err(Error::Unknown) }
    }

    /// Moves a command's time up to cluster time, because transactions expire by the times of commands.
    fn renew_time(&self, command: &mut Command) {
        command.at = command.at.max(self.time().unwrap_or(command.at));
    }

    /// Returns true for a change that skips throttling: a mere exclusion or revocation, or a change of API keys or quotas.
    fn is_urgent(&self, command: &Command) -> bool {
        match &command.op {
            Op::Update { patch: Value::Map(patch), .. } => {
                let is_switch = |name: &str| ["emergencyExcluded", "tokenVersion", "trustClaimedIds"].contains(&name);
                command.op.revoked().is_some() && patch.keys().all(|name| is_switch(name))
            }
            Op::ChangeSet { id, action: SetAction::Publish { .. } } => self
                .tenant(&command.tenant)
                .is_some_and(|view| view.catalog.change_set(id).is_some_and(|set| set.only_revokes())),
            op => is_exclusion(command) || matches!(op, Op::UpdateQuotas { .. }),
        }
    }
}

/// A transaction that this node has begun. Dropping it cancels the transaction, unless it has ended.
struct Transaction<'a> {
    handle: &'a Handle,
    first: &'a Command,
    id: Revision,
    is_open: bool,
    /// True once a step has had no answer. That step may be the last one, even if it arrives after later steps.
    is_in_doubt: bool,
}

impl Transaction<'_> {
    fn command(&self, step: Step) -> Command {
        let Command { tenant, actor, at, .. } = self.first;
        let op = Op::Transaction { id: self.id, step };
        let mut command = Command { tenant: tenant.clone(), actor: actor.clone(), at: *at, op };
        self.handle.renew_time(&mut command);
        command
    }

    /// Sends the remaining `pieces`, and then further steps until the transaction ends.
    async fn run(&mut self, pieces: &[Piece], watch: &mut DeletionWatch, deadline: Instant) -> Result<Changed, Error> {
        let handle = self.handle;
        let is_urgent = handle.is_urgent(self.first);
        let pauses_end = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        let mut sent = 0;

        loop {
            // A pause is cut short before the transaction could expire or miss its deadline. The tenant still owes the rest.
            let mut permit = None;
            if let Some(throttle) = handle.throttle_in_force(&self.first.tenant).filter(|_| !is_urgent) {
                let until = pauses_end.min(Instant::now() + EDIT_PAUSE_MAX);
                permit = timeout_at(until, throttle.acquire(Work::Edit)).await.ok();
            }
            let result = handle.send_change(self.command(Step::Continue(pieces.get(sent).cloned())), deadline).await;
            drop(permit);

            match result {
                Ok(changed) if changed.change.open.is_none() => {
                    self.is_open = false;
                    return Ok(changed);
                }
                Ok(_) => sent += 1,
                Err(Error::Refused(busy @ Refusal::Busy)) => {
                    pause_before_repeating(Error::unavailable(busy.to_string()), deadline).await?;
                }
                Err(error) => {
                    self.is_in_doubt |= matches!(error, Error::Unknown | Error::AnswerTooLarge);
                    if !error.retryable() || handle.open().is_err() {
                        return Err(error);
                    }
                    pause_before_repeating(error, deadline).await?;
                }
            }
            watch.check(handle, self.first, pieces, deadline).await?;
        }
    }

    /// Cancels the transaction after `error`, and returns the error for the caller.
    async fn fail(&mut self, error: Error, deadline: Instant) -> Error {
        // Only an open transaction can be canceled, so success proves that no step has ended it.
        let is_canceled = matches!(timeout_at(deadline, self.cancel()).await, Ok(Ok(true)));
        match error {
            _ if self.is_in_doubt && !is_canceled => Error::Unknown,
            Error::Unknown | Error::Expired | Error::AnswerTooLarge => interrupted(),
            error => error,
        }
    }

    /// Starts a task that cancels the transaction, and returns true if it has. Otherwise the transaction expires.
    fn cancel(&mut self) -> JoinHandle<bool> {
        self.is_open = false;
        let handle = self.handle.clone();
        let command = self.command(Step::Cancel);
        task::spawn(async move { handle.send_change(command, soon()).await.is_ok() })
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if self.is_open && tokio::runtime::Handle::try_current().is_ok() {
            drop(self.cancel());
        }
    }
}

fn interrupted() -> Error {
    Error::unavailable("the change to the catalog timed out or was interrupted, so nothing was changed; retry it")
}

/// Pauses before a command is sent again. Fails with `error` if too little time would be left for an answer.
async fn pause_before_repeating(error: Error, deadline: Instant) -> Result<(), Error> {
    if Instant::now() + 2 * CHANGE_RETRY_PAUSE >= deadline {
        return Err(error);
    }
    sleep(CHANGE_RETRY_PAUSE).await;
    Ok(())
}
