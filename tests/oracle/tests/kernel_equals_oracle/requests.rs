//! Random requests.

use std::sync::Arc;

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::request::{Duplicates, EarlierChoice, Explain, Readable, Request, SlotRequest, SlotTarget};
use proffer_engine::keys::{CapKey, ChannelKey, CreativeKey, CustomerId, OptOut, PlacementKey, TenantId};
use proffer_engine::model::Status;
use proffer_engine::model::flow::Arbitration;
use proffer_engine::model::offer::{CapScope, OfferKind};
use proffer_engine::profile::command::DecisionId;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;

use super::catalog::SEGMENTS;
use super::dice::Dice;
use super::inputs::{keys, number_value, offers, word_value};

/// A random request that names only what exists.
pub fn request(catalog: &TenantCatalog, tenant: &TenantId, seed: u64) -> Request {
    let mut dice = Dice(seed);
    let channels = keys(catalog.channels().iter().map(|row| row.key));
    let flows = keys(catalog.flows().iter().map(|row| row.key));
    let creatives = keys(catalog.creatives().iter().map(|row| row.key));
    let mut attributes: Vec<(Arc<str>, Value)> = Vec::new();
    for (name, percent) in [("age", 50), ("tier", 40), ("channel", 15)] {
        if dice.chance(percent) {
            let value = if name == "age" { number_value(&mut dice) } else { word_value(&mut dice) };
            attributes.push((Arc::from(name), value));
        }
    }
    let mut context: Vec<(Arc<str>, Value)> = Vec::new();
    if dice.chance(50) {
        context.push((Arc::from("stock"), dice.pick(&[Value::Number(0.0), Value::Number(30.0), Value::text("x")])));
    }
    if dice.chance(30) {
        context.push((Arc::from("city"), Value::text("gold")));
    }
    let slots = slots(catalog, &mut dice);
    Request {
        tenant: tenant.clone(),
        customer: CustomerId::new(dice.pick(&["ada", "bob", "eve", "kim", "lee"])),
        channel: dice.chance(75).then(|| dice.pick(&channels)),
        slots,
        flow: (!flows.is_empty() && dice.chance(45)).then(|| dice.pick(&flows)),
        limit: dice.chance(50).then(|| dice.pick(&[1, 2, 3, 50])),
        attributes,
        context,
        segments: dice.some_of(25, &SEGMENTS).into_iter().map(Arc::from).collect(),
        exclude_offers: if dice.chance(25) { dice.some_of(25, &offers(catalog)) } else { Vec::new() },
        opt_outs: dice.some_of(2, &offers(catalog)).into_iter().map(OptOut::Offer).collect(),
        exclude_creatives: if dice.chance(25) { dice.some_of(30, &creatives) } else { Vec::new() },
        duplicates: match dice.below(8) {
            0 => Duplicates::WithinPlacement,
            1 | 2 => Duplicates::Anywhere,
            _ => Duplicates::Never,
        },
        arbitration: dice.pick(&[None, None, Some(Arbitration::Greedy), Some(Arbitration::Optimal)]),
        explain: Explain::Full { limit: dice.pick(&[100, 100, 100, 3, 0]) },
        counters: true,
        hides_profile: dice.below(4) == 0,
        withholds_codes: dice.chance(20),
        earlier: if dice.chance(15) { earlier(catalog, &channels, &mut dice) } else { Vec::new() },
        spared_caps: if dice.chance(15) { spared_caps(catalog, &mut dice) } else { Vec::new() },
        readable: dice.chance(10).then(|| {
            let mut some_of = |names: &[&str]| dice.some_of(50, names).into_iter().map(str::to_owned).collect();
            Box::new(Readable { attributes: some_of(&["age", "tier"]), segments: some_of(&SEGMENTS) })
        }),
    }
}

fn spared_caps(catalog: &TenantCatalog, dice: &mut Dice) -> Vec<CapKey> {
    let caps = catalog.offers().iter().flat_map(|offer| catalog.caps(offer.key));
    let global: Vec<_> = caps.filter(|cap| cap.scope == CapScope::Global).map(|cap| cap.cap).collect();
    let mut spared = dice.some_of(50, &global);
    spared.sort_unstable();
    spared
}

/// Choices of a decision that has left nothing in the profile.
fn earlier(catalog: &TenantCatalog, channels: &[ChannelKey], dice: &mut Dice) -> Vec<EarlierChoice> {
    let live =
        catalog.offers().iter().filter(|row| (row.body.status, row.body.kind) == (Status::Active, OfferKind::General));
    let offers = dice.some_of(20, &keys(live.map(|row| row.key)));
    let decision = DecisionId(u64::MAX);
    let at = Timestamp::FOREVER;
    let creative = CreativeKey::NONE;
    let placement = PlacementKey::NONE;
    let choice = |offer| EarlierChoice {
        decision,
        at,
        offer,
        creative,
        channel: dice.pick(channels),
        placement,
        mandatory: false,
    };
    offers.into_iter().map(choice).collect()
}

fn slots(catalog: &TenantCatalog, dice: &mut Dice) -> Vec<SlotRequest> {
    let placements = keys(catalog.placements().iter().map(|row| row.key));
    let activities = keys(catalog.activities().iter().map(|row| row.key));
    let count = dice.pick(&[0, 0, 1, 1, 2, 3, 5]);
    let activities_only = dice.chance(50) && !activities.is_empty();
    let targets = (0..count).map(|_| {
        if activities_only {
            SlotTarget::Activity(dice.pick(&activities))
        } else {
            SlotTarget::Placement(dice.pick(&placements))
        }
    });
    let targets: Vec<SlotTarget> = targets.collect();
    targets.into_iter().map(|target| SlotRequest { target, limit: dice.pick(&[1, 1, 1, 2, 4]) }).collect()
}
