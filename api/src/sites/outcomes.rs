//! Records the impressions, clicks and events that pages report. Beacons and pixels never retry, so the node does.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use proffer_cluster::Error;
use proffer_cluster::requests::{Call, CallKey, RespondRequest};
use proffer_engine::catalog::outcomes::{CLICK, IMPRESSION};
use proffer_engine::keys::{Micros, OutcomeKey, Revision};
use proffer_engine::profile::command::decision::PropositionKind;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::records::{Dimensions, OutcomeKind, Uncounted, ValueLimit};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::admission::sites::{Pending, Rate};
use crate::context::app::App;
use crate::limits::{OUTCOME_PATIENCE, OUTCOME_RETRY_PAUSE, PROPOSITIONS_MAX};
use crate::problem::{Problem, for_operator};
use crate::sites::ignored::Ignored;
use crate::sites::visit::{Limited, Visit};
use crate::tokens::recommendation::TokenProposition;
use crate::tokens::site::EventToken;

/// A page's report of an outcome, such as a click, for the offers in an event token.
pub(super) struct Notice {
    pub(super) token: EventToken,
    pub(super) outcome: OutcomeKey,
    pub(super) value: Option<SentValue>,
}

/// The value that a page sent with an outcome.
#[derive(Clone, Copy)]
pub(super) struct SentValue {
    pub(super) amount: Micros,
    /// True if the value is from 0 to the event's `maxValue`. Otherwise the outcome counts without it.
    pub(super) is_allowed: bool,
}

/// An outcome that is waiting to be sent to its shard.
struct Report {
    request: RespondRequest,
    key: CallKey,
    /// The catalog revision that a node needs in order to know the outcome's offer.
    revision: Revision,
    trust: Trust,
    is_excess: bool,
    /// The outcome as the log shows it if a limit ignores it or its value.
    described: Ignored,
    _pending: Pending,
}

/// The result of sending reports to their shards.
struct Delivery {
    /// False if a further retry may help.
    is_settled: bool,
    /// The number of reports that were sent.
    sent: usize,
    /// The number of reports that were stored.
    stored: usize,
    /// The reports that no retry can store, each with the reason, such as a full profile or quota.
    refused: Vec<(Report, Error)>,
}

/// The reason why an outcome of a page is not stored.
pub(super) enum NotStored {
    /// The node goes on retrying, and a retry by the page may help too.
    Delayed,
    /// The shard has refused the outcome. Reports show it as ignored.
    Refused(Problem),
}

impl Visit {
    /// Decrypts an event token of this site. An invalid token returns `None`, and is counted as an ignored outcome.
    pub(super) fn open(&self, token: &str) -> Option<EventToken> {
        let opened = self.cipher().open(token);
        if opened.is_none() {
            self.ctx.app.site_meters.ignored.add(1);
        }
        opened
    }

    /// Records the outcomes in order. Returns when they are committed, a shard is unavailable or the call's deadline
    /// passes; retries continue.
    ///
    /// # Errors
    /// At least one outcome is not stored. The others are.
    pub(super) async fn record(&self, notices: Vec<Notice>) -> Result<(), NotStored> {
        let ctx = &self.ctx;
        let mut reports = Vec::<Report>::new();
        for report in notices.iter().flat_map(|notice| self.reports(notice)) {
            if reports.iter().any(|earlier| earlier.key == report.key) {
                continue;
            }
            match reports.len() < PROPOSITIONS_MAX as usize && self.take(Limited::Outcomes).is_some() {
                true if self.admit(&report) => reports.push(report),
                true => {}
                false => ctx.app.site_meters.lost.add(1),
            }
        }

        if reports.is_empty() {
            return Ok(());
        }

        let app = Arc::clone(&ctx.app);
        let delayed = Arc::new(Notify::new());
        let Some(place) = app.fairness.admit_retries(ctx.tenant()) else {
            return self.finish(Box::pin(deliver(&app, reports, ctx.deadline, &delayed)).await);
        };

        // The task also outlives a page that closes its connection.
        let signal = Arc::clone(&delayed);
        let delivery = tokio::spawn(async move {
            let _place = place;
            deliver(&app, reports, Instant::now() + OUTCOME_PATIENCE, &signal).await
        });

        // A redirect or a page's decision must not wait for as long as a cap has no units.
        match timeout_at(ctx.deadline, select(delivery, pin!(delayed.notified()))).await {
            Ok(Either::Left((Ok(delivery), _))) => self.finish(delivery),
            _ => Err(NotStored::Delayed),
        }
    }

    /// Logs the outcomes that were refused, because nobody sees the answer to a beacon or a pixel.
    fn finish(&self, delivery: Delivery) -> Result<(), NotStored> {
        for (report, _) in &delivery.refused {
            let ignored = Ignored { uncounted: Some(Uncounted::Ignored), limit: None, ..report.described };
            self.log_ignored(ignored, (&report.request.customer.0, report.key.key));
        }

        if !delivery.is_settled {
            return Err(NotStored::Delayed);
        }
        let Some((_, error)) = delivery.refused.into_iter().next() else { return Ok(()) };

        let cause = Problem::from(error);
        Err(NotStored::Refused(match delivery.stored {
            0 => cause,
            applied => Problem::Partial {
                cause: Box::new(cause),
                applied,
                asked: delivery.sent,
                lines: Vec::new(),
                stored: Vec::new(),
            },
        }))
    }

    /// Returns one report for each offer in a notice, or none if the outcome must be ignored.
    fn reports(&self, notice @ Notice { token, outcome, value }: &Notice) -> Vec<Report> {
        let ignore = |reason| {
            let uncounted = Some(if self.is_bot { Uncounted::Bot } else { reason });
            for ranked in token.offers.iter().filter(|_| self.take(Limited::Outcomes).is_some()) {
                self.log_ignored(Ignored { uncounted, limit: None, ..self.describe(notice, ranked) }, ());
            }
            Vec::new()
        };

        let (ctx, Some(decision)) = (&self.ctx, &token.decision) else { return ignore(Uncounted::Ignored) };
        let is_lost = ctx.handle().lost_time().is_some_and(|lost| lost.contains(decision.at));
        let is_allowed = !decision.is_claimed || [IMPRESSION, CLICK].contains(outcome);
        if ctx.now() >= decision.expires_at || is_lost || !is_allowed || self.is_bot || self.has_gpc() {
            ctx.app.site_meters.ignored.add(1);
            return ignore(if ctx.now() >= decision.expires_at { Uncounted::Expired } else { Uncounted::Ignored });
        }

        let reports = token.offers.iter().map(|ranked @ (rank, shown)| {
            let request = RespondRequest {
                tenant: ctx.tenant().clone(),
                customer: decision.customer.clone(),
                proposition: Some((decision.id, *rank)),
                decided_at: Some(decision.at),
                expires_at: Some(decision.expires_at),
                decided_for: Some(decision.customer.clone()),
                has_event_token: true,
                offer: shown.offer,
                creative: shown.creative,
                channel: shown.channel,
                placement: shown.placement,
                outcome: *outcome,
                value: value.filter(|value| value.is_allowed).map(|value| value.amount.into()),
                order: None,
                client_time: None,
                evidence: shown.kind == PropositionKind::Regular && !decision.is_control,
                feature_bins: decision.feature_bins.clone(),
                opt_out: None,
                withheld: false,
            };

            // The key leaves out the value: an outcome counts once, with the first value that arrives.
            let key = u128::from(decision.id.0) << 32 | u128::from(*rank) << 16 | u128::from(outcome.0);
            Report {
                key: ctx.table_key_of(&request.customer, CallKey { key, body: 0 }),
                request,
                revision: decision.revision,
                trust: self.source_of(token),
                is_excess: decision.is_excess,
                described: self.describe(notice, ranked),
                _pending: ctx.app.site_meters.pending_outcomes.clone(),
            }
        });
        reports.collect()
    }

    /// Returns the source of the outcomes that this call reports with `token`.
    fn source_of(&self, token: &EventToken) -> Trust {
        match token.decision.as_ref().map(|decision| decision.trust) {
            // A page may report on a decision that a server asked for. The page still has no key.
            Some(Trust::Key) if !self.has_key() => Trust::Token(self.site.key),
            Some(trust) => trust,
            None if self.has_key() => Trust::Key,
            None => Trust::Anonymous(self.site.key),
        }
    }

    /// Describes an outcome of the offer at one rank of a notice, as if it counted.
    fn describe(&self, notice: &Notice, &(rank, proposed): &(u16, TokenProposition)) -> Ignored {
        let TokenProposition { offer, creative, channel, placement, .. } = proposed;
        let category = self.ctx.view.snapshot.category_of(offer);

        // A person who refuses tracking must not be linked to the decision's customer.
        let decision = notice.token.decision.as_ref().filter(|_| !self.has_gpc());
        Ignored {
            source: self.source_of(&notice.token),
            kind: OutcomeKind::Reported(notice.outcome),
            shown: Dimensions { offer, category, creative, channel, placement },
            proposition: decision.map(|decision| (decision.id, rank)),
            uncounted: None,
            value: notice.value.map(|value| value.amount.into()),
            limit: notice.value.filter(|value| !value.is_allowed).map(|_| ValueLimit::MaxValue),
        }
    }

    /// Applies the site's limits to a report, and logs what they ignore. Returns true if the outcome counts.
    fn admit(&self, report: &Report) -> bool {
        let described = report.described;
        let identity = (&report.request.customer.0, report.key.key);

        if !self.is_within_shares(&report.request, report.key, report.trust) {
            let limit = described.limit.or(Some(ValueLimit::CapShare));
            self.log_ignored(Ignored { uncounted: Some(Uncounted::Ignored), limit, ..described }, identity);
            return false;
        }

        if described.limit.is_some() {
            self.log_ignored(Ignored { kind: OutcomeKind::IgnoredValue, ..described }, identity);
        }
        true
    }
}

/// Sends each report to its shard, and retries until `until`. Signals `delayed` if a shard is unavailable for one.
async fn deliver(app: &App, reports: Vec<Report>, until: Instant, delayed: &Notify) -> Delivery {
    let sent = reports.len();
    let mut stored = 0;
    let mut is_settled = true;
    let mut refused = Vec::new();
    let mut queue: VecDeque<_> = reports.into_iter().map(|report| (report, None)).collect();
    while let Some((report, retry_at)) = queue.pop_front() {
        if let Some(retry_at) = retry_at {
            sleep_until(retry_at).await;
        }

        let result = send(app, &report, until.min(Instant::now() + app.config.request_timeout)).await;
        if matches!(result, Err(Error::Unavailable { .. })) {
            delayed.notify_one();
        }

        let retry_at = Instant::now() + OUTCOME_RETRY_PAUSE;
        match result {
            // The other reports go first, because they may be for offers that have units.
            Err(error) if error.retryable() && retry_at < until => queue.push_back((report, Some(retry_at))),
            Ok(()) => {
                stored += 1;
                app.site_meters.recorded.add(1);
            }
            // The customer was erased since the decision, or the outcome type was deleted.
            Err(Error::NotFound(_)) => app.site_meters.ignored.add(1),
            Err(error @ Error::LinkEnded) => {
                app.site_meters.ignored.add(1);
                refused.push((report, error));
            }
            Err(error) => {
                // Other errors can name a customer, so the page is only told to try again.
                let is_refusal = matches!(error, Error::ProfileFull | Error::QuotaExceeded(_) | Error::Invalid(_));
                let is_final = is_refusal && !error.retryable();
                is_settled &= is_final;
                app.site_meters.lost.add(1);
                let tenant = &report.request.tenant;
                if app.site_rates.take(("lost", &tenant.0), Rate::new(1, Duration::from_secs(60)), true).is_some() {
                    let error = for_operator(&error);
                    tracing::warn!(%tenant, %error, "outcomes from a site could not be stored and are lost");
                }
                if is_final {
                    refused.push((report, error));
                }
            }
        }
    }
    Delivery { is_settled, sent, stored, refused }
}

async fn send(
    app: &App,
    Report { request, key, revision, trust, is_excess, .. }: &Report,
    deadline: Instant,
) -> Result<(), Error> {
    app.handle.wait_for_revision(&request.tenant, *revision, deadline).await?;
    let call = Call { idempotency: Some(*key), trust: *trust, is_excess: *is_excess, ..Call::until(deadline) };
    app.handle.respond(request.clone(), call).await.map(drop)
}
