//! `proffer recover-meta`: rebuilds a cluster from the disk of its last remaining node.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::Context;

use crate::compose;

/// Arguments of `proffer recover-meta`.
#[derive(Debug, clap::Args)]
pub struct RecoverMetaArgs {
    /// Data directory of the surviving node. The node must be stopped.
    #[arg(long)]
    data: PathBuf,
    /// Accept that data held only by other nodes is lost, and that none of their disks will ever be used again. Without this flag, the command only
    /// reports these consequences.
    #[arg(long)]
    accept_loss: bool,
}

/// Runs `proffer recover-meta`.
///
/// # Errors
/// When the recovery is refused, or the disk cannot be read.
pub async fn run(args: RecoverMetaArgs) -> anyhow::Result<()> {
    let summary = compose::begin_alone(args.data, args.accept_loss).await?;
    writeln!(std::io::stdout().lock(), "{summary}")
        .context("cannot write to standard output (check the pipe or file that receives it)")
}
