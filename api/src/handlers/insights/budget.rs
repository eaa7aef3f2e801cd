//! `GET /offers/{id}/budget`.

use std::sync::Arc;

use proffer_cluster::requests::{AccountReport, ShardReport};
use proffer_engine::calendar::iso;
use proffer_engine::catalog::{CapDefinition, CapOrigin};
use proffer_engine::model::offer::CapScope;
use proffer_engine::time::{Span, Timestamp};

use super::budgets::AccountPacing;
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::in_path;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::value::Number;

/// The only value that the query parameter `consistency` accepts.
pub const LINEARIZABLE: &str = "linearizable";

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Budget<'a> {
    offer_id: &'a str,
    /// The current period of the offer's first global cap. Absent if the offer has no global cap.
    #[serde(flatten)]
    first: Option<Account<'a>>,
    /// The balance of each global cap in each open period.
    accounts: Vec<Account<'a>>,
}

/// The balance of one cap in one period: `pool + inFlight + free + reserved + spent + revoked = limit`.
#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Account<'a> {
    cap_id: u32,
    key: &'a str,
    count_on: &'a str,
    enforcement: &'static str,
    /// The unit of the amounts. Money is in currency units, and everything else is a count.
    unit: &'static str,
    ordinal: u32,
    from: Option<String>,
    until: Option<String>,
    limit: Number,
    pool: Number,
    in_flight: Number,
    free: Number,
    reserved: Number,
    spent: Number,
    /// The revoked codes that decisions have skipped or had given out. Absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    revoked: Option<Number>,
    shards: Vec<Shard>,
    /// The cap's pacing. Absent unless the cap is paced and its offer runs in this period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pacing: Option<AccountPacing>,
}

#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
#[schemars(rename = "BudgetShard")]
#[serde(rename_all = "camelCase")]
struct Shard {
    shard: u16,
    free: Number,
    reserved: Number,
    /// The shard's spending, net of refunds. It can be negative if a profile merge moved refunded orders to the shard.
    /// It includes the account's `revoked` codes.
    spent: Number,
    as_of: String,
}

/// `GET /api/v1/offers/{id}/budget`: returns the balances of an offer's global caps.
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    // Every shard is asked where it is led: what a read adds up lies between what was spent before it began and when it is answered, and a count that
    // only grows comes by each number on its way. So its `spent` is linearizable; money comes in larger pieces, and a rolling window or a refund lowers it.
    let consistency = ctx.query.get("consistency");
    if consistency.is_some_and(|consistency| consistency != LINEARIZABLE) {
        return Err(Problem::invalid("/query/consistency", format!("must be {LINEARIZABLE}, or left out")));
    }

    let catalog = &ctx.view.catalog;
    let offer = in_path(&ctx, catalog.offers(), "offer")?;
    let report = ctx.handle().budget(ctx.tenant(), offer.key, consistency.is_some(), ctx.deadline).await?;
    let now = ctx.now();

    let global = catalog.caps(offer.key).iter().filter(|cap| cap.scope == CapScope::Global);
    let mut first = None;
    let mut accounts = Vec::new();
    for (number, cap) in global.enumerate() {
        for account in report.accounts.iter().filter(|account| account.cap == cap.cap) {
            let pool = catalog.pool_of(offer.key).filter(|_| cap.origin == CapOrigin::Codes);
            let revoked = pool.into_iter().flat_map(|pool| catalog.revoked_numbers(pool.key));
            let revoked = revoked.filter(|number| account.spent_numbers.iter().any(|spent| spent.contains(number)));

            let described = describe(cap, account, revoked.count(), now);
            if number == 0 && (first.is_none() || account.span.contains(now)) {
                first = Some(described.clone());
            }
            accounts.push(described);
        }
    }

    Ok(json_ok(&Budget { offer_id: &offer.id, first, accounts }))
}

fn describe<'a>(cap: &'a CapDefinition, account: &AccountReport, revoked: usize, now: Timestamp) -> Account<'a> {
    let is_money = cap.origin == CapOrigin::BudgetDaily;
    let amount = |units: f64| Number(if is_money { units.round() / 1e6 } else { units });
    let sum = |part: fn(&ShardReport) -> i128| amount(account.shards.iter().map(part).sum::<i128>() as f64);

    let Span { from, until } = account.span;
    let shards = account.shards.iter().map(|shard| Shard {
        shard: shard.shard.0,
        free: amount(shard.free as f64),
        reserved: amount(shard.reserved as f64),
        spent: amount(shard.spent as f64),
        as_of: iso(shard.as_of),
    });

    Account {
        cap_id: cap.cap.0,
        key: &cap.key,
        count_on: cap.count_on.as_str(),
        enforcement: cap.enforcement.as_str(),
        unit: if is_money { "money" } else { "count" },
        ordinal: account.ordinal,
        from: (from != Span::ALWAYS.from).then(|| iso(from)),
        until: (until != Span::ALWAYS.until).then(|| iso(until)),
        // As of the same moment as what follows: the catalog of this request may be older.
        limit: amount(account.limit as f64),
        pool: amount(account.pool as f64),
        in_flight: amount(account.in_flight as f64),
        free: sum(|shard| shard.free.into()),
        reserved: sum(|shard| shard.reserved.into()),
        spent: Number(sum(|shard| shard.spent).0 - revoked as f64),
        revoked: (revoked > 0).then_some(Number(revoked as f64)),
        shards: shards.collect(),
        pacing: account.pacer.as_ref().and_then(|pacer| AccountPacing::new(cap, pacer, now)),
    }
}
