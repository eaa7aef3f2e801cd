//! Reading the decision log while a node is down, and the other nodes have dropped their oldest records.

use std::time::Duration;

use proffer_engine::calendar::iso;
use proffer_engine::catalog::Op;
use proffer_engine::profile::records::RecordBody;
use proffer_engine::time::Timestamp;
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::fixture::*;
use crate::client::decision_log::pages::{LogCursor, LogEntry};
use crate::types::config::{Config, LogRetention};
use crate::types::error::Error;

/// Returns a cluster that has logged more than `retention` keeps, and whose third node is down.
async fn trimmed_cluster(name: &'static str, retention: LogRetention) -> Cluster {
    let mut cluster = Cluster::configured(name, 3, Config { decision_log: retention, ..Config::default() }).await;
    change(cluster.node(1), command(Op::CreateTenant)).await;
    change(cluster.node(1), offer("one", 50, vec![profile_cap(1)])).await;
    for number in 0..200 {
        decide(cluster.node(1), number).await.unwrap();
        sleep(Duration::from_millis(40)).await;
    }
    cluster.crash(3, true).await;
    sleep(Duration::from_secs(3)).await;
    cluster
}

/// Reads the log from `since` to its end, at the first node.
async fn read(cluster: &Cluster, since: Timestamp) -> Result<Vec<LogEntry>, Error> {
    let node = cluster.node(1);
    let mut cursor = LogCursor::starting_at(since);
    let mut entries = Vec::new();
    let view = node.tenant(&tenant()).unwrap();
    loop {
        let page = node.read_log(&view, (cursor, 1_000), None, Instant::now() + Duration::from_secs(30)).await?;
        entries.extend(page.entries);
        if page.is_up_to_date {
            return Ok(entries);
        }
        cursor = page.cursor;
    }
}

const SMALL: LogRetention = LogRetention { bytes: 8 << 10, days: 7 };

#[tokio::test(start_paused = true)]
async fn a_reader_does_not_wait_for_records_from_before_its_start() {
    let cluster = trimmed_cluster("log-start", SMALL).await;
    let since = cluster.node(1).time().unwrap();
    sleep(Duration::from_secs(1)).await;
    decide(cluster.node(1), 1_000).await.unwrap();

    let records: Vec<_> = read(&cluster, since).await.unwrap().into_iter().filter_map(|entry| entry.record).collect();
    assert!(records.iter().any(|record| record.customer == Some(customer(1_000))), "{records:?}");
    assert!(!records.iter().any(|record| matches!(record.body, RecordBody::Gap(_))), "{records:?}");
}

#[tokio::test(start_paused = true)]
async fn a_reader_does_not_wait_for_expired_records() {
    let cluster = trimmed_cluster("log-expired", LogRetention { days: 0, ..SMALL }).await;
    assert!(read(&cluster, Timestamp(0)).await.unwrap().iter().any(|entry| entry.is_committed_gap));
}

#[tokio::test(start_paused = true)]
async fn a_reader_waits_for_the_only_node_that_may_have_its_records_and_is_told_which() {
    let mut cluster = trimmed_cluster("log-waits", SMALL).await;
    let error = read(&cluster, Timestamp(0)).await.unwrap_err();
    assert!(error.retryable() && error.to_string().contains("n3"), "{error}");
    let advised = error.to_string().split(' ').find(|word| word.ends_with('Z')).unwrap().to_owned();
    let mut past = (NOON..cluster.node(1).time().unwrap().0).map(Timestamp);
    let since = past.find(|time| iso(*time) == advised).expect("the error names a time");
    assert!(read(&cluster, since).await.is_ok());
    assert!(read(&cluster, since.plus_ms(-1)).await.is_err(), "no earlier start works");

    cluster.revive(3).await;
    assert!(read(&cluster, Timestamp(0)).await.unwrap().iter().any(|entry| entry.is_committed_gap));
}
