//! Reads of the committed state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_engine::budget::message::AccountId;
use proffer_engine::decide::analysis::audience::Audience;
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, OfferKey, OptOut, TenantId};
use proffer_engine::profile::apply::Refusal;
use proffer_engine::profile::apply::opt_outs::StoredOptOut;
use proffer_engine::profile::apply::visitors::visitor_key_of;
use proffer_engine::profile::command::{Counted, Position, TakeAccount};
use proffer_engine::profile::packed::values::Values;
use proffer_engine::profile::records::LogOffset;
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::merges::{LoggedId, Merges};
use proffer_engine::profile::state::suppression::parse_hashed_id;
use proffer_engine::profile::state::view::Instant as Moment;
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::overlay::Overlay;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;

use crate::catalog::view::InForce;
use crate::inbox::dry_run::Inputs;
use crate::inbox::pending::{CallStage, Served};
use crate::inbox::shard_request::{HandoverProgress, Held, HistoryScope, LogHead, Lookup, Scan, ShardAnswer};
use crate::requests::ProfileView;
use crate::shard::leader::{ShardLeader, Step, refused};
use crate::shard::recording::was_erased_after;
use crate::types::error::Error;
use crate::types::limits::{
    ATTRIBUTES_PAGE, CUSTOMERS_PAGE, ERASURES_PAGE, HISTORIES_LISTED_MAX, LOG_HEAD_ERASURES, OPT_OUTS_PAGE,
};

impl ShardLeader {
    /// Reads a profile, once its uncommitted changes have committed.
    pub(super) fn read_profile(&self, tenant: &TenantId, customer: &CustomerId) -> Result<Step, Error> {
        let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
        if let Some(last) = self.overlay.touched_profile(&id) {
            return Ok(Step::Wait(CallStage::AwaitsCommit(last, None)));
        }
        self.check_not_merged(&id, self.log_time())?;
        Ok(ShardAnswer::Profile(view_profile(&self.state, &id, self.log_time()).map(Box::new)).into())
    }

    /// Reads the committed progress of the current handover, with the outgoing parcel's part that starts at `offset`.
    pub(super) fn read_handover(&self, offset: u64) -> Step {
        let generation = self.state.generation();
        let epoch = self.state.share().epoch;
        let part = self.state.outgoing_part(offset);
        let lent = self.state.lent_in_merges();
        ShardAnswer::Handover(Box::new(HandoverProgress { generation, epoch, part, lent })).into()
    }

    /// Reads the end of the shard's stream, and the erasures from `erased_from` on. All erasures count as new to a reader
    /// that knows another `generation`.
    pub(super) fn read_log_head(&self, applied: Position, generation: u64, erased_from: (Timestamp, LoggedId)) -> Step {
        let state = &self.state;
        let log = self.state.log();
        let first = if generation == state.generation() { erased_from } else { Default::default() };
        let head = LogHead {
            end: LogOffset::after(applied),
            time: state.log_time(),
            generation: state.generation(),
            epoch: state.share().epoch,
            revision: self.context.views.revision(),
            erased: log.erased.since(first).take(LOG_HEAD_ERASURES).collect(),
            spools: Arc::clone(&log.spools),
        };
        ShardAnswer::LogHead(Box::new(head)).into()
    }

    /// Copies everything that a dry run reads.
    pub(super) fn copy_inputs(&mut self, request: &Request, seed: u64) -> Result<Step, Error> {
        let view = self.context.views.tenant(&request.tenant);
        let view = view.ok_or_else(|| Error::UnknownTenant(request.tenant.to_string()))?;
        let now = self.now.wall.max(self.state.log_time());
        let id = ProfileId { tenant: request.tenant.clone(), customer: request.customer.clone() };
        self.check_not_merged(&id, now)?;

        let (_, _, frame) = self.caches.of(&view, now);
        Ok(Step::Answer(Served::DryRun(Box::new(Inputs {
            state: self.state.excerpt(&id),
            overlay: Overlay::new(),
            learned: self.context.learning.of(&view.tenant),
            view,
            request: request.clone(),
            at: Moment { now, frame },
            seed,
            masked: Vec::new(),
            hides_escrow: false,
            present: None,
            expects_codes: true,
        }))))
    }

    /// Fails if the profile is being merged into another, or has been.
    fn check_not_merged(&self, id: &ProfileId, now: Timestamp) -> Result<(), Error> {
        self.state.profile(id).map_or(Ok(()), |profile| profile.check_active(now)).map_err(|refusal| refused(&refusal))
    }
}

fn view_profile(state: &ShardState, id: &ProfileId, now: Timestamp) -> Option<ProfileView> {
    let (profile, symbols) = state.profile(id).zip(state.symbols(&id.tenant))?;
    let mut profile = profile.into_owned();
    profile.unpack_opt_outs();
    profile.hide_expired_reservations(now);

    let named = |values: &Values| {
        values
            .unpacked(&symbols.words)
            .map(|(symbol, value)| (Arc::clone(symbols.name(symbol)), value))
            .collect::<Vec<_>>()
    };
    let mut segments: Vec<_> = profile.segments.iter().map(|symbol| Arc::clone(symbols.name(*symbol))).collect();
    segments.sort_unstable();

    Some(ProfileView {
        is_dropped: profile.is_dropped(),
        attributes: named(&profile.attributes),
        segments,
        rows: profile.rows.iter().map(|(schema, row)| (*schema, named(row))).collect(),
        exposures: profile.exposures,
        interactions: profile.interactions,
        last_visit: profile.visitor.map(|visitor| visitor.last_visit),
    })
}

/// Returns the units of each account whose reservations have expired by `now`, but that no command has freed yet.
fn expired_reservations(state: &ShardState, now: Timestamp) -> BTreeMap<AccountId, u64> {
    let mut units = BTreeMap::new();
    for profile in state.due(now).profiles.iter().filter_map(|id| state.profile(id)) {
        let Some(history) = &profile.interactions else { continue };
        for held in history.reservations.iter().filter(|held| held.expires_at <= now) {
            if let TakeAccount::Global { account, amount } = held.account {
                *units.entry(account).or_default() += amount;
            }
        }
    }
    units
}

/// Answers a [`Lookup`]: a short read of the shard's committed state.
pub(super) fn look_up(
    state: &ShardState,
    tenant: &TenantId,
    lookup: &Lookup,
    now: Timestamp,
) -> Result<ShardAnswer, Error> {
    let id = |customer: &CustomerId| ProfileId { tenant: tenant.clone(), customer: customer.clone() };
    Ok(match lookup {
        Lookup::Held(accounts, _) => {
            let expired = expired_reservations(state, now);
            let held = accounts.iter().filter_map(|&account| {
                let held = state.account(account)?;
                let expired = expired.get(&account).map_or(0, |units| held.reserved().min(*units));
                Some(Held {
                    account,
                    granted_seen: held.granted_seen(),
                    returned: held.returned(),
                    minted: held.minted(),
                    free: held.free() + expired,
                    reserved: held.reserved() - expired,
                    spent: held.spent(),
                    as_of: state.log_time(),
                    net_loans: held.net_loans(),
                })
            });
            ShardAnswer::Held(held.collect())
        }
        Lookup::Transfer { customer, merge } => {
            // The profile may have been opened again, or have left, since it was sealed.
            ShardAnswer::Transfer(Box::new(state.transfer(&id(customer), *merge).ok_or(Error::Unknown)?))
        }
        Lookup::Arrival { customer, merge } => {
            let profile = state.profile(&id(customer));
            let arrivals = profile.as_deref().and_then(Profile::merges).map_or(&[][..], Merges::arrivals);
            let found = arrivals.iter().find(|arrival| arrival.merge == *merge);
            ShardAnswer::Arriving(found.map(|arrival| arrival.arriving))
        }
        Lookup::Parents { customer, of } => {
            let profile = state.profile(&id(customer));
            let parents = profile.as_deref().and_then(Profile::merges).map(|merges| merges.parents_of(of));
            ShardAnswer::Customers(parents.unwrap_or_default(), None)
        }
        Lookup::MovedOrders { customer, into } => {
            let linked = Err(Refusal::Moved { into: into.clone() });
            let profile =
                state.profile(&id(customer)).filter(|profile| profile.check_active(state.log_time()) == linked);
            let orders = profile.as_deref().and_then(Profile::merges).map(|merges| merges.moved_orders().to_vec());
            ShardAnswer::MovedOrders(orders.unwrap_or_default())
        }
        Lookup::Customer(digest) => {
            ShardAnswer::Customers(Vec::from_iter(state.customer_by_digest(tenant, *digest)), None)
        }
        Lookup::KnownNames(names) => {
            let is_known = |name: &&String| state.symbols(tenant).is_some_and(|symbols| symbols.find(name).is_some());
            ShardAnswer::Names(names.iter().filter(is_known).cloned().collect())
        }
        Lookup::Evidence(offer) => {
            ShardAnswer::Evidence(state.evidence(tenant).map(|evidence| evidence.by_period(*offer)).unwrap_or_default())
        }
        Lookup::Erasure { customer, at, trust } => {
            let digest = state.share().key.digest(tenant, &customer.0);
            ShardAnswer::Seen(was_erased_after((state, state), tenant, digest, *at, *trust))
        }
        Lookup::Forwarded { call, slot, trust } => {
            let answer = state.forwarded_answer(call, *slot, *trust).map_err(|refusal| refused(&refusal))?;
            answer.map_or(ShardAnswer::Seen(false), |answer| ShardAnswer::Recorded(answer.into()))
        }
        Lookup::Usage => ShardAnswer::Usage(state.usage(tenant), state.share().quota_slots()),
    })
}

/// Answers a [`Scan`]: a long read of the shard's state. Must not run on the shard's actor. A scan that
/// evaluates rules stops once `is_wanted` returns false.
pub(crate) fn run_scan(state: &ShardState, scan: Scan, views: &InForce, is_wanted: &dyn Fn() -> bool) -> ShardAnswer {
    match scan {
        Scan::History { tenant, scopes } => ShardAnswer::History(find_histories(state, &tenant, &scopes)),
        Scan::Report { tenant, days, first } => {
            ShardAnswer::Report(state.report(&tenant).map(|report| report.page(days, first)).unwrap_or_default())
        }
        Scan::Audience { tenant, revision, rules, include_visitors, now } => {
            let view = views.tenants.get(&tenant).filter(|view| view.revision >= revision);
            let audience = view.and_then(|view| Audience::new(&view.catalog, &view.snapshot, &rules).ok());
            ShardAnswer::Audience(audience.and_then(|audience| audience.count(state, include_visitors, now, is_wanted)))
        }
        Scan::OptOuts { tenant } => {
            let (opt_outs, next) = state.opt_outs_of(&tenant, OPT_OUTS_PAGE);
            ShardAnswer::OptOuts(opt_outs, next)
        }
        Scan::Survey { tenant, probes, steps } => ShardAnswer::Survey(state.survey(&tenant, &probes, steps as usize)),
        Scan::Customers { tenant, segment, visitors } => {
            let (customers, next) = state.customers_of(&tenant, segment.as_deref(), visitors, CUSTOMERS_PAGE);
            ShardAnswer::Customers(customers, next)
        }
        Scan::Experiment { tenant, experiment, slice, contest, drops } => {
            ShardAnswer::Experiment(state.experiment(&tenant, experiment, slice, contest, &drops))
        }
        Scan::Attributes { tenant, after } => {
            ShardAnswer::Attributes(state.count_attributes(&tenant, &after, ATTRIBUTES_PAGE))
        }
        Scan::Values { tenant, attribute } => ShardAnswer::Values(state.count_values(&tenant, attribute.as_deref())),
        Scan::CodeOwners { tenant, search } => ShardAnswer::CodeOwners(search.run(state, &tenant)),
        Scan::Erasures { since } => {
            let (erasures, next) = state.erasures(since, ERASURES_PAGE);
            ShardAnswer::Erasures(erasures, next)
        }
    }
}

/// Answers [`Scan::History`]. O((profiles + scopes) · log scopes).
fn find_histories(state: &ShardState, tenant: &TenantId, scopes: &[HistoryScope]) -> Vec<u32> {
    let needs_profiles = |scope: &HistoryScope| match *scope {
        HistoryScope::OptOut(target, counts_outcomes) => counts_outcomes && matches!(target, OptOut::Offer(_)),
        HistoryScope::Rows(_) | HistoryScope::Counts(_) | HistoryScope::AnyOffer => true,
        HistoryScope::Visitors(_) | HistoryScope::Erased(_) => false,
    };
    let mut unseen = BTreeSet::<HistoryScope>::new();
    unseen.extend(scopes.iter().copied().filter(needs_profiles));

    for (_, profile) in state.profiles_of(tenant) {
        if unseen.is_empty() {
            break;
        }
        for scope in scopes_with_data(&profile) {
            unseen.remove(&scope);
        }
    }

    let mut opted_out = BTreeSet::new();
    for StoredOptOut { customer, opt_out, .. } in state.all_opt_outs(tenant) {
        opted_out.extend([false, true].map(|counts_outcomes| HistoryScope::OptOut(opt_out, counts_outcomes)));
        opted_out.extend(visitor_key_of(&customer.0).map(HistoryScope::of_visitors));
        opted_out.extend(parse_hashed_id(&customer.0).map(|_| HistoryScope::Erased(opt_out)));
    }

    let has_history =
        |scope: &HistoryScope| opted_out.contains(scope) || needs_profiles(scope) && !unseen.contains(scope);
    let found = scopes.iter().zip(0..).filter(|&(scope, _)| has_history(scope));
    found.map(|(_, place)| place).take(HISTORIES_LISTED_MAX).collect()
}

/// Returns the scopes in which a profile has other data than opt-outs.
fn scopes_with_data(profile: &Profile) -> impl Iterator<Item = HistoryScope> {
    let offers = seen_offers(profile).map(|offer| HistoryScope::OptOut(OptOut::Offer(offer), true));
    let any_offer = seen_offers(profile).next().map(|_| HistoryScope::AnyOffer);
    let rows = profile.rows.iter().map(|(schema, _)| HistoryScope::Rows(*schema));
    let series = profile.metrics().into_iter().flat_map(|metrics| metrics.series());
    offers.chain(any_offer).chain(rows).chain(series.map(|series| HistoryScope::Counts(series.metric)))
}

/// Returns the offer of each impression and outcome of a profile, including old ones kept only as a count.
fn seen_offers(profile: &Profile) -> impl Iterator<Item = OfferKey> {
    let older = profile.interactions.iter().flat_map(|interactions| &interactions.older);
    let older = older.filter_map(|(counted, _)| if let Counted::Offer(offer) = counted { Some(*offer) } else { None });
    let outcomes = profile.outcomes().iter().map(|outcome| outcome.offer);
    profile.exposures.kinds().map(|kind| kind.last.offer).chain(outcomes).chain(older)
}
