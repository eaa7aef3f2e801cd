//! The bank of the cross-sell tutorial on the engine itself: its catalog, one shard, and the calls of channels without HTTP.

use std::sync::Arc;

use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::{Actor, Catalog, Command, EntityKind, Op, TenantCatalog};
use proffer_engine::decide::request::Request;
use proffer_engine::decide::{Scratch, Taking, decide, enrollments_of, take_of};
use proffer_engine::keys::{
    CapKey, ChannelKey, CreativeKey, CustomerId, Micros, OfferKey, OutcomeKey, PlacementKey, Revision, TenantId,
};
use proffer_engine::learn::Learned;
use proffer_engine::model::settings::Sentiment;
use proffer_engine::profile::apply::{Outcome, apply};
use proffer_engine::profile::command::decision::Decision;
use proffer_engine::profile::command::planning::{Proposed, RespondRequest, plan_respond};
use proffer_engine::profile::command::{
    DecisionId, Idempotency, Leader, Position, PutRow, ShardCommand, ShardOp, Take,
};
use proffer_engine::profile::state::view::{EscrowView, Free, Instant, Subject};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::profile::store::symbols::Symbols;
use proffer_engine::snapshot::{Binding, Snapshot};
use proffer_engine::time::{DAY_MS, Timestamp};
use proffer_engine::value::Value;

use super::customers::{Customer, OFFERS};

/// Wednesday, 2026-06-03T10:00:00Z.
pub const START: Timestamp = Timestamp(1_780_480_800_000);
/// The customer schema of the tutorial.
const SCHEMA: &str = "sch_customer";
/// The tutorial's flow, whose experiment all others share.
const FLOW: &str = "cross-sell";
/// The model that parts customers.
const MODEL: &str = "who";

fn text(text: &str) -> Value {
    Value::text(text)
}

fn object(members: &[(&str, Value)]) -> Value {
    Value::map(members.to_vec())
}

fn number(number: f64) -> Value {
    Value::Number(number)
}

/// The method that ranks offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ranking {
    /// By P alone.
    Propensity,
    /// By the tutorial's weights without the one of uplift.
    WithoutUplift,
    /// By the tutorial's weights as they are: an offer's τ is the same for everybody.
    Everybody,
    /// The same with a model that parts customers.
    Strata,
}

impl Ranking {
    const ALL: [Ranking; 4] = [Ranking::Propensity, Ranking::WithoutUplift, Ranking::Everybody, Ranking::Strata];

    fn flow(self) -> &'static str {
        match self {
            Ranking::Propensity => "propensity-alone",
            Ranking::WithoutUplift => "without-uplift",
            Ranking::Everybody => FLOW,
            Ranking::Strata => "by-strata",
        }
    }

    fn score(self) -> Value {
        let uplift = if self == Ranking::WithoutUplift { 0.0 } else { 0.5 };
        let weights = object(&[
            ("propensityWeight", number(0.4)),
            ("relevanceWeight", number(0.15)),
            ("impactWeight", number(0.35)),
            ("emphasisWeight", number(0.1)),
            ("upliftWeight", number(uplift)),
        ]);
        match self {
            Ranking::Propensity => object(&[("method", text("propensity"))]),
            Ranking::WithoutUplift | Ranking::Everybody => object(&[("method", text("formula")), ("formula", weights)]),
            Ranking::Strata => {
                object(&[("method", text("formula")), ("formula", weights), ("upliftModelKey", text(MODEL))])
            }
        }
    }
}

/// No offer has a global cap.
struct NoEscrow;

impl EscrowView for NoEscrow {
    fn free(&self, _: CapKey, _: Timestamp) -> Option<Free> {
        None
    }
}

/// A bank that runs the engine for its customers.
pub struct Bank {
    tenant: TenantId,
    catalog: Catalog,
    revision: u64,
    snapshot: Snapshot,
    pub shard: ShardState,
    binding: Binding,
    scratch: Scratch,
    /// Calls so far: they name decisions and outcomes.
    calls: u64,
}

impl Bank {
    /// With the tutorial's schema, offers, rules, channels and flow; a flow for each other ranking.
    pub fn open() -> Self {
        let tenant = TenantId::new("bank");
        let mut catalog = Catalog::new();
        let mut revision = 0;
        change(&mut catalog, &tenant, &mut revision, Op::CreateTenant);
        let snapshot = Snapshot::compile(&tenant, tenant_of(&catalog, &tenant), Revision(revision));
        let mut bank = Bank {
            tenant,
            catalog,
            revision,
            snapshot,
            shard: ShardState::new(),
            binding: Binding::default(),
            scratch: Scratch::default(),
            calls: 0,
        };
        bank.author();
        bank.compile();
        bank
    }

    fn change(&mut self, op: Op) {
        change(&mut self.catalog, &self.tenant, &mut self.revision, op);
    }

    fn create(&mut self, kind: EntityKind, id: &str, members: &[(&str, Value)]) {
        self.change(Op::Create { kind, id: id.to_owned(), body: object(members) });
    }

    fn catalog(&self) -> &TenantCatalog {
        tenant_of(&self.catalog, &self.tenant)
    }

    fn compile(&mut self) {
        self.snapshot = Snapshot::compile(&self.tenant, self.catalog(), Revision(self.revision));
        self.binding = Binding::default();
    }

    fn author(&mut self) {
        let columns = [
            ("customer_id", "varchar"),
            ("tenureMonths", "integer"),
            ("tier", "varchar"),
            ("hasChecking", "boolean"),
            ("hasSavings", "boolean"),
            ("hasCreditCard", "boolean"),
            ("hasMortgage", "boolean"),
            ("hasBrokerage", "boolean"),
            ("avgMonthlyBalance", "decimal"),
        ];
        let fields = columns.map(|(name, data_type)| {
            let is_unique = Value::Bool(name == "customer_id");
            object(&[("name", text(name)), ("dataType", text(data_type)), ("isUnique", is_unique)])
        });
        self.create(EntityKind::Schema, SCHEMA, &[("name", text("customer")), ("fields", Value::list(fields))]);
        for offer in &OFFERS {
            let members = [
                ("name", text(offer.name)),
                ("status", text("active")),
                ("category", text("cross-sell")),
                ("priority", number(offer.priority)),
                ("businessValue", number(offer.value)),
                ("revenueValue", number(offer.revenue)),
            ];
            self.create(EntityKind::Offer, offer.id, &members);
            self.rule(offer.id, offer.column, "eq", Value::Bool(false));
        }
        self.rule("savings", "hasChecking", "eq", Value::Bool(true));
        self.rule("card", "tenureMonths", "gte", number(6.0));
        self.rule("wealth", "tier", "in", Value::list([text("premium"), text("private")]));
        self.rule("wealth", "avgMonthlyBalance", "gte", number(50_000.0));
        self.rule("mortgage", "tenureMonths", "gte", number(24.0));
        for channel in ["email", "in_app", "branch"] {
            self.create(EntityKind::Channel, channel, &[("name", text(channel))]);
        }
        self.model();
        for ranking in Ranking::ALL {
            self.publish(ranking.flow(), ranking.score());
        }
    }

    fn rule(&mut self, offer: &str, column: &str, operator: &str, value: Value) {
        let config =
            [("attribute", text(&format!("customer.{column}"))), ("operator", text(operator)), ("value", value)];
        let name = format!("{offer} {column}");
        let members = [
            ("name", text(&name)),
            ("ruleType", text("attribute_condition")),
            ("scope", text("offer")),
            ("scopeId", text(offer)),
            ("stage", text("eligibility")),
            ("config", object(&config)),
        ];
        self.create(EntityKind::Rule, &name.replace(' ', "_"), &members);
    }

    /// Nine strata. Their author does not know where a tenure is long enough to matter: one of them holds both sorts.
    fn model(&mut self) {
        let one = |value: &str| object(&[("values", Value::list([text(value)]))]);
        let tier =
            object(&[("expression", text("customer.tier")), ("bins", Value::list(["standard", "premium"].map(one)))]);
        let bins = [object(&[("to", number(24.0))]), object(&[("from", number(24.0)), ("to", number(72.0))])];
        let tenure = object(&[("expression", text("customer.tenureMonths")), ("bins", Value::list(bins))]);
        let config = object(&[("features", Value::list([tier, tenure]))]);
        self.create(
            EntityKind::Model,
            MODEL,
            &[("name", text(MODEL)), ("modelType", text("uplift")), ("config", config)],
        );
    }

    fn publish(&mut self, key: &str, score: Value) {
        let source = [("schemaId", text(SCHEMA)), ("lookupKey", text("customer_id"))];
        let rank = [("method", text("topN")), ("maxCandidates", number(5.0))];
        let nodes = [
            ("inventory", 1.0, object(&[])),
            ("enrich", 1.0, object(&[("sources", Value::list([object(&source)]))])),
            ("qualify", 1.0, object(&[])),
            ("contact_policy", 1.0, object(&[])),
            ("score", 2.0, score),
            ("rank", 2.0, object(&rank)),
            ("response", 3.0, object(&[])),
        ];
        let nodes = nodes.into_iter().zip(0_u8..).map(|((kind, phase, config), position)| {
            object(&[
                ("id", text(kind)),
                ("type", text(kind)),
                ("phase", number(phase)),
                ("position", number(position.into())),
                ("config", config),
            ])
        });
        let experiment = [("enabled", Value::Bool(true)), ("holdoutPercent", number(10.0)), ("key", text(FLOW))];
        let settings = object(&[("experiment", object(&experiment))]);
        let draft = object(&[("version", number(2.0)), ("flowConfig", settings), ("nodes", Value::list(nodes))]);
        self.create(EntityKind::Flow, key, &[("key", text(key)), ("name", text(key)), ("draftConfig", draft)]);
        self.change(Op::PublishFlow { id: key.to_owned() });
    }

    /// Lets the model that parts customers learn another way.
    pub fn learn_by(&mut self, learner: &str) {
        let model = self.catalog().models().by_id(MODEL).expect("the bank made it");
        let Value::Map(config) = &model.body.config else { unreachable!("configs are maps") };
        let mut config = (**config).clone();
        config.insert(Arc::from("learner"), text(learner));
        let patch = object(&[("config", Value::Map(Arc::new(config)))]);
        self.change(Op::Update { kind: EntityKind::Model, id: MODEL.to_owned(), patch, expected: None });
        self.compile();
    }

    /// The key of one of [`OFFERS`].
    pub fn offer(&self, index: usize) -> OfferKey {
        self.catalog().offers().key_of(OFFERS[index].id).expect("the bank made it")
    }

    fn apply(&mut self, now: Timestamp, op: ShardOp) {
        self.calls += 1;
        let leader = Leader { term: 1, replica: 1 };
        let command = ShardCommand { now, leader, revision: Revision(self.revision), op, caller: Default::default() };
        let outcome = apply(&mut self.shard, Position { leader, index: self.calls }, &command);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }

    fn at(&self, now: Timestamp) -> Instant {
        Instant { now, frame: Calendar::of(self.catalog().settings()).frame(now) }
    }

    /// Tells the bank what it may know of a customer.
    pub fn put(&mut self, now: Timestamp, id: &CustomerId, customer: &Customer) {
        let mut columns = vec![
            ("customer_id".to_owned(), text(&id.0)),
            ("tenureMonths".to_owned(), number(customer.tenure_months)),
            ("tier".to_owned(), text(customer.tier)),
            ("hasChecking".to_owned(), Value::Bool(customer.has_checking)),
            ("avgMonthlyBalance".to_owned(), number(customer.balance)),
        ];
        columns.extend(OFFERS.iter().zip(customer.has).map(|(offer, has)| (offer.column.to_owned(), Value::Bool(has))));
        let schema = self.catalog().schemas().key_of(SCHEMA).expect("the bank made it");
        let tenant = self.tenant.clone();
        let customer = id.clone();
        self.apply(now, ShardOp::PutRow(PutRow { tenant, customer, schema, columns, merge: false }));
    }

    /// `POST /recommend`, of which nothing is recorded.
    pub fn ask(
        &mut self,
        now: Timestamp,
        id: &CustomerId,
        ranking: Ranking,
        limit: u32,
        learned: &Learned,
    ) -> Decision {
        let request = self.request(id, ranking, limit);
        let at = self.at(now);
        self.decide(&request, &at, learned)
    }

    fn request(&self, id: &CustomerId, ranking: Ranking, limit: u32) -> Request {
        Request {
            channel: self.catalog().channels().key_of("in_app"),
            flow: self.catalog().flow_by_key(ranking.flow()).map(|flow| flow.key),
            limit: Some(limit),
            counters: false,
            ..Request::new(self.tenant.clone(), id.clone())
        }
    }

    fn decide(&mut self, request: &Request, at: &Instant, learned: &Learned) -> Decision {
        let Bank { tenant, snapshot, shard, binding, scratch, .. } = self;
        let id = ProfileId { tenant: tenant.clone(), customer: request.customer.clone() };
        let nobody = Arc::new(Symbols::default());
        let stored = shard.profile(&id);
        let subject = Subject { profile: stored.as_deref(), symbols: shard.symbols(tenant).unwrap_or(&nobody) };
        decide(snapshot, subject, binding, &NoEscrow, learned, request, at, self.calls, scratch)
    }

    /// `POST /recommend` as the tutorial asks: the decision, and how to answer it.
    pub fn recommend(&mut self, now: Timestamp, id: &CustomerId, learned: &Learned) -> (Decision, DecisionId) {
        let request = self.request(id, Ranking::Strata, 5);
        let at = self.at(now);
        let decision = self.decide(&request, &at, learned);
        let profile = ProfileId { tenant: self.tenant.clone(), customer: id.clone() };
        let enrollments =
            enrollments_of(&self.snapshot, self.shard.profile(&profile).as_deref(), &request, &decision, &at);
        let taking = Taking {
            decision: DecisionId(self.calls),
            idempotency: None,
            supersedes: None,
            contended: false,
            must_record: !enrollments.is_empty(),
            page: None,
            provenance: Default::default(),
        };
        let symbols = self.shard.symbols(&self.tenant).expect("rows were loaded");
        let stored = self.shard.profile(&profile);
        let subject = Subject { profile: stored.as_deref(), symbols };
        let take = take_of(&self.snapshot, subject, &mut self.binding, &NoEscrow, &request, &decision, &at, taking);
        if let Some(take) = take {
            self.apply(now, ShardOp::Take(Box::new(Take { enrollments, ..take })));
        }
        (decision, taking.decision)
    }

    /// `POST /respond`: of a proposition by its rank, or, without one, of an offer that was withheld.
    pub fn respond(
        &mut self,
        now: Timestamp,
        id: &CustomerId,
        proposition: Option<(DecisionId, u16)>,
        offer: usize,
        word: &str,
    ) {
        let at = self.at(now);
        let outcome = self.catalog().outcomes().get(word).expect("it is built in");
        let is_sale = outcome.sentiment == Sentiment::Positive;
        let request = RespondRequest {
            tenant: self.tenant.clone(),
            customer: id.clone(),
            idempotency: Idempotency { key: self.calls.into(), body: 0, until: now.plus_ms(DAY_MS) },
            proposition: proposition.map(|(decision, rank)| Proposed {
                decision,
                rank,
                decided_at: now,
                answerable_until: now.plus_ms(90 * DAY_MS),
                evidence: true,
            }),
            provenance: Default::default(),
            feature_bins: Vec::new(),
            offer: self.offer(offer),
            creative: CreativeKey::NONE,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
            outcome: OutcomeKey(outcome.key.0),
            sentiment: outcome.sentiment,
            value: is_sale.then_some(Micros(OFFERS[offer].revenue as i64 * 1_000_000).into()),
            client_time: None,
            opt_out: None,
            withheld: proposition.is_none(),
            order: None,
        };
        let planned = plan_respond(self.catalog(), None, &NoEscrow, request, &at);
        self.apply(now, ShardOp::Respond(Box::new(planned)));
    }

    /// Returns this shard's tallies, which every node has within a second.
    pub fn tallies(&self) -> proffer_engine::learn::Tallies {
        self.shard.evidence(&self.tenant).map(proffer_engine::learn::Tallies::of).unwrap_or_default()
    }
}

fn tenant_of<'c>(catalog: &'c Catalog, tenant: &TenantId) -> &'c TenantCatalog {
    catalog.tenant(tenant).expect("the bank made it")
}

fn change(catalog: &mut Catalog, tenant: &TenantId, revision: &mut u64, op: Op) {
    *revision += 1;
    let actor = Actor::system("study");
    let command = Command { tenant: tenant.clone(), actor, at: START, op };
    if let Err(refusal) = catalog.apply(Revision(*revision), &command) {
        panic!("the tutorial is valid: {refusal}");
    }
}
