//! The first key of a cluster, and those after it, as an operator meets them.

use std::path::Path;
use std::process::{Command, Output};

use proffer_launcher::ReservedPort;

use crate::process::{BINARY, Node};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

fn run(arguments: &[&str], url: &str, key: &str) -> Output {
    let mut command = Command::new(BINARY);
    command.args(arguments).env("PROFFER_URL", url).env("PROFFER_KEY", key).output().expect("the binary runs")
}

/// Runs the command, which must succeed, and returns its output.
fn keys(node: &Node, key: &str, arguments: &[&str]) -> String {
    let output = run(&[&["keys"], arguments].concat(), &node.url, key);
    assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

fn lets_in(node: &Node, key: &str) -> bool {
    let output = run(&["decide", "--customer", "ann"], &node.url, key);
    assert!(output.status.success() || text(&output.stderr).contains("401"), "{}", text(&output.stderr));
    output.status.success()
}

fn serve(data: &Path, more: &[&str]) -> Command {
    let mut command = Command::new(BINARY);
    command.args(["serve", "--listen", "127.0.0.1:0", "--data"]).arg(data).args(more);
    command.env_remove("PROFFER_ADMIN_KEY_FILE");
    command
}

#[test]
fn a_cluster_is_entered_by_a_drawn_key_which_never_comes_back_once_it_is_revoked() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let data = directory.path().join("data");
    let file = directory.path().join("admin.key");
    let refused = serve(&data, &["--bootstrap"]).output().expect("the binary runs");
    assert!(!refused.status.success() && text(&refused.stderr).contains("proffer keys draw"), "{refused:?}");

    let first = text(&run(&["keys", "draw"], "", "").stdout);
    std::fs::write(&file, &first).expect("written");
    let file = file.display().to_string();
    let node = Node::spawn(serve(&data, &["--bootstrap", "--admin-key-file", &file]));
    assert!(lets_in(&node, &first) && !lets_in(&node, "proffer-dev-key"));
    let second = keys(&node, &first, &["create", "second", "--role", "admin", "--role", "operator"]);
    let id = first.split('_').nth(1).expect("pfr_<id>_…");
    assert!(keys(&node, &second, &["list"]).contains(id));
    let rotated = keys(&node, &second, &["rotate", id, "--overlap-seconds", "0"]);
    assert!(lets_in(&node, &rotated) && !lets_in(&node, &first));
    keys(&node, &second, &["revoke", id]);
    assert!(!lets_in(&node, &rotated));
    assert!(node.terminate());

    // With the file as before, and without it.
    for more in [&["--admin-key-file", &file][..], &[]] {
        let node = Node::spawn(serve(&data, more));
        assert!(lets_in(&node, &second) && !lets_in(&node, &first), "{more:?}");
        assert!(node.terminate());
    }
}

#[test]
fn what_was_open_is_closed_by_a_key_or_not_started() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let data = directory.path().join("data");
    let file = directory.path().join("admin.key");
    assert!(Node::start(Some(&data)).terminate());
    let refused = serve(&data, &[]).output().expect("the binary runs");
    assert!(!refused.status.success() && text(&refused.stderr).contains("--admin-key-file"), "{refused:?}");

    let key = text(&run(&["keys", "draw"], "", "").stdout);
    std::fs::write(&file, &key).expect("written");
    let node = Node::spawn(serve(&data, &["--admin-key-file", &file.display().to_string()]));
    assert!(lets_in(&node, &key) && !lets_in(&node, "proffer-dev-key"));
    assert!(node.terminate());
    let node = Node::start(Some(&data));
    assert!(lets_in(&node, "proffer-dev-key"), "--dev opens it again");
}

/// Nodes that were started wrongly leave a cluster as it was: it would wait for their votes.
#[test]
fn whoever_would_open_or_close_a_cluster_by_entering_it_does_not_get_in() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let place = |name: &str| directory.path().join(name);
    std::fs::write(place("admin.key"), text(&run(&["keys", "draw"], "", "").stdout)).expect("written");
    let file = place("admin.key").display().to_string();
    let open = &["--dev"][..];
    let closed = &["--bootstrap", "--admin-key-file", &file][..];
    for (name, founded, entered, expected) in
        [("a", open, &[][..], "--admin-key-file"), ("b", closed, open, "without --dev")]
    {
        let port = ReservedPort::new().expect("there is a port");
        let peer = port.address.to_string();
        let founder = Node::spawn(serve(&place(name), &[founded, &["--peer", &peer]].concat()));
        for number in 0..2 {
            let data = place(&format!("{name}{number}"));
            let refused = serve(&data, &[entered, &["--join", &peer]].concat()).output().expect("the binary runs");
            assert!(!refused.status.success() && text(&refused.stderr).contains(expected), "{refused:?}");
        }
        let key =
            if founded == open { "proffer-dev-key".to_owned() } else { std::fs::read_to_string(&file).expect("read") };
        let status = run(&["cluster", "status"], &founder.url, &key);
        assert_eq!(text(&status.stdout).matches("127.0.0.1:").count(), 2, "{}", text(&status.stdout));
        assert!(lets_in(&founder, &key));
    }
}
