//! The `idHash`, `keyHash` and `expiredIds` of a line: reads them in an import, and writes them in an export.

use proffer_engine::calendar::iso;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::OfferKey;
use proffer_engine::profile::ledger::expired_keys::IdPeriod;
use proffer_engine::profile::ledger::record_keys::{Identity, RecordKey, SummarizedId};
use proffer_engine::time::Span;

use crate::limits::EXPIRED_IDS_PER_LINE;
use crate::wire::history::PastLine;
use crate::wire::opt_outs::parse_time;

/// The hash by which an import recognizes a record that has also arrived in another way.
#[derive(Clone, Default, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListedIdentity {
    /// A hash of the `id` that the record was imported with.
    #[serde(skip_serializing_if = "Option::is_none")]
    id_hash: Option<String>,
    /// A hash of the idempotency key or the `messageId` of the record's live call.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hash: Option<String>,
    /// True if the record comes from a page's call.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    from_page: bool,
}

/// The period of the records with an id that a customer's summaries count.
#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListedPeriod {
    from: String,
    until: String,
    /// True if none of the records was imported from a file.
    only_calls: bool,
    /// Hashes of the ids of the records that were imported from a file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hashes: Vec<String>,
}

impl From<Option<Identity>> for ListedIdentity {
    fn from(identity: Option<Identity>) -> Self {
        let hash = |is_of_call| identity.filter(|own| own.is_of_call == is_of_call).map(|own| own.key.to_string());
        let from_page = identity.is_some_and(|own| own.is_of_page);
        ListedIdentity { id_hash: hash(false), key_hash: hash(true), from_page }
    }
}

impl ListedPeriod {
    pub(crate) fn new(IdPeriod { span, has_only_calls }: IdPeriod, ids: impl Iterator<Item = SummarizedId>) -> Self {
        let hashes = ids.map(|id| id.to_string()).collect();
        ListedPeriod { from: iso(span.from), until: iso(span.until), only_calls: has_only_calls, hashes }
    }
}

/// Returns the hash that an export has given the line.
pub(crate) fn exported_identity(line: &PastLine, faults: &mut Faults) -> Option<Identity> {
    let (field, hash, is_of_call) = match (&line.key_hash, &line.id_hash) {
        (Some(hash), _) => ("keyHash", hash, true),
        (None, hash) => ("idHash", hash.as_ref()?, false),
    };

    let key = RecordKey::parse(&hash.0);
    if key.is_none() {
        faults.add_at(field, "must be the text that the export has written");
    }
    Some(Identity { key: key?, is_of_call, is_of_page: line.from_page })
}

/// Returns the identity that follows from the line's `id`. An export has made up the ids of its lines, so they have none.
pub(crate) fn own_identity(catalog: &TenantCatalog, line: &PastLine, offer: Option<OfferKey>) -> Option<Identity> {
    let id = &line.id.as_ref().filter(|_| line.exported_by.is_none())?.0;
    let key = match &line.outcome {
        Some(outcome) => RecordKey::of_outcome(id, catalog, catalog.outcomes().get(&outcome.0)?.key, offer?),
        None => RecordKey::of_event(id, &line.event_type.as_ref()?.0),
    };
    Some(Identity { key, is_of_call: false, is_of_page: line.from_page })
}

/// Returns the period in the `expiredIds` of a summary.
pub(crate) fn summarized_period(line: &PastLine, faults: &mut Faults) -> Option<IdPeriod> {
    let given = line.expired_ids.as_ref()?;
    let times = parse_time(&given.from.0).zip(parse_time(&given.until.0));
    let period = times.map(|(from, until)| Span { from, until });

    let period = period.filter(|period| period.from < period.until && line.summary.is_some());
    if period.is_none() {
        faults.add_at("expiredIds", "must be the period that the export has written, on a summary");
    }
    period.map(|span| IdPeriod { span, has_only_calls: given.only_calls })
}

/// Returns the ids in the `expiredIds` of a summary.
pub(crate) fn summarized_ids(line: &PastLine, faults: &mut Faults) -> Vec<SummarizedId> {
    let hashes = line.expired_ids.as_ref().map_or(&[][..], |given| &given.hashes);
    let ids: Option<Vec<_>> = hashes.iter().map(|hash| SummarizedId::parse(&hash.0)).collect();

    let ids = ids.filter(|ids| ids.len() <= EXPIRED_IDS_PER_LINE);
    if ids.is_none() {
        faults.add_at("expiredIds", "must have the hashes that the export has written");
    }
    ids.unwrap_or_default()
}
