//! `POST /audience-count`.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::decide::analysis::audience::{Audience, AudienceRule, Unjudged};
use proffer_engine::fields::fault::Fault;
use proffer_engine::fields::shape::Limit::Items;
use proffer_engine::record;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::pausing::offloaded;
use crate::limits::AUDIENCE_RULES_MAX;
use crate::problem::Problem;
use crate::response::json_ok;

record! {
    /// A request to count the customers who pass some rules.
    pub struct AudienceQuery {
        /// The rules that a customer must all pass.
        pub rules: Vec<AudienceRule> => "rules"; Items(0, AUDIENCE_RULES_MAX),
        /// Also counts the visitors of sites who have stored data.
        pub include_visitors: bool => "includeVisitors" = false,
    }
}

/// The exact size of an audience.
#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct AudienceSize<'a> {
    /// The number of customers who pass all rules that could be judged.
    count: u64,
    /// The number of stored customers.
    total: u64,
    /// One item for each rule of the request.
    rules: Vec<AudienceStep>,
    /// For each attribute that a judged rule reads, the number of stored customers who have no value for it.
    missing: BTreeMap<&'a str, u64>,
}

/// The size of an audience after one of its rules.
#[derive(schemars::JsonSchema, serde::Serialize)]
struct AudienceStep {
    /// The number of customers who pass this rule and all rules before it.
    count: u64,
    /// `dependsOnRequest` or `dependsOnOffer` if stored data cannot decide the rule. Every customer then passes it.
    unjudged: Option<&'static str>,
}

/// `POST /api/v1/audience-count`: counts the stored customers who pass a list of rules. O(profiles · rules).
pub async fn count(ctx: Arc<RequestContext>) -> HandlerResult {
    let AudienceQuery { rules, include_visitors } = typed(&ctx.json()?)?;
    if rules.len() > AUDIENCE_RULES_MAX {
        return Err(Problem::invalid("/rules", format!("must have at most {AUDIENCE_RULES_MAX} items")));
    }

    let view = Arc::clone(&ctx.view);
    let to_check = rules.clone();
    let audience = offloaded(&ctx.app, move || Audience::new(&view.catalog, &view.snapshot, &to_check)).await?;
    let audience = audience.map_err(|(index, refusal)| {
        let locate = |fault: Fault| Fault { pointer: format!("/rules/{index}{}", fault.pointer), ..fault };
        Problem::Invalid(Problem::from(refusal).into_faults().into_iter().map(locate).collect())
    })?;

    let counted = ctx.handle().count_audience(&ctx.view, rules, include_visitors, ctx.deadline).await?;
    let step = |(count, unjudged): (&u64, Option<Unjudged>)| AudienceStep {
        count: *count,
        unjudged: unjudged.map(Unjudged::as_str),
    };
    Ok(json_ok(&AudienceSize {
        count: counted.passing.last().copied().unwrap_or(counted.total),
        total: counted.total,
        rules: counted.passing.iter().zip(audience.unjudged()).map(step).collect(),
        missing: audience.attributes().zip(counted.missing).collect_by_insert(),
    }))
}
