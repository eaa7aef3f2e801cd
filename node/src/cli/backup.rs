//! `proffer backup …`: backs up a cluster to one file, and restores such a file as a new cluster.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{BufReader, Write as _};
use std::num::NonZeroUsize;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Subcommand;
use proffer_api::wire::erasures::Erasures;
use proffer_cluster::client::erasure::ErasureList;
use proffer_cluster::maintenance::backup::{ArchiveError, Contents, Replayed, check};
use proffer_cluster::types::limits::SHARDS_MAX;
use proffer_engine::calendar::iso;
use tokio::time::sleep;

use crate::cli::export::read_opt_outs;
use crate::client::{Client, Target, UNEXPECTED_ANSWER};
use crate::compose;
use crate::limits::{BACKUP_PAUSE, BACKUP_TRIES};

/// Arguments of `proffer backup`.
#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Back up the running cluster to a new file.
    ///
    /// The file holds all customer data and the data that verifies API keys. Protect it like the nodes' disks.
    Create {
        /// Backup file to write. It must not exist yet. With --keep, a directory.
        file: PathBuf,
        /// Write the backup into a directory, named by cluster and time. Then delete all but the newest N backups of this cluster there.
        #[arg(long, value_name = "N")]
        keep: Option<NonZeroUsize>,
    },
    /// Check that a backup is complete, and summarize its contents.
    ///
    /// Works offline.
    Verify {
        /// Backup file written by `create`.
        file: PathBuf,
    },
    /// Restore a backup into the data directory of the first node of a new cluster.
    Restore {
        /// Backup file written by `create`.
        file: PathBuf,
        /// Data directory to restore into. It must be empty or missing. Start a node on it as usual; other nodes join with empty directories.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// The newest file that `erasures` wrote. Customers who were erased since the backup are left out.
        #[arg(long, value_name = "FILE")]
        erasures: Option<PathBuf>,
        /// The newest file that `proffer export opt-outs` wrote. Its opt-outs are added to those of the backup. Repeat the option for each tenant.
        #[arg(long, value_name = "FILE")]
        opt_outs: Vec<PathBuf>,
        /// Number of shards of the new cluster. It may be smaller or larger than the backup's [default: as in the backup].
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(SHARDS_MAX)))]
        shards: Option<u16>,
    },
    /// Write the list of erased customers, as hashes.
    ///
    /// Run this command often, and keep the file beside your backups.
    Erasures {
        /// File to write. If it already holds a list, the new entries are added to it.
        file: PathBuf,
    },
}

/// Runs `proffer backup`.
///
/// # Errors
/// When the cluster cannot be backed up, or the file is not a complete backup.
pub async fn run(args: BackupArgs) -> anyhow::Result<()> {
    let output = match args.command {
        BackupCommand::Create { file, keep: None } => summary(&create(&Client::new(args.target)?, &file).await?),
        BackupCommand::Create { file, keep: Some(keep) } => rotate(&Client::new(args.target)?, &file, keep).await?,
        BackupCommand::Verify { file } => {
            let contents = verified(&file).with_context(|| file.display().to_string())?;
            let mut output = summary(&contents);
            for group in &contents.groups {
                let name = group.shard.map_or("catalog".to_owned(), |shard| format!("shard {}", shard.0));
                write!(output, "\n{name:<10} entry {:>12}  {:032x}", group.entry, group.hash)?;
            }
            output
        }
        BackupCommand::Restore { file, data, erasures, opt_outs, shards } => {
            restore(&file, &data, erasures.as_deref(), &opt_outs, shards).await?
        }
        BackupCommand::Erasures { file } => save_erasures(&Client::new(args.target)?, &file).await?,
    };
    Ok(writeln!(std::io::stdout().lock(), "{output}")?)
}

/// A temporary file next to its destination. The file is removed on drop, unless it has been renamed.
pub(super) struct PartialFile(pub(super) PathBuf);

impl PartialFile {
    pub(super) fn of(file: &Path) -> Self {
        PartialFile(file.with_added_extension("part"))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // After a success it has another name.
        let _ = fs::remove_file(&self.0);
    }
}

/// Downloads a backup, verifies it and renames it to `file`.
async fn create(client: &Client, file: &Path) -> anyhow::Result<Contents> {
    ensure!(!file.exists(), "{} already exists; choose another file name", file.display());
    ensure!(file.file_name().is_some(), "the path {} has no file name; add one, such as last.backup", file.display());
    let part = PartialFile::of(file);
    let contents = download_verified(client, &part).await?;
    fs::rename(&part.0, file)?;
    Ok(contents)
}

/// Adds a backup to `directory`, deletes the cluster's older ones beyond `keep`, and returns a summary.
///
/// Backups of other clusters stay, so that an empty cluster which replaced a lost one cannot displace its backups.
async fn rotate(client: &Client, directory: &Path, keep: NonZeroUsize) -> anyhow::Result<String> {
    ensure!(directory.is_dir(), "with --keep, {} must be an existing directory", directory.display());
    let part = PartialFile::of(&directory.join("next.backup"));
    let contents = download_verified(client, &part).await?;
    let prefix = format!("{:032x}-", contents.cluster);
    let time = jiff::Timestamp::from_millisecond(contents.taken_at.0)?.strftime("%Y%m%dT%H%M%S%.3fZ");
    let name = format!("{prefix}{time}.backup");
    let file = directory.join(&name);
    fs::rename(&part.0, &file)?;
    File::open(directory)?.sync_all()?;

    let mut earlier = Vec::new();
    for entry in fs::read_dir(directory)? {
        let other = entry?.file_name().to_string_lossy().into_owned();
        if other != name && other.starts_with(&prefix) && other.ends_with("Z.backup") {
            earlier.push(other);
        }
    }
    earlier.sort_unstable();
    for expired in earlier.iter().rev().skip(keep.get() - 1) {
        fs::remove_file(directory.join(expired)).with_context(|| {
            format!("the new backup was written, but --keep cannot delete the old backup {expired}")
        })?;
    }
    Ok(format!("{}\nwritten to {}", summary(&contents), file.display()))
}

/// Downloads a backup into `part`, and verifies it. Retries if the backup is inconsistent.
async fn download_verified(client: &Client, part: &PartialFile) -> anyhow::Result<Contents> {
    let mut tries = 1;
    loop {
        download(client, "/cluster/backup", &part.0).await?;
        match verified(&part.0) {
            Err(ArchiveError::Torn(why)) if tries < BACKUP_TRIES => {
                tracing::warn!(
                    why,
                    "the backup is inconsistent; retrying, so no action is needed unless the command fails"
                );
                tries += 1;
                sleep(BACKUP_PAUSE).await;
            }
            checked => return Ok(checked?),
        }
    }
}

/// Creates or empties a file that only its owner may read.
pub(super) fn create_private(file: &Path) -> anyhow::Result<File> {
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file);
    opened.with_context(|| format!("cannot write {}", file.display()))
}

async fn download(client: &Client, path: &str, file: &Path) -> anyhow::Result<()> {
    let mut to = create_private(file)?;
    client.download(path, &mut to).await?;
    Ok(to.sync_all()?)
}

/// Adds the cluster's list of erased customers to `file`. Old entries stay, because a restored cluster may lack them.
async fn save_erasures(client: &Client, file: &Path) -> anyhow::Result<String> {
    let earlier = file.exists().then(|| read_erasures(file)).transpose()?;
    let part = PartialFile::of(file);
    download(client, "/cluster/erasures", &part.0).await?;
    let (list, mut document) = read_erasures(&part.0).ok().context(UNEXPECTED_ANSWER)?;
    if let Some((_, earlier)) = earlier {
        ensure!(
            earlier.key_id == document.key_id,
            "{} lists the erasures of a different cluster; choose another file",
            file.display()
        );
        document.include(earlier);
        fs::write(&part.0, serde_json::to_vec(&document)?)?;
        File::open(&part.0)?.sync_all()?;
    }
    fs::rename(&part.0, file)?;
    Ok(format!("{} erasures up to {}", list.erasures.len(), document.listed_at))
}

/// Reads a file that `proffer backup erasures` wrote. Returns the parsed list and the JSON document.
fn read_erasures(file: &Path) -> anyhow::Result<(ErasureList, Erasures)> {
    let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let read = serde_json::from_slice::<Erasures>(&bytes).ok().and_then(|read| Some((read.parse()?, read)));
    read.with_context(|| {
        format!("{} is not a valid list of erasures; use a file that `proffer backup erasures` wrote", file.display())
    })
}

async fn restore(
    file: &Path,
    data: &Path,
    erasures: Option<&Path>,
    opt_outs: &[PathBuf],
    shards: Option<u16>,
) -> anyhow::Result<String> {
    let backup = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
    let (list, document) = erasures.map(read_erasures).transpose()?.unzip();
    let mut lines = Vec::new();
    for file in opt_outs {
        lines.extend(read_opt_outs(file)?);
    }
    let exported_at = lines.iter().map(|line| line.exported_at).min();

    let (contents, replayed) = compose::restore(backup, data, list, lines, shards)
        .await
        .with_context(|| format!("cannot restore into {}", data.display()))?;
    let Replayed { left_out, opt_outs: added, opt_outs_of_erased, opt_outs_of_unknown, reserved_ids } = replayed;

    let mut consent = match exported_at {
        Some(at) => format!(
            "{added} opt-outs were replayed, and {opt_outs_of_erased} of erased customers were kept as hashes. Repeat the opt-outs after {}.",
            iso(at)
        ),
        None if opt_outs.is_empty() => "WARNING: opt-outs since this backup are lost. To keep them, restore again \
            into an empty directory with --opt-outs FILE, the newest file that `proffer export opt-outs` wrote from \
            the old cluster. Without such a file, repeat those opt-outs from your own records."
            .to_owned(),
        None => "0 opt-outs were replayed, because the export is empty. Repeat the opt-outs made since the export."
            .to_owned(),
    };

    for earlier in opt_outs.iter().flat_map(|file| kept_copies(file)) {
        let earlier = earlier.display();
        write!(
            consent,
            "\nWARNING: an earlier restore left opt-outs in {earlier}. Run `proffer import` on that file if you \
             have not yet, and then delete it."
        )?;
    }

    if reserved_ids > 0 {
        write!(
            consent,
            "\nWARNING: opt-outs name {reserved_ids} channels, categories or offers that this backup lacks. \
             If you create these again, import them with their old ids, or their opt-outs will not apply."
        )?;
    }

    if opt_outs_of_unknown > 0 {
        write!(
            consent,
            "\nWARNING: {opt_outs_of_unknown} opt-outs name a tenant that this backup lacks, or whose catalog is full. \
             Create the tenant or make room, import the missing entities with their ids, then run `proffer import` on {}.",
            opt_outs.iter().map(|file| keep_copy(file)).collect::<Vec<_>>().join(", ")
        )?;
    }

    let erased = match document {
        Some(Erasures { listed_at, .. }) => {
            format!("{left_out} erased profiles were left out. Repeat the erasures after {listed_at}.")
        }
        None => "WARNING: customers who were erased since this backup are back. To leave them out, restore again into \
            an empty directory with --erasures FILE, the newest file that `proffer backup erasures` wrote from the \
            old cluster. Without such a file, erase those customers again."
            .to_owned(),
    };

    let data = data.display();
    let shards = shards.map_or(String::new(), |shards| format!(" with a shard count of {shards}"));
    Ok(format!(
        "{}\n{erased}\n{consent}\n\
         WARNING: keys that were revoked or rotated since this backup work again with their old secrets. \
         Repeat `proffer keys revoke` or `rotate` for them.\n\
         WARNING: emergency exclusions since this backup are undone. Repeat them before you resume traffic.\n\
         restored to {data}{shards}: start a node with --data {data}, and let others join with empty directories",
        summary(&contents)
    ))
}

/// The start of the name of a copy of an export of opt-outs. `proffer import` takes the kind from it.
const COPY_PREFIX: &str = "opt-outs.before-";

/// Copies an export of opt-outs, which the restored cluster's next export would replace. Returns the file to import.
fn keep_copy(file: &Path) -> String {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let name = file.file_name().unwrap_or_default();
    let copy = file.with_file_name(format!("{COPY_PREFIX}{time}.{}", name.display()));
    match fs::copy(file, &copy) {
        Ok(_) => copy.display().to_string(),
        Err(_) => format!("a copy of {} from before the next export", file.display()),
    }
}

/// Returns the copies that [`keep_copy`] has made of a file.
fn kept_copies(file: &Path) -> Vec<PathBuf> {
    let ending = format!(".{}", file.file_name().unwrap_or_default().display());
    let is_copy = |name: &str| name.starts_with(COPY_PREFIX) && name.ends_with(&ending);
    let entries = fs::read_dir(file.with_file_name(".")).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name().to_str().is_some_and(is_copy)).map(|entry| entry.path()).collect()
}

fn verified(file: &Path) -> Result<Contents, ArchiveError> {
    check(BufReader::new(File::open(file)?))
}

fn summary(contents: &Contents) -> String {
    let Contents { cluster, taken_at, profiles, groups } = contents;
    format!("cluster {cluster:032x}, {}: {} shards, {profiles} profiles", iso(*taken_at), groups.len() - 1)
}
