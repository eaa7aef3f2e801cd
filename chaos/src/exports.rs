//! Two `proffer export log` jobs that follow the cluster during a run: one to a webhook, and one to a directory.
//!
//! The jobs are killed every few seconds, and resumed at another node. The webhook is down for a part of the run.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use axum::http::StatusCode;
use axum::{Json, Router};
use reqwest::Method;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::checker::Verdict;
use crate::checker::decision_log::Export;
use crate::client::{Endpoints, Reached, Request, RetryingClient};
use crate::history::Operation;
use crate::run::Settings;

/// The time after which the jobs are killed.
const JOB_LIFE: Duration = Duration::from_secs(13);
/// The time for which the webhook is down, if the faults last at least twice as long.
const OUTAGE: Duration = Duration::from_secs(60);
/// The time that the jobs have to catch up after the run.
const CATCH_UP_MAX: Duration = Duration::from_secs(180);
const SECRET: &str = "whsec_Y2hhb3MgcnVucyBoYXZlIG5vIHNlY3JldHM=";

/// The running exports.
#[derive(Debug)]
pub struct Exports {
    jobs: Jobs,
    received: Arc<Mutex<Export>>,
    _webhook: JoinSet<std::io::Result<()>>,
    following: JoinSet<anyhow::Result<()>>,
}

#[derive(Clone, Debug)]
struct Jobs {
    binary: PathBuf,
    folder: PathBuf,
    webhook: String,
    endpoints: Arc<Endpoints>,
}

/// The exports after the run, and the report that they must agree with.
#[derive(Debug)]
pub struct Exported {
    webhook: Export,
    directory: Export,
    report: Value,
}

impl Jobs {
    /// Starts both jobs at the node whose turn it is.
    fn spawn(&self, turn: usize, follows: bool) -> anyhow::Result<Vec<Child>> {
        let open = self.endpoints.open.borrow().clone();
        let url = &self.endpoints.urls[*open.get(turn % open.len().max(1)).context("there is no node")?];
        let log = std::fs::File::options().create(true).append(true).open(self.folder.join("jobs.log"))?;
        let to_webhook = ["--to", &self.webhook, "--cursor-file", "cursor", "--types", "outcome,watermark,gap"];
        let spawn = |options: &[&str]| {
            let mut command = Command::new(&self.binary);
            command.args(["export", "log", "--url", url]).args(options).args(follows.then_some("--follow"));
            command.env("PROFFER_WEBHOOK_SECRET", SECRET).current_dir(&self.folder).stderr(log.try_clone()?);
            Ok(command.kill_on_drop(true).spawn()?)
        };
        [&to_webhook[..], &["--to", "files", "--interval", "1"]].into_iter().map(spawn).collect()
    }

    async fn follow(self) -> anyhow::Result<()> {
        for turn in 0.. {
            let jobs = self.spawn(turn, true)?;
            sleep(JOB_LIFE).await;
            for mut job in jobs {
                job.kill().await?;
            }
        }
        Ok(())
    }
}

impl Exports {
    /// Starts the webhook and the jobs.
    ///
    /// # Errors
    /// When the folder for the exports or the webhook's port cannot be opened.
    pub async fn start(settings: &Settings, endpoints: Arc<Endpoints>) -> anyhow::Result<Self> {
        let folder = settings.out.join("nodes/exports");
        std::fs::create_dir_all(&folder)?;

        let down_at = Instant::now() + settings.faults / 4;
        let outage = down_at..down_at + OUTAGE.min(settings.faults / 2);
        let received = Arc::<Mutex<Export>>::default();
        let export = Arc::clone(&received);
        let receive = async move |Json(payload): Json<Value>| {
            if outage.contains(&Instant::now()) {
                return StatusCode::SERVICE_UNAVAILABLE;
            }
            export.lock().expect("no holder panics").add(&payload["data"]);
            StatusCode::NO_CONTENT
        };

        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let webhook = format!("http://{}/", listener.local_addr()?);
        let jobs = Jobs { binary: std::fs::canonicalize(&settings.binary)?, folder, webhook, endpoints };

        let server = axum::serve(listener, Router::new().fallback(receive)).into_future();
        let following = JoinSet::from_iter([jobs.clone().follow()]);
        Ok(Exports { jobs, received, _webhook: JoinSet::from_iter([server]), following })
    }

    /// Runs the jobs to the end of the log, and reads the report. The cluster must be healed and idle.
    ///
    /// # Errors
    /// When a job fails or takes too long, or the report is not answered.
    pub async fn finish(mut self) -> anyhow::Result<Exported> {
        self.following.shutdown().await;
        for mut job in self.jobs.spawn(0, false)? {
            let status = timeout(CATCH_UP_MAX, job.wait()).await.context("an export did not catch up")??;
            ensure!(status.success(), "an export ended with {status}: see jobs.log");
        }

        let mut client = RetryingClient::new(Arc::clone(&self.jobs.endpoints), 0, JOB_LIFE, JOB_LIFE)?;
        let report =
            match client.call(&Request::new(Method::GET, "/api/v1/reports?groupBy=offer", Value::Null), |_| {}).await {
                Reached::Ok { body, .. } => body,
                Reached::Fail { why, .. } | Reached::Unknown { why } => bail!("the report is not answered: {why}"),
            };

        let mut files = Vec::new();
        for day in std::fs::read_dir(self.jobs.folder.join("files"))? {
            files.extend(std::fs::read_dir(day?.path())?.flatten().map(|file| (file.file_name(), file.path())));
        }
        files.retain(|(_, path)| path.extension().is_some_and(|extension| extension == "ndjson"));
        files.sort();

        let mut directory = Export::default();
        for (_, path) in files {
            for line in BufReader::new(std::fs::File::open(path)?).lines() {
                directory.add(&serde_json::from_str(&line?)?);
            }
        }

        let webhook = std::mem::take(&mut *self.received.lock().expect("no holder panics"));
        Ok(Exported { webhook, directory, report })
    }
}

impl Exported {
    /// Returns a verdict for each export.
    pub fn check(&self, history: &[Operation]) -> [Verdict; 2] {
        let invariant = "impressions in the report = at a webhook that was down = units spent = acknowledged";
        let webhook = self.webhook.check(invariant, history, &self.report, false);
        let invariant = "a directory has every committed record once, and agrees with the report";
        let mut directory = self.directory.check(invariant, history, &self.report, true);
        if self.directory.repeats > 0 {
            directory.violated(format!("{} records are repeated", self.directory.repeats), []);
        }
        if let Some(gap) = self.directory.committed_gap().or(self.webhook.committed_gap()) {
            directory.violated(format!("committed records are lost: {gap}"), []);
        }
        [webhook, directory]
    }
}
