//! Reads the authored catalog in pages, and formats it as a file.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use hyper::StatusCode;
use proffer_api::answers::{CREATION_ORDER, Opaque, PUBLISHED_CONFIG, PageOf};
use proffer_engine::catalog::{EntityKind, NUMERIC_ID};
use proffer_engine::collections::SortDyn;
use proffer_engine::model::Status;
use proffer_engine::model::algorithm::ModelType;
use serde_json::{Map, Value, json};

use crate::cli::import::segment;
use crate::client::{Client, has_status, typed};
use crate::limits::EXPORT_TRIES;

type Entity = Map<String, Value>;

/// The content of a catalog file.
#[derive(serde::Serialize)]
struct CatalogFile {
    settings: Map<String, Value>,
    #[serde(flatten)]
    entities: BTreeMap<&'static str, Vec<Entity>>,
}

/// Returns the file of one state of the catalog. Reads again if the catalog changes between two pages.
pub(super) async fn read(client: &Client) -> anyhow::Result<String> {
    let mut previous = None;
    for _ in 0..EXPORT_TRIES {
        let mut reader = Reader::new(client);
        let file = serde_json::to_string_pretty(&reader.read_file().await?)?;

        // A feed of reference rows raises the catalog's revision too. Two equal passes show that no entity changed.
        let pass = (file, reader.entity_revisions);
        if reader.catalog_revisions.len() == 1 || previous.as_ref() == Some(&pass) {
            reader.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
            return Ok(pass.0);
        }
        previous = Some(pass);
    }
    bail!("the catalog changed during each of {EXPORT_TRIES} attempts to export it; try again when nothing edits it")
}

/// One pass over the catalog.
pub(super) struct Reader<'a> {
    client: &'a Client,
    /// The catalog revisions that the answers have named.
    catalog_revisions: BTreeSet<u64>,
    /// The revision of the settings and of each entity, in the order of reading.
    entity_revisions: Vec<Value>,
    warnings: Vec<String>,
}

impl<'a> Reader<'a> {
    pub fn new(client: &'a Client) -> Self {
        Reader { client, catalog_revisions: BTreeSet::new(), entity_revisions: Vec::new(), warnings: Vec::new() }
    }

    async fn get(&mut self, path: &str) -> anyhow::Result<Value> {
        let (answer, revision) = self.client.get_with_revision(path).await?;
        self.catalog_revisions.insert(revision);
        Ok(answer)
    }

    /// Calls `take` for each entity of the catalog. The entities of a kind come oldest first.
    pub async fn for_each(&mut self, mut take: impl FnMut(EntityKind, &Value)) -> anyhow::Result<()> {
        for kind in EntityKind::ALL.iter().filter(|kind| **kind != EntityKind::SubCategory) {
            let mut cursor = Some(String::new());
            while let Some(after) = cursor {
                let page: PageOf<Opaque> = typed(&self.get(&format!("/{}?limit=1000{after}", kind.as_str())).await?)?;
                for Opaque(entity) in &page.items {
                    take(*kind, entity);
                    let below = entity["subCategories"].as_array().into_iter().flatten();
                    below.for_each(|below| take(EntityKind::SubCategory, below));
                }
                cursor = page.next_cursor.map(|next| format!("&cursor={}", segment(&next)));
            }
        }
        Ok(())
    }

    async fn read_file(&mut self) -> anyhow::Result<CatalogFile> {
        // An answer may be older than the revision that it names, so the first call only fetches that revision.
        self.get("/settings").await?;
        let mut settings: Map<String, Value> = typed(&self.get("/settings").await?)?;
        let mut revisions = Vec::from_iter(settings.get("revision").cloned());
        settings.retain(|name, _| !["revision", "updatedAt"].contains(&name.as_str()));

        let mut entities = BTreeMap::<&'static str, Vec<Entity>>::new();
        self.for_each(|kind, entity| {
            revisions.push(entity["revision"].clone());
            entities.entry(kind.as_str()).or_default().push(authored(kind, entity));
        })
        .await?;
        self.entity_revisions = revisions;

        for flow in entities.get_mut(EntityKind::Flow.as_str()).into_iter().flatten() {
            self.add_published_config(flow).await?;
        }
        for kind in EntityKind::REFERRED_FIRST {
            if let Some(list) = entities.get_mut(kind.as_str()) {
                list.sort_dyn_by(|one, other| sort_key(kind, one).cmp(&sort_key(kind, other)));

                let ordered =
                    list.iter_mut().filter(|entity| !kind.has_numeric_id() && sort_key(kind, entity).is_none());
                for (entity, order) in ordered.zip(1_u32..) {
                    entity.insert(CREATION_ORDER.to_owned(), json!(order));
                }
            }
        }
        Ok(CatalogFile { settings, entities })
    }

    /// Adds a flow's published config, unless `apply --publish` would publish an equal draft.
    async fn add_published_config(&mut self, flow: &mut Entity) -> anyhow::Result<()> {
        let path = format!("/decision-flows/{}/versions", segment(text(flow, "id")));
        let versions: PageOf<Opaque> = match self.get(&path).await {
            // The flow was deleted. The next call gets the new revision, so this pass is repeated.
            Err(error) if has_status(&error, StatusCode::NOT_FOUND) => return self.get("/settings").await.map(drop),
            answer => typed(&answer?)?,
        };

        if let Some(Opaque(version)) = versions.items.last() {
            let published = &version["draftConfig"];
            let is_inactive = [Status::Draft.as_str(), Status::Archived.as_str()].contains(&text(flow, "status"));
            if is_inactive || flow.get("draftConfig") != Some(published) {
                flow.insert(PUBLISHED_CONFIG.to_owned(), published.clone());
            }
        } else if text(flow, "status") == Status::Paused.as_str() {
            // `apply --publish` would publish the draft of a paused flow.
            flow.insert("status".to_owned(), json!(Status::Draft.as_str()));
            self.warnings.push(format!(
                "the paused flow {:?} was never published, so it is exported as a draft; no action is needed",
                text(flow, "key")
            ));
        }
        Ok(())
    }
}

/// Returns an entity without the fields that the system adds, except for its ids.
fn authored(kind: EntityKind, entity: &Value) -> Entity {
    let members = entity.as_object().into_iter().flatten();
    let authored = kind.authored_members();
    let is_kept =
        |(name, _): &(&String, &Value)| *name == "id" || *name == NUMERIC_ID || authored.contains(&name.as_str());
    members.filter(is_kept).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the name and id by which the file sorts an entity, or `None` if the order of creation has a meaning.
fn sort_key(kind: EntityKind, entity: &Entity) -> Option<(&str, &str)> {
    let keeps_order = match kind {
        // Decisions go through these in order.
        EntityKind::Placement | EntityKind::Rule | EntityKind::Policy | EntityKind::Guardrail => true,
        // Only the oldest learners of a flow learn.
        EntityKind::Model => text(entity, "modelType") == ModelType::OnlineLearner.as_str(),
        _ => kind.has_numeric_id(),
    };
    (!keeps_order).then(|| (text(entity, "name"), text(entity, "id")))
}

/// Returns the text of a field that entities of several kinds have, such as `id`.
fn text<'a>(entity: &'a Entity, member: &str) -> &'a str {
    entity.get(member).and_then(Value::as_str).unwrap_or_default()
}
