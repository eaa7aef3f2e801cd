//! A `proffer serve` process on a free port, killed when dropped.

use std::path::Path;
use std::process::{Child, Command};

use proffer_launcher::{Process, single_node};
use proffer_node::client::{Client, Target};
use rustix::process::{Pid, Signal};

pub const BINARY: &str = env!("CARGO_BIN_EXE_proffer");

/// The environment variable that raises the time limits of a node's requests, which a busy machine could exceed.
pub const PATIENT: (&str, &str) = ("PROFFER_TEST_SLOWDOWN", "15");

/// The processes that `parent` has started.
pub fn children(parent: &Child) -> Vec<Pid> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", parent.id())).expect("it runs");
    let lists = tasks.map(|task| std::fs::read_to_string(task.expect("it is listed").path().join("children")));
    let numbers = lists.map(Result::unwrap_or_default).collect::<Vec<_>>().join(" ");
    numbers.split_whitespace().filter_map(|number| Pid::from_raw(number.parse().ok()?)).collect()
}

/// A running node.
pub struct Node {
    pub process: Process,
    pub url: String,
}

impl Node {
    /// Starts a node on `data`, or without a disk.
    pub fn start(data: Option<&Path>) -> Node {
        Node::spawn(single_node(BINARY, data))
    }

    /// Runs `command` with [`PATIENT`], and waits until the node listens.
    pub fn spawn(mut command: Command) -> Node {
        command.envs([PATIENT]);
        Node::listening(Process::spawn(command, None).expect("the binary runs"))
    }

    /// Waits until the node listens.
    pub fn listening(process: Process) -> Node {
        Node { url: process.blocking_listening().expect("the node starts"), process }
    }

    /// SIGKILL: no chance to sync or say goodbye.
    pub fn kill(self) {
        drop(self.process);
    }

    /// SIGTERM, and whether it ended well.
    pub fn terminate(mut self) -> bool {
        self.process.signal(Signal::TERM).expect("the node is ours");
        self.process.blocking_wait().expect("the node is ours")
    }

    pub fn target(&self) -> Target {
        Target::dev(self.url.clone())
    }

    pub fn client(&self) -> Client {
        Client::new(self.target()).expect("a client can be built")
    }
}
