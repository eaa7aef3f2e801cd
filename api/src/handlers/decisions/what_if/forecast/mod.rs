//! `POST /forecast`: a what-if in which budgets and caps run down. It streams progress lines, then the report.

mod report;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::Bytes;
use proffer_cluster::TenantView;
use proffer_cluster::delivery::Day;
use proffer_cluster::requests::Spending;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::decide::analysis::forecast::{Balance, Demand, Forecast, Visitor};
use proffer_engine::decide::trace::Trace;
use proffer_engine::keys::CapKey;
use proffer_engine::model::Percent;
use proffer_engine::record;
use proffer_engine::time::{DAY_MS, Period, Span, Timestamp};
use schemars::{Schema, SchemaGenerator};

use self::report::ForecastReport;
use super::sample::{Sample, trace_in};
use super::variant::Variant;
use super::{Change, read_changes, read_traces};
use crate::context::app::App;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::batch_run::{BatchRun, Step};
use crate::handlers::lines::{self, Lines, line, stream};
use crate::handlers::pausing::{offloaded, run_for};
use crate::limits::{
    FORECAST_DAYS_MAX, FORECAST_DECISIONS_MAX, FORECAST_SLICE, FORECAST_SLICE_VISITS, WHAT_IF_PROFILES,
    WHAT_IF_PROFILES_PROGRESS,
};
use crate::problem::Problem;
use crate::wire::field::Name;

record! {
    /// A request for a forecast.
    pub struct ForecastRequest {
        /// The end of the forecast: a date (inclusive), a time, `today` or `tomorrow`.
        pub until: Name => "until",
        /// The changes to simulate, as in `what-if`.
        pub changes: Vec<Change> => "changes" = Vec::new(),
        /// Signed traces of the decisions to simulate. Defaults to this node's newest 1,000 traces.
        pub traces: Vec<String> => "traces" = Vec::new(),
        /// A sample of current customers to simulate instead of traces.
        pub profiles: Option<Sample> => "profiles" = None,
        /// Expected number of decisions per day. Defaults to yesterday's number.
        pub decisions_per_day: Option<u64> => "decisionsPerDay" = None,
        /// Percentage of each day's customers who are returning. Defaults to the percentage in the sample.
        pub returning_percent: Option<Percent> => "returningPercent" = None,
    }
}

/// A progress line in the response stream of a forecast.
#[derive(schemars::JsonSchema, serde::Serialize)]
struct ForecastProgress {
    r#type: &'static str,
    /// The current stage: `sampling`, `forecasting` or `checking`.
    stage: &'static str,
    /// While sampling, the number of customers sampled so far. Afterward, the number of the day being simulated.
    done: u64,
}

/// Returns the schema of the response lines.
pub(in crate::handlers::decisions) fn line_schema(generator: &mut SchemaGenerator) -> Schema {
    let own = [generator.subschema_for::<ForecastProgress>(), generator.subschema_for::<ForecastReport>()];
    lines::line_schema(&own, generator)
}

/// `POST /api/v1/forecast`: predicts the delivery of each offer, and streams progress lines and the report.
pub async fn forecast(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: ForecastRequest = typed(&ctx.json()?)?;
    let span = read_span(&ctx, &body.until.0)?;
    let changes = read_changes(&ctx.view.catalog, &body.changes)?;

    let permit = ctx.app.fairness.admit_batch(ctx.tenant())?;
    let (batch_run, traces) = read_sample(&ctx, &body).await?;
    let (days, accounts) = tokio::join!(
        biased;
        ctx.handle().days(ctx.tenant(), ctx.deadline),
        ctx.handle().spending(ctx.tenant(), ctx.deadline)
    );

    let calendar = ctx.view.snapshot.calendar();
    let mut at = span.from;
    let [today, yesterday, before] = std::array::from_fn(|_| {
        let day = calendar.span_at(Period::Day, at);
        at = day.from.plus_ms(-1);
        // A part of a day would pass for the whole.
        let is_whole = days.unreachable.is_empty() && days.answers.iter().all(|(_, report)| report.since <= day.from);
        if is_whole { Day::sum(day, &days.answers) } else { Day::empty(day) }
    });

    let per_day = match body.decisions_per_day.unwrap_or(yesterday.decisions()) {
        per_day @ 1..=FORECAST_DECISIONS_MAX => per_day,
        _ if body.decisions_per_day.is_some() => {
            return Err(Problem::invalid("/decisionsPerDay", format!("must be from 1 to {FORECAST_DECISIONS_MAX}")));
        }
        counted => {
            let reason = match counted {
                0 => "yesterday's count of decisions is 0 or incomplete",
                _ => "yesterday had more decisions than a forecast supports",
            };
            let message = format!(
                "is required, because {reason}; send the number that you expect, from 1 to {FORECAST_DECISIONS_MAX}"
            );
            return Err(Problem::invalid("/decisionsPerDay", message));
        }
    };

    let has_changes = !changes.is_empty();
    let task_ctx = Arc::clone(&ctx);
    let variant = offloaded(&ctx.app, move || Variant::new(&task_ctx, changes, None)).await??;
    let returning = body.returning_percent.map(|percent| f64::from(percent.0) / 100.0);
    let setting =
        Setting { variant, has_changes, span, per_day, returning, accounts: accounts?, today, yesterday, before };
    setting.check_periods()?;

    let stage = Stage::Sampling(batch_run, traces);
    Ok(stream(
        Forecasting { app: Arc::clone(&ctx.app), view: Arc::clone(&ctx.view), setting: Arc::new(setting), stage },
        permit,
    ))
}

fn read_span(ctx: &RequestContext, until: &str) -> Result<Span, Problem> {
    let calendar = ctx.view.snapshot.calendar();
    let from = ctx.now();
    let fault = |message: String| Problem::invalid("/until", message);
    let at = calendar.parse_relative(until, from);
    let at = at.ok_or_else(|| fault("must be a date, a time, today or tomorrow, as in 2026-12-31".to_owned()))?;
    let until = if until.contains(':') { at } else { calendar.span_at(Period::Day, at).until };
    if until <= from || at.since_ms(from) > FORECAST_DAYS_MAX * DAY_MS {
        return Err(fault(format!("must be in the future, and at most {FORECAST_DAYS_MAX} days ahead")));
    }
    Ok(Span { from, until })
}

async fn read_sample(
    ctx: &RequestContext,
    body: &ForecastRequest,
) -> Result<(Option<Box<BatchRun>>, Vec<Trace>), Problem> {
    match &body.profiles {
        Some(_) if !body.traces.is_empty() => {
            Err(Problem::invalid("/profiles", "cannot be combined with traces; send only one of the two"))
        }
        Some(profiles) => {
            let spec = profiles.spec(ctx, WHAT_IF_PROFILES)?;
            Ok((Some(Box::new(BatchRun::new(spec, WHAT_IF_PROFILES_PROGRESS))), Vec::new()))
        }
        None => match read_traces(ctx, &body.traces).await? {
            traces if traces.is_empty() => Err(Problem::invalid(
                "/traces",
                "is required, because this node keeps no traces; send profiles instead, or set the setting \
                 tracePercent above 0 and wait for decisions",
            )),
            traces => Ok((None, traces)),
        },
    }
}

/// The inputs of a forecast, except for the sample of decisions that it simulates.
struct Setting {
    variant: Variant,
    has_changes: bool,
    span: Span,
    per_day: u64,
    returning: Option<f64>,
    accounts: Vec<Spending>,
    today: Day,
    yesterday: Day,
    /// The delivery statistics of the day before yesterday.
    before: Day,
}

impl Setting {
    /// Refuses a new period for a running global cap. Only the shards know what it has spent in that period.
    fn check_periods(&self) -> Result<(), Problem> {
        let [current, changed] = self.variant.both().map(|under| under.catalog);
        for offer in current.offers().iter() {
            for cap in current.caps(offer.key) {
                let has_new_period = changed.caps(offer.key).iter().any(|new| new.cap == cap.cap && new.per != cap.per);
                if has_new_period && self.accounts.iter().any(|account| account.cap == cap.cap) {
                    let message = format!(
                        "must not change the period of the running cap {} of the offer {:?}, because its use in \
                         the new period is not known yet; make that change first, and then forecast",
                        cap.key, offer.id
                    );
                    return Err(Problem::invalid("/changes", message));
                }
            }
        }
        Ok(())
    }

    /// Returns each global cap's balance at time `at`: its current usage, minus the usage estimated from the
    /// propositions of the `later` days.
    fn balances(&self, at: Timestamp, later: &[&Day]) -> BTreeMap<CapKey, Balance> {
        let catalog = self.variant.both()[0].catalog;
        let current = self.accounts.iter().filter(|account| account.span.contains(at));
        let current: BTreeMap<_, _> = current.map(|account| (account.cap, account)).collect_by_insert();
        let mut balances = BTreeMap::new();
        for offer in catalog.offers().iter() {
            let since = |span: Span| -> u64 {
                later.iter().filter(|day| day.span.overlaps(&span)).filter_map(|day| day.proposed.get(&offer.key)).sum()
            };
            for (cap, account) in catalog.caps(offer.key).iter().filter_map(|cap| Some((cap, current.get(&cap.cap)?))) {
                let used = account.used.saturating_sub(since(account.span).saturating_mul(cap.cost));
                balances.insert(cap.cap, Balance { used, pacer: account.pacer.clone() });
            }
        }
        balances
    }

    fn begin(&self, visitors: Arc<[Visitor]>) -> Forecast {
        let returning = visitors.iter().filter(|visitor| visitor.is_returning()).count() as f64 / visitors.len() as f64;
        let returning = self.returning.unwrap_or(returning);
        let demand = Demand { visitors, per_day: self.per_day, by_hour: self.yesterday.by_hour, returning };
        let catalogs = &self.variant.both()[..1 + usize::from(self.has_changes)];
        Forecast::new(catalogs, &self.balances(self.span.from, &[]), demand, self.span)
    }

    /// Starts a simulation of yesterday, whose result is compared with yesterday's real numbers to measure the
    /// forecast's accuracy. Assumes the traffic of the day before yesterday, or yesterday's own if that day has no
    /// known decisions. Returns `None` if no offer is known to have been proposed yesterday.
    fn begin_check(&self, demand: &Demand) -> Option<Forecast> {
        let span = self.yesterday.span;
        let traffic = if self.before.decisions() > 0 { &self.before } else { &self.yesterday };
        let demand = Demand { per_day: traffic.decisions(), by_hour: traffic.by_hour, ..demand.clone() };
        let balances = self.balances(span.from, &[&self.yesterday, &self.today]);
        (!self.yesterday.proposed.is_empty()).then(|| Forecast::new(&self.variant.both()[..1], &balances, demand, span))
    }
}

enum Stage {
    /// Collects the traces to simulate. Holds the running batch, if any, and the traces collected so far.
    Sampling(Option<Box<BatchRun>>, Vec<Trace>),
    Forecasting(Box<Forecast>),
    /// Measures accuracy by forecasting yesterday. Holds the finished forecast and the forecast of yesterday.
    Checking(Box<[Forecast; 2]>),
    Over,
}

struct Forecasting {
    app: Arc<App>,
    view: Arc<TenantView>,
    setting: Arc<Setting>,
    stage: Stage,
}

impl Lines for Forecasting {
    async fn next(&mut self) -> Result<Option<Bytes>, Problem> {
        let (stage, line) = match std::mem::replace(&mut self.stage, Stage::Over) {
            Stage::Over => return Ok(None),
            Stage::Sampling(Some(batch_run), traces) => self.sample(batch_run, traces).await?,
            stage => {
                let setting = Arc::clone(&self.setting);
                let app = Arc::clone(&self.app);
                run_for(&self.app, &self.view, move |pause| compute(&app, pause, &setting, stage)).await?
            }
        };
        self.stage = stage;
        Ok(Some(line))
    }
}

fn progress(stage: &'static str, done: usize) -> Bytes {
    line(&ForecastProgress { r#type: "progress", stage, done: done as u64 })
}

impl Forecasting {
    /// Collects traces of dry-run decisions until the next progress line is due.
    async fn sample(&self, mut batch_run: Box<BatchRun>, mut sampled: Vec<Trace>) -> Result<(Stage, Bytes), Problem> {
        let continues = loop {
            match batch_run.next().await? {
                Some(Step::Decided(_, answer)) => sampled.extend(trace_in(&self.app, &answer)),
                Some(Step::Failed(..)) => {}
                Some(Step::Progress(_)) => break true,
                Some(Step::Done(_)) | None => break false,
            }
        };
        let line = progress("sampling", sampled.len());
        Ok((Stage::Sampling(continues.then_some(batch_run), sampled), line))
    }
}

/// Advances a forecast for at most `FORECAST_SLICE` of processor time. Returns the next stage and the response line to
/// send.
fn compute(app: &App, pause: &dyn Fn(), setting: &Setting, stage: Stage) -> Result<(Stage, Bytes), Problem> {
    let clock = &app.config.clock;
    let catalogs = setting.variant.both();
    let continues = |forecast: &mut Forecast| {
        let until = clock.thread_time() + FORECAST_SLICE;
        let mut visits = (0..FORECAST_SLICE_VISITS).take_while(|_| clock.thread_time() < until).inspect(|_| pause());
        visits.all(|_| forecast.advance(&catalogs))
    };
    let report = |forecast, check| (Stage::Over, line(&ForecastReport::new(setting, forecast, check)));

    Ok(match stage {
        Stage::Sampling(_, traces) if traces.is_empty() => {
            return Err(Problem::invalid(
                "/profiles",
                "selects no customer for whom a decision could be made; check the segment, and try the request with \
                 POST /api/v1/simulate",
            ));
        }
        Stage::Sampling(_, traces) => {
            let forecast = setting.begin(traces.into_iter().map(Visitor::new).collect());
            (Stage::Forecasting(Box::new(forecast)), progress("forecasting", 1))
        }
        Stage::Forecasting(mut forecast) => match (continues(&mut forecast), forecast.days().len()) {
            (true, day) => (Stage::Forecasting(forecast), progress("forecasting", day)),
            (false, _) => match setting.begin_check(forecast.demand()) {
                Some(check) => (Stage::Checking(Box::new([*forecast, check])), progress("checking", 1)),
                None => report(&forecast, None),
            },
        },
        Stage::Checking(mut both) => match continues(&mut both[1]) {
            true => (Stage::Checking(both), progress("checking", 1)),
            false => report(&both[0], Some(&both[1])),
        },
        Stage::Over => return Err(Problem::Internal),
    })
}
