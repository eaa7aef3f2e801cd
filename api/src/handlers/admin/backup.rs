//! `GET /cluster/backup`: everything that the cluster holds, as one file.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::Bytes;
use proffer_cluster::maintenance::backup::Backup;
use proffer_engine::time::{SECOND_MS, Timestamp};

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::admin::cluster::caller;
use crate::handlers::lines::{Lines, stream_as};
use crate::problem::{Problem, without_remedy};
use crate::response::json_ok;
use crate::wire::erasures::Erasures;

/// `GET /cluster/backup`: streams the backup. `proffer backup verify` checks that the file is complete.
pub async fn take(ctx: Arc<RequestContext>) -> HandlerResult {
    let permit = ctx.app.fairness.admit_backup()?;
    let backup = ctx.handle().back_up().await?;
    tracing::warn!(
        by = caller(&ctx),
        "a backup of the whole cluster was started; no action is needed if you expect this from the caller in `by`, \
         and otherwise revoke that caller's access"
    );
    Ok(stream_as("application/octet-stream", File { backup, ctx }, permit))
}

struct File {
    backup: Backup,
    ctx: Arc<RequestContext>,
}

impl Lines for File {
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        Ok(match self.backup.next().await {
            Ok(Some(bytes)) => Some(bytes.into()),
            Ok(None) => {
                let now = self.ctx.handle().time().unwrap_or(self.ctx.now());
                self.ctx.app.meters.backup_time.store((now.0 / SECOND_MS).cast_unsigned(), Ordering::Relaxed);
                None
            }
            Err(error) => {
                let message = error.to_string();
                tracing::error!(
                    error = without_remedy(&message),
                    "a backup failed, so its file is incomplete; take a new backup, and run `proffer cluster doctor` \
                     if that fails too"
                );
                None
            }
        })
    }
}

/// `GET /cluster/erasures`: lists the hashes of erased customers.
pub async fn erasures(ctx: Arc<RequestContext>) -> HandlerResult {
    let listed_at = ctx.handle().time()?;
    let erasures = ctx.handle().erasures(Timestamp(0), ctx.deadline).await?;
    Ok(json_ok(&Erasures::new(&erasures, listed_at)))
}
