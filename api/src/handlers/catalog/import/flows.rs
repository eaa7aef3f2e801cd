//! `POST /import?publish=true`: chooses the flows to publish.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::catalog::change_sets::{Change, Subject};
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::limits::FLOW_CALLS_DEPTH_MAX;
use proffer_engine::model::Status;
use proffer_engine::value::{Members, Value};

use super::plan::{Entry, Plan, Purpose};

/// The field of a flow's line that holds the config to publish, unless the draft and the status imply it.
pub const PUBLISHED_CONFIG: &str = "publishedConfig";
const DRAFT_CONFIG: &str = "draftConfig";

impl Plan {
    /// Adds a change for each flow to publish.
    pub(super) fn add_publications(&mut self, live: &TenantCatalog) {
        let keyed = self.entities(EntityKind::Flow).filter_map(|flow| Some((flow.text("key")?, flow)));
        let mut walk = Walk { live, by_key: keyed.collect_by_insert(), seen: BTreeSet::new(), found: Vec::new() };
        for flow in self.entities(EntityKind::Flow).filter(|flow| is_to_publish(live, flow)) {
            walk.publish(flow, 0);
        }

        let found = walk.found;
        self.entries.extend(found);
    }
}

/// Resets the status `active` in the exported line of a flow that has no version yet. Its publication activates it.
pub(super) fn defer_activation(live: &TenantCatalog, id: &str, fields: &mut Members) {
    let is_active = fields.get("status").and_then(Value::as_text) == Some(Status::Active.as_str());
    let version = live.flows().key_of(id).and_then(|key| live.current_version(key));
    if is_active && version.is_none() && EntityKind::Flow.is_exported(fields) {
        fields.insert("status".into(), Value::Null);
    }
}

/// A walk along the calls between the flows of an import.
struct Walk<'a> {
    live: &'a TenantCatalog,
    by_key: BTreeMap<&'a str, &'a Entry>,
    /// The numbers of the visited lines.
    seen: BTreeSet<usize>,
    found: Vec<Entry>,
}

impl Walk<'_> {
    /// Publishes a flow. A restored flow follows the restored flows that it calls, which need a version whatever their status.
    fn publish(&mut self, flow: &Entry, depth: usize) {
        if depth > FLOW_CALLS_DEPTH_MAX || !self.seen.insert(flow.line) {
            return;
        }
        let (field, config) = config_of(flow).unwrap_or((DRAFT_CONFIG, Value::Null));
        let restored = restored_fields(self.live, flow);

        let mut keys = BTreeSet::new();
        if restored.is_some() {
            add_called_flows(&config, &mut keys);
        }
        for key in keys {
            let called = self.by_key.get(key).copied();
            if let Some(called) = called.filter(|called| restored_fields(self.live, called).is_some()) {
                self.publish(called, depth + 1);
            }
        }

        let subject = Subject::Entity(EntityKind::Flow, flow.id.clone());
        let set = restored.or_else(|| inactive_fields(flow)).unwrap_or_default();
        let change = Change { set, publish: config.is_null(), config, ..Change::of(&subject) };
        self.found.push(Entry::new(change, flow.batch, flow.line, Purpose::Publication(field)));
    }
}

/// Returns the config that a line would publish, with the name of its field.
fn config_of(flow: &Entry) -> Option<(&'static str, Value)> {
    let mut configs =
        [PUBLISHED_CONFIG, DRAFT_CONFIG].into_iter().filter_map(|name| Some((name, flow.field(name)?.clone())));
    configs.find(|(_, config)| !config.is_null())
}

/// Adds the keys of the flows that a config calls to `keys`.
fn add_called_flows<'a>(config: &'a Value, keys: &mut BTreeSet<&'a str>) {
    keys.extend(config.as_map().and_then(|fields| fields.get("flowKey")?.as_text()));

    let fields = config.as_map().into_iter().flat_map(|fields| fields.values());
    for inner in fields.chain(config.as_list().unwrap_or_default()) {
        add_called_flows(inner, keys);
    }
}

/// Returns the fields of a line that comes from an export, unless its flow already has a version here.
fn restored_fields(live: &TenantCatalog, flow: &Entry) -> Option<Value> {
    let change = flow.change.decoded().filter(Change::has_exported_flow)?;
    let version = live.flows().key_of(&flow.id).and_then(|key| live.current_version(key));
    version.is_none().then_some(change.set)
}

/// Returns the fields of an exported line whose flow was published, and then archived or made a draft again.
fn inactive_fields(flow: &Entry) -> Option<Value> {
    let is_inactive =
        [Status::Draft, Status::Archived].iter().any(|status| flow.text("status") == Some(status.as_str()));
    let was_published = flow.field(PUBLISHED_CONFIG).is_some_and(|config| !config.is_null());
    let change = flow.change.decoded().filter(Change::has_exported_flow)?;
    (is_inactive && was_published).then_some(change.set)
}

/// Returns true if the line holds a config that is not published yet. The draft of an archived flow or of an exported
/// draft flow does not count.
fn is_to_publish(live: &TenantCatalog, flow: &Entry) -> bool {
    let stored = live.flows().by_id(&flow.id);
    let published = stored.and_then(|row| live.current_version(row.key));
    let has_id = flow.field("id").is_some();
    let status = flow.text("status");

    let is_wanted = match config_of(flow) {
        Some((_, config)) if inactive_fields(flow).is_some() => {
            return published.is_none_or(|version| version.source != config);
        }
        Some(_) if has_id && status == Some(Status::Draft.as_str()) => false,
        Some((_, config)) => published.is_none_or(|version| version.source != config),
        // A hand-written flow without any config is a mistake, which the attempt to publish reports.
        None => !has_id && published.is_none() && stored.is_none_or(|row| row.body.draft_config.is_null()),
    };
    is_wanted && status.or(stored.map(|row| row.body.status.as_str())) != Some(Status::Archived.as_str())
}
