//! Starts and stops processes of `proffer serve` on loopback, for `proffer demo-cluster`, `proffer bench`, the tests and `proffer-chaos`.
//!
//! It knows only the command line and the line `listening on URL`.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

/// The pause between two checks of a process that starts or ends.
const POLL_PAUSE: Duration = Duration::from_millis(2);
/// The number of lines that [`Process::log_tail`] returns.
const LOG_TAIL_LINES: usize = 12;

/// The way a node enters its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entrance {
    /// The node founds a new cluster.
    Founds {
        /// The number of shards.
        shards: u16,
    },
    /// The node joins or rejoins a cluster through these peer addresses, separated by commas.
    Joins(String),
}

/// Returns the command for a development node on a free port. Without `data`, the node has no disk.
pub fn single_node(binary: impl AsRef<Path>, data: Option<&Path>) -> Command {
    serve(binary.as_ref(), (Ipv4Addr::LOCALHOST, 0).into(), data)
}

/// Returns the command for a development node that listens for clients at `listen` and for other nodes at `peer`.
pub fn cluster_node(
    binary: impl AsRef<Path>,
    [listen, peer]: [SocketAddr; 2],
    data: &Path,
    entrance: &Entrance,
) -> Command {
    let mut command = serve(binary.as_ref(), listen, Some(data));
    command.args(["--peer", &peer.to_string()]);
    match entrance {
        Entrance::Founds { shards } => command.args(["--shards", &shards.to_string()]),
        Entrance::Joins(peers) => command.args(["--join", peers]),
    };
    command
}

fn serve(binary: &Path, listen: SocketAddr, data: Option<&Path>) -> Command {
    let mut command = Command::new(binary);
    command.args(["serve", "--dev", "--listen", &listen.to_string()]);
    match data {
        Some(data) => command.arg("--data").arg(data),
        None => command.arg("--ephemeral"),
    };
    command
}

/// The process of a node. Dropping it kills the node.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// Holds the URL once the node listens, or `None` if the node ended before it listened.
    url: Arc<OnceLock<Option<String>>>,
    log: Option<PathBuf>,
}

impl Process {
    /// Runs `command`, and appends its standard error to `log`.
    ///
    /// # Errors
    /// When the log cannot be written or the program cannot run.
    pub fn spawn(mut command: Command, log: Option<&Path>) -> anyhow::Result<Process> {
        let append = |log: &Path| {
            let file = OpenOptions::new().create(true).append(true).open(log);
            file.with_context(|| format!("cannot write {}", log.display()))
        };
        let stderr = log.map(append).transpose()?.map_or_else(Stdio::null, Stdio::from);
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(stderr).spawn();
        let child = child.with_context(|| format!("cannot run {}", command.get_program().display()))?;
        let mut process = Process { child, url: Arc::default(), log: log.map(Path::to_owned) };

        let stdout =
            process.child.stdout.take().context("the node's standard output was not captured; report this bug")?;
        let url = Arc::clone(&process.url);
        std::thread::Builder::new().spawn(move || {
            let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
            url.get_or_init(|| lines.find_map(|line| line.strip_prefix("listening on ").map(str::to_owned)));
            // A full pipe would block the node.
            lines.for_each(drop);
        })?;

        Ok(process)
    }

    /// Waits until the node listens, and returns its URL.
    ///
    /// # Errors
    /// When the node ends first, or does not listen within `patience`.
    pub async fn listening(&self, patience: Duration) -> anyhow::Result<String> {
        let announced = timeout(patience, async {
            while self.url.get().is_none() {
                sleep(POLL_PAUSE).await;
            }
        });
        announced.await.with_context(|| {
            format!("the node did not start within {patience:?}; its log ends with:\n{}", self.log_tail())
        })?;
        self.blocking_listening()
    }

    /// Blocks until the node listens, and returns its URL.
    ///
    /// # Errors
    /// When the process ends before it listens.
    pub fn blocking_listening(&self) -> anyhow::Result<String> {
        self.url
            .wait()
            .clone()
            .with_context(|| format!("the node exited during startup; its log ends with:\n{}", self.log_tail()))
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, if the process has ended.
    ///
    /// # Errors
    /// When a system call fails.
    pub fn ended(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Sends a signal to the process. Does nothing if the process has ended, because its id may have been reused.
    ///
    /// # Errors
    /// When the system call fails.
    pub fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        if self.ended()?.is_none() {
            kill_process(Pid::from_child(&self.child), signal)?;
        }
        Ok(())
    }

    /// Kills the process, and waits until it has ended.
    ///
    /// # Errors
    /// When a system call fails.
    pub async fn kill(mut self) -> anyhow::Result<()> {
        self.signal(Signal::KILL)?;
        self.exit().await.map(drop)
    }

    /// Waits until the process ends, and kills it after `patience`. Returns true if it ended with success.
    ///
    /// # Errors
    /// When a system call fails.
    pub async fn wait(mut self, patience: Duration) -> anyhow::Result<bool> {
        match timeout(patience, self.exit()).await {
            Ok(status) => Ok(status?.success()),
            Err(_) => self.kill().await.map(|()| false),
        }
    }

    /// Blocks until the process ends. Returns true if it ended with success.
    ///
    /// # Errors
    /// When a system call fails.
    pub fn blocking_wait(mut self) -> anyhow::Result<bool> {
        Ok(self.child.wait()?.success())
    }

    /// Returns the last lines of the node's log.
    pub fn log_tail(&self) -> String {
        self.log.as_deref().map(log_tail).unwrap_or_default()
    }

    async fn exit(&mut self) -> anyhow::Result<ExitStatus> {
        loop {
            if let Some(status) = self.ended()? {
                return Ok(status);
            }
            sleep(POLL_PAUSE).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both calls do nothing if the process has been waited for.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the last lines of a log file, or an empty string if the file cannot be read.
pub fn log_tail(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

/// A loopback port that stays free for a node, also while that node is down.
///
/// The port is bound with `SO_REUSEADDR`. Linux lets the node bind the port too, but never picks it as a free port.
#[derive(Debug)]
pub struct ReservedPort {
    /// The address for the node.
    pub address: SocketAddr,
    _socket: Option<TcpSocket>,
}

impl ReservedPort {
    /// Reserves a free port until the value is dropped. On systems other than Linux, the port is chosen but not
    /// held, because the node could not bind a held port.
    ///
    /// # Errors
    /// When no port is free.
    pub fn new() -> std::io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(ReservedPort { address: socket.local_addr()?, _socket: cfg!(target_os = "linux").then_some(socket) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    fn shell(script: &str, log: Option<&Path>) -> Process {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        Process::spawn(command, log).unwrap()
    }

    #[tokio::test]
    async fn a_node_that_ends_before_it_listens_fails_with_the_end_of_its_log() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let error = shell("seq 30 >&2", Some(log.path())).listening(PATIENCE).await.unwrap_err().to_string();
        assert!(error.contains("its log ends with:\n19\n") && error.ends_with("\n30"), "{error}");
    }

    #[tokio::test]
    async fn a_node_that_does_not_end_in_time_is_killed() {
        let process = shell("echo hello; echo listening on here; exec sleep 60", None);
        assert_eq!(process.listening(PATIENCE).await.unwrap(), "here");
        let pid = Pid::from_child(&process.child);
        assert!(!process.wait(POLL_PAUSE).await.unwrap());
        rustix::process::test_kill_process(pid).unwrap_err();
    }
}
