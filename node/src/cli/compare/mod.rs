//! `proffer compare FILE`: replays another system's requests as dry runs, and groups the differences by Proffer's reason.
//!
//! The command calls only `/offers`, `/simulate` and `/why-not`. It holds a few lines at a time, whatever the size of the file.

mod line;
mod report;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use futures_util::{StreamExt, stream};
use indicatif::{ProgressBar, ProgressStyle};
use proffer_api::limits::BODY_BYTES_MAX;

use self::line::{Comparer, Verdict};
use self::report::Report;
use crate::client::{Client, Target};

/// Arguments of `proffer compare`.
#[derive(Debug, clap::Args)]
pub struct CompareArgs {
    /// NDJSON file, or `-` for standard input. Each line is `{"request": …, "offers": […]}`: the body of a `recommend`
    /// call, and the old system's offers in their order, by id or name.
    file: PathBuf,
    /// Number of examples for each reason.
    #[arg(long, default_value_t = 1, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(..=100))]
    examples: u8,
    /// Number of lines that are compared at the same time.
    #[arg(long, default_value_t = 4, value_name = "NUMBER", value_parser = clap::value_parser!(u8).range(1..=64))]
    concurrency: u8,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs `proffer compare`. Differences are no error.
///
/// # Errors
/// When the file cannot be read or has invalid lines, or the node refuses the key or stops answering. The report of the
/// other lines is printed first.
pub async fn run(args: CompareArgs) -> anyhow::Result<()> {
    let name = args.file.display().to_string();
    let mut reader: Box<dyn BufRead> = if name == "-" {
        Box::new(io::stdin().lock())
    } else {
        Box::new(BufReader::new(File::open(&args.file).with_context(|| format!("cannot read {name}"))?))
    };
    let is_gzip = reader.fill_buf().with_context(|| format!("cannot read {name}"))?.starts_with(&[0x1f, 0x8b]);
    if is_gzip {
        reader = Box::new(BufReader::new(flate2::bufread::MultiGzDecoder::new(reader)));
    }

    let comparer = Arc::new(Comparer::new(Client::new(args.target)?).await?);
    let lines = std::iter::from_fn(|| read_line(&mut reader).transpose()).zip(1_u64..);
    let lines = lines.filter(|(text, _)| !text.as_ref().is_ok_and(|text| text.trim_ascii().is_empty()));

    // Each line has a task, so that calls go on while this thread waits for input.
    let tasks = lines.map(|(text, number)| {
        let comparer = Arc::clone(&comparer);
        tokio::spawn(async move {
            let compared = async { comparer.compare(&text.context("cannot read the file")?).await };
            (number, compared.await)
        })
    });
    let mut results = stream::iter(tasks).buffered(usize::from(args.concurrency));

    let bar = ProgressBar::no_length().with_style(ProgressStyle::with_template("{human_pos} lines compared")?);
    let mut report = Report::new(usize::from(args.examples));
    let mut stopped = Ok(());
    while let Some(result) = results.next().await {
        match result? {
            (number, Ok(Verdict::Compared(compared))) => report.add(number, &compared),
            (number, Ok(Verdict::Invalid(fault))) => {
                bar.suspend(|| eprintln!("{name}:{number}: {fault}"));
                report.add_invalid(number, fault);
            }
            (number, Err(error)) => {
                report.stopped_at_line = Some(number);
                stopped = Err(error.context(format!("{name}:{number}: stopped; the report has only earlier lines")));
                break;
            }
        }
        bar.inc(1);
    }
    bar.finish_and_clear();

    let shown = if args.json { serde_json::to_string_pretty(&report)? } else { report.to_string() };
    writeln!(io::stdout().lock(), "{}", shown.trim_end())?;

    stopped?;
    ensure!(
        report.invalid == 0,
        "{name}: invalid lines, which were not compared: {}; correct the errors above",
        report.invalid
    );
    ensure!(
        report.compared > 0,
        "{name} is empty; add one JSON object per line, with a recommend call's body in `request` and the old \
         system's offer ids in `offers`"
    );
    Ok(())
}

/// Reads one line. Of a line that is too long for a request, only enough is kept to show that.
fn read_line(reader: &mut impl BufRead) -> io::Result<Option<Vec<u8>>> {
    let mut text = Vec::new();
    reader.by_ref().take(BODY_BYTES_MAX as u64 + 1).read_until(b'\n', &mut text)?;
    if text.len() > BODY_BYTES_MAX && !text.ends_with(b"\n") {
        reader.skip_until(b'\n')?;
    }
    Ok(Some(text).filter(|text| !text.is_empty()))
}
