//! `proffer export …`: the decision log, training data, and profiles and opt-outs as files that `proffer import` reads.

pub(super) mod log;
mod profiles;

use std::fs::{self, File};
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Subcommand;
use proffer_api::answers::Opaque;
use proffer_api::wire::opt_outs::ExportedLine;
use proffer_cluster::client::opt_outs::ExportedOptOut;

use crate::cli::backup::{PartialFile, create_private};
use crate::cli::import::call::for_each;
use crate::cli::models::training;
use crate::client::{Client, Target};

/// Arguments of `proffer export`.
#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    #[command(subcommand)]
    command: ExportCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum ExportCommand {
    /// Export the decision log to standard output, a directory, S3 or a webhook.
    ///
    /// A later run continues where this one ends. For standard output or a webhook, resuming needs --cursor-file.
    Log(log::LogArgs),
    /// Export training data for a model as CSV.
    ///
    /// Writes one row for each shown proposition: its features as served, its probability and its label.
    Training(training::TrainingArgs),
    /// Export all customer profiles to a folder.
    ///
    /// Writes the attributes, segments, rows and opt-outs of the key's tenant. `proffer import DIR/*` reads them.
    Profiles {
        /// Folder to create. It appears only once the export is complete.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Also write impressions and outcomes, so that caps hold in another cluster. This tenant refuses to import them.
        #[arg(long)]
        history: bool,
    },
    /// Export all opt-outs as NDJSON.
    ///
    /// Covers the customers and visitors of the key's tenant. `import` and `backup restore --opt-outs` read the file.
    OptOuts {
        /// File to write, such as opt-outs.ndjson. It is replaced only once the export is complete. Default: standard output.
        file: Option<PathBuf>,
    },
}

/// Runs `proffer export`.
///
/// # Errors
/// When the node refuses or a shard does not answer, or the file cannot be written.
pub async fn run(ExportArgs { command, target }: ExportArgs) -> anyhow::Result<()> {
    let client = Client::new(target)?;
    let file = match command {
        ExportCommand::Log(args) => return log::run(args, &client).await,
        ExportCommand::Training(args) => return training::run(args, &client).await,
        ExportCommand::Profiles { directory, history } => return profiles::run(&client, &directory, history).await,
        ExportCommand::OptOuts { file } => file,
    };
    let Some(file) = file else { return write_opt_outs(&client, std::io::stdout()).await.map(drop) };

    let part = PartialFile::of(&file);
    let written = create_private(&part.0)?;
    let count = write_opt_outs(&client, &written).await?;
    written.sync_all()?;
    fs::rename(&part.0, &file)?;

    Ok(writeln!(std::io::stdout(), "{}: opt-outs written: {count}", file.display())?)
}

/// Writes all opt-outs as NDJSON, and returns the number of lines.
async fn write_opt_outs(client: &Client, to: impl Write) -> anyhow::Result<u64> {
    let mut to = BufWriter::new(to);
    let mut count = 0;
    for_each(client, "/opt-outs", |Opaque(line)| {
        count += 1;
        writeln!(to, "{line}")
    })
    .await?;
    to.flush()?;
    Ok(count)
}

/// Reads a file that `export opt-outs` wrote.
pub(super) fn read_opt_outs(file: &Path) -> anyhow::Result<Vec<ExportedOptOut>> {
    let unreadable = || format!("cannot read {}", file.display());
    let lines = BufReader::new(File::open(file).with_context(unreadable)?).split(b'\n').zip(1_u64..);
    let read = lines.map(|(line, number)| {
        let parsed = serde_json::from_slice(&line.with_context(unreadable)?).ok().and_then(ExportedLine::parse);
        parsed.with_context(|| {
            format!(
                "{}:{number}: this line is not an exported opt-out; \
                 use an unedited file from `proffer export opt-outs`",
                file.display()
            )
        })
    });
    read.collect()
}
