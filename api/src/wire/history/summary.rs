//! The `summary` of a history line: reads it in an import, and writes it in an export.

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::tables::table::{Table, TableKey};
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::Micros;
use proffer_engine::limits::METRIC_GROUP_BYTES;
use proffer_engine::model::metric::{Aggregation, BehavioralMetric, Dimension};
use proffer_engine::model::offer::CapScope;
use proffer_engine::primitives::counting::rolling_length;
use proffer_engine::profile::command::Counted;
use proffer_engine::profile::command::measuring::{NUMBER_MAX, micros};
use proffer_engine::profile::command::summary::Summary;
use proffer_engine::profile::state::metrics::{Group, Tally};

use crate::wire::field::Name;
use crate::wire::history::PastSummary;
use crate::wire::resolve::find;
use crate::wire::value::Number;

/// A total for one metric, for one profile cap, or else of impressions for contact policies.
#[derive(Clone, Default, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListedSummary<'a> {
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    metric: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cap: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    offer_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    creative_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    category_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    placement_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    property: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sum: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    min: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max: Option<Number>,
}

/// Returns the id of `key`, if there is a key. Returns `None` if its entity is gone.
fn optional_id<K: TableKey, T>(table: &Table<K, T>, key: Option<K>) -> Option<Option<&str>> {
    key.map_or(Some(None), |key| table.id_of(key).map(Some))
}

impl<'a> ListedSummary<'a> {
    /// Returns `None` if the summary is about an entity that the catalog no longer has, so that nothing reads it.
    pub(crate) fn of(catalog: &'a TenantCatalog, summary: Summary) -> Option<Self> {
        let mut listed = ListedSummary::default();
        match summary {
            Summary::Impressions(counted, count) => {
                listed.count = count.into();
                match counted {
                    Counted::All => {}
                    Counted::Offer(key) => listed.offer_id = Some(catalog.offers().id_of(key)?),
                    Counted::Creative(key) => listed.creative_id = Some(catalog.creatives().id_of(key)?),
                    Counted::Category(key) => listed.category_id = Some(catalog.categories().id_of(key)?),
                    Counted::Channel(key) => listed.channel = Some(catalog.channels().id_of(key)?),
                    Counted::Placement(key) => listed.placement_id = Some(catalog.placements().id_of(key)?),
                }
            }
            Summary::CapUses(offer, cap, count) => {
                listed.count = count.into();
                listed.offer_id = Some(catalog.offers().id_of(offer)?);
                listed.cap = Some(&catalog.caps(offer).iter().find(|known| known.cap == cap)?.key);
            }
            Summary::Metric(key, group, tally) => {
                let metric = &catalog.metrics().get(key)?.body;
                listed.count = tally.count;
                listed.metric = Some(&metric.name);
                listed.offer_id = optional_id(catalog.offers(), group.offer)?;
                listed.category_id = optional_id(catalog.categories(), group.category)?;
                listed.channel = optional_id(catalog.channels(), group.channel)?;
                listed.property = group.property.map(String::from);

                let number =
                    |micros: i128| (metric.aggregation != Aggregation::Count).then(|| Number(micros as f64 / 1e6));
                listed.sum = number(tally.sum);
                listed.min = number(tally.least.0.into());
                listed.max = number(tally.most.0.into());
            }
        }
        Some(listed)
    }
}

/// Resolves the names in a summary, and checks that it fits its metric or cap.
pub(crate) fn resolve(catalog: &TenantCatalog, summary: &PastSummary, faults: &mut Faults) -> Option<Summary> {
    if summary.count == 0 {
        faults.add_at("count", "must be 1 or greater");
    }

    match (&summary.metric, &summary.cap) {
        (Some(metric), _) => of_metric(catalog, summary, metric, faults),
        (None, Some(cap)) => of_cap(catalog, summary, cap, faults),
        (None, None) => of_impressions(catalog, summary, faults),
    }
}

/// Returns the names of the optional fields that a summary has.
fn given_fields(summary: &PastSummary) -> impl Iterator<Item = &'static str> {
    let fields = [
        ("cap", summary.cap.is_some()),
        ("offerId", summary.offer_id.is_some()),
        ("creativeId", summary.creative_id.is_some()),
        ("categoryId", summary.category_id.is_some()),
        ("channel", summary.channel.is_some()),
        ("placementId", summary.placement_id.is_some()),
        ("property", summary.property.is_some()),
        ("sum", summary.sum.is_some()),
        ("min", summary.min.is_some()),
        ("max", summary.max.is_some()),
    ];
    fields.into_iter().filter(|(_, is_given)| *is_given).map(|(field, _)| field)
}

/// Checks that the summary has the `required` fields, and no others except the `optional` ones.
fn check_fields(summary: &PastSummary, (required, optional): (&[&str], &[&str]), subject: &str, faults: &mut Faults) {
    for field in required.iter().filter(|field| !given_fields(summary).any(|given| given == **field)) {
        faults.add_at(field, format!("is required for {subject}"));
    }
    for field in given_fields(summary).filter(|field| !required.contains(field) && !optional.contains(field)) {
        faults.add_at(field, format!("does not apply to {subject}; remove it"));
    }
}

fn check_single(summary: &PastSummary, is_rolling: bool, faults: &mut Faults) {
    if is_rolling && summary.count > 1 {
        faults.add_at("count", "must be 1 for a rolling window; write a line with the time of each record");
    }
}

/// Returns a count as far as a profile keeps it. No limit of a cap or a policy is higher.
fn saturated(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

fn of_impressions(catalog: &TenantCatalog, summary: &PastSummary, faults: &mut Faults) -> Option<Summary> {
    let (field, counted) = if let Some(name) = &summary.offer_id {
        ("offerId", find(catalog.offers(), "offerId", "offer", name, faults).map(Counted::Offer))
    } else if let Some(name) = &summary.creative_id {
        ("creativeId", find(catalog.creatives(), "creativeId", "creative", name, faults).map(Counted::Creative))
    } else if let Some(name) = &summary.category_id {
        ("categoryId", find(catalog.categories(), "categoryId", "category", name, faults).map(Counted::Category))
    } else if let Some(name) = &summary.channel {
        ("channel", find(catalog.channels(), "channel", "channel", name, faults).map(Counted::Channel))
    } else if let Some(name) = &summary.placement_id {
        ("placementId", find(catalog.placements(), "placementId", "placement", name, faults).map(Counted::Placement))
    } else {
        ("", Some(Counted::All))
    };

    check_fields(summary, (&[], &[field]), "a total of impressions, which names at most one entity", faults);
    Some(Summary::Impressions(counted?, saturated(summary.count)))
}

fn of_cap(catalog: &TenantCatalog, summary: &PastSummary, key: &Name, faults: &mut Faults) -> Option<Summary> {
    check_fields(summary, (&["cap", "offerId"], &[]), "the uses of a cap", faults);
    let offer = find(catalog.offers(), "offerId", "offer", summary.offer_id.as_ref()?, faults)?;

    let mut caps = catalog.caps(offer).iter().filter(|cap| cap.scope == CapScope::Profile);
    let Some(cap) = caps.find(|cap| *cap.key == *key.0) else {
        faults.add_at(
            "cap",
            format!("must be the key of one of the offer's profile caps, but none has the key {:?}", key.0),
        );
        return None;
    };

    check_single(summary, rolling_length(cap.per, cap.window).is_some(), faults);
    Some(Summary::CapUses(offer, cap.cap, saturated(summary.count)))
}

fn of_metric(catalog: &TenantCatalog, summary: &PastSummary, name: &Name, faults: &mut Faults) -> Option<Summary> {
    let key = find(catalog.metrics(), "metric", "metric", name, faults)?;
    let metric = &catalog.metrics().get(key)?.body;
    check_single(summary, metric.rolling_ms().is_some(), faults);

    let (required, optional) = fields_of(metric, summary.count);
    check_fields(summary, (&required, optional), &format!("the metric {:?}", metric.name), faults);
    if summary.property.as_ref().is_some_and(|property| property.0.len() > METRIC_GROUP_BYTES) {
        faults.add_at("property", format!("must be at most {METRIC_GROUP_BYTES} bytes long"));
    }

    let offer = summary.offer_id.as_ref().and_then(|id| find(catalog.offers(), "offerId", "offer", id, faults));
    let category =
        summary.category_id.as_ref().and_then(|id| find(catalog.categories(), "categoryId", "category", id, faults));
    let channel = summary.channel.as_ref().and_then(|id| find(catalog.channels(), "channel", "channel", id, faults));
    let property = summary.property.as_ref().map(|property| Box::from(&*property.0));

    let group = Group { offer, category, channel, property };
    Some(Summary::Metric(key, group, tally_of(summary, faults)?))
}

/// Returns the required and the optional fields of a summary of `count` occurrences of the metric.
fn fields_of(metric: &BehavioralMetric, count: u64) -> (Vec<&'static str>, &'static [&'static str]) {
    let of_group = metric.group_by.iter().map(|dimension| match dimension {
        Dimension::Offer => "offerId",
        Dimension::Category => "categoryId",
        Dimension::Channel => "channel",
        Dimension::Property(_) => "property",
    });

    // A metric can change among the other aggregations, and keeps its past.
    let (of_numbers, optional): (&[&str], &[&str]) = match (metric.aggregation, count) {
        (Aggregation::Count, _) => (&[], &[]),
        (_, 1) => (&["sum"], &["min", "max"]),
        (_, _) => (&["sum", "min", "max"], &[]),
    };
    (of_group.chain(of_numbers.iter().copied()).collect(), optional)
}

fn tally_of(summary: &PastSummary, faults: &mut Faults) -> Option<Tally> {
    let sum = summary.sum.unwrap_or(0.0);
    let mut extreme = |field, given: Option<f64>| -> Option<Micros> {
        let number = micros(given.filter(|_| summary.count > 1).unwrap_or(sum));
        if number.is_none() {
            faults.add_at(field, format!("must be from -{NUMBER_MAX} to {NUMBER_MAX}"));
        }
        number
    };
    let least = extreme("min", summary.min)?;
    let most = extreme("max", summary.max)?;

    if least > most {
        faults.add_at("min", "must not be greater than max");
    }
    if sum.abs() > NUMBER_MAX * summary.count as f64 {
        faults.add_at("sum", format!("must not exceed {NUMBER_MAX} for each record"));
    }
    Some(Tally { count: summary.count, sum: (sum * 1e6).round() as i128, least, most, settled: None })
}
