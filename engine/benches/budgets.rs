//! Daily budgets for the best tenth of a workload's offers, and a shard that holds units of them.

use proffer_engine::budget::escrow::EscrowAccount;
use proffer_engine::budget::message::{AccountId, EscrowMessage, Recall};
use proffer_engine::budget::worth::{Quote, Worth};
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::model::offer::{OfferKind, Pacing};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::value::Value;

use crate::workload::{Dice, NOW, Workload};

/// Adds the budgets. Each worth leaves its offer within 2 % of the best offer without a budget, where the early stop has it hardest.
pub fn add(load: &mut Workload, pacing: Pacing) -> ShardState {
    let general = load.tenant_catalog().offers().iter().filter(|offer| offer.body.kind == OfferKind::General);
    // The workload's flow without history: P^0.4 × I^0.35 × E^0.1.
    let factor = |percent: u8, weight| libm::pow(f64::from(percent) / 100.0, weight);
    let mut best: Vec<_> = general
        .map(|offer| {
            (
                factor(50, 0.4) * factor(offer.body.business_value.0, 0.35) * factor(offer.body.priority.0, 0.1),
                offer.clone(),
            )
        })
        .collect();
    best.sort_by(|left, right| right.0.total_cmp(&left.0));
    let count = best.len() / 10;
    let mut dice = Dice(3);
    let mut shard = ShardState::new();
    for (score, offer) in &best[..count] {
        let words = [("scope", "global"), ("per", "day"), ("pacing", pacing.as_str())];
        let cap =
            words.map(|(member, word)| (member, Value::text(word))).into_iter().chain([("limit", Value::Number(1e4))]);
        let patch = Value::map([("caps", Value::list([Value::map(cap)]))]);
        load.apply(Op::Update { kind: EntityKind::Offer, id: offer.id.to_string(), patch, expected: None });
        let account = AccountId { tenant: 0, cap: load.tenant_catalog().caps(offer.key)[0].cap, ordinal: 0 };
        let worth = Worth::of(score - best[count].0 * (0.98 + 0.04 * dice.share()));
        let message = EscrowMessage {
            account,
            granted: 100,
            span: load.at().frame.day,
            unit: 1,
            cooling_ms: 0,
            recall: Recall::Nothing,
            closed: false,
            version: 0,
            soft: None,
            quote: (pacing != Pacing::Asap).then_some(Quote { number: 0, worth, morning: worth }),
            kind: Default::default(),
            is_sold_out: false,
            edition: Default::default(),
        };
        shard.put_account(account, EscrowAccount::open(&message, NOW));
    }
    shard
}
