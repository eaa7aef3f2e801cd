//! Runs the long computation of an import on a background thread, with pauses while other tenants are busy (docs/adr/0044).

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use proffer_cluster::ports::offload::{self, Pool};

use crate::context::request::RequestContext;
use crate::limits::COMPUTATION_SLICE;
use crate::problem::Problem;

/// Runs `work` off the threads that answer requests. It gets a function to call after each line, which may block.
///
/// # Errors
/// Those of `work`, and [`Problem::Internal`] if it panics.
pub(super) async fn run_paced<T: Send + 'static>(
    ctx: &Arc<RequestContext>,
    work: impl FnOnce(&RequestContext, &dyn Fn()) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let own = Arc::clone(ctx);
    let job = move || {
        let slice_begun = Cell::new(None);
        work(&own, &|| pace(&own, &slice_begun))
    };
    offload::call(&*ctx.app.config.offload, Pool::Background, job).await.map_err(|lost| {
        tracing::error!(%lost, "an import could not be checked");
        Problem::Internal
    })?
}

/// Pauses after each slice of processor time. A tenant that is alone reads no processor clock.
fn pace(ctx: &RequestContext, slice_begun: &Cell<Option<Duration>>) {
    if !ctx.handle().activity().is_contended(ctx.view.number) {
        return slice_begun.set(None);
    }
    let config = &ctx.app.config;
    let now = config.clock.thread_time();
    let used = slice_begun.get().map(|begun| now.saturating_sub(begun));
    if used.is_some_and(|used| used < COMPUTATION_SLICE) {
        return;
    }
    slice_begun.set(Some(now));
    if let Some((used, throttle)) = used.zip(ctx.handle().throttle_in_force(ctx.tenant())) {
        config.offload.pause(throttle.computation_pause(used));
    }
}
