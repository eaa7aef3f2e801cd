//! Merges two profiles of one person, step by step (docs/adr/0023).
//!
//! Each step names its merge and checks the profile's progress, so a repeated, late or reordered step changes nothing.
//! The exception is [`MergeStep::Expect`], which callers must not repeat.

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_128;

use crate::budget::loans::{LentTotals, Loan};
use crate::codec::encoded_len;
use crate::keys::{CustomerId, OptOut, Symbol, TenantId};
use crate::limits::{ALIAS_END_RETRY_MS, MERGED_MS, PROFILE_TRANSFER_BYTES};
use crate::profile::apply::double_counts::{check_keys, check_merge};
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Names, Refusal};
use crate::profile::command::trust::Trust;
use crate::profile::command::{Merge, MergeStep, ProfileTransfer, TakeAccount};
use crate::profile::ledger::offer_facts::OutcomeFact;
use crate::profile::packed::values::Values;
use crate::profile::records::RecordBody;
use crate::profile::state::merges::{Arrival, Arriving, Away, Leaving, LoggedId, MergeId, Merges, SealedUnits, unlink};
use crate::profile::state::suppression::ErasedOrder;
use crate::profile::state::{InteractionHistory, Profile, Reservation};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::shard::ShardState;
use crate::profile::store::symbols::Symbols;
use crate::profile::tallies::evidence_rules::Provenance;
use crate::profile::tallies::experiments::{Experiments, Heard};
use crate::time::Timestamp;

/// The reason why two profiles cannot be merged.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum Unmergeable {
    /// The source and the target are the same profile.
    #[error("a profile cannot be merged into itself; send two different customer ids")]
    Itself,
    /// The source is the target of an unfinished merge. Waiting for that merge could deadlock in a ring.
    #[error("another profile is being merged into the source profile; retry in a moment")]
    Busy,
    /// The target would exceed its limit of merged ids.
    #[error(
        "the target profile would exceed 1,000 aliases, 1,000 merges within 30 days or 3,000 ids in total; \
         end aliases that you no longer need, or retry later, and until then send opt-outs to both ids"
    )]
    TooMany,
    /// The merge was canceled at the target.
    #[error("the merge was canceled before it finished; send it again")]
    GivenUp,
    /// The source is a customer, and the target is a visitor. The next sign-in on that device would merge two customers.
    #[error("a customer cannot be merged into a visitor; merge in the other direction")]
    IntoVisitor,
    /// The profile on this side has a new refund of an order that was erased with the other one, or a server's report
    /// of an erased order that only pages had reported.
    #[error(
        "the {0} profile has a refund or a server's report of an order that was erased with the other profile, and \
         the counts of an erased order are final; if both ids are the person who asked for the erasure, delete the \
         {0} profile too instead of merging; the reports keep what they have counted for each id"
    )]
    ChangesErasedOrder(MergeSide),
    /// The reports have counted an order for each of the two ids, and each was erased since.
    #[error(
        "the reports have counted the same order for both ids, and it was erased with each of them; the counts of an \
         erased order are final, so the ids stay two customers until the order expires (historySeconds); send \
         opt-outs to both ids"
    )]
    OrderErasedTwice,
    /// The two profiles do not fit into one.
    #[error(
        "the merged profile would exceed the quota factBytes, or the limit on attributes, segments, rows, promotion \
         codes, experiments, opt-outs, orders from pages or reservations; remove data from one of the two profiles or \
         wait for reservations to expire, and until then send opt-outs to both ids"
    )]
    TooLarge,
    /// The source is an alias of a third customer.
    #[error("the profile {:?} was already merged into {:?}; merge that profile instead", from.0, into.0)]
    AlreadyMerged {
        /// The source of the refused merge.
        from: CustomerId,
        /// The customer that the source was merged into.
        into: CustomerId,
    },
    /// Both profiles may have counted an order that has expired in one of them.
    #[error(
        "both profiles may have counted the same order, and it has expired in one of them (historySeconds), so a merge \
         would count it twice or lose its refund; if the other profile has only imported the order or the refund and still \
         has it, import those lines again with \"deleted\": true, and then merge; otherwise the ids stay two customers; \
         send opt-outs to both ids"
    )]
    OrderExpired,
    /// The profile on this side has an export that may include the other's records, and cannot replace them.
    #[error(
        "the {0} profile has imported an export that may already count the other profile's history; import the \
         export's summaries for the {0} again with \"deleted\": true, or all of its lines if the merge is still \
         refused; then merge, and import what the profile lacks (see \"Refused exports\" in the reference of history); \
         until then, send opt-outs to both ids"
    )]
    RefusedExport(MergeSide),
    /// One profile has a line, and the other has a copy of its record that cannot count in its place.
    #[error(
        "one profile has a line with the id of the other one's call, but the call is from a page or differs in its orderId; \
         correct that line (see \"Copies that differ\" in the reference of history); until then, send opt-outs to both ids"
    )]
    CopiesDiffer,
    /// The two profiles may have the same record, whose key has aged in one of them.
    #[error(
        "both profiles may have counted the same record, and the ids of that time have expired (historySeconds); if their \
         records are different ones, merge them with \"distinct\": true; until then, send opt-outs to both ids"
    )]
    KeyExpired,
}

/// One of the two profiles of a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum MergeSide {
    /// The profile that is merged into the other one.
    #[error("source")]
    Source,
    /// The profile that remains.
    #[error("target")]
    Target,
}

/// An unfinished merge, as a shard's leader sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct OpenMerge {
    /// The profile of the merge that is in this shard.
    pub id: ProfileId,
    /// The id of the merge.
    pub merge: MergeId,
    /// The customer id of the merge's other profile.
    pub other: CustomerId,
    /// The progress of the merge if this profile is the target; `None` if this profile is the sealed source.
    pub arriving: Option<Arriving>,
    /// The time of the merge's last step at this profile.
    pub at: Timestamp,
    /// The trust level of the call that began the merge. Only the target stores it; a source reports [`Trust::Key`].
    pub trust: Trust,
    /// The merges that the target has inherited from the source. Their ids must be redirected before the source leaves.
    pub inherited: Vec<Arrival>,
    /// True if the merge has named an alias of the target. Only the target knows that.
    pub has_parent: bool,
}

/// Returns the mask for the idempotency keys of a merged customer id. XORing the keys with it keeps them apart from the
/// target's own keys.
pub fn key_scope(customer: &CustomerId) -> u128 {
    xxh3_128(customer.0.as_bytes())
}

impl Profile {
    /// Checks that this profile accepts calls: it has not been merged into another profile, and is not being merged.
    ///
    /// # Errors
    /// [`Refusal::Moving`] while the profile is being merged into another, and [`Refusal::Moved`] afterward.
    pub fn check_active(&self, now: Timestamp) -> Result<(), Refusal> {
        match self.away() {
            Some(Away { leaving: Leaving::Sealed(_), .. }) => Err(Refusal::Moving),
            Some(Away { leaving: Leaving::Gone(until, _), into, .. }) if now < *until => {
                Err(Refusal::Moved { into: into.clone() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the outcomes that name neither an order nor a decision, and the experiments that have heard of them.
    fn unnamed_outcomes(&self) -> (Vec<Heard>, Experiments) {
        let heard = |fact: &OutcomeFact| {
            let implied = fact.implied.as_ref()?;
            let trust = implied.origin.source;
            Some(Heard {
                offer: fact.shown.offer,
                outcome: fact.outcome,
                positive: fact.review()?.is_positive,
                value: implied.revenue,
                // The fact does not say whether its address was within its limit.
                provenance: Provenance { trust, is_excess: trust.is_anonymous() },
                origin: implied.origin,
                at: fact.shown.at(),
            })
        };

        let facts = self.offer_facts();
        let outcomes = facts.all_outcomes().filter_map(heard).collect();
        (outcomes, self.experiments().cloned().unwrap_or_default())
    }
}

impl ProfileTransfer {
    fn of(profile: &Profile, symbols: &Symbols) -> Self {
        let name = |symbol: &Symbol| symbols.name(*symbol).to_string();
        let named =
            |values: &Values| values.unpacked(&symbols.words).map(|(symbol, value)| (name(&symbol), value)).collect();
        let mut interactions = profile.interactions.clone();
        if let Some(interactions) = &mut interactions {
            interactions.merges = interactions.merges_for_target();
        }
        ProfileTransfer {
            attributes: named(&profile.attributes),
            written_at: profile.written_at,
            segments: profile.segments.iter().map(name).collect(),
            rows: profile.rows.iter().map(|(schema, row)| (*schema, named(row))).collect(),
            exposures: profile.exposures.clone(),
            interactions,
            units: profile.merges().and_then(Merges::sealed).cloned().unwrap_or_default(),
            lent: LentTotals::default(),
            accounts: Vec::new(),
            former_ids: profile.merges().map_or(&[][..], Merges::former_ids).to_vec(),
            merged_before: profile.away().map_or(Timestamp(0), |away| away.merged_before),
            sealed_at: profile.away().map_or(Timestamp(0), |away| away.at),
            user_since: profile.away().map_or(Timestamp(0), |away| away.user_since),
            arrivals: profile.merges().map_or(&[][..], Merges::arrivals).to_vec(),
        }
    }

    /// Rebuilds the profile with this shard's symbols. Skips the rows of schemas that `target` already has a row of.
    fn unpack(&self, target: &Profile, names: &mut Names<'_>) -> Result<Profile, Refusal> {
        let mut segments = self.segments.iter().map(|name| names.symbol(name)).collect::<Result<Vec<_>, _>>()?;
        segments.sort_unstable();
        let rows = self
            .rows
            .iter()
            .filter(|(schema, _)| target.row(*schema).is_none())
            .map(|(schema, columns)| Ok((*schema, names.pack(columns)?)));
        let rows = rows.collect::<Result<Vec<_>, Refusal>>()?;
        let attributes = names.pack(&self.attributes)?;
        let exposures = self.exposures.clone();
        let interactions = self.interactions.clone();
        let segments = segments.into();
        let written_at = self.written_at;
        Ok(Profile { attributes, segments, rows, exposures, interactions, visitor: None, written_at })
    }
}

impl ShardState {
    /// Returns the contents of the source profile of `merge`; `None` unless the profile is sealed for that merge.
    pub fn transfer(&self, id: &ProfileId, merge: MergeId) -> Option<ProfileTransfer> {
        let profile = self.profile(id).filter(|profile| is_sealed(profile, merge))?;
        let transfer = ProfileTransfer::of(&profile, self.names_of(&id.tenant));
        let is_lender = |account| transfer.units.loans.iter().any(|loan| loan.account == account);

        let mut accounts = Vec::new();
        for loan in &transfer.units.loans {
            if accounts.iter().all(|(known, _)| *known != loan.account) {
                accounts.extend(self.account(loan.account).map(|lender| (loan.account, lender.for_another_shard())));
            }
        }

        let mut lent = if accounts.is_empty() { LentTotals::default() } else { self.lent_in_merges() };
        lent.accounts.retain(|(account, _)| is_lender(*account));
        Some(ProfileTransfer { accounts, lent, ..transfer })
    }

    /// Returns the units of rolling caps that the shard has ever lent in merges. O(accounts).
    pub fn lent_in_merges(&self) -> LentTotals {
        let totals = self.accounts().map(|(id, account)| (id, account.lent_in_merges()));
        LentTotals { generation: self.generation(), accounts: totals.filter(|(_, total)| *total > 0).collect() }
    }

    /// Returns the reservations of global caps that a sealed profile held.
    pub fn sealed(&self, tenant: &TenantId, customer: &CustomerId) -> Vec<Reservation> {
        let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
        let profile = self.profile(&id);
        let units = profile.as_deref().and_then(Profile::merges).and_then(Merges::sealed);
        units.map(|units| units.held.clone()).unwrap_or_default()
    }

    /// Returns the unfinished merges, sorted by profile. O(unfinished merges).
    pub fn open_merges(&self) -> Vec<OpenMerge> {
        let mut open = Vec::new();
        for id in self.merging() {
            let profile = self.profile(&id);
            let Some(merges) = profile.as_deref().and_then(Profile::merges) else { continue };
            if let Some(Away { merge, into, at, leaving: Leaving::Sealed(_), .. }) = merges.away() {
                let merge = *merge;
                let other = into.clone();
                let at = *at;
                let trust = Trust::Key;
                open.push(OpenMerge {
                    id: id.clone(),
                    merge,
                    other,
                    arriving: None,
                    at,
                    trust,
                    inherited: Vec::new(),
                    has_parent: false,
                });
            }
            let arrivals = merges.arrivals().iter().filter(|arrival| arrival.arriving != Arriving::Settled);
            open.extend(arrivals.map(|Arrival { merge, from, at, arriving, trust, parent, .. }| OpenMerge {
                id: id.clone(),
                merge: *merge,
                other: from.clone(),
                arriving: Some(*arriving),
                at: *at,
                trust: *trust,
                inherited: merges.inherited(*merge),
                has_parent: parent.is_some(),
            }));
        }
        open
    }
}

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn merge(&mut self, merge: &Merge) -> Result<(), Refusal> {
        let id = ProfileId { tenant: merge.tenant.clone(), customer: merge.customer.clone() };
        let mut profile = self.open_profile(&id);
        let left_by = profile.away().map(|away| away.merge);
        match &merge.step {
            MergeStep::Expect { from, through, is_distinct } => {
                self.expect(&mut profile, merge, (from, through.as_ref()), *is_distinct)?
            }
            MergeStep::NoteReturn(other) => self.note_return(&mut profile, merge.merge, other.as_ref())?,
            MergeStep::NoteGiven { person, opt_outs } => self.note_given(&id, &mut profile, person, opt_outs),
            MergeStep::NoteParent(parent) if is_sealed(&profile, merge.merge) => {
                self.note_parent(&id, &mut profile, parent)
            }
            MergeStep::OptIn { .. } if profile.is_merging() && left_by.is_some() => return Err(Refusal::Moving),
            MergeStep::OptIn { patch, kept, completes } => {
                profile.interactions.get_or_insert_default().lift(patch, kept);
                completes.iter().for_each(|call| self.complete_opt_in(&id, call));
            }
            MergeStep::Seal { into } => self.seal(&mut profile, merge, into)?,
            MergeStep::Receive(transfer) => self.receive(&mut profile, merge, transfer)?,
            MergeStep::Leave if is_sealed(&profile, merge.merge) => self.leave(&id, &mut profile),
            MergeStep::Reopen if is_sealed(&profile, merge.merge) => self.reopen(&mut profile),
            MergeStep::Settle => self.arrive(&mut profile, merge.merge, Arriving::Received, Some(Arriving::Settled)),
            MergeStep::Abandon => self.arrive(&mut profile, merge.merge, Arriving::Expected, None),
            MergeStep::Forget if left_by == Some(merge.merge) => self.forget_link(&id, &mut profile, &[]),
            MergeStep::Forget => {
                self.log_erased_earlier_link(&id, &profile, merge.merge);
                self.arrive(&mut profile, merge.merge, Arriving::Settled, None);
            }
            MergeStep::Unlink if merge.merge != MergeId::default() && left_by != Some(merge.merge) => {
                profile.interactions.get_or_insert_default().merges.note_alias_end(merge.merge, self.now())
            }
            MergeStep::Unlink if profile.is_merging() && left_by.is_some() => return Err(Refusal::Moving),
            MergeStep::Unlink => self.end_link(&id, &mut profile),
            MergeStep::Suppress { person, opt_outs, orders } if *person == id.customer => {
                profile.check_active(self.now())?;
                self.suppress(&id, &mut profile, person, opt_outs, orders)
            }
            MergeStep::Suppress { orders, .. } if id.customer.is_visitor() => {
                if left_by == Some(merge.merge) {
                    self.forget_link(&id, &mut profile, orders);
                }
            }
            MergeStep::Suppress { person, opt_outs, orders } => {
                self.suppress(&id, &mut profile, person, opt_outs, orders)
            }
            MergeStep::Redirect { from, into } if left_by == Some(merge.merge) => {
                self.redirect(&id, &mut profile, from, into)
            }
            MergeStep::Remember { into, left } => self.remember(&id, &mut profile, into, left)?,
            MergeStep::Import { sharing, left } => self.import_left_behind(&id, &mut profile, sharing, left)?,
            MergeStep::ForfeitLoans(sealed_by) if profile.away().is_some_and(|away| away.at <= *sealed_by) => {
                profile.interactions.get_or_insert_default().forfeit_units()
            }
            MergeStep::Leave
            | MergeStep::Reopen
            | MergeStep::Redirect { .. }
            | MergeStep::NoteParent(_)
            | MergeStep::ForfeitLoans(_) => {}
        }
        self.store_profile(id, profile);
        Ok(())
    }

    fn expect(
        &self,
        profile: &mut Profile,
        merge: &Merge,
        (from, through): (&CustomerId, Option<&CustomerId>),
        is_distinct: bool,
    ) -> Result<(), Refusal> {
        if *from == merge.customer {
            return Err(Refusal::Unmergeable(Unmergeable::Itself));
        }
        let is_alias = !from.is_visitor();
        if is_alias && merge.customer.is_visitor() {
            return Err(Refusal::Unmergeable(Unmergeable::IntoVisitor));
        }
        profile.check_active(self.now())?;
        let merges = &mut profile.interactions.get_or_insert_default().merges;
        let is_same = |arrival: &Arrival| {
            arrival.merge == merge.merge || (arrival.from == *from && arrival.arriving != Arriving::Settled)
        };
        if merges.arrivals().iter().any(is_same) {
            return Ok(());
        }
        if !merges.has_room(is_alias) {
            return Err(Refusal::Unmergeable(Unmergeable::TooMany));
        }
        let named = merges.joined().find(|arrival| arrival.is_alias && Some(&arrival.from) == through);
        let parent = named.map(|alias| alias.merge);
        // The alias has just ended, so the caller must resolve it again.
        if let Some(alias) = through.filter(|_| parent.is_none()) {
            return Err(Refusal::Moved { into: alias.clone() });
        }
        if through.is_none_or(|alias| alias != from && !merges.parents_of(alias).contains(from)) {
            merges.set_parent(from, parent);
        }

        let from = from.clone();
        let at = self.now();
        let trust = self.trust;
        merges.replace_away(None, at);
        merges.change(|known| {
            known.arrivals.push(Arrival {
                merge: merge.merge,
                from,
                at,
                arriving: Arriving::Expected,
                trust,
                via: None,
                is_alias,
                is_distinct,
                parent,
                ended_at: Timestamp(0),
                user_since: Timestamp(0),
            })
        });
        Ok(())
    }

    fn seal(&mut self, profile: &mut Profile, merge: &Merge, into: &CustomerId) -> Result<(), Refusal> {
        if *into == merge.customer {
            return Err(Refusal::Unmergeable(Unmergeable::Itself));
        }
        if is_sealed(profile, merge.merge) {
            return Ok(());
        }
        // A returning alias changes its link in one step, so that no call finds it without a person.
        if profile.merges().and_then(Merges::returning) == Some(into) {
            unlink(profile, self.now());
        }
        profile.check_active(self.now())?;
        let interactions = profile.interactions.get_or_insert_default();
        if interactions.merges.is_open() {
            return Err(Refusal::Unmergeable(Unmergeable::Busy));
        }
        if !interactions.can_remember_orders() {
            return Err(Refusal::ProfileTooLarge);
        }
        let units = self.give_up_units(interactions);
        let merged_before = interactions.merges.merged_before();
        let user_since = interactions.merges.begin_link(into, self.now());
        let away = Away {
            merge: merge.merge,
            into: into.clone(),
            at: self.now(),
            merged_before,
            user_since,
            leaving: Leaving::Sealed(Box::new(units)),
        };
        interactions.merges.replace_away(Some(away), self.now());
        let no_names = Symbols::default();
        let symbols = self.reader().symbols(&merge.tenant).map_or(&no_names, AsRef::as_ref);
        if encoded_len(&ProfileTransfer::of(profile, symbols)) > PROFILE_TRANSFER_BYTES {
            return Err(Refusal::ProfileTooLarge);
        }
        Ok(())
    }

    fn receive(&mut self, profile: &mut Profile, merge: &Merge, transfer: &ProfileTransfer) -> Result<(), Refusal> {
        let arrivals = profile.merges().map_or(&[][..], Merges::arrivals);
        let Some(arrival) = arrivals.iter().find(|arrival| arrival.merge == merge.merge) else {
            return Err(Refusal::Unmergeable(Unmergeable::GivenUp));
        };
        if arrival.arriving != Arriving::Expected {
            return Ok(());
        }
        let has_ended = |parent| !arrivals.iter().any(|known| known.merge == parent && known.is_alias);
        if arrival.parent.is_some_and(has_ended) {
            return Err(Refusal::Unmergeable(Unmergeable::GivenUp));
        }
        let from = arrival.from.clone();
        let is_distinct = arrival.is_distinct;
        self.trust = arrival.trust;
        let mut names = Names::of(self.reader(), &merge.tenant);
        let mut other = transfer.unpack(profile, &mut names)?;
        other.lapse(self);
        profile.inherit_buckets(&other, &from);
        let stored: Vec<&str> = profile.attributes.symbols().map(|symbol| names.name(symbol)).collect();
        profile.inherit_write_times(&other, &stored);
        let orders = other.interactions.as_ref().map(|history| history.orders.clone()).unwrap_or_default();
        let receipts = other.interactions.as_ref().map(|history| history.receipts.clone()).unwrap_or_default();
        if self.trust != Trust::Key && profile.interactions.get_or_insert_default().exceeds_page_orders_with(&orders) {
            return Err(Refusal::ProfileTooLarge);
        }
        let hash = self.digest_of_person(&merge.tenant, &from);
        let id = ProfileId { tenant: merge.tenant.clone(), customer: merge.customer.clone() };
        let target = profile.interactions.get_or_insert_default();
        target.adopt_erased_orders();
        if let Some(source) = &other.interactions {
            target.check_erased_orders(source).map_err(Refusal::Unmergeable)?;
            let source_ids = Vec::from_iter(transfer.arrivals.iter().map(|arrival| &arrival.from).chain([&from]));
            let target_ids = Vec::from_iter(target.merges.joined().map(|arrival| &arrival.from).chain([&id.customer]));
            check_merge((&source_ids, source), (&target_ids, target), self.now()).map_err(Refusal::Unmergeable)?;
            if !is_distinct {
                check_keys((&source_ids, source), (&target_ids, target)).map_err(Refusal::Unmergeable)?;
            }

            target.take_back_orders(source, hash);
            let ids = self.digests_of_ids(&id, &target.merges);
            target.receive_opt_outs(source, &ids);
        }

        // These count toward the size limits, but become the target's only when they are reserved again.
        let promised = transfer.units.held.iter().filter(|unit| self.now() < unit.expires_at).count();
        let sides = [&*profile, &other].map(Profile::unnamed_outcomes);
        let replaced = profile.guesses_replaced_in_merge(&other, self.now());
        let uplift = profile.take_in(other, key_scope(&from))?;
        let fits = profile.interactions.as_ref().is_none_or(|history| history.is_within_limits(promised));
        if !fits || profile.has_too_many_values(names.words()) {
            return Err(Refusal::ProfileTooLarge);
        }
        self.tally(&merge.tenant, uplift.into_iter().map(TallyUpdate::Contribution));
        names.check_bytes(profile)?;
        let fresh = names.fresh();
        profile.prune_buckets(self.now());

        for (id, terms) in &transfer.accounts {
            if self.account(*id).is_none() && id.ordinal >= self.reader().closed_below(id.tenant, id.cap) {
                self.open_account(*id, terms.for_another_shard());
            }
        }
        self.take_anew(profile, &transfer.units);

        self.log(&id, RecordBody::Merge(from.clone()));
        self.hear_again(&id, profile, sides);
        self.merge_receipts(profile, &receipts);
        self.withdraw_guesses(profile, replaced);
        self.merge_facts(&id, profile, &orders);
        self.rank_copies(profile).map_err(Refusal::Unmergeable)?;
        self.follow_links(&id, profile);

        // The clock of the source's shard may be ahead.
        let own = LoggedId { hash, after: transfer.merged_before, through: self.now().max(transfer.sealed_at) };
        // The same id may have come before, and have been used anew since.
        profile.interactions.get_or_insert_default().merges.change(|known| {
            known.arrivals.retain(|arrival| arrival.merge == merge.merge || arrival.from != from);
            for arrival in known.arrivals.iter_mut().filter(|arrival| arrival.merge == merge.merge) {
                arrival.user_since = transfer.user_since;
            }
            let inherited = transfer.arrivals.iter().filter(|arrival| arrival.from != merge.customer);
            known.arrivals.extend(inherited.map(|arrival| arrival.inherited_in(merge.merge, &from)));
            known.former_ids.extend(transfer.former_ids.iter().chain([&own]));
        });
        if profile.merges().is_some_and(Merges::is_over_limit) {
            return Err(Refusal::Unmergeable(Unmergeable::TooMany));
        }

        self.arrive(profile, merge.merge, Arriving::Expected, Some(Arriving::Received));
        self.writes.texts = fresh;
        Ok(())
    }

    /// Counts the outcomes of each merged profile in the experiments that only the other one was enrolled in.
    fn hear_again(&mut self, id: &ProfileId, profile: &mut Profile, sides: [(Vec<Heard>, Experiments); 2]) {
        let experiments = &mut profile.interactions.get_or_insert_default().experiments;
        for (outcomes, before) in sides {
            let converted = outcomes.into_iter().flat_map(|heard| experiments.hear(heard, &before));
            self.tally(&id.tenant, converted.map(TallyUpdate::Contribution));
        }
    }

    /// Replaces a sealed profile with a link to its target.
    fn leave(&mut self, id: &ProfileId, profile: &mut Profile) {
        let history = profile.interactions.take().unwrap_or_default();
        if profile.visitor.is_some() {
            self.close_counted_days(id, &history);
        }

        let now = self.now();
        let is_device = id.customer.is_visitor();
        let until = if is_device { now.plus_ms(MERGED_MS) } else { Timestamp::FOREVER };
        let person = history.merges.away().map(|away| self.digest_of_person(&id.tenant, &away.into));
        let moved_orders = person.map(|person| history.moved_orders_after_leaving(person)).unwrap_or_default();
        let InteractionHistory { mut merges, opt_outs, .. } = *history;
        let receivers = Vec::from_iter(merges.noted_parents().iter().copied().chain(person));
        receivers.iter().for_each(|receiver| merges.note_given(&opt_outs, *receiver));

        let leaving = Leaving::Gone(until, opt_outs);
        let away = merges.away().map(|away| Away { merged_before: now, leaving, ..away.clone() });

        *profile = Profile { visitor: profile.visitor.take().filter(|_| is_device), ..Profile::default() };
        let link = &mut profile.interactions.get_or_insert_default().merges;
        link.change(|known| {
            known.away = away;
            known.ended_links = merges.ended_links().to_vec();
            known.moved_orders = moved_orders;
            known.given_opt_outs = merges.given_opt_outs().to_vec();
        });
        receivers.into_iter().for_each(|receiver| link.drop_inherited(receiver));
    }

    /// Ends a link. An alias becomes a customer again, who stays even without data, so that exports can name it.
    fn end_link(&self, id: &ProfileId, profile: &mut Profile) {
        if profile.check_active(self.now()).is_err() && !id.customer.is_visitor() {
            profile.note_creation(self.now());
        }
        unlink(profile, self.now());
    }

    /// Removes a link to a person who is being erased. The id keeps its own opt-outs, and its data from after the link.
    /// If it is still linked, it also keeps the hashes of the person's `orders`.
    fn forget_link(&mut self, id: &ProfileId, profile: &mut Profile, orders: &[ErasedOrder]) {
        if let Some(link) = profile.away() {
            self.log_erased_link(id, link);
        }

        match profile.check_active(self.now()) {
            Ok(()) => {
                self.forget_person(id, profile);
                profile.undo_creation_by_link_end();
                profile.interactions.get_or_insert_default().merges.change(|known| {
                    known.away = None;
                    known.link_end = None;
                });
            }
            Err(Refusal::Moving) => {}
            Err(_) => {
                self.forget_person(id, profile);
                *profile = profile.to_suppression(orders);
            }
        }
    }

    fn redirect(&self, id: &ProfileId, profile: &mut Profile, from: &CustomerId, into: &CustomerId) {
        let person = self.digest_of_person(&id.tenant, into);
        let has_left_for = |away: &Away| away.into == *from && !matches!(away.leaving, Leaving::Sealed(_));
        if !profile.away().is_some_and(has_left_for) {
            return;
        }

        let merges = &mut profile.interactions.get_or_insert_default().merges;
        merges.drop_inherited(person);
        // A customer's id counts as one of the target's for as long as it is an alias.
        if from.is_visitor() {
            merges.pass_given(self.digest_of_person(&id.tenant, from), person);
        }
        merges.change(|known| {
            if let Some(away) = &mut known.away {
                away.into = into.clone();
                away.at = self.now();
            }
            for order in known.moved_orders.iter_mut().filter(|order| order.is_of_last_link) {
                order.person = person;
            }
        });
    }

    fn note_return(&self, profile: &mut Profile, link: MergeId, other: Option<&CustomerId>) -> Result<(), Refusal> {
        let is_noted = profile.merges().and_then(Merges::returning) == other;
        if link != MergeId::default() && !is_noted {
            match profile.away().filter(|away| away.merge == link).map(|away| &away.leaving) {
                Some(Leaving::Gone(..)) => {}
                Some(Leaving::Sealed(_)) => return Err(Refusal::Moving),
                Some(Leaving::Unlinked { .. }) | None => return Err(Refusal::Unmergeable(Unmergeable::GivenUp)),
            }
        }

        // An erased id must stay erased.
        if !profile.is_suppression() {
            let returning = other.map(|other| (other.clone(), self.now().plus_ms(ALIAS_END_RETRY_MS)));
            profile.interactions.get_or_insert_default().merges.change(|known| known.returning = returning);
        }
        Ok(())
    }

    fn note_given(&self, id: &ProfileId, profile: &mut Profile, person: &CustomerId, opt_outs: &[OptOut]) {
        let own = Vec::from_iter(profile.own_opt_outs().iter().copied().filter(|own| opt_outs.contains(own)));
        let person = self.digest_of_person(&id.tenant, person);
        profile.interactions.get_or_insert_default().merges.note_given(&own, person);
    }

    fn note_parent(&self, id: &ProfileId, profile: &mut Profile, parent: &CustomerId) {
        let parent = self.digest_of_person(&id.tenant, parent);
        profile.interactions.get_or_insert_default().merges.change(|known| {
            if !known.noted_parents.contains(&parent) {
                known.noted_parents.push(parent);
            }
        });
    }

    fn suppress(
        &self,
        id: &ProfileId,
        profile: &mut Profile,
        person: &CustomerId,
        opt_outs: &[OptOut],
        orders: &[ErasedOrder],
    ) {
        let state = profile.check_active(self.now());
        if profile.is_empty() || state == Err(Refusal::Moved { into: person.clone() }) {
            // The alias inherits the orders of its link as erased orders.
            let merges = &mut profile.interactions.get_or_insert_default().merges;
            merges.change(|known| known.moved_orders.retain(|order| !order.is_of_last_link));
            self.forget_person(id, profile);

            let replaced = std::mem::replace(profile, Profile::suppression(opt_outs, orders));
            profile.keep_links_of(&replaced);
        } else if state.is_ok() {
            let history = profile.interactions.get_or_insert_default();
            opt_outs.iter().for_each(|opt_out| history.bar(*opt_out));
            history.add_erased_orders(orders);
        }
    }

    fn reopen(&mut self, profile: &mut Profile) {
        let interactions = profile.interactions.get_or_insert_default();
        let units = interactions.merges.sealed().cloned().unwrap_or_default();
        interactions.merges.change(|known| {
            known.away = None;
            known.noted_parents.clear();
        });
        self.take_anew(profile, &units);
    }

    /// Moves an arrival from state `from` to state `to`, or removes it if `to` is `None`.
    fn arrive(&self, profile: &mut Profile, merge: MergeId, from: Arriving, to: Option<Arriving>) {
        let Some(interactions) = &mut profile.interactions else { return };
        let is_meant = |arrival: &Arrival| arrival.merge == merge && arrival.arriving == from;
        interactions.merges.change(|known| match to {
            None => known.arrivals.retain(|arrival| !is_meant(arrival)),
            Some(to) => {
                if let Some(arrival) = known.arrivals.iter_mut().find(|arrival| is_meant(arrival)) {
                    (arrival.arriving, arrival.at) = (to, self.now());
                }
            }
        });
    }

    /// Lends the units that a profile has reserved, and those of its orders and outcomes that are inside a rolling window.
    /// Either `Receive` or `Reopen` follows, and books the borrower's side.
    fn give_up_units(&mut self, history: &mut InteractionHistory) -> SealedUnits {
        let held = history.reservations.take(|held| matches!(held.account, TakeAccount::Global { .. }));
        let mut loans = Vec::from_iter(held.iter().filter_map(|unit| self.lend(unit.account, None)));

        loans.extend(history.returnable_units().filter_map(|(unit, spent_at)| self.lend(unit, Some(spent_at))));
        SealedUnits { held, loans }
    }

    fn lend(&mut self, unit: TakeAccount, spent_at: Option<Timestamp>) -> Option<Loan> {
        let TakeAccount::Global { account, amount } = unit else { return None };
        let amount = self.account(account)?.lend_to_merge(amount, spent_at);
        (amount > 0).then_some(Loan { account, amount, spent_at })
    }

    /// Takes again the `units` that a profile gave up when its merge began.
    fn take_anew(&mut self, profile: &mut Profile, units: &SealedUnits) {
        for loan in &units.loans {
            if let Some(borrower) = self.account(loan.account) {
                borrower.borrow_from_merge(loan.amount, loan.spent_at);
            }
        }

        self.reserve_again(profile, &units.held);

        // A reservation or a window may have ended during the merge.
        let now = self.now();
        for loan in &units.loans {
            if let Some(borrower) = self.account(loan.account) {
                borrower.advance_time(now);
            }
        }
    }

    /// Renews the reservations of a sealed profile. One counts as expired if a forced recovery has dropped its loan.
    fn reserve_again(&mut self, profile: &mut Profile, held: &[Reservation]) {
        for unit in held {
            let TakeAccount::Global { account, amount } = unit.account else { continue };
            let now = self.now();
            let can_hold = profile.interactions.as_ref().is_none_or(|interactions| interactions.can_hold());
            let is_wanted = now < unit.expires_at && can_hold;
            let account = self.account(account).filter(|_| is_wanted);
            let is_taken = account.is_some_and(|account| account.resume_reservation(amount));

            let interactions = profile.interactions.get_or_insert_default();
            if is_taken {
                interactions.reservations.insert(*unit);
            } else {
                interactions.note_lapsed(&[*unit]);
            }
        }
    }
}

fn is_sealed(profile: &Profile, merge: MergeId) -> bool {
    profile.away().is_some_and(|away| away.merge == merge && matches!(away.leaving, Leaving::Sealed(_)))
}
