//! Checks the names by which rules, policies and formulas read behavioral metrics.

use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::expr::{Ast, Namespace};
use crate::fields::fault::Faults;
use crate::keys::MetricKey;
use crate::model::metric::PROPERTIES;

/// Returns the metric and group that `path` names. `path` is the text after `metric.`.
fn named<'p>(tenant: &TenantCatalog, path: &'p str) -> Option<(MetricKey, Option<&'p str>)> {
    let (name, group) = path.split_once('.').map_or((path, None), |(name, group)| (name, Some(group)));
    tenant.metrics.by_name(name).map(|row| (row.key, group))
}

/// Returns the problem with reading `path`, if there is one.
pub(crate) fn misread(tenant: &TenantCatalog, path: &str) -> Option<String> {
    let Some((key, group)) = named(tenant, path) else {
        return Some(format!("no behavioral metric is named {:?}", shown(path)));
    };
    let property = tenant.metrics.get(key)?.body.property();
    match (property, group) {
        (Some(property), None) => {
            Some(format!("the metric counts apart by {PROPERTIES}{property}: name one of its groups"))
        }
        (None, Some(_)) => Some("the metric has no groups that are named".to_owned()),
        (Some(_), Some(_)) | (None, None) => None,
    }
}

/// Checks the metrics that an expression reads.
pub(crate) fn check_read(tenant: &TenantCatalog, ast: &Ast, faults: &mut Faults) {
    for name in ast.names().filter(|name| name.namespace == Namespace::Metric) {
        if let Some(why) = misread(tenant, &name.path) {
            faults.add(why);
        }
    }
}

/// Checks the metric, and its group, that a condition of a rule or policy names.
pub(crate) fn check_named(tenant: &TenantCatalog, metric: &str, group: Option<&str>, faults: &mut Faults) {
    let path = path_of(metric, group);
    if metric.contains('.') {
        faults.add_at("metric", format!("no behavioral metric is named {:?}", shown(metric)));
    } else if let Some(why) = misread(tenant, &path) {
        let is_known = tenant.metrics.by_name(metric).is_some();
        faults.add_at(if is_known { "group" } else { "metric" }, why);
    }
}

/// Returns the path after `metric.` that reads a group of a metric.
pub(crate) fn path_of(metric: &str, group: Option<&str>) -> String {
    group.map_or_else(|| metric.to_owned(), |group| format!("{metric}.{group}"))
}

/// Returns true if a metric's value depends on the candidate offer; false if the metric does not exist.
pub(crate) fn is_by_candidate(tenant: &TenantCatalog, path: &str) -> bool {
    let row = named(tenant, path).and_then(|(key, _)| tenant.metrics.get(key));
    row.is_some_and(|row| row.body.is_by_candidate())
}
