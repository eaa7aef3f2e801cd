//! `proffer codes …`: imports, exports, looks up and revokes personal promotion codes.

use std::fs;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::Subcommand;
use hyper::Method;
use proffer_api::answers::ChangeSetLink;
use proffer_api::answers::codes::{FoundCode, ImportedCodes, ListedCode, RevokedCodes};
use serde_json::{Value, json};

use crate::cli::backup::{PartialFile, create_private};
use crate::cli::import::call::for_each;
use crate::cli::import::segment;
use crate::client::{Client, Problem, Target, typed};

/// Arguments of `proffer codes`.
#[derive(Debug, clap::Args)]
pub struct CodesArgs {
    #[command(subcommand)]
    command: CodesCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum CodesCommand {
    /// Import codes into a pool, with their owners and states.
    ///
    /// Imports all codes of the file, or none.
    Import {
        /// Name or id of the code pool.
        pool: String,
        /// File with one code on each line, or CSV with the columns code, customerId and state.
        file: PathBuf,
    },
    /// Export a pool's codes as CSV, with their owners and states.
    ///
    /// `proffer codes import` reads the file. Pause the offer first if you move the codes to another cluster.
    Export {
        /// Name or id of the code pool.
        pool: String,
        /// File to write. It is replaced only once the export is complete. Default: standard output.
        file: Option<PathBuf>,
    },
    /// Show the pool, the state and the owner of a code.
    Lookup {
        /// Personal code to look up.
        code: String,
    },
    /// Revoke codes, so that they are never given out or redeemed again.
    ///
    /// You cannot undo this.
    Revoke {
        /// Name or id of the code pool.
        pool: String,
        /// Codes to revoke.
        #[arg(value_name = "CODE", required_unless_present = "file")]
        codes: Vec<String>,
        /// File with the codes to revoke, one on each line.
        #[arg(long, value_name = "FILE", conflicts_with = "codes")]
        file: Option<PathBuf>,
    },
}

/// Runs `proffer codes`.
///
/// # Errors
/// When the node refuses or cannot be reached, or a file cannot be read or written.
pub async fn run(CodesArgs { command, target }: CodesArgs) -> anyhow::Result<()> {
    let client = Client::new(target)?;
    let output = match command {
        CodesCommand::Import { pool, file } => {
            let ImportedCodes { added, total, change_set } = typed(&send(&client, &pool, "", read(&file)?).await?)?;
            change_set.map_or_else(|| format!("codes added: {added}; imported codes in the pool: {total}"), drafted)
        }
        CodesCommand::Export { pool, file: None } => return export(&client, &pool, std::io::stdout()).await.map(drop),
        CodesCommand::Export { pool, file: Some(file) } => {
            let part = PartialFile::of(&file);
            let written = create_private(&part.0)?;
            let count = export(&client, &pool, &written).await?;

            written.sync_all()?;
            fs::rename(&part.0, &file)?;
            format!("{}: codes written: {count}", file.display())
        }
        CodesCommand::Lookup { code } => {
            let FoundCode { listed, pool_name, .. } =
                typed(&client.post("/codes/lookup", &json!({"code": code})).await?)?;
            let owner = listed.customer_id.map_or_else(|| "no customer".to_owned(), |id| format!("customer {id:?}"));
            format!("{}: {}, {owner}, pool {pool_name:?}", listed.code, listed.state)
        }
        CodesCommand::Revoke { pool, codes, file } => {
            let body = file.map_or_else(|| Ok(codes.join("\n").into_bytes()), |file| read(&file))?;
            let RevokedCodes { revoked, change_set } = typed(&send(&client, &pool, "/revoke", body).await?)?;
            change_set.map_or_else(|| format!("codes revoked: {revoked}"), drafted)
        }
    };
    Ok(writeln!(std::io::stdout(), "{output}")?)
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}

fn path_of(pool: &str) -> String {
    format!("/code-pools/{}/codes", segment(pool))
}

async fn send(client: &Client, pool: &str, action: &str, body: Vec<u8>) -> anyhow::Result<Value> {
    let sent = client.send(Method::POST, &format!("/api/v1{}{action}", path_of(pool)), "text/plain", body, &[]).await;
    sent.map_err(with_all_faults)
}

/// Lists each invalid line of a refused file, so that one pass can correct them all.
fn with_all_faults(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref::<Problem>().map(Problem::faults) {
        Some(faults) if faults.len() > 1 => anyhow!("nothing was changed:\n{}", faults.join("\n")),
        _ => error,
    }
}

fn drafted(ChangeSetLink { id, .. }: ChangeSetLink) -> String {
    format!("nothing has changed yet, because this tenant requires approval; approve and publish the change set {id}")
}

/// Writes a pool's codes as CSV, and returns their number.
async fn export(client: &Client, pool: &str, to: impl Write) -> anyhow::Result<u64> {
    let mut to = BufWriter::new(to);
    writeln!(to, "code,customerId,state")?;

    let mut count = 0;
    for_each(client, &path_of(pool), |ListedCode { code, customer_id, state }| {
        count += 1;
        writeln!(to, "{code},{},{state}", cell_of(customer_id.unwrap_or_default()))
    })
    .await?;

    to.flush()?;
    Ok(count)
}

/// Returns an id as a cell of CSV. It also quotes spaces, which an import would otherwise trim.
fn cell_of(id: String) -> String {
    let needs_quotes = id.contains(|letter: char| letter.is_whitespace() || ",\"".contains(letter));
    if needs_quotes { format!("\"{}\"", id.replace('"', "\"\"")) } else { id }
}
