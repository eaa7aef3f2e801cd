//! The value of a behavioral metric: everything it counted for the group at hand, looked at one by one.

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CategoryKey, OfferKey};
use proffer_engine::model::Status;
use proffer_engine::model::metric::Dimension;
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::metrics::{Kept, Tally, aggregate};
use proffer_engine::profile::state::view::Instant;
use proffer_engine::value::Value;

/// The value of `metric.path` for a candidate, or where none is at hand.
pub(super) fn metric_value(
    catalog: &TenantCatalog,
    profile: &Profile,
    request: &Request,
    at: &Instant,
    path: &str,
    candidate: Option<(OfferKey, Option<CategoryKey>)>,
) -> Value {
    let mut steps = path.splitn(2, '.');
    let name = steps.next();
    let property = steps.next();
    let found = catalog.metrics().iter().find(|row| Some(row.body.name.as_str()) == name);
    let Some(metric) = found.filter(|row| row.body.status != Status::Archived) else { return Value::Null };
    let by = |dimension: Dimension| metric.body.group_by.contains(&dimension);
    let offer = candidate.filter(|_| by(Dimension::Offer)).map(|(offer, _)| offer);
    let category = candidate.filter(|_| by(Dimension::Category)).and_then(|(_, category)| category);
    let channel = request.channel.filter(|_| by(Dimension::Channel));
    let is_readable =
        request.readable.is_none() || metric.body.events.is_empty() && metric.body.outcomes == ["impression"];
    let series =
        profile.metrics().filter(|_| is_readable).into_iter().flat_map(|metrics| metrics.series()).filter(|series| {
            let group = &series.group;
            (series.metric, series.generation) == (metric.key, metric.body.generation)
                && (group.offer, group.category, group.channel) == (offer, category, channel)
                && group.property.as_deref() == property
        });
    let mut all: Option<Tally> = None;
    for series in series {
        let counted: Vec<Tally> = match &series.kept {
            Kept::Ever(tally) => vec![*tally],
            Kept::Recent(recent) => {
                let window = metric.body.window_in(&at.frame);
                recent.tallies().filter(|(time, _)| window.contains(*time, at.now)).map(|(_, tally)| tally).collect()
            }
        };
        for one in counted {
            all = Some(match all {
                None => one,
                Some(all) => Tally {
                    count: all.count + one.count,
                    sum: all.sum + one.sum,
                    least: all.least.min(one.least),
                    most: all.most.max(one.most),
                    settled: None,
                },
            });
        }
    }
    aggregate(metric.body.aggregation, all)
}
