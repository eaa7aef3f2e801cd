//! Counts the stored customers who pass a list of rules. The rules are compiled and evaluated as in a decision.

use bincode::{Decode, Encode};

use crate::catalog::{Actor, Catalog, Command, EntityKind, Op, Refusal, TenantCatalog, Touched, names_read};
use crate::decide::context::{DecisionContext, History, Unpacked, measured};
use crate::decide::request::Request;
use crate::decide::retry::PrepaidEscrow;
use crate::decide::{qualify, slots};
use crate::expr::{Name, Namespace};
use crate::fields::record::{Field, choice, record};
use crate::keys::{CustomerId, Revision, Slot};
use crate::learn::NOTHING;
use crate::model::metric::Dimension;
use crate::model::rule::{RuleConfig, RuleType};
use crate::profile::apply::visitors::Visitors;
use crate::profile::state::view::{Instant, Subject};
use crate::profile::store::access::StateReader;
use crate::profile::store::shard::ShardState;
use crate::snapshot::logic::lower::lower_rule;
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::slots::Names;
use crate::snapshot::{Binding, Snapshot};
use crate::time::Timestamp;
use crate::value::Value;

record! {
    /// The condition of a qualification rule.
    pub struct AudienceRule {
        /// The type of test. It determines the fields of `config`.
        pub rule_type: RuleType => "ruleType",
        /// The settings of the test, as in a qualification rule.
        pub config: Value as RuleConfig => "config",
    }
}

choice! {
    /// The reason why a customer's stored data cannot decide a rule.
    pub enum Unjudged {
        /// The rule reads the context, attributes or channel of a request.
        Request => "dependsOnRequest",
        /// The rule reads an offer's fields, propensity or history.
        Offer => "dependsOnOffer",
    }
}

/// Compiled rules, ready to be counted in any shard.
pub struct Audience {
    /// The tenant's snapshot, with slots for the names that the rules read.
    snapshot: Snapshot,
    rules: Vec<Result<Predicate, Unjudged>>,
    /// The attributes and columns that the judged rules read, sorted by name. One that no flow loads has no slot.
    attributes: Vec<(String, Option<Slot>)>,
}

/// The result of counting an [`Audience`] in some profiles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct AudienceCount {
    /// The number of customers.
    pub total: u64,
    /// For each rule, the number of customers who pass it and all rules before it. Everybody passes an unjudged rule.
    pub passing: Vec<u64>,
    /// For each of [`Audience::attributes`], the number of customers who have no value.
    pub missing: Vec<u64>,
}

impl AudienceCount {
    /// Adds the count of other profiles.
    pub fn add(&mut self, other: &AudienceCount) {
        self.total += other.total;
        for (sums, counts) in [(&mut self.passing, &other.passing), (&mut self.missing, &other.missing)] {
            sums.resize(counts.len(), 0);
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        }
    }
}

impl Audience {
    /// Validates and compiles `rules` as global rules of a copy of `catalog`, from which `snapshot` must come.
    ///
    /// # Errors
    /// The index of the first invalid rule, with the catalog's refusal of it.
    pub fn new(catalog: &TenantCatalog, snapshot: &Snapshot, rules: &[AudienceRule]) -> Result<Self, (usize, Refusal)> {
        let tenant = &snapshot.tenant;
        let revision = Revision(catalog.revision().0 + 1);
        let mut copy = Catalog::of_tenant(tenant.clone(), catalog.clone());
        let mut configs = Vec::new();
        for (index, rule) in rules.iter().enumerate() {
            let config = RuleConfig::read(rule.rule_type, &rule.config, &mut Default::default());
            let judged = config.map(|config| unjudged(catalog, &config).map_or(Ok(config), Err));
            // An unjudged rule is only validated. Compiling it could take a pass over all offers.
            let status = if matches!(judged, Some(Ok(_))) { "active" } else { "paused" };

            let Value::Map(members) = rule.write() else { unreachable!("records write maps") };
            let added = [("name", "audience"), ("status", status)].map(|(name, text)| (name.into(), Value::text(text)));
            let id = format!("audience-{revision}-{index}");
            let body = Value::map((*members).clone().into_iter().chain(added));
            let op = Op::Create { kind: EntityKind::Rule, id, body };
            let command = Command { tenant: tenant.clone(), actor: Actor::system("audience"), at: Timestamp(0), op };
            copy.rehearse(revision, &command).map_err(|refusal| (index, refusal))?;
            configs.extend(judged);
        }

        let snapshot =
            snapshot.update(copy.tenant(tenant).expect("the copy is of this tenant"), &[Touched::Shared], revision);
        // The snapshot has compiled the same rules, so all of their names have their numbers.
        let mut names = Names::clone(&snapshot.names);

        let mut read: Vec<String> = configs.iter().flatten().flat_map(names_read).collect();
        read.sort_unstable();
        read.dedup();
        read.retain(|name| Name::from(name.as_str()).namespace != Namespace::Metric);
        let attributes = read.into_iter().map(|name| (names.fact(&Name::from(name.as_str())), name));
        let attributes = attributes.map(|(slot, name)| (name, slot)).collect();

        let rules = configs.into_iter().map(|config| config.map(|config| lower_rule(&mut names, &config))).collect();
        Ok(Audience { snapshot, rules, attributes })
    }

    /// Returns for each rule the reason why it is not judged, if there is one.
    pub fn unjudged(&self) -> impl Iterator<Item = Option<Unjudged>> {
        self.rules.iter().map(|rule| rule.as_ref().err().copied())
    }

    /// Returns the names of the attributes and columns that the judged rules read, such as `customer.tier`.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.attributes.iter().map(|(name, _)| name.as_str())
    }

    /// Counts the customers of a shard that a batch would decide for, at the time `now`. Rows are loaded as the default flow
    /// loads them. Returns `None` once `is_wanted` returns false. O(profiles · rules).
    pub fn count(
        &self,
        state: &ShardState,
        include_visitors: bool,
        now: Timestamp,
        is_wanted: &dyn Fn() -> bool,
    ) -> Option<AudienceCount> {
        let snapshot = &self.snapshot;
        let shared = &*self.snapshot.shared;
        let mut count =
            AudienceCount { total: 0, passing: vec![0; self.rules.len()], missing: vec![0; self.attributes.len()] };
        let Some(symbols) = state.symbols(&snapshot.tenant) else { return Some(count) };

        let request = &Request::new(snapshot.tenant.clone(), CustomerId::new(""));
        let flow = slots::choose_flow(shared, request).unwrap_or(&shared.flows[shared.base_flow]);
        let at = &Instant { now, frame: snapshot.calendar().frame(now) };
        let mut binding = Binding::new();
        let mut rows = Vec::new();
        binding.follow(&snapshot.names, symbols);

        for profile in state.listed_profiles(&snapshot.tenant, Visitors::current_if(include_visitors)) {
            if !is_wanted() {
                return None;
            }
            let subject = Subject { profile: Some(&profile), symbols };
            let ctx = DecisionContext {
                snapshot,
                shared,
                profile: subject.profile,
                escrow: &PrepaidEscrow,
                request,
                at,
                tenant_frame: &at.frame,
                learned: &NOTHING,
                seed: 0,
                steps: shared.decision_steps,
                history: History::default(),
                measured: &measured(snapshot, subject.profile, request, at),
                unpacked: &Unpacked::default(),
            };
            rows.clear();
            let (_, facts) = qualify::lead(&ctx, flow, subject, &binding, &mut rows);

            count.total += 1;
            // A decision that exceeds its work budget proposes nothing.
            let passes = |rule: &Predicate| rule.holds_for_all(&facts) && !facts.meter.is_exceeded();
            let passed = self.rules.iter().take_while(|rule| rule.as_ref().ok().is_none_or(passes)).count();
            count.passing[..passed].iter_mut().for_each(|passing| *passing += 1);
            for (missing, (_, slot)) in count.missing.iter_mut().zip(&self.attributes) {
                *missing += u64::from(slot.is_none_or(|slot| facts.value(slot).is_null()));
            }
        }

        Some(count)
    }
}

/// Returns the reason why a customer's stored data cannot decide a rule; `None` if it can.
fn unjudged(catalog: &TenantCatalog, config: &RuleConfig) -> Option<Unjudged> {
    if matches!(config, RuleConfig::PropensityThreshold(_) | RuleConfig::RecencyCheck(_)) {
        return Some(Unjudged::Offer);
    }
    names_read(config).iter().find_map(|name| {
        let Name { namespace, path } = Name::from(name.as_str());
        match namespace {
            Namespace::Customer | Namespace::Other(_) => None,
            Namespace::Attributes | Namespace::Context => Some(Unjudged::Request),
            Namespace::Bare | Namespace::Offer => Some(Unjudged::Offer),
            Namespace::Metric => match &catalog.metrics().by_name(path.split('.').next()?)?.body {
                metric if metric.is_by_candidate() => Some(Unjudged::Offer),
                metric => metric.group_by.contains(&Dimension::Channel).then_some(Unjudged::Request),
            },
        }
    })
}
