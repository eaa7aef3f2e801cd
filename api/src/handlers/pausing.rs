//! Runs a long computation, of an import or a forecast, on a background thread, with pauses while other tenants are busy (docs/adr/0044).

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use proffer_cluster::TenantView;
use proffer_cluster::ports::offload::{self, Pool};
use tokio::time::{Instant, timeout};

use crate::context::app::App;
use crate::context::request::RequestContext;
use crate::limits::COMPUTATION_SLICE;
use crate::problem::Problem;

/// Runs `work` on a background thread. `work` must call its second argument regularly, which may pause the thread.
///
/// # Errors
/// Returns the error of `work`, or [`Problem::Internal`] if `work` panics.
pub(super) async fn run_with_pauses<T: Send + 'static>(
    ctx: &Arc<RequestContext>,
    work: impl FnOnce(&RequestContext, &dyn Fn()) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let own = Arc::clone(ctx);
    run_for(&ctx.app, &ctx.view, move |pause| work(&own, pause)).await
}

/// Like [`run_with_pauses`], for work that can stop early. Its second argument also returns false once the request has
/// timed out or the client has left.
///
/// # Errors
/// The same errors as [`run_with_pauses`].
pub(super) async fn run_while_wanted<T: Send + 'static>(
    ctx: &Arc<RequestContext>,
    work: impl FnOnce(&RequestContext, &dyn Fn() -> bool) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let waiting = Arc::new(());
    let caller = Arc::downgrade(&waiting);
    run_with_pauses(ctx, move |ctx, pause| {
        work(ctx, &|| {
            pause();
            caller.strong_count() > 0
        })
    })
    .await
}

/// Like [`run_while_wanted`], for an optional check. Returns `None` after half of the time that the request has left.
pub(super) async fn run_if_in_time<T: Send + 'static>(
    ctx: &RequestContext,
    work: impl FnOnce(&RequestContext, &dyn Fn() -> bool) -> T + Send + 'static,
) -> Option<T> {
    let shared = Arc::new(ctx.clone());
    let task = run_while_wanted(&shared, move |ctx, is_wanted| Ok(work(ctx, is_wanted)));
    let time_limit = ctx.deadline.saturating_duration_since(Instant::now()) / 2;
    timeout(time_limit, task).await.ok()?.ok()
}

/// Like [`run_with_pauses`], for work that outlasts its request and so must not hold the request's permits.
///
/// # Errors
/// The same errors as [`run_with_pauses`].
pub(super) async fn run_for<T: Send + 'static>(
    app: &Arc<App>,
    view: &Arc<TenantView>,
    work: impl FnOnce(&dyn Fn()) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let own = Arc::clone(app);
    let view = Arc::clone(view);
    let job = move || {
        let slice_start = Cell::new(None);
        work(&|| pause(&own, &view, &slice_start))
    };
    offloaded(app, job).await?
}

/// Runs `work` on a background thread, without pauses. Returns [`Problem::Internal`] if `work` panics.
pub(super) async fn offloaded<T: Send + 'static>(
    app: &App,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Problem> {
    offload::call(&*app.config.offload, Pool::Background, work).await.map_err(|lost| {
        tracing::error!(%lost, "a background computation ended without a result, so its request failed; unless the \
                                node is shutting down, report this as a bug");
        Problem::Internal
    })
}

/// Pauses the thread after each slice of processor time, but only while other tenants are active.
fn pause(app: &App, view: &TenantView, slice_start: &Cell<Option<Duration>>) {
    if !app.handle.activity().is_contended(view.number) {
        return slice_start.set(None);
    }

    let config = &app.config;
    let now = config.clock.thread_time();
    let used = slice_start.get().map(|start| now.saturating_sub(start));
    if used.is_some_and(|used| used < COMPUTATION_SLICE) {
        return;
    }
    slice_start.set(Some(now));
    if let Some((used, throttle)) = used.zip(app.handle.throttle_in_force(&view.tenant)) {
        config.offload.pause(throttle.computation_pause(used));
    }
}
