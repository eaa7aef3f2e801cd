//! A market as a catalog, and its visits as decisions.

use std::sync::Arc;

use proffer_cluster::catalog::command::MetaOp;
use proffer_cluster::types::limits::ESCROW_WAIT_MS;
use proffer_engine::budget::pacing::Pacer;
use proffer_engine::catalog::{Actor, Command, EntityKind, Op};
use proffer_engine::decide::analysis::certificate::{self, Certificate, Earnings, SAMPLED_SHARE};
use proffer_engine::decide::request::Request;
use proffer_engine::decide::{Scratch, Situation, Taking, decide, take_of};
use proffer_engine::keys::{CustomerId, FlowKey, OfferKey, ShardId, TenantId};
use proffer_engine::learn::NOTHING;
use proffer_engine::model::offer::Pacing;
use proffer_engine::profile::command::{DecisionId, ShardOp};
use proffer_engine::profile::state::view::Instant;
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::snapshot::{Binding, Snapshot};
use proffer_engine::time::{Period, Span, Timestamp};
use proffer_engine::value::Value;

use super::cluster::{Cluster, SHARDS};
use super::market::{Dice, Market, Visits};

/// Monday, 2026-06-01T00:00:00Z.
const START: Timestamp = Timestamp(1_780_272_000_000);

/// The product, serving one market period after period. It begins knowing nothing.
pub struct Shop {
    market: Market,
    tenant: TenantId,
    cluster: Cluster,
    snapshot: Snapshot,
    flow: Option<FlowKey>,
    /// The offers in the market's order, and the name of the request's attribute that holds the value of each.
    offers: Vec<(OfferKey, Arc<str>)>,
    period: Span,
    bindings: Vec<Binding>,
    scratch: Scratch,
    dice: Dice,
    /// True if every decision is ranked again for the certificate.
    pub certifies: bool,
}

/// The result of one period.
#[derive(Clone, Debug, Default)]
pub struct Served {
    /// The sum of the proposed offers' values.
    pub earned: f64,
    /// The times of each offer's propositions, in milliseconds of the period.
    pub times: Vec<Vec<i64>>,
    /// The units beyond a budget.
    pub over: u64,
    /// The changes of a worth that shards were told of.
    pub quotes: u64,
    /// Each offer's pacer at the end.
    pub pacers: Vec<Option<Pacer>>,
    /// The certificate with every decision as a sample, and with the product's share of them.
    pub certificates: [Option<Certificate>; 2],
    earnings: [Earnings; 2],
}

fn text(text: &str) -> Value {
    Value::text(text)
}

impl Shop {
    /// Writes the catalog. Each offer scores exactly its value, which the request carries.
    ///
    /// # Panics
    /// If the product refuses it.
    pub fn open(market: &Market, pacing: Pacing) -> Self {
        let tenant = TenantId::new("shop");
        let mut cluster = Cluster::new(START);
        let mut change = |op| {
            let command = Command { tenant: tenant.clone(), actor: Actor::system("study"), at: START, op };
            cluster.commit_meta(MetaOp::Change(command), None);
        };
        let create = |kind, id: &str, members: Vec<(&str, Value)>| Op::Create {
            kind,
            id: id.to_owned(),
            body: Value::map(members),
        };
        change(Op::CreateTenant);
        for (number, budget) in market.budgets.iter().enumerate() {
            let name = format!("v{number}");
            let formula = format!("attributes.v{number}");
            let field = [("name", "value"), ("type", "computed"), ("formula", &formula), ("outputType", "number")];
            let fields = Value::list([Value::map(field.map(|(member, value)| (member, text(value))))]);
            change(create(EntityKind::Category, "", vec![("name", text(&name)), ("customFields", fields)]));
            let cap = |scope, limit: u64, pacing: Pacing| {
                let per = if market.period == Period::Day { "day" } else { "week" };
                let words = [("scope", scope), ("per", per), ("countOn", "decision"), ("pacing", pacing.as_str())];
                Value::map(
                    words
                        .map(|(member, word)| (member, text(word)))
                        .into_iter()
                        .chain([("limit", Value::Number(limit as f64))]),
                )
            };
            let caps = [
                budget.map(|limit| cap("global", limit, pacing)),
                market.per_customer.map(|limit| cap("profile", limit, Pacing::Asap)),
            ];
            let caps = Value::list(caps.into_iter().flatten());
            let offer =
                vec![("name", text(&name)), ("status", text("active")), ("category", text(&name)), ("caps", caps)];
            change(create(EntityKind::Offer, &name, offer));
        }
        let node = |kind: &str, position: f64, config: Vec<(&str, Value)>| {
            let place = [("phase", Value::Number(position.clamp(1.0, 3.0))), ("position", Value::Number(position))];
            Value::map(
                [("id", text(kind)), ("type", text(kind)), ("config", Value::map(config))].into_iter().chain(place),
            )
        };
        let nodes = [
            node("inventory", 1.0, vec![("scope", text("all"))]),
            node("score", 2.0, vec![("method", text("expression")), ("formula", text("value"))]),
            node("response", 3.0, Vec::new()),
        ];
        let config = Value::map([("version", Value::Number(2.0)), ("nodes", Value::list(nodes))]);
        change(create(
            EntityKind::Flow,
            "flow",
            vec![("key", text("flow")), ("name", text("flow")), ("draftConfig", config)],
        ));
        change(Op::PublishFlow { id: "flow".to_owned() });
        cluster.open_accounts(&tenant);
        let catalog = cluster.meta.catalog().tenant(&tenant).expect("it was made above");
        let snapshot = Snapshot::compile(&tenant, catalog, cluster.meta.revision());
        let names = (0..market.budgets.len()).map(|number| format!("v{number}"));
        Shop {
            offers: names
                .map(|name| (catalog.offers().key_of(&name).expect("it was made above"), name.into()))
                .collect(),
            flow: catalog.flows().key_of("flow"),
            period: snapshot.calendar().span_at(market.period, START),
            market: market.clone(),
            bindings: (0..SHARDS).map(|_| Binding::new()).collect(),
            scratch: Scratch::new(),
            dice: Dice(11),
            certifies: false,
            tenant,
            cluster,
            snapshot,
        }
    }

    /// Runs the rounds of the ledger and the shards once a minute, not every second. That suits visits that are minutes apart.
    /// Call it before the first period.
    pub fn use_minute_rounds(&mut self) {
        self.cluster.round_ms = 60_000;
    }

    /// Serves the next period.
    pub fn serve(&mut self, visits: &Visits) -> Served {
        let period = self.period;
        let quotes = self.cluster.quotes;
        let mut served = Served { times: vec![Vec::new(); self.offers.len()], ..Served::default() };
        for ((time, customer), values) in visits.times.iter().zip(&visits.customers).zip(&visits.values) {
            self.cluster.run_until(period.from.plus_ms(*time), &self.tenant, period.until);
            for offer in self.decide(*customer, values, &mut served.earnings) {
                served.earned += values[offer];
                served.times[offer].push(*time);
            }
        }
        self.cluster.run_until(period.until, &self.tenant, period.until);
        self.period = self.snapshot.calendar().span_at(self.market.period, period.until);
        let catalog = self.cluster.meta.catalog().tenant(&self.tenant).expect("the shop has made its tenant");
        let pacer = |(offer, _): &(OfferKey, Arc<str>)| {
            let mut accounts = self.cluster.meta.ledger().accounts_of(0, catalog.caps(*offer).first()?.cap);
            accounts.find(|(_, account)| account.span() == period)?.1.pacer().cloned()
        };
        served.pacers = self.offers.iter().map(pacer).collect();
        let used = || served.times.iter().map(|times| times.len() as u64);
        let left_over = served
            .pacers
            .iter()
            .zip(used())
            .filter_map(|(pacer, used)| Some(pacer.as_ref()?.left_over_worth(period, used)));
        let left_over = left_over.sum();
        let over =
            used().zip(&self.market.budgets).map(|(used, budget)| used.saturating_sub(budget.unwrap_or(used))).sum();
        let certificates = served.earnings.map(|earnings| earnings.certificate(left_over));
        Served { over, quotes: self.cluster.quotes - quotes, certificates, ..served }
    }

    /// Decides and takes as a shard's leader does. Returns the numbers of the proposed offers.
    fn decide(&mut self, customer: u64, values: &[f64], earnings: &mut [Earnings; 2]) -> Vec<usize> {
        let id = ProfileId { tenant: self.tenant.clone(), customer: CustomerId::new(customer.to_string()) };
        let number = ShardId((Dice(customer).next() % u64::from(SHARDS)) as u16);
        let request = self.request(&id, values);
        self.wait_for_units(number);
        let state = &self.cluster.shards[usize::from(number.0)].state;
        let now = self.cluster.now;
        let snapshot = &self.snapshot;
        let loaded = state.load(&id);
        let subject = loaded.subject();
        let escrow = &state.escrow(0);
        let at = &Instant { now, frame: snapshot.calendar().frame(now) };
        let binding = &mut self.bindings[usize::from(number.0)];
        let decision = decide(snapshot, subject, binding, escrow, &NOTHING, &request, at, 0, &mut self.scratch);
        if self.certifies {
            let situation = Situation { snapshot, subject, escrow, learned: &NOTHING, request: &request, at };
            let missed = situation.missed(&decision, 0).expect("there is no control group");
            for (earnings, share) in earnings.iter_mut().zip([1.0, SAMPLED_SHARE]) {
                earnings
                    .count(certificate::earned(snapshot, escrow, &decision, now).expect("there is no control group"));
                if self.dice.share() <= share {
                    earnings.sample(missed);
                }
            }
        }
        let decision_id = DecisionId(self.dice.next());
        let taking = Taking {
            decision: decision_id,
            idempotency: None,
            supersedes: None,
            contended: false,
            must_record: false,
            page: None,
            provenance: Default::default(),
        };
        if let Some(take) = take_of(snapshot, subject, binding, escrow, &request, &decision, at, taking) {
            self.cluster.commit(number, ShardOp::Take(Box::new(take)));
        }
        decision
            .propositions
            .iter()
            .filter_map(|chosen| self.offers.iter().position(|(offer, _)| *offer == chosen.offer))
            .collect()
    }

    /// Asks for the units that the shard lacks, and waits for them as a decision does. Every offer competes in every visit.
    fn wait_for_units(&mut self, number: ShardId) {
        let shard = &mut self.cluster.shards[usize::from(number.0)];
        let now = self.cluster.now;
        let empty = shard.state.accounts().filter(|(_, account)| account.free() == 0 && now < account.span().until);
        let missed: Vec<_> = empty.map(|(id, _)| id).collect();
        shard.client.want(&missed);
        if shard.client.may_have(&missed) {
            self.cluster.report(number);
            let until = now.plus_ms(ESCROW_WAIT_MS as i64).min(self.period.until.plus_ms(-1));
            self.cluster.run_until(until, &self.tenant, self.period.until);
        }
    }

    fn request(&self, id: &ProfileId, values: &[f64]) -> Request {
        Request {
            flow: self.flow,
            limit: Some(self.market.slots as u32),
            attributes: self
                .offers
                .iter()
                .zip(values)
                .map(|((_, name), value)| (Arc::clone(name), Value::Number(*value)))
                .collect(),
            counters: false,
            ..Request::new(id.tenant.clone(), id.customer.clone())
        }
    }
}
