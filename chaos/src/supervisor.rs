//! A cluster of processes: each can be killed, stopped, continued, and started again on what its disk holds, or on nothing.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Arc;

use anyhow::{Context, bail};
use proffer_launcher::{Entrance, Process, ReservedPort, cluster_node, log_tail};
use rustix::process::Signal;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::limits::{NODES_MAX, POLL_INTERVAL, START_MAX, STOP_MAX};
use crate::proxy::{Links, Proxy};

/// The key that `--dev` sets.
pub const DEV_KEY: &str = "proffer-dev-key";

/// Nodes are numbered from 0; the first has founded the cluster.
#[derive(Debug)]
pub struct Cluster {
    binary: PathBuf,
    /// The binary of a rolling upgrade that is under way, and the nodes that have it.
    upgrade: Option<(PathBuf, Vec<usize>)>,
    directory: PathBuf,
    shards: u16,
    nodes: Vec<Node>,
    advertised: Arc<Vec<String>>,
    links: Links,
    _proxies: Vec<Proxy>,
    _ports: Vec<[ReservedPort; 2]>,
    /// Nodes that ended though nobody told them to.
    deaths: Vec<String>,
}

#[derive(Debug)]
struct Node {
    http: SocketAddr,
    peer: SocketAddr,
    standing: Standing,
}

#[derive(Debug)]
enum Standing {
    /// Never started, or removed.
    Absent,
    /// Killed or stopped.
    Down,
    Running(Process),
    Paused(Process),
}

/// The result of starting a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Started {
    /// It answers.
    Serving,
    /// The process exited. The text is the end of its log.
    Refused(String),
}

impl Cluster {
    /// No node yet, and a place for each of the most there can be.
    ///
    /// # Errors
    /// When there are not enough ports, or the directory cannot be made.
    pub async fn new(binary: &Path, directory: &Path, shards: u16) -> anyhow::Result<Cluster> {
        std::fs::create_dir_all(directory).with_context(|| format!("cannot make {}", directory.display()))?;
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let mut held = Vec::new();
        let mut proxies = Vec::new();
        for _ in 0..NODES_MAX {
            held.push([ReservedPort::new()?, ReservedPort::new()?]);
            proxies.push(TcpListener::bind(local).await?);
        }

        let mut nodes = Vec::new();
        for [http, peer] in &held {
            nodes.push(Node { http: http.address, peer: peer.address, standing: Standing::Absent });
        }

        let advertised = proxies.iter().map(|proxy| Ok(proxy.local_addr()?.to_string()));
        let advertised = Arc::new(advertised.collect::<anyhow::Result<Vec<_>>>()?);
        let links = Links::default();
        let start = |(number, (listener, node)): (usize, (TcpListener, &Node))| {
            Proxy::start(listener, number, node.peer, Arc::clone(&advertised), links.clone())
        };
        let proxies = proxies.into_iter().zip(&nodes).enumerate().map(start).collect();

        let binary = binary.to_owned();
        let directory = directory.to_owned();
        Ok(Cluster {
            binary,
            upgrade: None,
            directory,
            shards,
            nodes,
            advertised,
            links,
            _proxies: proxies,
            _ports: held,
            deaths: Vec::new(),
        })
    }

    /// Begins a rolling upgrade to `binary`.
    pub fn begin_upgrade(&mut self, binary: &Path) {
        self.upgrade = Some((binary.to_owned(), Vec::new()));
    }

    /// Returns true from [`Cluster::begin_upgrade`] until all members have the newer binary.
    pub fn is_upgrading(&self) -> bool {
        self.upgrade.is_some()
    }

    /// Chooses a member whose next start uses the newer binary. Returns `None` if all members have that binary.
    pub fn upgrade_next(&mut self) -> Option<usize> {
        let (binary, mut upgraded) = self.upgrade.take()?;
        let mut older = self.members().into_iter().filter(|number| !upgraded.contains(number));
        let next = older.next();
        let is_last = older.next().is_none();
        upgraded.extend(next);
        if is_last {
            self.binary = binary;
        } else {
            self.upgrade = Some((binary, upgraded));
        }
        next
    }

    /// The ways between the nodes.
    pub fn links(&self) -> &Links {
        &self.links
    }

    /// Base URLs of all places, whether there is a node or not.
    pub fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| format!("http://{}", node.http)).collect()
    }

    /// Returns the number of the node that listens for clients at an address.
    pub fn at(&self, http_address: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.http.to_string() == http_address)
    }

    /// The nodes that are of the cluster: running, stopped or killed.
    pub fn members(&self) -> Vec<usize> {
        self.which(|standing| !matches!(standing, Standing::Absent))
    }

    /// Returns the nodes that are running and not stopped.
    pub fn running(&self) -> Vec<usize> {
        self.which(|standing| matches!(standing, Standing::Running(_)))
    }

    /// Returns the nodes that were killed.
    pub fn down(&self) -> Vec<usize> {
        self.which(|standing| matches!(standing, Standing::Down))
    }

    /// A place where no node is.
    pub fn vacant(&self) -> Option<usize> {
        self.which(|standing| matches!(standing, Standing::Absent)).first().copied()
    }

    fn which(&self, predicate: impl Fn(&Standing) -> bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| predicate(&self.nodes[*number].standing)).collect()
    }

    /// Returns a node's data directory.
    pub fn data(&self, number: usize) -> PathBuf {
        self.directory.join(format!("node-{number}"))
    }

    /// Returns the path of the file with a node's standard error.
    pub fn log(&self, number: usize) -> PathBuf {
        self.directory.join(format!("node-{number}.log"))
    }

    /// Runs a node that does not run: on what its disk holds, else founding the cluster (the first, if nobody else is there) or joining it.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start(&mut self, number: usize) -> anyhow::Result<()> {
        self.start_with(number, &[])
    }

    /// Returns the process id of a running node.
    pub fn pid(&self, number: usize) -> Option<u32> {
        let Standing::Running(process) = &self.nodes[number].standing else { return None };
        Some(process.pid())
    }

    /// Like [`Cluster::start`], with more options of `proffer serve`.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub fn start_with(&mut self, number: usize, options: &[&str]) -> anyhow::Result<()> {
        let others: Vec<&str> =
            self.members().into_iter().filter(|other| *other != number).map(|other| &*self.advertised[other]).collect();
        let entrance = if others.is_empty() {
            Entrance::Founds { shards: self.shards }
        } else {
            Entrance::Joins(others.join(","))
        };

        let Node { http, peer, .. } = self.nodes[number];
        let newer = self.upgrade.iter().find_map(|(binary, upgraded)| upgraded.contains(&number).then_some(binary));
        let mut command = cluster_node(newer.unwrap_or(&self.binary), [http, peer], &self.data(number), &entrance);
        command.args(["--advertise-peer", &self.advertised[number]]).args(options).env_remove("PROFFER_ADMIN_KEY_FILE");

        self.note(number, "started")?;
        self.nodes[number].standing = Standing::Running(Process::spawn(command, Some(&self.log(number)))?);
        Ok(())
    }

    /// Waits until a node that was started answers, or has ended. One that ended is down.
    ///
    /// # Errors
    /// When it does neither in time.
    pub async fn started(&mut self, number: usize) -> anyhow::Result<Started> {
        let deadline = Instant::now() + START_MAX;
        let http = reqwest::Client::builder().no_proxy().timeout(POLL_INTERVAL * 10).build()?;
        let url = format!("http://{}/readyz", self.nodes[number].http);
        while Instant::now() < deadline {
            if self.ended(number)?.is_some() {
                return Ok(Started::Refused(log_tail(&self.log(number))));
            }
            if let Ok(answer) = http.get(&url).send().await
                && answer.status().is_success()
            {
                return Ok(Started::Serving);
            }
            sleep(POLL_INTERVAL).await;
        }
        bail!("node {number} did not serve within {START_MAX:?}; its log ends with:\n{}", log_tail(&self.log(number)));
    }

    /// Returns the exit status of a node that has ended, and marks the node as down.
    fn ended(&mut self, number: usize) -> anyhow::Result<Option<ExitStatus>> {
        let node = &mut self.nodes[number];
        let Standing::Running(process) = &mut node.standing else { return Ok(None) };
        let status = process.ended()?;
        if status.is_some() {
            node.standing = Standing::Down;
        }
        Ok(status)
    }

    /// Looks for nodes that ended though nobody told them to, and remembers them.
    ///
    /// # Errors
    /// When the system does not say.
    pub fn check_processes(&mut self) -> anyhow::Result<()> {
        for number in self.running() {
            if let Some(status) = self.ended(number)? {
                self.deaths
                    .push(format!("node {number}: {status}; its log ends with:\n{}", log_tail(&self.log(number))));
            }
        }
        Ok(())
    }

    /// Remembers what a node should not have done.
    pub fn blame(&mut self, number: usize, what: &str) {
        self.deaths.push(format!("node {number}: {what}"));
    }

    /// See [`Cluster::check_processes`].
    pub fn deaths(&self) -> &[String] {
        &self.deaths
    }

    /// SIGKILL, to one that runs or is stopped.
    ///
    /// # Errors
    /// When the system does not let us.
    pub async fn kill(&mut self, number: usize) -> anyhow::Result<()> {
        match std::mem::replace(&mut self.nodes[number].standing, Standing::Down) {
            Standing::Running(process) | Standing::Paused(process) => process.kill().await,
            Standing::Absent | Standing::Down => Ok(()),
        }
    }

    /// SIGTERM; whether it ended well within the time there is. One that does not is killed.
    ///
    /// # Errors
    /// When the system does not let us.
    pub async fn terminate(&mut self, number: usize) -> anyhow::Result<bool> {
        match std::mem::replace(&mut self.nodes[number].standing, Standing::Down) {
            Standing::Running(mut process) | Standing::Paused(mut process) => {
                process.signal(Signal::TERM)?;
                process.wait(STOP_MAX).await
            }
            Standing::Absent | Standing::Down => Ok(true),
        }
    }

    /// SIGSTOP, to one that runs.
    ///
    /// # Errors
    /// When the system does not let us.
    pub fn pause(&mut self, number: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[number];
        node.standing = match std::mem::replace(&mut node.standing, Standing::Down) {
            Standing::Running(mut process) => {
                process.signal(Signal::STOP)?;
                Standing::Paused(process)
            }
            other @ (Standing::Absent | Standing::Down | Standing::Paused(_)) => other,
        };
        Ok(())
    }

    /// SIGCONT, to one that is stopped.
    ///
    /// # Errors
    /// When the system does not let us.
    pub fn resume(&mut self, number: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[number];
        node.standing = match std::mem::replace(&mut node.standing, Standing::Down) {
            Standing::Paused(mut process) => {
                process.signal(Signal::CONT)?;
                Standing::Running(process)
            }
            other @ (Standing::Absent | Standing::Down | Standing::Running(_)) => other,
        };
        Ok(())
    }

    /// Makes every write of a running node fail, or lets the node write again. A file size limit of 0 does this without privileges. The node's log
    /// lacks the lines of that time.
    ///
    /// # Errors
    /// When the node does not run, or the system refuses.
    #[cfg(target_os = "linux")]
    pub fn set_disk_full(&self, number: usize, is_full: bool) -> anyhow::Result<()> {
        use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

        self.note(number, if is_full { "its disk is full" } else { "its disk has space again" })?;
        let pid =
            self.pid(number).and_then(|pid| Pid::from_raw(pid.try_into().ok()?)).context("the node does not run")?;
        let inherited = getrlimit(Resource::Fsize);
        prlimit(
            Some(pid),
            Resource::Fsize,
            if is_full { Rlimit { current: Some(0), ..inherited } } else { inherited },
        )?;
        Ok(())
    }

    /// Fails, because only Linux can change the limits of another process.
    ///
    /// # Errors
    /// Always.
    #[cfg(not(target_os = "linux"))]
    pub fn set_disk_full(&self, _number: usize, _is_full: bool) -> anyhow::Result<()> {
        bail!("the fault `full` needs Linux: leave it out of --nemesis")
    }

    /// Takes a node that is down out of the cluster's places, with its disk.
    ///
    /// # Errors
    /// When its data cannot be removed.
    pub async fn vacate(&mut self, number: usize) -> anyhow::Result<()> {
        self.kill(number).await?;
        self.wipe(number)?;
        self.nodes[number].standing = Standing::Absent;
        Ok(())
    }

    /// Empties the disk of a node that is down.
    ///
    /// # Errors
    /// When it cannot be removed.
    pub fn wipe(&self, number: usize) -> anyhow::Result<()> {
        let data = self.data(number);
        std::fs::remove_dir_all(&data).with_context(|| format!("cannot empty {}", data.display()))
    }

    /// Says in a node's log what is done to it.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn note(&self, number: usize, what: &str) -> anyhow::Result<()> {
        let mut log: File = OpenOptions::new().create(true).append(true).open(self.log(number))?;
        Ok(writeln!(log, "--- {what}")?)
    }
}

/// Lines in which a log tells of a panic.
pub fn panics(log: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.lines().filter(|line| line.contains("panicked at")).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panics_are_found_in_a_log() {
        let log = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(log.path(), "before\nthread 'x' panicked at a.rs:1:2:\nafter\n").unwrap();
        assert_eq!(panics(log.path()), ["thread 'x' panicked at a.rs:1:2:"]);
    }
}
