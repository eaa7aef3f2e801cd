//! Checks the names by which rules, policies and formulas read behavioral metrics.

use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::expr::{Ast, Name, Namespace};
use crate::fields::fault::Faults;
use crate::model::metric::{BehavioralMetric, PROPERTIES};

/// Returns the metric and group that `path` names. `path` is the text after `metric.`.
fn named<'a>(tenant: &'a TenantCatalog, path: &'a str) -> Option<(&'a BehavioralMetric, Option<&'a str>)> {
    let (name, group) = path.split_once('.').map_or((path, None), |(name, group)| (name, Some(group)));
    tenant.metrics.by_name(name).map(|row| (&row.body, group))
}

/// Returns an error message if `path` names no metric, or if its group does not suit the metric.
/// Only a [stale](Faults::allows_stale) input may name an archived metric.
pub(crate) fn reference_error(tenant: &TenantCatalog, path: &str, allows_stale: bool) -> Option<String> {
    let Some((metric, group)) = named(tenant, path) else {
        return Some(format!("no behavioral metric is named {:?}", shown(path)));
    };
    if !metric.is_counting() && !allows_stale {
        return Some(format!("the metric {:?} is archived and has no value; activate it first", metric.name));
    }

    match (metric.property(), group) {
        (Some(property), None) => Some(format!(
            "the metric is grouped by {PROPERTIES}{property}; \
             add the group to read, as metric.NAME.GROUP in an expression or as \"group\" in a condition"
        )),
        (None, Some(_)) => Some("the metric is not grouped by a property; remove the group".to_owned()),
        (Some(_), Some(_)) | (None, None) => None,
    }
}

/// Checks the metrics that an expression reads.
pub(crate) fn check_read(tenant: &TenantCatalog, ast: &Ast, faults: &mut Faults) {
    for name in ast.names().filter(|name| name.namespace == Namespace::Metric) {
        if let Some(reason) = reference_error(tenant, &name.path, faults.allows_stale()) {
            faults.add(reason);
        }
    }
}

/// Checks the metric, and its group, that a condition of a rule or policy names.
pub(crate) fn check_named(tenant: &TenantCatalog, metric: &str, group: Option<&str>, faults: &mut Faults) {
    let path = Name::of_metric(metric, group).path;
    if metric.contains('.') {
        faults.add_at("metric", format!("no behavioral metric is named {:?}", shown(metric)));
    } else if let Some(reason) = reference_error(tenant, &path, faults.allows_stale()) {
        let is_readable = tenant.metrics.by_name(metric).is_some_and(|row| row.body.is_counting());
        faults.add_at(if is_readable { "group" } else { "metric" }, reason);
    }
}

/// Returns true if a metric's value depends on the candidate offer; false if the metric does not exist.
pub(crate) fn is_by_candidate(tenant: &TenantCatalog, path: &str) -> bool {
    named(tenant, path).is_some_and(|(metric, _)| metric.is_by_candidate())
}
