//! The tags that group the operations of the OpenAPI document into sections.

use proffer_engine::catalog::EntityKind;

/// A section of the API reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag {
    name: &'static str,
    description: &'static str,
    /// The entity kind that fills the placeholders of the section's texts.
    kind: Option<EntityKind>,
}

pub(crate) const DECISIONS: Tag = topic("Decisions", "Choose the best offers for one customer or for many.");
pub(crate) const OUTCOMES: Tag = topic("Outcomes", "Report impressions, clicks, conversions and other events.");
pub(crate) const REDEMPTIONS: Tag = topic("Redemptions", "Check, hold, redeem and refund promotion codes at checkout.");
pub(crate) const PROFILES: Tag = topic("Profiles", "Store, merge, export and erase the data of customers.");
pub(crate) const OPT_OUTS: Tag = topic("Opt-outs", "Record the offers, categories and channels that customers refuse.");
pub(crate) const EXPLANATIONS: Tag = topic("Explanations", "Explain past decisions, and try changes without risk.");
pub(crate) const REPORTS: Tag = topic("Reports", "Follow budgets, delivery, learning and experiments.");
pub(crate) const CHANGE_SETS: Tag =
    topic("Change sets", "Draft, approve, schedule and revert several changes as a whole.");
pub(crate) const IMPORTS: Tag = topic("Imports", "Write entities and customer data in bulk.");
pub(crate) const SETTINGS: Tag = topic("Settings", "Configure your tenant, and check its quotas.");
pub(crate) const ACCESS: Tag = topic("Access", "Manage API keys, and read the audit trail.");
pub(crate) const TENANTS: Tag = topic("Tenants", "For operators: create tenants, and set their quotas.");
pub(crate) const CLUSTER: Tag = topic("Cluster", "For operators: inspect, back up and repair the cluster.");
pub(crate) const MONITORING: Tag = topic("Monitoring", "Health probes and Prometheus metrics of one node.");
pub(crate) const REFERENCE: Tag = topic("API reference", "This reference, as a web page and as OpenAPI.");

const fn topic(name: &'static str, description: &'static str) -> Tag {
    Tag { name, description, kind: None }
}

/// Returns the tag of an entity kind's routes.
pub(crate) const fn entities(kind: EntityKind) -> Tag {
    Tag { name: "{many}", description: "Create, read, update and delete the {many} of your catalog.", kind: Some(kind) }
}

/// Returns all tags in the order of the API reference: routes for applications, then authors, then operators.
pub(crate) fn all() -> impl Iterator<Item = Tag> {
    [DECISIONS, OUTCOMES, REDEMPTIONS, PROFILES, OPT_OUTS]
        .into_iter()
        .chain(EntityKind::ALL.iter().copied().map(entities))
        .chain([CHANGE_SETS, IMPORTS, EXPLANATIONS, REPORTS, SETTINGS, ACCESS, TENANTS, CLUSTER, MONITORING, REFERENCE])
}

impl Tag {
    /// Returns the section's heading.
    pub(crate) fn name(self) -> String {
        let mut name = self.fill(self.name);
        name[..1].make_ascii_uppercase();
        name
    }

    /// Returns the sentence that introduces the section in the API reference.
    pub(crate) fn description(self) -> String {
        self.fill(self.description)
    }

    /// Fills in the words of the tag's entity kind: `{one}` becomes "an offer", and `{many}` becomes "offers".
    pub(crate) fn fill(self, text: &str) -> String {
        let Some(kind) = self.kind else { return text.to_owned() };
        let noun = kind.noun();
        let article = if noun.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" };
        // Paths join words with hyphens, but "sub-categories" has a hyphen of its own.
        let plural = kind.as_str().replacen('-', " ", noun.matches(' ').count());
        text.replace("{one}", &format!("{article} {noun}")).replace("{many}", &plural)
    }
}
