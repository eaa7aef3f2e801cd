//! Promotion codes on the node that a client calls: it writes out codes, finds their owners, and confirms that a cap is sold out (docs/adr/0068).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_engine::budget::message::AccountId;
use proffer_engine::catalog::CodeId;
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, OfferKey, PoolKey, TenantId};
use proffer_engine::model::Status;
use proffer_engine::model::code_pool::{CodeState, PoolKind};
use proffer_engine::profile::apply::redemptions::{CodeOwner, OwnerSearch};
use proffer_engine::profile::command::LeftBehind;
use proffer_engine::profile::command::decision::CODE;
use proffer_engine::profile::command::redemption::{CodeCall, CodeStep, Rejection, Shortage, Verdict};
use proffer_engine::profile::state::codes::{GeneratedCodes, PersonalCode};
use proffer_engine::value::Value;
use tokio::time::{Instant, timeout_at};

use crate::catalog::view::{InForce, TenantView};
use crate::client::handle::Handle;
use crate::inbox::shard_request::{CodeRequest, Scan, ShardAnswer, ShardRequest};
use crate::requests::{AccountReport, BudgetReport, Call, Decided};
use crate::routing::{CallResult, Retry};
use crate::types::error::Error;
use crate::types::failed_tries::FailedTries;
use crate::types::limits::CODE_WAIT_MS;

/// One node's state for calls about codes.
#[derive(Default)]
pub(crate) struct Checkouts {
    carts: Mutex<FailedTries>,
    /// The reads of each offer's accounts that calls are waiting for.
    reads: Mutex<BTreeMap<(TenantId, OfferKey), Arc<SharedRead>>>,
}

/// Successive reads of one offer's accounts. All calls that wait at the same time share the next one.
#[derive(Default)]
struct SharedRead {
    /// The number of reads that have begun.
    started: AtomicU64,
    /// The last complete read, with its number from 1.
    last: tokio::sync::Mutex<Option<(u64, Arc<BudgetReport>)>>,
}

/// A personal code, with its state and its owner.
#[derive(Clone, Debug)]
pub struct CodeRecord {
    /// The code's id in its pool.
    pub id: CodeId,
    /// The code as a customer sees it.
    pub code: String,
    /// The state. A given code whose owner is gone counts as revoked.
    pub state: CodeState,
    /// The customer who has the code. A free or revoked code has none.
    pub owner: Option<CustomerId>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Handle {
    /// Checks, holds, redeems, releases or refunds a promotion code. `request` names the customer, and has the facts that the
    /// offer's rules read. Every step is safe to repeat.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a unit is free but does not reach the customer's shard in time; and see [`Error`].
    pub async fn use_code(&self, request: Request, mut call: CodeCall, deadline: Instant) -> Result<Verdict, Error> {
        self.leased_for(&request.tenant, deadline).await?;
        let view = self.known(&request.tenant)?;
        let now = self.local().time().unwrap_or_default();
        let carts = &self.inner.checkouts.carts;
        let cart = self.local().slot_key.digest(&request.tenant, &call.cart);
        call.blocked_until = lock(carts).blocked_until(cart, now);
        let verdict = self.find_verdict(&view, CodeRequest { request, call, expects_unit: false }, deadline).await?;
        if verdict == Err(Rejection::UnknownCode) {
            lock(carts).count(cart, now);
        }
        Ok(verdict)
    }

    async fn find_verdict(&self, view: &TenantView, code: CodeRequest, deadline: Instant) -> Result<Verdict, Error> {
        let mut code = Arc::new(code);
        let mut sold_out = Vec::new();
        let mut left = LeftBehind::default();
        if let Some(order_id) = code.call.step.order_id() {
            left.add_order(order_id, self.time()?.plus_ms(view.catalog.quotas().history_ms()));
        }

        loop {
            let request = |customer: &CustomerId| {
                let mut code = Arc::clone(&code);
                if code.request.customer != *customer {
                    Arc::make_mut(&mut code).request.customer = customer.clone();
                }
                ShardRequest::Code(code)
            };
            let named = (&code.request.customer, &left);
            let called = self.call_following_merges(view, named, Retry::Idempotent, &request, deadline);
            let Shortage { offer, accounts, accepted } = match called.await?.1 {
                CallResult::Answered(ShardAnswer::Code(verdict), _) => return Ok(*verdict),
                CallResult::Answered(ShardAnswer::Short(shortage), _) => *shortage,
                _ => return Err(Error::Unknown),
            };

            // The shard was asked again after the read, because a twin of this call may have taken the last unit.
            if accounts.iter().any(|account| sold_out.contains(account)) {
                return Ok(Err(Rejection::SoldOut));
            }

            let report = self.read_accounts(&view.tenant, offer, deadline).await?;
            let is_sold_out = |&(id, amount): &(AccountId, u64)| {
                let mut read =
                    report.accounts.iter().filter(|account| (account.cap, account.ordinal) == (id.cap, id.ordinal));
                read.any(|account| free_units(account) < amount.into())
            };
            sold_out = accounts.into_iter().filter(is_sold_out).collect();

            if code.call.step == CodeStep::Check && sold_out.is_empty() {
                return Ok(Ok(accepted));
            }
            if sold_out.is_empty() && Instant::now() + Duration::from_millis(2 * CODE_WAIT_MS) >= deadline {
                return Err(Error::unavailable(
                    "the offer's cap is not used up, but a unit of it could not be reserved in time; retry the call",
                ));
            }
            Arc::make_mut(&mut code).expects_unit = sold_out.is_empty();
        }
    }

    /// Reads an offer's accounts from the ledger and from every shard's leader. The read begins after this call does.
    async fn read_accounts(
        &self,
        tenant: &TenantId,
        offer: OfferKey,
        deadline: Instant,
    ) -> Result<Arc<BudgetReport>, Error> {
        let shared = {
            let mut reads = lock(&self.inner.checkouts.reads);
            reads.retain(|_, read| Arc::strong_count(read) > 1);
            Arc::clone(reads.entry((tenant.clone(), offer)).or_default())
        };

        let too_early = shared.started.load(Ordering::SeqCst);
        let late =
            |_| Error::unavailable("timed out while checking how much of the offer's cap is left; retry the call");
        let mut last = timeout_at(deadline, shared.last.lock()).await.map_err(late)?;
        if let Some((_, report)) = last.as_ref().filter(|(number, _)| *number > too_early) {
            return Ok(Arc::clone(report));
        }

        let number = shared.started.fetch_add(1, Ordering::SeqCst) + 1;
        let report = Arc::new(self.budget(tenant, offer, true, deadline).await?);
        *last = Some((number, Arc::clone(&report)));
        Ok(report)
    }

    /// Adds the text of its promotion code to each proposition that has one.
    pub(super) async fn add_codes(&self, decided: &mut Decided, call: &Call) -> Result<(), Error> {
        let local = self.local();
        let tenant = &decided.view.tenant;
        let codes = if call.trust.is_anonymous() { &[][..] } else { &decided.codes };

        // A shard can get the numbers of an import before this node has the list.
        let has_codes = |views: &InForce| {
            views.tenants.get(tenant).is_some_and(|view| !codes.iter().any(|code| code.is_newer_than(&view.catalog)))
        };
        let late = |_| Error::unavailable("this node has not received the latest promotion codes yet; retry shortly");
        timeout_at(call.deadline, local.views.wait_until(has_codes)).await.map_err(late)?;

        let latest = self.known(tenant)?;
        for proposition in &mut decided.decision.propositions {
            // The pool may have been paused or deleted since the decision.
            let text = [&latest.catalog, &decided.view.catalog].into_iter().find_map(|catalog| {
                let pool = catalog.pool_of(proposition.offer).filter(|pool| pool.body.status == Status::Active)?;
                let is_usable = |code: &&PersonalCode| code.state(catalog) == Some(CodeState::Given);
                let mut own = codes.iter().filter(|code| code.offer == proposition.offer).filter(is_usable);
                pool.body.code.clone().or_else(|| own.find_map(|code| code.text(catalog, tenant, &local.slot_key)))
            });
            proposition.computed.extend(text.map(|text| (CODE, Value::text(text))));
        }
        Ok(())
    }
}

impl Handle {
    /// Returns the means to recognize the tenant's generated codes.
    pub fn generated_codes(&self, view: &TenantView) -> GeneratedCodes {
        GeneratedCodes::new(&view.catalog, &view.tenant, self.local().slot_key)
    }

    /// Returns at most `limit` codes of a pool from the id `start` on, in the order of their ids. Of the generated codes, it
    /// returns only those that were given out. O(the tenant's profiles).
    ///
    /// # Errors
    /// See [`Error`]: if a shard or the meta group cannot answer in time.
    pub async fn list_codes(
        &self,
        view: &TenantView,
        pool: PoolKey,
        start: CodeId,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<CodeRecord>, Error> {
        let catalog = &view.catalog;
        let Some((offer, cap)) = catalog.cap_of_pool(pool) else { return Ok(Vec::new()) };
        // Owners are read afterward, so a code that is given out in between is never taken for one whose owner is gone.
        let spent = self.read_sides(&view.tenant, offer, true, deadline).await?.spent_numbers(cap);

        let is_generated = catalog.code_pools().get(pool).is_some_and(|row| row.body.kind == PoolKind::Generated);
        let ids: Vec<CodeId> = {
            let ranges = spent.iter().filter(|_| is_generated && start.is_unit());
            let numbers = ranges.flat_map(|range| range.start.max(start.number.into())..range.end);
            let generated = numbers.filter_map(|number| number.try_into().ok()).map(CodeId::of_unit);
            generated.chain(catalog.codes_from(pool, start).map(|(id, _)| id)).take(limit).collect()
        };
        let Some((first, last)) = ids.first().zip(ids.last()) else { return Ok(Vec::new()) };

        let search = OwnerSearch::new(catalog, offer, cap, *first..=*last);
        let mut owners = self.find_owners(&view.tenant, &search, deadline).await?;
        let state_with = |id: CodeId, owner: Option<&CodeOwner>| {
            state_of(PersonalCode { offer, cap, id }.state(catalog), owner, is_free(id, &spent))
        };

        // A merge can move a code to a shard that was already read, so a missing owner is confirmed.
        if ids.iter().any(|id| state_with(*id, owners.get(id)).is_none()) {
            owners.append(&mut self.find_owners(&view.tenant, &search, deadline).await?);
        }

        let records = ids.iter().filter_map(|&id| {
            let code = PersonalCode { offer, cap, id };
            let is_redeemed = code.state(catalog) == Some(CodeState::Redeemed);
            let ownerless = if is_redeemed { CodeState::Redeemed } else { CodeState::Revoked };
            let state = state_with(id, owners.get(&id)).unwrap_or(ownerless);

            let owner = owners.get(&id).filter(|_| state != CodeState::Revoked).map(|owner| owner.customer.clone());
            Some(CodeRecord { id, code: code.text(catalog, &view.tenant, &self.local().slot_key)?, state, owner })
        });
        Ok(records.collect())
    }

    async fn find_owners(
        &self,
        tenant: &TenantId,
        search: &OwnerSearch,
        deadline: Instant,
    ) -> Result<BTreeMap<CodeId, CodeOwner>, Error> {
        let scan = Scan::CodeOwners { tenant: tenant.clone(), search: search.clone() };
        let mut owners = BTreeMap::new();
        for (_, answer) in self.scan_all(scan, deadline).await {
            let ShardAnswer::CodeOwners(found) = answer? else { return Err(Error::Unknown) };
            owners.extend(found.into_iter().map(|owner| (owner.id, owner)));
        }
        Ok(owners)
    }
}

/// Returns true if a decision can give out the code, and its number is in none of the sorted ranges `spent`.
fn is_free(id: CodeId, spent: &[Range<u64>]) -> bool {
    let number = u64::from(id.number);
    let next = spent.get(spent.partition_point(|range| range.end <= number));
    id.is_unit() && next.is_none_or(|range| number < range.start)
}

/// Returns the state of a code that the catalog has as `listed`; `None` if the code should have an owner, but has none.
fn state_of(listed: Option<CodeState>, owner: Option<&CodeOwner>, is_free: bool) -> Option<CodeState> {
    match owner {
        _ if listed == Some(CodeState::Revoked) => listed,
        Some(owner) if owner.is_used_up => Some(CodeState::Redeemed),
        Some(_) => listed,
        None => is_free.then_some(CodeState::Free),
    }
}

/// Returns the units of an account that are neither reserved nor spent. Negative after its limit was lowered.
fn free_units(account: &AccountReport) -> i128 {
    let on_shards: i128 = account.shards.iter().map(|shard| i128::from(shard.free)).sum();
    i128::from(account.pool) + i128::from(account.in_flight) + on_shards
}
