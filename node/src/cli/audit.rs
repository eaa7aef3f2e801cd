//! `proffer audit …`: exports the audit trail and verifies exports.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use proffer_api::wire::audit::{AuditPage, SignedHead, verify};
use proffer_api::wire::value;
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;

use crate::client::{Client, Target, record};

/// Arguments of `proffer audit`.
#[derive(Debug, clap::Args)]
pub struct AuditArgs {
    #[command(subcommand)]
    command: AuditCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Print the audit trail, one entry per line, oldest first.
    Export {
        /// Print only the entries after this number, usually the last number of the previous export. Fails if some of
        /// those entries are no longer kept. Default: all kept entries.
        #[arg(long, value_name = "NUMBER")]
        after: Option<u64>,
    },
    /// Print the last entry's number and hash, signed by the cluster.
    Head,
    /// Check that an exported audit trail is unaltered and has no gaps.
    ///
    /// Works offline.
    Verify {
        /// File with the output of `export`.
        #[arg(value_name = "FILE")]
        export: PathBuf,
        /// File with the output of `proffer audit head`: the signed number and hash of the newest entry at that time. The
        /// check fails unless the export contains that entry, which detects a shortened or rewritten export.
        #[arg(long, value_name = "FILE")]
        head: Option<PathBuf>,
        /// The cluster's public key. The check fails if another key signed the --head file. To get the key, run
        /// `proffer audit head` against the cluster and copy `publicKey`.
        #[arg(long, value_name = "HEX", requires = "head")]
        signer: Option<String>,
    },
}

/// Runs `proffer audit`.
///
/// # Errors
/// When the node refuses, or the export fails verification.
pub async fn run(args: AuditArgs) -> anyhow::Result<()> {
    match args.command {
        AuditCommand::Export { after } => export(&Client::new(args.target)?, after).await,
        AuditCommand::Head => {
            let head = Client::new(args.target)?.get("/audit/head").await?;
            Ok(writeln!(std::io::stdout().lock(), "{head}")?)
        }
        AuditCommand::Verify { export, head, signer } => {
            Ok(writeln!(std::io::stdout().lock(), "{}", verify_export(&export, head.as_deref(), signer.as_deref())?)?)
        }
    }
}

async fn export(client: &Client, after: Option<u64>) -> anyhow::Result<()> {
    let mut cursor = Some(after.unwrap_or_default().to_string());
    let mut next = after.map(|after| after + 1);
    while let Some(at) = cursor {
        let page: AuditPage = record(client.get(&format!("/audit?cursor={at}")).await?)?;
        let mut out = std::io::stdout().lock();
        for entry in page.items {
            let number = entry.number;
            if let Some(next) = next.filter(|next| *next != number) {
                let last_dropped = number - 1;
                bail!(
                    "the cluster no longer keeps audit entries {next} to {last_dropped}; \
                     continue in a new file with --after {last_dropped}"
                );
            }
            next = Some(number + 1);
            writeln!(out, "{}", serde_json::to_string(&value::Json(&entry.write()))?)?;
        }
        cursor = page.next_cursor;
    }
    Ok(())
}

fn verify_export(export: &Path, head: Option<&Path>, signer: Option<&str>) -> anyhow::Result<String> {
    let read = |file: &Path| std::fs::read(file).with_context(|| format!("cannot read {}", file.display()));
    let text = read(export)?;
    let lines: Vec<_> = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).collect();
    let range = match verify(lines.iter().copied()) {
        Ok(Some(range)) => range,
        Ok(None) => bail!("{} has no audit entries; use a file from `proffer audit export`", export.display()),
        Err((line, why)) => bail!("{}:{line}: {why}", export.display()),
    };

    let mut summary = format!("entries {} to {} are intact", range.first, range.last);
    if let Some(file) = head {
        let value = value::read(&read(file)?).ok().with_context(|| {
            format!("{} is not valid JSON; --head needs the output of `proffer audit head`", file.display())
        })?;
        let signed = SignedHead::read(&value, &mut Faults::new());
        let signed = signed.with_context(|| {
            format!("{} is not the output of `proffer audit head`, which --head needs", file.display())
        })?;

        ensure!(
            signed.is_genuine(),
            "{}: the signature is invalid, so the file was altered or damaged; \
             use an original output of `proffer audit head`",
            file.display()
        );
        let signed_by = signed.public_key.to_string();
        ensure!(
            signer.is_none_or(|signer| signer.eq_ignore_ascii_case(&signed_by)),
            "{} was signed with the key {signed_by}, not the key in --signer; \
             check that both come from the same cluster",
            file.display()
        );

        ensure!(
            signed.number >= range.first,
            "the export lacks entry {}, which the --head file names, because it starts at entry {}; use the earlier \
             export that has the entry, or a newer --head file",
            signed.number,
            range.first
        );
        ensure!(
            signed.number <= range.last,
            "the export lacks entry {}, which the --head file names, because it ends at entry {}; run `proffer audit \
             export` again. If this export is newer than the --head file, it was shortened: do not trust it",
            signed.number,
            range.last
        );
        let index = usize::try_from(signed.number - range.first)?;
        let reached = verify(lines[..=index].iter().copied()).ok().flatten();
        ensure!(
            reached.is_some_and(|range| range.hash == signed.hash),
            "entry {} differs from the entry that the cluster signed, so the export was altered or comes from \
             another cluster; do not trust this export",
            signed.number
        );

        summary += &format!(", up to {} as signed by {signed_by}", signed.number);
        if signer.is_none() {
            summary += "; add --signer with the publicKey from `proffer audit head` to check that this is your \
                cluster's key";
        }
    }

    if range.first > 1 {
        summary += &format!("; entries before {} are NOT in this file, and were not checked", range.first);
    }
    Ok(summary)
}
