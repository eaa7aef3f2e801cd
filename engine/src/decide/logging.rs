//! Builds the record of a decision for the decision log.

use std::sync::Arc;

use crate::catalog::tenant::TenantCatalog;
use crate::codec::encoded_len;
use crate::decide::request::Request;
use crate::expr::{Name, Namespace};
use crate::limits::LOGGED_VALUE_BYTES_MAX;
use crate::profile::command::DecisionId;
use crate::profile::command::decision::{Decision, Proposition};
use crate::profile::records::{DecisionFacts, Dimensions, LoggedDecision, LoggedProposition, LoggedSelection};
use crate::profile::state::view::Subject;
use crate::snapshot::Snapshot;
use crate::time::SECOND_MS;
use crate::value::Value;

impl DecisionFacts {
    /// Describes `decision`, which must come from the same catalog, subject and request.
    pub fn new(catalog: &TenantCatalog, subject: Subject<'_>, request: &Request, decision: &Decision) -> Self {
        let attribute = |name: &String| Some((Arc::from(name.as_str()), logged_value(name, subject, request)?.clone()));
        DecisionFacts {
            revision: decision.revision,
            flow: decision.flow.key.map(|key| (key, decision.flow.version)),
            arm: decision.arm.as_ref().map(|arm| (arm.experiment.clone(), arm.control)),
            window_seconds: (catalog.outcome_window_ms() / SECOND_MS) as u32,
            alias_hash: None,
            channel: request.channel,
            empty: decision.slots.iter().find_map(|slot| slot.empty).or(decision.empty),
            attributes: catalog.settings().logged_attributes.iter().filter_map(attribute).collect(),
            is_traced: false,
        }
    }
}

impl LoggedDecision {
    /// Describes a decision that `snapshot` has made, and that takes nothing. `selections` has one entry for each
    /// proposition; see [`Scratch::take_selections`](crate::decide::context::Scratch::take_selections).
    pub fn new(
        snapshot: &Snapshot,
        id: DecisionId,
        decision: &Decision,
        selections: &[LoggedSelection],
        facts: DecisionFacts,
    ) -> Self {
        let propositions = decision.propositions.iter().zip(selections);
        LoggedDecision {
            id,
            propositions: propositions.map(|(chosen, how)| LoggedProposition::new(snapshot, chosen, *how)).collect(),
            ghosts: decision.ghosts.clone(),
            feature_bins: decision.feature_bins.clone(),
            facts,
        }
    }
}

impl LoggedProposition {
    /// Describes a proposition that `snapshot` has made.
    pub fn new(snapshot: &Snapshot, chosen: &Proposition, selection: LoggedSelection) -> Self {
        let Proposition { offer, creative, channel, placement, kind, score, .. } = *chosen;
        let dimensions = Dimensions { offer, category: snapshot.category_of(offer), creative, channel, placement };
        LoggedProposition { dimensions, kind, score, selection }
    }
}

/// Returns the value of one of the tenant's `loggedAttributes`, unless it is missing or too large to log.
fn logged_value<'a>(name: &str, subject: Subject<'a>, request: &'a Request) -> Option<&'a Value> {
    let Name { namespace, path } = Name::from(name);
    let of_request =
        |values: &'a [(Arc<str>, Value)]| values.iter().find(|(own, _)| **own == path).map(|(_, value)| value);
    let value = match namespace {
        Namespace::Attributes => of_request(&request.attributes),
        Namespace::Context => of_request(&request.context),
        _ => {
            let (attributes, symbol) = (&subject.profile?.attributes, subject.symbols.find(&path)?);
            attributes.binary_search_by_key(&symbol, |(own, _)| *own).ok().map(|index| &attributes[index].1)
        }
    };
    value.filter(|value| !value.is_null() && encoded_len(value) <= LOGGED_VALUE_BYTES_MAX)
}
