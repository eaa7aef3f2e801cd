//! `GET /attributes` and `GET /attribute-values`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::limits::HINT_VALUES_MAX;
use proffer_engine::profile::store::attributes::most_frequent;

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::pages::PageOf;
use crate::response::json_ok;

/// A page of the attributes that a tenant's profiles have.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Attributes(PageOf<Attribute>);

/// An attribute that at least one profile has.
#[derive(Clone, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct Attribute {
    /// Name of the attribute.
    pub name: String,
    /// Number of profiles that have the attribute, by type: text, date, number, boolean, list or object.
    pub types: BTreeMap<Cow<'static, str>, u64>,
}

/// Lists a page of the attributes in use, sorted by name. The call scans every profile of the tenant.
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let after = ctx.query.get("cursor").unwrap_or_default();
    let (counts, has_more) = ctx.handle().attributes(ctx.tenant(), after, ctx.deadline).await?;
    let next_cursor = counts.keys().next_back().filter(|_| has_more).cloned();
    let items = counts.into_iter().map(|(name, types)| Attribute {
        name,
        types: types.into_iter().map(|(of_type, count)| (of_type.as_str().into(), count)).collect_by_insert(),
    });
    Ok(json_ok(&Attributes(PageOf { items: items.collect(), next_cursor })))
}

/// The most frequent values of an attribute.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct AttributeValues {
    /// Up to 300 text values, most frequent first. A rare value may be missing, because only a sample is read.
    items: Vec<String>,
}

/// Lists the most frequent text values of an attribute, or the most frequent segments.
pub async fn values(ctx: Arc<RequestContext>) -> HandlerResult {
    let counts = ctx.handle().attribute_values(ctx.tenant(), ctx.query.get("attribute"), ctx.deadline).await?;
    let items = most_frequent(counts, HINT_VALUES_MAX).into_iter().map(|(value, _)| value).collect();
    Ok(json_ok(&AttributeValues { items }))
}
