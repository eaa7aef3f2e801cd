//! Threads for work that must not block the async runtime.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::time::Duration;

use proffer_cluster::ports::offload::{Offload, Pool, Running, Step};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::limits::{BACKGROUND_NICENESS, test_slowdown};

struct Job {
    steps: Vec<Step>,
    done: oneshot::Sender<()>,
}

impl Job {
    fn run(self) {
        // A step that panics ends its job and not its thread; whoever waits sees that there is no result.
        let run = || self.steps.into_iter().map(|step| step()).find(std::ops::ControlFlow::is_break);
        let _panicked = catch_unwind(AssertUnwindSafe(run));
        let _gone = self.done.send(());
    }
}

/// One thread for the log, tokio's blocking threads for bulk work, and a runtime of low priority for background work.
#[derive(Debug)]
pub struct Threads {
    log: mpsc::Sender<Job>,
    bulk: Handle,
    /// The low-priority runtime for background work. `None` only during `drop`.
    background: Option<Runtime>,
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(background) = self.background.take() {
            background.shutdown_background();
        }
    }
}

/// Lowers the priority of the current thread, on Linux only. A failure affects only fairness.
fn lower_priority() {
    // A test waits for this work, which a busy machine would starve.
    if cfg!(target_os = "linux") && test_slowdown().is_none() {
        let _ = rustix::process::setpriority_process(None, BACKGROUND_NICENESS);
    }
}

impl Threads {
    /// Starts the log thread and the background runtime, which end on drop. Bulk work uses `bulk`'s blocking threads.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start(bulk: Handle) -> io::Result<Threads> {
        let (log, jobs) = mpsc::channel::<Job>();
        std::thread::Builder::new().name("log-writer".to_owned()).spawn(move || jobs.into_iter().for_each(Job::run))?;
        let workers = bulk.metrics().num_workers().div_ceil(2);
        let background = Builder::new_multi_thread()
            .worker_threads(workers)
            .thread_name("background")
            .on_thread_start(lower_priority)
            .enable_all()
            .build()?;
        Ok(Threads { log, bulk, background: Some(background) })
    }

    /// Returns the low-priority runtime for background work.
    pub fn background(&self) -> &Handle {
        self.background.as_ref().map_or(&self.bulk, Runtime::handle)
    }
}

impl Offload for Threads {
    fn processors(&self) -> usize {
        self.bulk.metrics().num_workers()
    }

    fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn run(&self, lane: Pool, steps: Vec<Step>) -> Running {
        let (done, ended) = oneshot::channel();
        let job = Job { steps, done };
        match lane {
            Pool::Log => {
                // The thread lives as long as this sender.
                let _gone = self.log.send(job);
            }
            Pool::Background => {
                self.background().spawn_blocking(|| job.run());
            }
            Pool::Bulk | Pool::Catalog => {
                self.bulk.spawn_blocking(|| job.run());
            }
        }
        Box::pin(async move {
            // A runtime that shuts down drops its jobs unrun. The caller must not take that for a panic, and abort the process.
            if ended.await.is_err() {
                std::future::pending().await
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proffer_cluster::ports::offload::{Lost, call};
    use proffer_cluster::ports::testing::offload_conformance::offload_conformance;

    use super::*;

    #[tokio::test]
    async fn threads_keep_the_contract() {
        offload_conformance(|| Arc::new(Threads::start(tokio::runtime::Handle::current()).unwrap())).await;
    }

    #[tokio::test]
    async fn a_shutdown_does_not_look_like_a_failed_job() {
        let runtime = Builder::new_current_thread().build().unwrap();
        let threads = Threads::start(runtime.handle().clone()).unwrap();
        runtime.shutdown_background();
        let result = tokio::time::timeout(Duration::from_millis(1), call(&threads, Pool::Bulk, || 7)).await;
        assert_eq!(result.ok(), None);
    }

    #[tokio::test]
    async fn a_panic_ends_its_job_and_no_other() {
        let threads = Threads::start(tokio::runtime::Handle::current()).unwrap();
        for lane in [Pool::Log, Pool::Bulk] {
            let panicked: Result<(), Lost> = call(&threads, lane, || panic!("on purpose")).await;
            assert_eq!(panicked, Err(Lost));
            assert_eq!(call(&threads, lane, || 7).await, Ok(7));
        }
    }
}
