//! `GET /profiles/{customerId}/export`: everything that is stored about one person, in one document.
//!
//! The id of a deleted entity is null, because shards store only numeric keys, which the catalog must resolve.

mod document;

pub(super) use self::document::Export;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_cluster::requests::{Found, ProfileView};
use proffer_engine::calendar::{Calendar, iso};
use proffer_engine::catalog::outcomes::IMPRESSION;
use proffer_engine::catalog::{CapDefinition, CapOrigin, TenantCatalog};
use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::keys::{CapKey, ChannelKey, Micros, OfferKey, OutcomeKey};
use proffer_engine::model::code_pool::CodeState;
use proffer_engine::model::settings::GLOBAL_HOLDOUT;
use proffer_engine::model::settings::currency::Amount;
use proffer_engine::primitives::counting::{Window, cap_window};
use proffer_engine::profile::command::{CountEvent, Counted, DecisionId, TakeAccount};
use proffer_engine::profile::ledger::event_log::EventFact;
use proffer_engine::profile::ledger::fact_set::FactSet;
use proffer_engine::profile::ledger::facts::{Fact, OrderFacts};
use proffer_engine::profile::state::backfill::Backfill;
use proffer_engine::profile::state::keyed::Keyed;
use proffer_engine::profile::state::metrics::{Kept, Series, Tally};
use proffer_engine::profile::state::view::Instant;
use proffer_engine::profile::state::{CapUse, Exposure, InteractionHistory, Profile, Reservation, Used};
use proffer_engine::profile::tallies::experiments::{ExperimentId, Participation};
use proffer_engine::time::{CalendarFrame, Span, Timestamp};

use self::document::{
    At, Cap, CapName, Count, CountScope, Decision, DecisionOutcome, Earlier, EntityIds, Experiment, Held, Key,
    Mandatory, Mark, Merged, Opened, Outcome, Period, PolicyHeld, Reaction, SeriesEntry, Shown, TallyEntry, TraceEntry,
};
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::customers::listing::Properties;
use crate::handlers::customers::profiles::{Metrics, Values, customer, describe_opt_out, rows};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::traces::seal;
use crate::wire::history::expired_orders;
use crate::wire::value::Number;

/// `GET /api/v1/profiles/{customerId}/export`: returns all stored data about a customer.
pub async fn export(ctx: Arc<RequestContext>) -> HandlerResult {
    let found = ctx.handle().find_profile(ctx.tenant(), &customer(&ctx)?, ctx.deadline).await?;
    let traces = ctx.handle().traces_of(&found, ctx.deadline).await;
    if !found.exists() && traces.is_empty() {
        return Err(Problem::not_found(format!("profile {:?}", found.customer.0)));
    }

    let Found { customer, profile, view } = found;
    let profile = profile.unwrap_or_default();
    let names = Names::of(&view.catalog, &profile);
    let traces = traces.iter().map(|kept| TraceEntry {
        id: kept.id(),
        decided_at: iso(kept.at),
        revision: kept.revision.0,
        trace: (!kept.record.is_empty()).then(|| seal(&ctx.app.config.token_keys, &kept.record)),
    });
    Ok(json_ok(&describe(&names, &customer.0, &profile, traces.collect(), ctx.now())))
}

/// Resolves the numeric keys in a profile to the ids and names of catalog entities.
struct Names<'a> {
    catalog: &'a TenantCatalog,
    caps: BTreeMap<CapKey, (&'a str, &'a CapDefinition)>,
    experiments: BTreeMap<ExperimentId, &'a str>,
}

impl<'a> Names<'a> {
    /// Builds the lookup tables for one profile. O(offers) if the profile has used a cap, and O(flow versions) if it
    /// takes part in an experiment.
    fn of(catalog: &'a TenantCatalog, profile: &ProfileView) -> Self {
        let mut names = Names { catalog, caps: BTreeMap::new(), experiments: BTreeMap::new() };
        let Some(interactions) = &profile.interactions else { return names };

        let used = interactions.cap_uses.iter().map(|of| of.cap);
        let wanted: BTreeSet<CapKey> =
            used.chain(interactions.reservations.iter().map(|held| held.cap)).collect_by_insert();
        if !wanted.is_empty() {
            let caps = catalog.offers().iter().flat_map(|offer| {
                let of_offer = catalog.caps(offer.key).iter().filter(|cap| wanted.contains(&cap.cap));
                of_offer.map(|cap| (cap.cap, (offer.id.as_str(), cap)))
            });
            names.caps = caps.collect_by_insert();
        }

        if !interactions.experiments.participations().is_empty() {
            names.experiments.insert(ExperimentId::of(GLOBAL_HOLDOUT), GLOBAL_HOLDOUT);
            for flow in catalog.flows().iter() {
                let run = catalog.flow_versions(flow.key).iter().filter_map(|version| {
                    let experiment = version.config.flow_config.experiment.as_ref()?;
                    Some(experiment.key.as_deref().unwrap_or(&flow.body.key))
                });
                names.experiments.extend(run.map(|key| (ExperimentId::of(key), key)));
            }
        }

        names
    }

    fn offer(&self, key: OfferKey) -> Option<&'a str> {
        self.catalog.offers().id_of(key)
    }

    fn outcome(&self, key: OutcomeKey) -> Option<&'a str> {
        self.catalog.outcomes().word(key)
    }

    fn cap(&self, key: CapKey) -> CapName<'a> {
        let known = self.caps.get(&key);
        let offer_id = known.map(|(offer, _)| *offer);
        let name = known.map(|(_, cap)| cap.key.as_str());
        CapName { cap_id: key.0, offer_id, key: name }
    }

    fn exposure(&self, seen: &Exposure, value: Option<Micros>) -> Shown<'a> {
        let ids = EntityIds {
            offer_id: self.offer(seen.offer),
            creative_id: self.catalog.creatives().id_of(seen.creative),
            channel_id: self.catalog.channels().id_of(seen.channel),
            placement_id: self.catalog.placements().id_of(seen.placement()),
            category_id: seen.category().and_then(|category| self.catalog.categories().id_of(category)),
        };
        Shown { at: iso(seen.at()), ids, value: value.map(money), times: 1 }
    }

    fn counted(&self, counted: Counted) -> CountScope<'a> {
        match counted {
            Counted::All => CountScope { scope: "global", id: None },
            Counted::Offer(key) => CountScope { scope: "offer", id: self.offer(key) },
            Counted::Creative(key) => CountScope { scope: "creative", id: self.catalog.creatives().id_of(key) },
            Counted::Category(key) => CountScope { scope: "category", id: self.catalog.categories().id_of(key) },
            Counted::Channel(key) => CountScope { scope: "channel", id: self.catalog.channels().id_of(key) },
            Counted::Placement(key) => CountScope { scope: "placement", id: self.catalog.placements().id_of(key) },
        }
    }

    fn at(&self, offer: OfferKey, at: Timestamp) -> At<'a> {
        At { at: iso(at), ids: EntityIds { offer_id: self.offer(offer), ..EntityIds::default() } }
    }

    fn event(&self, EventFact { source, at, body, .. }: EventFact) -> document::Event<'a> {
        let report = document::Report {
            name: body.name,
            source: source.as_str(),
            at: iso(at),
            amount: body.amount.map(|amount| money(amount.original)),
            properties: Properties(body.properties),
        };
        let offer_id = body.offer.and_then(|offer| self.offer(offer));
        let channel_id = body.channel.and_then(|channel| self.catalog.channels().id_of(channel));
        document::Event { report, ids: EntityIds { offer_id, channel_id, ..EntityIds::default() } }
    }

    fn cap_use(&self, of: &CapUse) -> Cap<'a> {
        let (used, span, times) = match &of.used {
            Used::Lifetime(count) => (*count, None, &[][..]),
            Used::Calendar(span, count) => (*count, Some(*span), &[][..]),
            Used::Rolling(times) => (times.len() as u64, None, &times[..]),
        };
        Cap {
            name: self.cap(of.cap),
            used,
            period: span.map(period),
            used_at: times.iter().copied().map(iso).collect(),
        }
    }

    fn reservation(&self, held: &Reservation) -> Held<'a> {
        let is_money = self.caps.get(&held.cap).is_some_and(|(_, cap)| cap.origin == CapOrigin::BudgetDaily);
        let (scope, amount) = match held.account {
            TakeAccount::Profile { .. } => ("profile", 1.0),
            TakeAccount::Global { amount, .. } => ("global", amount as f64 / if is_money { 1e6 } else { 1.0 }),
        };
        let count_on = match held.count_on {
            CountEvent::Decision => Some("decision"),
            CountEvent::Impression => Some("impression"),
            CountEvent::Outcome(outcome) => self.outcome(outcome),
        };
        Held {
            name: self.cap(held.cap),
            decision: decision_id(held.decision),
            rank: held.rank,
            scope,
            amount: Number(amount),
            count_on,
            expires_at: iso(held.expires_at),
        }
    }

    fn key(&self, keyed: &Keyed) -> Key<'a> {
        Key {
            key_hash: format!("{:032x}", keyed.key),
            body_hash: format!("{:016x}", keyed.body),
            until: iso(keyed.until),
            offer_ids: keyed.answer.decision.propositions.iter().map(|proposed| self.offer(proposed.offer)).collect(),
        }
    }

    fn series(&self, series: &'a Series) -> SeriesEntry<'a> {
        let group = &series.group;
        let tallies = match &series.kept {
            Kept::Ever(tally) => vec![entry(None, tally)],
            Kept::Recent(recent) => recent.tallies().map(|(at, tally)| entry(Some(at), &tally)).collect(),
        };
        SeriesEntry {
            metric: self.catalog.metrics().get(series.metric).map(|row| row.body.name.as_str()),
            ids: EntityIds {
                offer_id: group.offer.and_then(|key| self.offer(key)),
                channel_id: group.channel.and_then(|key| self.catalog.channels().id_of(key)),
                category_id: group.category.and_then(|key| self.catalog.categories().id_of(key)),
                ..EntityIds::default()
            },
            property: group.property.as_deref(),
            tallies,
        }
    }

    fn experiment(&self, part: &Participation) -> Experiment<'a> {
        let opened = |window: &proffer_engine::profile::tallies::experiments::Opened| Opened {
            offer_id: self.offer(window.offer),
            at: iso(window.at),
            window_days: window.days,
        };
        let kinds = part.reactions.chunk_by(|one, next| (one.offer, one.outcome) == (next.offer, next.outcome));
        let outcomes = kinds.map(|stored| Reaction {
            offer_id: self.offer(stored[0].offer),
            outcome: self.outcome(stored[0].outcome),
            times: stored.iter().map(|one| one.times).fold(0, u32::saturating_add),
            conversion_value: money(Micros(stored.iter().map(|one| one.value.0).fold(0, i64::saturating_add))),
        });

        let model = |key| self.catalog.models().id_of(key);
        let side = |side: &proffer_engine::profile::tallies::phases::Side| document::Side {
            model_id: model(side.contest.model),
            champion_id: model(side.contest.champion),
            challenger_id: model(side.contest.challenger),
            arm: if side.challenged { "challenger" } else { "champion" },
            moved: side.moved,
            percent: Number(side.phase.percent()),
        };

        Experiment {
            experiment_key: self.experiments.get(&part.experiment).copied(),
            arm: if part.control { "control" } else { "treatment" },
            moved: part.moved,
            holdout_percent: Number(part.phase.percent()),
            models: part.sides.iter().map(side).collect(),
            offers: part.windows.iter().map(opened).collect(),
            outcomes: outcomes.collect(),
        }
    }

    fn decisions(&self, interactions: &InteractionHistory) -> Vec<Decision<'a>> {
        let mut decisions: BTreeMap<DecisionId, Decision<'a>> = BTreeMap::new();
        for proposition in interactions.offers.propositions().iter() {
            let decision = decisions.entry(proposition.decision).or_insert_with(|| Decision {
                decision: decision_id(proposition.decision),
                at: iso(proposition.shown.at()),
                answerable_until: iso(proposition.until),
                offer_ids: Vec::new(),
                outcomes: Vec::new(),
                lapsed_ranks: BTreeSet::new(),
            });
            decision.offer_ids.push(self.offer(proposition.shown.offer));
        }

        for fact in interactions.offers.outcomes().iter() {
            let Some((decision, rank)) = fact.proposition() else { continue };
            let Some(decision) = decisions.get_mut(&decision) else { continue };

            let implied = (fact.shows_offer() && fact.outcome != IMPRESSION).then_some(IMPRESSION);
            let outcomes = implied.into_iter().chain([fact.outcome]);
            decision.outcomes.extend(outcomes.map(|outcome| DecisionOutcome { rank, outcome: self.outcome(outcome) }));
        }

        for lapsed in interactions.lapsed.iter() {
            if let Some(decision) = decisions.get_mut(&lapsed.decision) {
                decision.lapsed_ranks.insert(lapsed.rank);
            }
        }

        interactions
            .offers
            .propositions()
            .iter()
            .filter_map(|proposition| decisions.remove(&proposition.decision))
            .collect()
    }
}

fn decision_id(decision: DecisionId) -> String {
    format!("{:016x}", decision.0)
}

fn money(micros: Micros) -> Number {
    Number(micros.0 as f64 / 1e6)
}

fn original(amount: Amount) -> Option<document::Original> {
    Some(document::Original { value: money(amount.original), currency: amount.currency?.to_string() })
}

fn orders(facts: &FactSet) -> Vec<document::Order> {
    let mut orders: Vec<OrderFacts> = facts.iter().filter(|order| !order.facts.is_empty()).collect();
    orders.sort_dyn_by_key(|order| (order.facts.first().map(|fact| fact.at), order.id.clone()));
    orders.iter().map(order).collect()
}

fn order(order: &OrderFacts) -> document::Order {
    let balance = order.balance();
    let report = |fact: &Fact| document::Report {
        name: fact.message.name.clone(),
        source: fact.sender().as_str(),
        at: iso(fact.at),
        amount: fact.message.amount.map(|amount| money(amount.original)),
        properties: Properties(fact.message.properties.clone()),
    };
    let refund = |fact: &Fact| {
        let refund_id = fact.refund_id()?.to_owned();
        Some(document::Refund { refund_id, counted: balance.counts(fact), report: report(fact) })
    };

    document::Order {
        order_id: Some(order.id.clone()).filter(|id| !id.is_empty()),
        value: balance.amount.map(|amount| money(amount.value)),
        original: balance.amount.and_then(original),
        reports: order.reports().map(report).collect(),
        refunds: order.facts.iter().filter_map(refund).collect(),
        until: iso(order.until),
    }
}

fn period(span: Span) -> Period {
    Period { from: iso(span.from), until: iso(span.until) }
}

fn entry(at: Option<Timestamp>, tally: &Tally) -> TallyEntry {
    TallyEntry {
        at: at.map(iso),
        count: tally.count,
        sum: Number(tally.sum as f64 / 1e6),
        min: money(tally.least),
        max: money(tally.most),
    }
}

/// Returns `now` with the periods of the customer's own time zone, or else of the tenant's.
pub(super) fn instant_of(catalog: &TenantCatalog, profile: &ProfileView, now: Timestamp) -> Instant {
    let calendar = Calendar::of(catalog.settings());
    let attribute = catalog.settings().zone_attribute();

    let values = profile.attributes.iter().chain(profile.rows.iter().flat_map(|(_, row)| row));
    let mut zones = values.filter(|(name, _)| Some(&**name) == attribute.as_deref());
    let own = zones.find_map(|(_, zone)| calendar.in_zone(zone.as_text()?));
    Instant { now, frame: own.unwrap_or(calendar).frame(now) }
}

/// Returns the uses of profile caps. As in a decision, a cap also counts the history from before it was added.
fn caps<'a>(names: &Names<'a>, history: &Profile, frame: &CalendarFrame, now: Timestamp) -> Vec<Cap<'a>> {
    let catalog = names.catalog;
    let Some(interactions) = history.interactions.as_deref() else { return Vec::new() };
    let mut caps: BTreeMap<CapKey, Cap<'a>> =
        interactions.cap_uses.iter().map(|of| (of.cap, names.cap_use(of))).collect_by_insert();

    let seen = history.exposures.iter().map(|seen| seen.offer);
    let answered = interactions.outcomes.iter().map(|outcome| outcome.offer);
    let older = interactions.older.iter();
    let older = older.filter_map(|(counted, _)| if let Counted::Offer(offer) = counted { Some(*offer) } else { None });
    let proposed = interactions.offers.propositions().iter().map(|known| known.shown.offer);
    let offers: BTreeSet<OfferKey> = seen.chain(answered).chain(proposed).chain(older).collect_by_insert();

    for offer in offers {
        for cap in catalog.caps(offer) {
            let Some(backfill) = Backfill::of(catalog, offer, cap) else { continue };
            let window = cap_window(cap.per, cap.window, frame);
            if backfill.uses(history, window, now) == 0 {
                continue;
            }

            let name = CapName { cap_id: cap.cap.0, offer_id: names.offer(offer), key: Some(&cap.key) };
            let period = if let Window::Calendar(span) = window { Some(period(span)) } else { None };
            let used_at = caps.remove(&cap.cap).map(|counter| counter.used_at).unwrap_or_default();
            caps.insert(cap.cap, Cap { name, used: backfill.total(history, window, now), period, used_at });
        }
    }
    caps.into_values().collect()
}

/// Returns the exposure counts per channel, per category and overall.
fn contact_counts<'a>(names: &Names<'a>, history: &Profile, now: Timestamp) -> Vec<Count<'a>> {
    let older =
        history.interactions.iter().flat_map(|interactions| interactions.older.iter().map(|(counted, _)| *counted));
    let seen = history.exposures.iter().flat_map(|seen| {
        let channel = Some(seen.channel).filter(|channel| *channel != ChannelKey::NONE).map(Counted::Channel);
        channel.into_iter().chain(seen.category().map(Counted::Category))
    });
    let is_wide = |counted: &Counted| {
        matches!(counted, Counted::All | Counted::Channel(_) | Counted::Category(_))
            && *counted != Counted::Channel(ChannelKey::NONE)
    };
    let counted: BTreeSet<Counted> = older.filter(is_wide).chain(seen).chain([Counted::All]).collect_by_insert();

    let count =
        |counted| Count { of: names.counted(counted), times: history.impressions(counted, Window::Lifetime, now) };
    counted.into_iter().map(count).collect()
}

fn describe<'a>(
    names: &Names<'a>,
    customer_id: &'a str,
    profile: &'a ProfileView,
    traces: Vec<TraceEntry>,
    now: Timestamp,
) -> Export<'a> {
    static NONE: std::sync::LazyLock<InteractionHistory> = std::sync::LazyLock::new(InteractionHistory::default);
    let interactions = profile.interactions.as_deref().unwrap_or(&NONE);
    let count = |(counted, times): &(Counted, u32)| Count { of: names.counted(*counted), times: u64::from(*times) };
    let mark = |hash: u64, offer_id, until| Mark { hash: format!("{hash:016x}"), offer_id, until: iso(until) };

    let history = profile.history();
    let at = instant_of(names.catalog, profile, now);

    Export {
        customer_id,
        exported_at: iso(now),
        last_visit_at: profile.last_visit.map(iso),
        dropped: profile.last_visit.map(|_| profile.is_dropped),
        attributes: Values(&profile.attributes),
        segments: &profile.segments,
        rows: rows(names.catalog, profile),
        opt_outs: interactions.opt_outs.iter().map(|opt_out| describe_opt_out(*opt_out, names.catalog)).collect(),
        contact_counts: contact_counts(names, &history, now),
        exposures: profile.impressions().map(|(seen, value)| names.exposure(&seen, value)).collect(),
        earlier_exposures: (!interactions.older.is_empty()).then(|| Earlier {
            until: iso(interactions.older_until),
            counts: interactions.older.iter().map(count).collect(),
        }),
        outcomes: interactions
            .outcomes
            .iter()
            .map(|of| Outcome {
                at: iso(of.at),
                timestamp: (of.client_lag_ms != 0).then(|| iso(Timestamp(of.at.0.saturating_sub(of.client_lag_ms)))),
                outcome: names.outcome(of.outcome),
                ids: EntityIds {
                    offer_id: names.offer(of.offer),
                    channel_id: names.catalog.channels().id_of(of.channel),
                    placement_id: names.catalog.placements().id_of(of.placement),
                    category_id: of.category.and_then(|category| names.catalog.categories().id_of(category)),
                    ..EntityIds::default()
                },
                conversion_value: of.value.map(|amount| money(amount.value)),
                original: of.value.and_then(original),
                over_cap: of.over_cap,
                repeat: of.repeat,
                times: of.times,
            })
            .collect(),
        last_positive_outcomes: interactions.answered.iter().map(|(offer, at)| names.at(*offer, *at)).collect(),
        caps: caps(names, &history, &at.frame, now),
        reservations: interactions.reservations.iter().map(|held| names.reservation(held)).collect(),
        policy_holds: interactions
            .waiting_policy_holds()
            .map(|hold| PolicyHeld {
                of: names.counted(hold.counted),
                decision: decision_id(hold.decision),
                rank: hold.rank,
                expires_at: iso(hold.expires_at),
            })
            .collect(),
        mandatory: interactions.mandatory.as_ref().map(|(day, offers)| Mandatory {
            day: period(*day),
            offer_ids: offers.iter().map(|offer| names.offer(*offer)).collect(),
        }),
        withheld: interactions.ghosts.iter().map(|(ghost, at)| names.at(ghost.offer, *at)).collect(),
        decisions: names.decisions(interactions),
        idempotency_keys: interactions.keyed.iter().map(|keyed| names.key(keyed)).collect(),
        metrics: Metrics { catalog: names.catalog, counted: Some(&interactions.metrics), at },
        metric_series: interactions.metrics.series().iter().map(|series| names.series(series)).collect(),
        experiments: interactions.experiments.participations().iter().map(|part| names.experiment(part)).collect(),
        page_offers: interactions
            .pages
            .iter()
            .map(|given| mark(given.page.0, names.offer(given.offer), given.until))
            .collect(),
        promotion_codes: interactions
            .codes
            .iter()
            .filter(|code| matches!(code.state(names.catalog), Some(CodeState::Given | CodeState::Redeemed)))
            .filter_map(|code| names.offer(code.offer))
            .collect(),
        orders: orders(&interactions.orders),
        expired_orders: expired_orders::write(&interactions.orders_without_facts()),
        events: interactions.events.iter().map(|event| names.event(event)).collect(),
        bucketing_ids: interactions.bucketing_ids.iter().map(|known| &*known.id.0).collect(),
        merged: interactions
            .merges
            .arrivals()
            .iter()
            .map(|arrival| Merged { customer_id: &arrival.from.0, at: iso(arrival.at) })
            .collect(),
        traces,
    }
}
