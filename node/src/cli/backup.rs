//! `proffer backup …`: everything that a cluster holds in one file, and another cluster out of it.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{BufReader, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Subcommand;
use proffer_api::wire::erasures::Erasures;
use proffer_cluster::client::erasure::ErasureList;
use proffer_cluster::maintenance::backup::{ArchiveError, Contents, check};
use proffer_engine::calendar::iso;
use tokio::time::sleep;

use crate::client::{Client, Target};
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
    /// Back up the running cluster to a new file. The file holds all customer data and the data that verifies API keys: protect it like the nodes' disks.
    Create {
        /// Backup file to write. It must not exist yet.
        file: PathBuf,
    },
    /// Check that a backup is complete, and print a summary of its contents. Works offline.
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
    },
    /// Write the list of erased customers, as hashes. Run it often and keep the file beside your backups.
    Erasures {
        /// File to write. If it already holds a list, the new entries are added to it.
        file: PathBuf,
    },
}

/// Runs the command.
///
/// # Errors
/// When the cluster cannot be backed up, or the file is no whole backup.
pub async fn run(args: BackupArgs) -> anyhow::Result<()> {
    let said = match args.command {
        BackupCommand::Create { file } => summary(&create(&Client::new(args.target)?, &file).await?),
        BackupCommand::Verify { file } => {
            let contents = verified(&file).with_context(|| file.display().to_string())?;
            let mut said = summary(&contents);
            for group in &contents.groups {
                let name = group.shard.map_or("catalogue".to_owned(), |shard| format!("shard {}", shard.0));
                write!(said, "\n{name:<10} entry {:>12}  {:032x}", group.entry, group.hash)?;
            }
            said
        }
        BackupCommand::Restore { file, data, erasures } => restore(&file, &data, erasures.as_deref()).await?,
        BackupCommand::Erasures { file } => save_erasures(&Client::new(args.target)?, &file).await?,
    };
    Ok(writeln!(std::io::stdout().lock(), "{said}")?)
}

/// A download beside the file that it is to become. Dropping it removes what a failure has left.
struct Part(PathBuf);

impl Part {
    fn of(file: &Path) -> Self {
        Part(file.with_added_extension("part"))
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // After a success it has another name.
        let _ = fs::remove_file(&self.0);
    }
}

/// It gets its name once it is known to be whole. One that leaders changed under is taken again.
async fn create(client: &Client, file: &Path) -> anyhow::Result<Contents> {
    ensure!(!file.exists(), "{} is there already", file.display());
    ensure!(file.file_name().is_some(), "{} names no file", file.display());
    let part = Part::of(file);
    let mut tries = 1;
    let contents = loop {
        download(client, "/cluster/backup", &part.0).await?;
        match verified(&part.0) {
            Err(ArchiveError::Torn(why)) if tries < BACKUP_TRIES => {
                tracing::warn!(why, "the backup is inconsistent; retrying");
                tries += 1;
                sleep(BACKUP_PAUSE).await;
            }
            checked => break checked?,
        }
    };
    fs::rename(&part.0, file)?;
    Ok(contents)
}

async fn download(client: &Client, path: &str, file: &Path) -> anyhow::Result<()> {
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file);
    let mut to = opened.with_context(|| format!("cannot write {}", file.display()))?;
    client.download(path, &mut to).await?;
    Ok(to.sync_all()?)
}

/// Adds the cluster's erasures to a file. A restored cluster does not know all that older backups need.
async fn save_erasures(client: &Client, file: &Path) -> anyhow::Result<String> {
    let (earlier, part) = (file.exists().then(|| read_erasures(file)).transpose()?, Part::of(file));
    download(client, "/cluster/erasures", &part.0).await?;
    let (list, mut document) = read_erasures(&part.0)?;
    if let Some((_, earlier)) = earlier {
        ensure!(earlier.key_id == document.key_id, "{} is the list of another cluster", file.display());
        document.include(earlier);
        fs::write(&part.0, serde_json::to_vec(&document)?)?;
        File::open(&part.0)?.sync_all()?;
    }
    fs::rename(&part.0, file)?;
    Ok(format!("{} erasures up to {}", list.erasures.len(), document.listed_at))
}

/// Returns the list in a file, parsed and as it is written.
fn read_erasures(file: &Path) -> anyhow::Result<(ErasureList, Erasures)> {
    let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let read = serde_json::from_slice::<Erasures>(&bytes).ok().and_then(|read| Some((read.parse()?, read)));
    read.with_context(|| format!("{} is no list that `proffer backup erasures` wrote", file.display()))
}

async fn restore(file: &Path, data: &Path, erasures: Option<&Path>) -> anyhow::Result<String> {
    let backup = File::open(file).with_context(|| format!("cannot read {}", file.display()))?;
    let (list, document) = erasures.map(read_erasures).transpose()?.unzip();
    let (contents, left_out) = compose::restore(backup, data, list)
        .await
        .with_context(|| format!("cannot restore into {}", data.display()))?;
    let erased = match document {
        Some(Erasures { listed_at, .. }) => {
            format!("{left_out} erased profiles were left out. Repeat the erasures after {listed_at}.")
        }
        None => {
            "WARNING: customers who were erased since this backup are back. --erasures FILE leaves them out.".to_owned()
        }
    };
    let data = data.display();
    Ok(format!(
        "{}\n{erased}\nOpt-outs since this backup are lost: import them again.\n\
         WARNING: keys that were revoked or rotated since this backup work again with their old secrets. Revoke or rotate them again.\n\
         WARNING: emergency exclusions since this backup are undone. Repeat them before you let channels in.\n\
         restored to {data}: start a node with --data {data}, and let others join with empty directories",
        summary(&contents)
    ))
}

fn verified(file: &Path) -> Result<Contents, ArchiveError> {
    check(BufReader::new(File::open(file)?))
}

fn summary(contents: &Contents) -> String {
    let Contents { cluster, taken_at, profiles, groups } = contents;
    format!("cluster {cluster:032x}, {}: {} shards, {profiles} profiles", iso(*taken_at), groups.len() - 1)
}
