//! `proffer catalog …`: exports and applies the authored catalog as one file, for version control.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Subcommand;
use hyper::{Method, StatusCode};
use proffer_api::answers::{BadLine, Change, ImportedCatalog, Opaque, PUBLISHED_CONFIG, PageOf, SETTINGS};
use proffer_engine::catalog::{EntityKind, NUMERIC_ID};
use proffer_engine::model::Status;
use proffer_engine::model::category::SubCategory;
use proffer_engine::model::creative::Creative;
use proffer_engine::model::offer::{Offer, OfferKind};
use serde_json::{Map, Value, json};

use crate::cli::import::segment;
use crate::client::{Client, Problem, Target, describe, record, typed};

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
    /// Print the whole catalog, with the settings.
    Export,
    /// Show what `apply` would change, without writing anything.
    Diff {
        /// File with the output of `export`, or a part of it.
        file: PathBuf,
        /// Also list the flows that `apply --publish` would publish.
        #[arg(long)]
        publish: bool,
        /// Also list the entities that are missing from the file.
        #[arg(long)]
        prune: bool,
    },
    /// Check a whole file, apply it, and wait until it is in force on every node.
    Apply {
        /// File with the output of `export`, or a part of it.
        file: PathBuf,
        /// Publish each flow's `publishedConfig`, or else its `draftConfig`, unless that config is published already.
        #[arg(long)]
        publish: bool,
        /// Delete the entities that are missing from the file. Nothing is written if customers have a history with one of them.
        #[arg(long)]
        prune: bool,
    },
}

/// A list of JSON entities for each entity kind.
type Catalog = BTreeMap<String, Vec<Map<String, Value>>>;

/// The content of a catalog file.
#[derive(Default, serde::Serialize)]
struct CatalogFile {
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<Map<String, Value>>,
    #[serde(flatten)]
    entities: Catalog,
}

/// Runs `proffer catalog`.
///
/// # Errors
/// When the file is not a catalog, or the node refuses its content.
pub async fn run(args: CatalogArgs) -> anyhow::Result<()> {
    let client = Client::new(args.target)?;
    match args.command {
        CatalogCommand::Export => {
            let mut entities = authored(&client).await?;
            for flow in entities.get_mut(EntityKind::Flow.as_str()).into_iter().flatten() {
                add_published_config(&client, flow).await?;
            }

            let mut settings: Map<String, Value> = typed(&client.get("/settings").await?)?;
            settings.retain(|name, _| !["revision", "updatedAt"].contains(&name.as_str()));
            let catalog = CatalogFile { settings: Some(settings), entities };
            Ok(writeln!(std::io::stdout().lock(), "{}", serde_json::to_string_pretty(&catalog)?)?)
        }
        CatalogCommand::Diff { file, publish, prune } => {
            warn(&diff(&client, &file, &read(&file)?, (prune, publish)).await?.dry_run);
            Ok(())
        }
        CatalogCommand::Apply { file, publish, prune } => {
            let mut catalog = read(&file)?;
            let diff = diff(&client, &file, &catalog, (prune, publish)).await?;

            // Rules must be deleted before the offers that they name, so those offers are paused first.
            for (kind, line) in diff.deletions.iter().filter_map(|missing| missing.pause.clone()) {
                catalog.entities.entry(kind.as_str().to_owned()).or_default().push(line);
            }
            // Once approval is required, nothing can be deleted directly.
            let settings = catalog.settings.as_mut().filter(|_| !diff.deletions.is_empty());
            let approval = settings.and_then(|settings| settings.remove_entry("requireApproval"));

            warn(&import(&client, &file, &catalog, &format!("wait=all&publish={publish}")).await?);
            for (_, Change { id, .. }) in
                diff.changes().filter(|(kind, _)| !publish && *kind == EntityKind::Flow.as_str())
            {
                eprintln!("warning: the flow {id} is saved as a draft and is NOT LIVE; add --publish to publish it");
            }

            for Missing { path, name, .. } in &diff.deletions {
                let path = format!("/api/v1{path}?wait=all");
                let removed = client.call(Method::DELETE, &path, &Value::Null).await;
                removed.with_context(|| format!("the file was applied, but --prune could not delete {name}"))?;
            }

            if let Some(approval) = approval {
                let last = CatalogFile { settings: Some(Map::from_iter([approval])), ..CatalogFile::default() };
                warn(&import(&client, &file, &last, "wait=all").await?);
            }
            Ok(())
        }
    }
}

fn read(file: &Path) -> anyhow::Result<CatalogFile> {
    let text = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let malformed = || {
        format!(
            "{} is not a catalog file; it must be a JSON object with a list for each kind, as `proffer catalog \
             export` prints it",
            file.display()
        )
    };
    let mut members: Map<String, Value> = serde_json::from_slice(&text).with_context(malformed)?;
    let settings = members.remove(SETTINGS).map(serde_json::from_value).transpose();
    let settings = settings.with_context(|| format!("{}: the settings must be an object", file.display()))?;
    let entities: Catalog = serde_json::from_value(Value::Object(members)).with_context(malformed)?;
    match entities.keys().find(|kind| EntityKind::parse(kind).is_none()) {
        Some(kind) => {
            bail!(
                "{}: {kind:?} is not a kind of catalog object; use the names that `proffer catalog export` prints, \
                 such as offers, or use `proffer import` for profiles and rows",
                file.display()
            )
        }
        None => Ok(CatalogFile { settings, entities }),
    }
}

/// Fetches the current authored catalog, without the fields that the system adds, except for the ids.
async fn authored(client: &Client) -> anyhow::Result<Catalog> {
    let mut all = Catalog::new();
    let mut keep = |kind: EntityKind, entity: &Value| {
        let members = entity.as_object().into_iter().flatten();
        let authored = kind.authored_members();
        // A flow is active because it was published: nobody writes that.
        let is_kept = |(name, value): &(&String, &Value)| {
            let is_published = kind == EntityKind::Flow && *name == "status" && *value == "active";
            (*name == "id" || *name == NUMERIC_ID || authored.contains(&name.as_str())) && !is_published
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

/// Adds a flow's published config if the draft differs from it, so that a copy of the catalog serves what this one serves.
async fn add_published_config(client: &Client, flow: &mut Map<String, Value>) -> anyhow::Result<()> {
    let path = format!("/decision-flows/{}/versions", segment(text(flow, "id")));
    let versions: PageOf<Opaque> = typed(&client.get(&path).await?)?;
    let key = text(flow, "key").to_owned();
    if let Some(Opaque(version)) = versions.items.last() {
        let published = &version["draftConfig"];
        if flow.get("draftConfig") != Some(published) {
            flow.insert(PUBLISHED_CONFIG.to_owned(), published.clone());
        }
    } else if text(flow, "status") == Status::Paused.as_str() {
        // `apply --publish` would publish the draft of a paused flow.
        flow.insert("status".to_owned(), json!(Status::Draft.as_str()));
        eprintln!(
            "warning: the paused flow {key:?} was never published, so it is exported as a draft; no action is needed"
        );
    }
    Ok(())
}

/// The changes that applying a file would make.
struct Diff {
    /// The node's answer to a dry run of the import.
    dry_run: ImportedCatalog,
    deletions: Vec<Missing>,
}

impl Diff {
    /// Returns the changes that the file's lines make, each with the kind of its entity.
    fn changes(&self) -> impl Iterator<Item = (&str, &Change)> {
        self.dry_run.kinds.iter().flat_map(|imported| imported.changes.iter().map(|change| (&*imported.kind, change)))
    }
}

/// Imports the file as a dry run, and prints the differences.
async fn diff(
    client: &Client,
    file: &Path,
    catalog: &CatalogFile,
    (prune, publish): (bool, bool),
) -> anyhow::Result<Diff> {
    let dry_run = import(client, file, catalog, &format!("dryRun=true&publish={publish}")).await?;
    let current = authored(client).await?;
    let diff = Diff { dry_run, deletions: if prune { missing(&current, &catalog.entities)? } else { Vec::new() } };
    check_deletions(client, &diff.deletions).await?;
    print_diff(&current, &diff)?;
    Ok(diff)
}

/// Sends the catalog that was read from `file` to the node, with these query parameters.
async fn import(client: &Client, file: &Path, catalog: &CatalogFile, query: &str) -> anyhow::Result<ImportedCatalog> {
    let answer = client.post(&format!("/import?replace=true&{query}"), &serde_json::to_value(catalog)?).await;
    typed(&answer.map_err(|error| with_line_faults(file, error))?)
}

/// Fails if an entity can be deleted only by force. Runs before any write, so that no live offer loses its rules.
async fn check_deletions(client: &Client, deletions: &[Missing]) -> anyhow::Result<()> {
    let mut refused = String::new();
    for Missing { path, name, .. } in deletions.iter().filter(|missing| missing.may_have_history) {
        let Err(error) = client.call(Method::DELETE, &format!("/api/v1{path}?dryRun=true"), &Value::Null).await else {
            continue;
        };
        // Other conflicts are references, which the file or an earlier deletion may remove.
        let conflict = error.downcast_ref::<Problem>().filter(|problem| problem.status == StatusCode::CONFLICT);
        let Some(conflict) = conflict else {
            return Err(error.context(format!("nothing was written, because --prune could not check {name}")));
        };
        for fault in conflict.faults().iter().filter_map(|fault| fault.strip_prefix("/force: ")) {
            refused.push_str(&format!("\n{name}: {fault}"));
        }
    }
    if !refused.is_empty() {
        bail!(
            "nothing was written, because --prune cannot delete the following objects; \
             keep them in the file, or delete them yourself:{refused}"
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

/// Adds the details of a refused file to the error, each with its kind and line.
fn with_line_faults(file: &Path, error: anyhow::Error) -> anyhow::Error {
    let Some(problem) = error.downcast_ref::<Problem>() else { return error };
    let mut faults = String::new();
    for BadLine { kind, line, errors } in problem.bad_lines() {
        let place = format!("{}: {}/{line}", file.display(), kind.unwrap_or_default());
        faults.extend(errors.into_iter().map(|fault| format!("\n{place}: {}", describe(fault))));
    }
    if faults.is_empty() {
        return error.context(format!("the request with the content of {} failed", file.display()));
    }
    anyhow::anyhow!("nothing was written:{faults}")
}

/// An entity that is in the node's catalog but not in the file.
struct Missing {
    path: String,
    name: String,
    /// An import line that pauses the entity. Set for active general offers, and for active creatives of any general offer.
    pause: Option<(EntityKind, Map<String, Value>)>,
    /// True for offers, categories and channels, which customers' histories and opt-outs can refer to.
    may_have_history: bool,
}

/// Returns the authored entities that are not in the file. Each comes before the entities it refers to.
fn missing(current: &Catalog, catalog: &Catalog) -> anyhow::Result<Vec<Missing>> {
    let mut competing = BTreeSet::new();
    for offer in current.get(EntityKind::Offer.as_str()).into_iter().flatten() {
        if record::<Offer>(offer.clone())?.kind == OfferKind::General {
            competing.insert(text(offer, "id"));
        }
    }

    let mut missing = Vec::new();
    for kind in EntityKind::REFERRED_FIRST.into_iter().rev() {
        let kind_name = kind.as_str();
        let name = if kind == EntityKind::Flow { "key" } else { "name" };
        let in_file = catalog.get(kind_name).into_iter().flatten();
        let identifiers = |entity: &'_ Map<String, Value>| -> Vec<String> {
            ["id", name].iter().filter_map(|member| entity.get(*member)?.as_str().map(str::to_owned)).collect()
        };
        let named: BTreeSet<String> = in_file.flat_map(identifiers).collect();

        for entity in current.get(kind_name).into_iter().flatten() {
            if identifiers(entity).iter().any(|identifier| named.contains(identifier)) {
                continue;
            }

            let id = text(entity, "id");
            let above = match kind {
                EntityKind::SubCategory => {
                    format!("/categories/{}", segment(&record::<SubCategory>(entity.clone())?.category_id.0))
                }
                _ => String::new(),
            };
            let path = format!("{above}/{kind_name}/{}", segment(id));

            let is_live = match kind {
                EntityKind::Offer => {
                    record::<Offer>(entity.clone())?.status == Status::Active && competing.contains(id)
                }
                EntityKind::Creative => {
                    let Creative { status, offer_id, .. } = record(entity.clone())?;
                    status == Status::Active && competing.contains(&*offer_id.0)
                }
                _ => false,
            };

            let line = [("id", id), ("status", "paused")].map(|(name, value)| (name.to_owned(), json!(value)));
            let pause = is_live.then(|| (kind, Map::from_iter(line)));
            let may_have_history = [EntityKind::Offer, EntityKind::Category, EntityKind::Channel].contains(&kind);
            missing.push(Missing {
                path,
                name: format!("{kind_name} {:?}", text(entity, name)),
                pause,
                may_have_history,
            });
        }
    }
    Ok(missing)
}

/// Returns the text of a field that entities of several kinds have, such as `id`.
fn text<'a>(entity: &'a Map<String, Value>, member: &str) -> &'a str {
    entity.get(member).and_then(Value::as_str).unwrap_or_default()
}

/// Returns `value` with entity names in place of the ids in fields such as `scopeId` and `offerIds`.
fn with_names(member: &str, value: &Value, names: &BTreeMap<&str, Option<&Value>>) -> Value {
    match value {
        Value::String(id) if member.ends_with("Id") || member.ends_with("Ids") => {
            names.get(id.as_str()).copied().flatten().unwrap_or(value).clone()
        }
        Value::Array(items) => items.iter().map(|item| with_names(member, item, names)).collect(),
        Value::Object(members) => {
            members.iter().map(|(name, of)| (name.clone(), with_names(name, of, names))).collect()
        }
        _ => value.clone(),
    }
}

fn print_diff(current: &Catalog, diff: &Diff) -> anyhow::Result<()> {
    let stored =
        current.values().flatten().filter_map(|entity| Some((entity.get("id")?.as_str()?, entity.get("name")?)));
    let created = diff.changes().map(|(_, change)| change).filter(|change| change.before.is_null());
    let created = created.filter_map(|change| Some((change.id.as_str(), change.after.get("name")?)));
    let mut names = BTreeMap::new();
    for (id, name) in stored.chain(created) {
        // Entities of two kinds may share an id. Such an id is printed as it is.
        names.entry(id).and_modify(|known| *known = None).or_insert(Some(name));
    }

    let mut out = std::io::stdout().lock();
    for (kind, Change { id, before, after, .. }) in diff.changes() {
        let (Some(before), Some(after)) = (before.as_object(), after.as_object()) else {
            writeln!(out, "+ {kind} {}", after.get("name").unwrap_or(&Value::Null))?;
            continue;
        };

        let entity = current.get(kind).into_iter().flatten().find(|entity| text(entity, "id") == id);
        if kind == SETTINGS {
            writeln!(out, "~ {kind}")?;
        } else {
            writeln!(out, "~ {kind} {}", entity.and_then(|entity| entity.get("name")).unwrap_or(&json!(id)))?;
        }

        let members: BTreeSet<_> = before.keys().chain(after.keys()).collect();
        // An offer's `category` repeats its `categoryId`.
        for name in members.into_iter().filter(|name| !["revision", "updatedAt", "category"].contains(&name.as_str())) {
            let [before, after] =
                [before, after].map(|of| with_names(name, of.get(name).unwrap_or(&Value::Null), &names));
            writeln!(out, "    {name}: {before} -> {after}")?;
        }
    }

    for Missing { name, .. } in &diff.deletions {
        writeln!(out, "- {name}")?;
    }
    if diff.changes().next().is_none() && diff.deletions.is_empty() {
        writeln!(out, "nothing differs")?;
    }
    Ok(())
}
