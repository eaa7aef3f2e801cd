//! Requests to a node that is ending.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use super::fixture::Activity;
use crate::transport::serving::Serving;
use crate::transport::wire::Message;
use crate::transport::{Class, Hello, Lane};

#[test]
#[expect(clippy::disallowed_methods, reason = "one that waits for itself cannot be ended: it has a thread to itself")]
fn a_request_that_comes_when_the_runtime_is_closing_stops_nobody() {
    let hello = Hello {
        lowest: 1,
        highest: 1,
        cluster: None,
        node: 2,
        disk: 2,
        boots: 1,
        nonce: 1,
        lane: Lane::Control,
        address: "n2".to_owned(),
        about: Vec::new(),
    };

    let (done, ended) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let handle = runtime.handle().clone();
        drop(runtime);
        let _inside = handle.enter();
        let serving = Serving::new(hello, Arc::new(Activity::default()));
        let request = |(id, class)| Message::Request { id, class, within_ms: 1_000 };
        let requests = [(1, Class::Own), (2, Class::Call)].map(request);
        done.send(requests.into_iter().all(|request| serving.hear(request, b"hang".to_vec()).is_ok())).unwrap();
    });
    assert_eq!(ended.recv_timeout(Duration::from_secs(20)), Ok(true));
}
