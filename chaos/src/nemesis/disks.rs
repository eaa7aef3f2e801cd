//! Faults that affect a node's data.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use fastrand::Rng;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Nemesis;
use crate::supervisor::Started;

/// The leading fraction of a log that may be corrupted. It ends far below the position known to be synced: no node can distinguish damage at the very
/// end from a torn write.
const ROTTEN_PART: f64 = 0.6;
/// The head of a segment is another matter than its records.
const HEAD_BYTES: u64 = 4_096;
const FLIPS_MAX: usize = 4;

impl Nemesis {
    /// A node loses its disk: it joins as a new one, which replaces the old one.
    pub(super) async fn lose_disk(&mut self) -> anyhow::Result<String> {
        let victim = self.victim().await;
        let old = self.operator.id(&self.cluster, victim).await.context("no node reports the id of this node")?;
        self.log_step(format!("kill node {victim} ({old}) and empty its disk"));
        self.cluster.kill(victim).await?;
        sleep(self.millis(1, 1_000)).await;
        let ms = self.replace(victim, &old).await?.as_millis();
        Ok(format!("node {victim} ({old}) lost its disk, and a new node restored redundancy after {ms} ms"))
    }

    /// A node can write nothing for a while. The others must lead everything, and count the node as lost.
    pub(super) async fn fill_disk(&mut self) -> anyhow::Result<String> {
        self.whole().await.context("before a disk is filled")?;
        let victim = self.victim().await;
        let id = self.operator.id(&self.cluster, victim).await.context("no node reports the id of this node")?;

        self.log_step(format!("fill the disk of node {victim} ({id})"));
        let filled = Instant::now();
        self.cluster.set_disk_full(victim, true)?;

        let is_relieved = |status: &Value| {
            let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
            let Some(node) = nodes.iter().find(|node| node["node"] == *id) else { return false };
            // With few shards, the node may hold only its replica of the catalog.
            let is_lost = status["redundancy"] == "none" || node["replicas"] == 1;
            status["isReady"] == true && node["canWrite"] == false && node["leads"] == 0 && is_lost
        };
        self.operator.until_elsewhere(&self.cluster, victim, &format!("led without {id}"), is_relieved).await?;
        let ms = filled.elapsed().as_millis();

        sleep(self.millis(1_000, 6_000)).await;
        self.cluster.set_disk_full(victim, false)?;
        self.whole().await.context("after a full disk")?;
        Ok(format!("the disk of node {victim} ({id}) was full, and the others led everything after {ms} ms"))
    }

    /// Starts a killed node on an empty disk. Returns the time until the new node has replaced `old`, and the cluster is whole.
    async fn replace(&mut self, victim: usize, old: &str) -> anyhow::Result<Duration> {
        let started = Instant::now();
        self.cluster.note(victim, "its disk is emptied")?;
        self.cluster.wipe(victim)?;
        self.revive(&[victim]).await?;
        let is_gone = |status: &Value| {
            status["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node["node"] != old))
        };
        self.operator.until(&self.cluster, &format!("without {old}"), is_gone).await?;
        self.whole().await.context("after a node was replaced").map(|_| started.elapsed())
    }

    /// Bits of a killed node's log are flipped: the node may refuse to start, or make good what is lost; but it must not go on as if nothing were.
    pub(super) async fn flip_bits(&mut self) -> anyhow::Result<String> {
        let victim = self.victim().await;
        let old = self.operator.id(&self.cluster, victim).await.context("no node reports the id of this node")?;
        self.log_step(format!("kill node {victim} ({old}) and flip bits in its log"));
        self.cluster.kill(victim).await?;

        let Some(flipped) = flip(&self.cluster.data(victim), &mut self.draw)? else {
            self.revive(&[victim]).await?;
            return Ok(format!("node {victim} killed; its log is too short to flip bits in"));
        };

        self.cluster.note(victim, &format!("bits are flipped: {flipped}"))?;
        self.cluster.start(victim)?;
        let started = self.cluster.started(victim).await;
        if matches!(started, Ok(Started::Serving)) {
            self.whole().await.context("after a rotten log")?;
            return Ok(format!("bits flipped in the log of node {victim} ({flipped}); it came back by itself"));
        }

        self.log_step(format!("node {victim} does not start on a rotten log"));
        self.cluster.kill(victim).await?;
        self.replace(victim, &old).await?;
        Ok(format!(
            "bits flipped in the log of node {victim} ({old}, {flipped}); it refused to start, and came back as a new node"
        ))
    }
}

/// Flips bits in the longest segment; says where. Nothing if it is too short.
fn flip(data: &Path, draw: &mut Rng) -> anyhow::Result<Option<String>> {
    let mut segments: Vec<(u64, PathBuf)> = Vec::new();
    for entry in std::fs::read_dir(data)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("wal-") {
            // The newest segment ends in zeros that were written ahead. They hold nothing.
            let written = std::fs::read(entry.path())?.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            segments.push((written as u64, entry.path()));
        }
    }

    let Some((length, path)) = segments.into_iter().max() else { return Ok(None) };
    let end = (length as f64 * ROTTEN_PART) as u64;
    if end <= HEAD_BYTES {
        return Ok(None);
    }

    let file = OpenOptions::new().read(true).write(true).open(&path)?;
    let mut places = Vec::new();
    for _ in 0..draw.usize(1..=FLIPS_MAX) {
        let at = draw.u64(HEAD_BYTES..end);
        let bit = draw.u8(..8);
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ (1 << bit)], at)?;
        places.push(format!("{at}.{bit}"));
    }
    file.sync_all()?;

    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok(Some(format!("{name} at {}", places.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_are_flipped_in_the_part_that_is_surely_synced() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(flip(data.path(), &mut Rng::with_seed(1)).unwrap(), None);
        let log = data.path().join("wal-00000000000000000001.log");
        let before = [vec![0x55; 20_000], vec![0; 200_000]].concat();
        std::fs::write(&log, &before).unwrap();
        std::fs::write(data.path().join("identity"), [0x55; 50_000]).unwrap();
        assert!(
            flip(data.path(), &mut Rng::with_seed(1)).unwrap().unwrap().starts_with("wal-00000000000000000001.log at ")
        );
        let after = std::fs::read(&log).unwrap();
        let changed: Vec<usize> = (0..before.len()).filter(|at| before[*at] != after[*at]).collect();
        assert!((1..=FLIPS_MAX).contains(&changed.len()), "{changed:?}");
        assert!(changed.iter().all(|at| (4_096..12_000).contains(at)), "{changed:?}");
    }
}
