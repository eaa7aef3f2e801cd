//! A visitor's consent, as an opt-out of the site's channels. A cookie banner so never changes what a customer said about email.

use std::sync::Arc;

use proffer_cluster::Error;
use proffer_cluster::requests::{Call, Found};
use proffer_cluster::types::task;
use proffer_engine::keys::{CustomerId, OptOut, TenantId};
use proffer_engine::model::settings::quotas::ShardTable;
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::time::DAY_MS;
use tokio::time::{Instant, sleep};

use crate::admission::sites::Rate;
use crate::context::app::App;
use crate::limits::{OPT_OUT_PATIENCE, OPT_OUT_RETRY_PAUSE};
use crate::problem::{Problem, for_operator, without_remedy};
use crate::sites::visit::{Limited, MINUTE, Person, Proof, Visit, bot_is_refused, too_many_calls};
use crate::wire::resolve::channel_of_activity;

impl Visit {
    /// Returns true if the browser sends Global Privacy Control, and the site honors it.
    pub(super) fn has_gpc(&self) -> bool {
        self.site.body.honor_gpc && self.ctx.headers.get_all("sec-gpc").iter().any(|value| value == "1")
    }

    /// Returns one opt-out for each channel that the site's slots use, or last used if it has none now.
    pub(super) fn opt_outs(&self) -> Vec<OptOut> {
        let catalog = &self.ctx.view.catalog;
        let mut channels: Vec<_> =
            self.slots().filter_map(|(_, activity)| channel_of_activity(catalog, activity.key)).collect();
        if channels.is_empty() {
            channels = catalog.last_channels_of_site(&self.site.id);
        }

        channels.sort_unstable();
        channels.dedup();
        channels.into_iter().map(OptOut::Channel).collect()
    }

    /// Returns true if the profile has opted out of everything, or of one of the site's channels.
    pub(super) fn is_opted_out(&self, found: &Found) -> bool {
        let mut stored = found.opt_outs().iter();
        stored.any(|opt_out| *opt_out == OptOut::All || self.opt_outs().contains(opt_out))
    }

    /// Updates an opted-out visitor's time of last visit, at most once a day. Errors are ignored.
    pub(super) async fn renew_opt_out(&self, person: &Person, found: &Found) {
        let ctx = &self.ctx;
        let last_visit = found.profile.as_ref().and_then(|profile| profile.last_visit);
        if last_visit.is_some_and(|at| ctx.now().since_ms(at) >= DAY_MS) && !self.is_bot && !found.opt_outs().is_empty()
        {
            _ = ctx
                .handle()
                .patch_profile(ctx.tenant(), &person.customer, ProfilePatch::default(), self.call(person))
                .await;
        }
    }

    /// Stores or lifts the person's opt-outs of the site's channels. If storing fails, the node retries after the call.
    ///
    /// # Errors
    /// 403 if the profile is a known customer's and the caller has no proof, or if the caller is a bot.
    /// 409 for an opt-out if the site has never had a slot. 429 and 503 as for any write.
    pub(super) async fn set_consent(&self, person: &Person, is_given: bool) -> Result<(), Problem> {
        if person.proof == Proof::Claimed {
            return Err(Problem::Forbidden(
                "changing a known customer's consent requires a customer token or an API key; have your server get a \
                 token from POST /api/v1/sites/SITE/customer-tokens"
                    .to_owned(),
            ));
        }
        if self.is_bot {
            return Err(bot_is_refused());
        }
        if !is_given && self.opt_outs().is_empty() {
            let message = "the site has no slots, so there is no channel to opt out of; add a slot to the site";
            return Err(Problem::Conflict { message: message.to_owned(), faults: Vec::new() });
        }

        let mut patch = ProfilePatch::default();
        match is_given {
            true => patch.opt_outs.remove = self.ctx.view.catalog.with_earlier_scopes(&self.opt_outs()),
            false => (patch.opt_outs.add, patch.idempotency) = (self.opt_outs(), Some(self.retry_key())),
        }
        let result = self.write_consent(person, is_given, &patch).await;

        let meters = &self.ctx.app.site_meters;
        match &result {
            _ if is_given => {}
            Ok(()) => meters.opt_outs_stored.add(1),
            Err(problem) if problem.retryable() && self.retry_opt_out(person, patch).is_some() => {
                meters.opt_outs_retried.add(1)
            }
            Err(problem) => {
                meters.opt_outs_lost.add(1);
                self.warn("opt-out", format_args!("an opt-out was not stored, because {}", loss_reason(problem)));
            }
        }
        result
    }

    /// Starts a task that retries storing an opt-out; `None` if the caller or the tenant has reached its retry limit.
    fn retry_opt_out(&self, person: &Person, patch: ProfilePatch) -> Option<()> {
        let trust = self.trust(person);
        let app = Arc::clone(&self.ctx.app);
        let tenant = self.ctx.tenant().clone();
        let person = person.clone();

        let held = (app.fairness.admit_opt_out_retries(&tenant)?, app.site_meters.pending_opt_outs.clone());
        self.take(Limited::Consents)?;

        let until = Instant::now() + OPT_OUT_PATIENCE;
        task::spawn(async move {
            let _held = held;
            loop {
                sleep(OPT_OUT_RETRY_PAUSE).await;
                match store_opt_outs(&app, &tenant, &person, trust, &patch).await {
                    Ok(()) => return app.site_meters.opt_outs_stored.add(1),
                    Err(error)
                        if error.retryable() && !matches!(error, Error::QuotaExceeded(_)) && Instant::now() < until => {
                    }
                    Err(error) => {
                        if app.site_rates.take(("opt-out", &tenant.0), Rate::new(1, MINUTE), true).is_some() {
                            let error = for_operator(&error);
                            tracing::warn!(%tenant, %error, "opt-outs from a site could not be stored and are lost");
                        }
                        return app.site_meters.opt_outs_lost.add(1);
                    }
                }
            }
        });
        Some(())
    }

    async fn write_consent(&self, person: &Person, is_given: bool, patch: &ProfilePatch) -> Result<(), Problem> {
        let ctx = &self.ctx;
        let Person { customer, proof, .. } = person;
        let found = self.own_profile(person).await?;

        let stored = found.opt_outs().iter();
        let is_stored = self.opt_outs().iter().all(|opt_out| stored.clone().any(|known| known == opt_out) != is_given);
        // An alias has a copy of its own. A new opt-out must also reach the users who have lifted an earlier one.
        if is_stored && found.customer == *customer && (is_given || !found.has_given_opt_outs()) {
            self.renew_opt_out(person, &found).await;
            return Ok(());
        }

        if is_given {
            self.check_token(person).await?;
        }
        // A visitor's first opt-out costs an entry of `visitorOptOuts`.
        if *proof == Proof::Visitor && stored.count() == 0 {
            self.take(Limited::Consents).ok_or_else(too_many_calls)?;
        }

        Ok(apply(&ctx.app, ctx.tenant(), customer, patch, self.call(person)).await?)
    }
}

/// Returns the cause and the remedy for an opt-out that is neither stored nor retried, for the log.
fn loss_reason(problem: &Problem) -> String {
    match problem {
        Problem::Busy { message, .. } => format!(
            "a limit was reached: {}; raise any quota that GET /api/v1/usage shows as full, and have the page send \
             refused opt-outs again later",
            without_remedy(message)
        ),
        // The detail names a customer.
        Problem::Conflict { .. } => "the profile was merged into another one; have the site use the new id".to_owned(),
        _ if problem.retryable() => {
            "the cluster was unavailable and the limit on retries was reached; run `proffer cluster doctor`".to_owned()
        }
        _ => problem.detail(),
    }
}

/// Applies a patch of opt-outs. If its idempotency key has no room, applies the patch without the key.
async fn apply(
    app: &App,
    tenant: &TenantId,
    customer: &CustomerId,
    patch: &ProfilePatch,
    call: Call,
) -> Result<(), Error> {
    let write =
        |idempotency| app.handle.patch_profile(tenant, customer, ProfilePatch { idempotency, ..patch.clone() }, call);
    match write(patch.idempotency).await {
        Err(Error::QuotaExceeded(ShardTable::EventKeys)) => write(None).await,
        written => written,
    }
}

/// Adds opt-outs to the person's own profile. A visitor's opt-out must not reach the customer that the visitor was merged into.
async fn store_opt_outs(
    app: &App,
    tenant: &TenantId,
    person: &Person,
    trust: Trust,
    patch: &ProfilePatch,
) -> Result<(), Error> {
    let deadline = Instant::now() + app.config.request_timeout;
    if person.is_visitor() {
        app.handle.end_alias(tenant, &person.customer, deadline).await?;
    }
    apply(app, tenant, &person.customer, patch, Call { trust, ..Call::until(deadline) }).await
}
