//! `proffer catalog …`: exports and applies the authored catalog as one file, for version control.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Subcommand;
use hyper::{Method, StatusCode};
use proffer_api::answers::{ImportedCatalog, Opaque, PageOf};
use proffer_engine::catalog::EntityKind;
use serde_json::{Map, Value, json};

use crate::cli::import::segment;
use crate::client::{Client, Problem, Target, typed};

/// Arguments of `proffer catalog`.
#[derive(Debug, clap::Args)]
pub struct CatalogArgs {
    #[command(subcommand)]
    command: CatalogCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum CatalogCommand {
    /// Print the whole catalog.
    Export,
    /// Show what `apply` would change, without writing anything.
    Diff {
        /// File with the output of `export`, or a part of it.
        file: PathBuf,
        /// Also list the entities that are missing from the file.
        #[arg(long)]
        prune: bool,
    },
    /// Check a whole file, apply it, and wait until it is in force on every node.
    Apply {
        /// File with the output of `export`, or a part of it.
        file: PathBuf,
        /// Publish the flows that the file changes.
        #[arg(long)]
        publish: bool,
        /// Delete the entities that are missing from the file. Nothing is written if customers have a history with one of them.
        #[arg(long)]
        prune: bool,
    },
}

/// Entities by kind, as a file has them.
type Catalog = BTreeMap<String, Vec<Map<String, Value>>>;

/// Runs the command.
///
/// # Errors
/// When the file is no catalog, or the node refuses it.
pub async fn run(args: CatalogArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target)?;
    match args.command {
        CatalogCommand::Export => {
            let authored = authored(&client).await?;
            Ok(writeln!(std::io::stdout().lock(), "{}", serde_json::to_string_pretty(&authored)?)?)
        }
        CatalogCommand::Diff { file, prune } => {
            warn(&diff(&client, &file, &read(&file)?, (prune, false)).await?.tried);
            Ok(())
        }
        CatalogCommand::Apply { file, publish, prune } => {
            let mut catalog = read(&file)?;
            let Diff { changes, gone, .. } = diff(&client, &file, &catalog, (prune, publish)).await?;
            // Rules must be deleted before the offers that they name, so those offers are paused first.
            for (kind, line) in gone.iter().filter_map(|missing| missing.pause.clone()) {
                catalog.entry(kind.as_str().to_owned()).or_default().push(line);
            }
            let written = client
                .post(&format!("/import?replace=true&wait=all&publish={publish}"), &serde_json::to_value(&catalog)?)
                .await
                .map_err(|error| with_line_faults(&file, error))?;
            warn(&typed(&written)?);
            for Change { id, .. } in changes.iter().filter(|change| !publish && change.kind == EntityKind::Flow) {
                eprintln!(
                    "warning: the flow {id} is written and NOT LIVE: POST /api/v1/decision-flows/{id}/publish puts it in force"
                );
            }
            for Missing { path, name, .. } in &gone {
                let path = format!("/api/v1{path}?wait=all");
                let removed = client.call(Method::DELETE, &path, &Value::Null).await;
                removed.with_context(|| format!("{name} is still there"))?;
            }
            Ok(())
        }
    }
}

fn read(file: &Path) -> anyhow::Result<Catalog> {
    let text = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let catalog: Catalog = serde_json::from_slice(&text)
        .with_context(|| format!("{} is no object of lists by kind, as `export` prints it", file.display()))?;
    match catalog.keys().find(|kind| EntityKind::parse(kind).is_none()) {
        Some(kind) => {
            bail!("{}: {kind:?} is nothing that is authored; `proffer import` takes profiles and rows", file.display())
        }
        None => Ok(catalog),
    }
}

/// Fetches the current authored catalog, without the fields that the system adds.
async fn authored(client: &Client) -> anyhow::Result<Catalog> {
    let mut all = Catalog::new();
    let mut keep = |kind: EntityKind, entity: &Value| {
        let members = entity.as_object().into_iter().flatten();
        let authored = kind.authored_members();
        // A flow is active because it was published: nobody writes that.
        let is_kept = |(name, value): &(&String, &Value)| {
            let is_published = kind == EntityKind::Flow && *name == "status" && *value == "active";
            (*name == "id" || authored.contains(&name.as_str())) && !is_published
        };
        let kept = members.filter(is_kept).map(|(name, value)| (name.clone(), value.clone()));
        all.entry(kind.as_str().to_owned()).or_default().push(kept.collect());
    };
    for kind in EntityKind::ALL.iter().filter(|kind| **kind != EntityKind::SubCategory) {
        let mut cursor = Some(String::new());
        while let Some(after) = cursor {
            let page: PageOf<Opaque> = typed(&client.get(&format!("/{}?limit=1000{after}", kind.as_str())).await?)?;
            for Opaque(entity) in &page.items {
                keep(*kind, entity);
                let below = entity["subCategories"].as_array().into_iter().flatten();
                below.for_each(|below| keep(EntityKind::SubCategory, below));
            }
            cursor = page.next_cursor.map(|next| format!("&cursor={}", segment(&next)));
        }
    }
    Ok(all)
}

/// The change that one line of the file makes.
struct Change {
    kind: EntityKind,
    id: String,
    before: Value,
    after: Value,
}

/// The changes that applying a file would make.
struct Diff {
    changes: Vec<Change>,
    gone: Vec<Missing>,
    /// The answer of the dry run.
    tried: ImportedCatalog,
}

/// Imports the file as a dry run, and prints the differences.
async fn diff(client: &Client, file: &Path, catalog: &Catalog, (prune, publish): (bool, bool)) -> anyhow::Result<Diff> {
    let path = format!("/import?replace=true&dryRun=true&publish={publish}");
    let tried = client.post(&path, &serde_json::to_value(catalog)?).await;
    let mut tried: ImportedCatalog = typed(&tried.map_err(|error| with_line_faults(file, error))?)?;
    let mut changes = Vec::new();
    for imported in &mut tried.kinds {
        let kind = EntityKind::parse(&imported.kind).context("the node names an unknown kind")?;
        changes.extend(imported.changes.drain(..).map(|change| Change {
            kind,
            id: change.id,
            before: change.before,
            after: change.after,
        }));
    }
    let here = authored(client).await?;
    let gone = if prune { missing(&here, catalog) } else { Vec::new() };
    check_deletions(client, &gone).await?;
    say(&here, &changes, &gone)?;
    Ok(Diff { changes, gone, tried })
}

/// Fails if an entity can be deleted only by force. Failing later would leave an offer live without its rules.
async fn check_deletions(client: &Client, gone: &[Missing]) -> anyhow::Result<()> {
    let mut refused = String::new();
    for Missing { path, name, .. } in gone.iter().filter(|missing| missing.may_have_history) {
        let Err(error) = client.call(Method::DELETE, &format!("/api/v1{path}?dryRun=true"), &Value::Null).await else {
            continue;
        };
        // Other conflicts are references, which the file or an earlier deletion may remove.
        let conflict = error.downcast_ref::<Problem>().filter(|problem| problem.status == StatusCode::CONFLICT);
        let Some(conflict) = conflict else { return Err(error.context(format!("{name} cannot be deleted"))) };
        for fault in conflict.faults().iter().filter_map(|fault| fault.strip_prefix("/force: ")) {
            refused.push_str(&format!("\n{name}: {fault}"));
        }
    }
    if !refused.is_empty() {
        bail!(
            "nothing was written, because --prune cannot delete these. Keep them in the file, or delete them yourself:{refused}"
        );
    }
    Ok(())
}

/// Prints the warnings of an import.
fn warn(answer: &ImportedCatalog) {
    for warning in answer.kinds.iter().flat_map(|imported| &imported.warnings) {
        eprintln!("warning: {warning}");
    }
}

/// Adds the faults of a refused file to the error, each with its kind and line.
fn with_line_faults(file: &Path, error: anyhow::Error) -> anyhow::Error {
    let Some(problem) = error.downcast_ref::<Problem>() else { return error };
    let faults = problem.line_faults();
    if faults.is_empty() {
        return error.context(format!("{} is refused", file.display()));
    }
    let faults = faults.iter().map(|fault| {
        let kind = fault.kind.as_deref().unwrap_or_default();
        format!("\n{}: {kind}/{}: {}", file.display(), fault.line, fault.fault)
    });
    anyhow::anyhow!("nothing was written:{}", faults.collect::<String>())
}

/// An entity that is in the node's catalog but not in the file.
struct Missing {
    path: String,
    name: String,
    /// An import line that pauses the entity, if it is live and rules may apply to it.
    pause: Option<(EntityKind, Map<String, Value>)>,
    /// True for the kinds that customers can see or opt out of.
    may_have_history: bool,
}

/// Returns the authored entities that are not in the file. Each comes before the entities it refers to.
fn missing(here: &Catalog, catalog: &Catalog) -> Vec<Missing> {
    let offers = here.get(EntityKind::Offer.as_str()).into_iter().flatten();
    let competing: BTreeSet<_> =
        offers.filter(|offer| offer["kind"] == "general").map(|offer| offer["id"].as_str()).collect();
    let mut missing = Vec::new();
    for kind in EntityKind::REFERRED_FIRST.into_iter().rev() {
        let (word, name) = (kind.as_str(), if kind == EntityKind::Flow { "key" } else { "name" });
        let of_file = catalog.get(word).into_iter().flatten();
        let words = |entity: &'_ Map<String, Value>| -> Vec<String> {
            ["id", name].iter().filter_map(|member| entity.get(*member)?.as_str().map(str::to_owned)).collect()
        };
        let named: BTreeSet<String> = of_file.flat_map(words).collect();
        for entity in here.get(word).into_iter().flatten() {
            if words(entity).iter().any(|word| named.contains(word)) {
                continue;
            }
            let text = |member: &str| entity.get(member).and_then(Value::as_str).unwrap_or_default();
            let id = segment(text("id"));
            let above = if kind == EntityKind::SubCategory {
                format!("/categories/{}", segment(text("categoryId")))
            } else {
                String::new()
            };
            let path = format!("{above}/{word}/{id}");
            let offer = text(if kind == EntityKind::Creative { "offerId" } else { "id" });
            let is_shown = matches!(kind, EntityKind::Offer | EntityKind::Creative) && competing.contains(&Some(offer));
            let line = [("id", text("id")), ("status", "paused")].map(|(name, value)| (name.to_owned(), json!(value)));
            let pause = (is_shown && text("status") == "active").then(|| (kind, Map::from_iter(line)));
            let may_have_history = [EntityKind::Offer, EntityKind::Category, EntityKind::Channel].contains(&kind);
            missing.push(Missing { path, name: format!("{word} {:?}", text(name)), pause, may_have_history });
        }
    }
    missing
}

/// Returns `value` with a name in place of each id in members such as `scopeId` and `offerIds`.
fn with_names(member: &str, value: &Value, names: &BTreeMap<&str, Option<&Value>>) -> Value {
    match value {
        Value::String(id) if member.ends_with("Id") || member.ends_with("Ids") => {
            names.get(id.as_str()).copied().flatten().unwrap_or(value).clone()
        }
        Value::Array(items) => items.iter().map(|item| with_names(member, item, names)).collect(),
        Value::Object(members) => {
            members.iter().map(|(name, of)| (name.clone(), with_names(name, of, names))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
    }
}

fn say(here: &Catalog, changes: &[Change], gone: &[Missing]) -> anyhow::Result<()> {
    let stored = here.values().flatten().filter_map(|entity| Some((entity.get("id")?.as_str()?, entity.get("name")?)));
    let created = changes.iter().filter(|change| change.before.is_null());
    let created = created.filter_map(|change| Some((change.id.as_str(), change.after.get("name")?)));
    let mut names = BTreeMap::new();
    for (id, name) in stored.chain(created) {
        // Entities of two kinds may share an id. Such an id is printed as it is.
        names.entry(id).and_modify(|known| *known = None).or_insert(Some(name));
    }
    let mut out = std::io::stdout().lock();
    for Change { kind, id, before, after } in changes {
        let kind = kind.as_str();
        let (Some(before), Some(after)) = (before.as_object(), after.as_object()) else {
            writeln!(out, "+ {kind} {}", after.get("name").unwrap_or(&Value::Null))?;
            continue;
        };
        let entity = here.get(kind).into_iter().flatten().find(|entity| entity.get("id").is_some_and(|own| own == id));
        writeln!(out, "~ {kind} {}", entity.and_then(|entity| entity.get("name")).unwrap_or(&json!(id)))?;
        let members: BTreeSet<_> = before.keys().chain(after.keys()).collect();
        // An offer's `category` repeats its `categoryId`.
        for name in members.into_iter().filter(|name| !["revision", "updatedAt", "category"].contains(&name.as_str())) {
            let [before, after] =
                [before, after].map(|of| with_names(name, of.get(name).unwrap_or(&Value::Null), &names));
            writeln!(out, "    {name}: {before} -> {after}")?;
        }
    }
    for Missing { name, .. } in gone {
        writeln!(out, "- {name}")?;
    }
    if changes.is_empty() && gone.is_empty() {
        writeln!(out, "nothing differs")?;
    }
    Ok(())
}
