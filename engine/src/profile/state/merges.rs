//! A profile's merge state: the id that it was merged into, or the ids that were merged into it (docs/adr/0023).

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};

use crate::budget::loans::Loan;
use crate::collections::SortDyn;
use crate::keys::{CustomerId, OptOut};
use crate::limits::{
    ALIAS_END_RETRY_MS, ERASED_ORDERS_PER_PROFILE, INTERACTIONS_PER_PROFILE, MERGED_IDS_MAX, MERGED_MS,
    MERGES_PER_PROFILE, OUTCOME_WINDOW_DAYS_MAX,
};
use crate::profile::command::trust::Trust;
use crate::profile::state::given_opt_outs::GivenOptOut;
use crate::profile::state::suppression::ErasedOrder;
use crate::profile::state::{InteractionHistory, Profile, Reservation};
use crate::time::{DAY_MS, Span, Timestamp};

/// The permanent id of one merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct MergeId(pub u64);

/// The merges that a profile is the source or target of. Empty for most profiles.
#[derive(Clone, Debug, Default, PartialEq, Encode)]
pub struct Merges(Option<Box<Known>>);

/// The merge records of a source (`away`) or of a target (`arrivals`). Only a sealed profile is both.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct Known {
    pub(crate) away: Option<Away>,
    pub(crate) arrivals: Vec<Arrival>,
    /// The id's links before `away`, oldest first.
    pub(crate) ended_links: Vec<EndedLink>,
    /// The end of the id's last link, for as long as an earlier decision can get outcomes.
    pub(crate) link_end: Option<Timestamp>,
    /// The ids under which the decision log has this customer's earlier records.
    pub(crate) former_ids: Vec<LoggedId>,
    /// True if the profile is a [suppression](super::suppression).
    pub(crate) is_erased: bool,
    /// The orders that the person had before an erasure, sorted by hash.
    pub(crate) erased_orders: Vec<ErasedOrder>,
    /// The orders that went to other profiles through the id's links, sorted by hash.
    pub(crate) moved_orders: Vec<MovedOrder>,
    /// The customers who have received the id's own opt-outs, oldest first.
    pub(crate) given_opt_outs: Vec<GivenOptOut>,
    /// The keyed hashes of the [parents](crate::profile::command::MergeStep::NoteParent) of a sealed profile.
    pub(crate) noted_parents: Vec<u64>,
    /// The other id of an unfinished [return](crate::profile::command::MergeStep::NoteReturn), and the expiry of this note.
    pub(crate) returning: Option<(CustomerId, Timestamp)>,
}

/// An order that was reported under a merged id, and that another profile has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct MovedOrder {
    /// The hash of the `orderId`, which also stands for the order's redemptions.
    pub hash: u64,
    /// The time at which the order's facts expire.
    pub until: Timestamp,
    /// The keyed hash of a customer who has the order, or who remembers it as a moved order too.
    pub person: u64,
    /// True if the order went through the id's last link. Only that link learns of the person's further merges.
    pub(crate) is_of_last_link: bool,
}

/// A customer id in the decision log, and the time in which the id stood for one person. A browser's id can pass from
/// one person to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct LoggedId {
    /// The keyed hash of the id.
    pub hash: u64,
    /// Records up to this time belong to an earlier holder of the id.
    pub after: Timestamp,
    /// Records after this time belong to a later holder of the id.
    pub through: Timestamp,
}

impl LoggedId {
    /// Returns true if a record of this id from the time `at` belongs to the person.
    pub fn covers(&self, at: Timestamp) -> bool {
        self.after < at && at <= self.through
    }
}

/// The record of a source profile, which was merged into another profile or is being merged.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Away {
    /// The id of the merge.
    pub merge: MergeId,
    /// The customer that the profile is merged into.
    pub into: CustomerId,
    /// The time when the source profile was sealed (closed to further calls), or when its link was last redirected.
    pub at: Timestamp,
    /// The last time at which this id's profile left for a target, in this merge or an earlier one; 0 if it never has.
    pub merged_before: Timestamp,
    /// The end of the id's last link to another person; 0 if there is none. Earlier decisions are not the target's.
    pub user_since: Timestamp,
    /// The progress of the merge at the source.
    pub leaving: Leaving,
}

/// The time in which an id led to an earlier user. That user's erasure needs it, so it outlasts the id's other data.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct EndedLink {
    pub(crate) merge: MergeId,
    pub(crate) span: Span,
}

impl EndedLink {
    /// Returns the time at which the link would have expired, and its target forgets it.
    pub(crate) fn expiry(&self) -> Timestamp {
        self.span.from.plus_ms(MERGED_MS)
    }
}

/// The units of global caps that a sealed profile gave up, so that they can be taken again.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct SealedUnits {
    /// The profile's reservations.
    pub held: Vec<Reservation>,
    /// The units that travel with the profile.
    pub loans: Vec<Loan>,
}

/// The progress of a merge at its source.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Leaving {
    /// The merge is in progress, and the source profile refuses calls.
    Sealed(Box<SealedUnits>),
    /// The merge is complete, and the source's id leads to the target until this time. Only a visitor's link expires.
    /// Also holds the source's opt-outs, for when the link ends.
    Gone(Timestamp, Vec<OptOut>),
    /// The alias has ended early, and the source's id names a profile of its own again.
    Unlinked {
        /// The expiry of this record, which lets a backup match the source with the target's record.
        until: Timestamp,
        /// The time when the alias ended.
        at: Timestamp,
    },
}

impl Leaving {
    /// Returns the expiry time of the record; `None` while the source is sealed.
    pub fn until(&self) -> Option<Timestamp> {
        match self {
            Leaving::Sealed(_) => None,
            Leaving::Gone(until, _) | Leaving::Unlinked { until, .. } => Some(*until),
        }
    }
}

/// A target's record of one source profile that was merged into it, or is being merged.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Arrival {
    /// The id of the merge.
    pub merge: MergeId,
    /// The customer id of the source.
    pub from: CustomerId,
    /// The time when the merge last made progress at the target.
    pub at: Timestamp,
    /// The progress of the merge at the target.
    pub arriving: Arriving,
    /// The trust level of the call that began the merge. The quotas of this level apply to the transferred data,
    /// whoever completes the merge.
    pub trust: Trust,
    /// The merge that brought this record along, if the source was first merged into another profile.
    pub via: Option<MergeId>,
    /// True if the source is a customer's id whose link has not been ended. Such a record does not expire.
    pub is_alias: bool,
    /// True if the caller has said that the two profiles have no record in common whose key has aged.
    pub is_distinct: bool,
    /// The merge of the alias that the source was merged into. If that alias ends, this link ends with it.
    pub parent: Option<MergeId>,
    /// The time at which the alias ended; 0 if it has not. The record stays for a day more, for a retry of that call.
    pub ended_at: Timestamp,
    /// The source's [`Away::user_since`], once its contents have arrived.
    pub user_since: Timestamp,
}

impl Arrival {
    fn expiry(&self) -> Option<Timestamp> {
        let expiry = self.at.plus_ms(MERGED_MS).max(self.ended_at.plus_ms(ALIAS_END_RETRY_MS));
        (self.arriving == Arriving::Settled && !self.is_alias).then_some(expiry)
    }

    /// Returns false for an ended alias. A device does not report the end of its link.
    fn may_be_linked(&self) -> bool {
        self.is_alias || self.from.is_visitor()
    }

    /// Returns this record as the target of `merge` inherits it from that merge's source, `holder`.
    pub(crate) fn inherited_in(&self, merge: MergeId, holder: &CustomerId) -> Arrival {
        let parent = (self.may_be_linked() && !holder.is_visitor()).then_some(merge);
        Arrival { via: Some(merge), parent: self.parent.or(parent), ..self.clone() }
    }
}

/// The progress of a merge at its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Arriving {
    /// The source's contents have not arrived yet.
    Expected,
    /// The source's contents have arrived, but the source may still be sealed.
    Received,
    /// The merge is complete: the source has become an alias.
    Settled,
}

impl<C> Decode<C> for Merges {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let known = Option::<Box<Known>>::decode(decoder)?;
        let is_sound = known.as_ref().is_none_or(|known| {
            **known != Known::default()
                && (known.away.as_ref().is_none_or(|away| matches!(away.leaving, Leaving::Sealed(_)))
                    || known.arrivals.is_empty())
                && known.arrivals.len().max(known.former_ids.len()) <= MERGED_IDS_MAX
                && known.erased_orders.len().max(known.moved_orders.len()) <= ERASED_ORDERS_PER_PROFILE
                && known.given_opt_outs.len() <= INTERACTIONS_PER_PROFILE
        });
        if is_sound {
            Ok(Merges(known))
        } else {
            Err(DecodeError::Other("a profile's merge records contradict each other"))
        }
    }
}
bincode::impl_borrow_decode!(Merges);

impl Merges {
    /// Returns the merge that moved this profile into another, or is about to.
    pub fn away(&self) -> Option<&Away> {
        self.0.as_ref()?.away.as_ref()
    }

    pub(crate) fn ended_links(&self) -> &[EndedLink] {
        self.0.as_ref().map_or(&[], |known| &known.ended_links)
    }

    /// Returns the time at which the id's last link has ended; `None` if none has within the longest outcome window.
    pub(crate) fn link_end(&self, now: Timestamp) -> Option<Timestamp> {
        // A link may have expired since the profile's last command.
        match self.away() {
            Some(&Away { leaving: Leaving::Gone(until, _), .. }) if until <= now => Some(until),
            Some(_) | None => self.stored_link_end(),
        }
    }

    pub(super) fn stored_link_end(&self) -> Option<Timestamp> {
        self.0.as_ref()?.link_end
    }

    /// Returns the merges of the id's links before [`Merges::away`].
    pub fn earlier_links(&self) -> impl Iterator<Item = MergeId> {
        self.ended_links().iter().map(|link| link.merge)
    }

    /// Returns the unexpired links that have ended, including that of [`Merges::away`].
    fn all_ended_links(&self, now: Timestamp) -> Vec<EndedLink> {
        let mut links = self.ended_links().to_vec();
        if let Some(&Away { merge, merged_before, leaving: Leaving::Unlinked { at, .. }, .. }) = self.away() {
            links.push(EndedLink { merge, span: Span { from: merged_before, until: at } });
        }

        links.retain(|link| now < link.expiry());
        links.split_off(links.len().saturating_sub(MERGED_IDS_MAX))
    }

    /// Replaces the record of the id's last merge, and keeps the time of its link.
    pub(crate) fn replace_away(&mut self, away: Option<Away>, now: Timestamp) {
        let links = self.all_ended_links(now);
        self.change(|known| {
            known.away = away;
            known.ended_links = links;
        });
    }

    /// Returns the last known time at which this id's profile left for a target; 0 if there is none.
    pub(crate) fn merged_before(&self) -> Timestamp {
        let earlier = self.ended_links().last().map(|link| link.span.from);
        self.away().map(|away| away.merged_before).or(earlier).unwrap_or(Timestamp(0))
    }

    /// Returns the units that the profile gave up; `None` unless it is sealed.
    pub fn sealed(&self) -> Option<&SealedUnits> {
        if let Leaving::Sealed(units) = &self.away()?.leaving { Some(units) } else { None }
    }

    /// Drops the loans of a sealed profile, because another shard may have borrowed them already.
    pub(crate) fn forfeit_loans(&mut self) {
        let away = self.0.as_mut().and_then(|known| known.away.as_mut());
        if let Some(Away { leaving: Leaving::Sealed(units), .. }) = away {
            units.loans.clear();
        }
    }

    /// Returns the profile's aliases, and the other ids that were merged into it in the last 30 days or are being merged.
    pub fn arrivals(&self) -> &[Arrival] {
        self.0.as_ref().map_or(&[], |known| &known.arrivals)
    }

    /// Returns the records of the source profiles whose contents have arrived in this profile. A source whose contents
    /// have not arrived is still a separate customer.
    pub fn joined(&self) -> impl Iterator<Item = &Arrival> {
        self.arrivals().iter().filter(|arrival| arrival.arriving != Arriving::Expected)
    }

    /// Returns the records that the source of `merge` has brought along.
    pub fn inherited(&self, merge: MergeId) -> Vec<Arrival> {
        self.arrivals().iter().filter(|arrival| arrival.via == Some(merge)).cloned().collect()
    }

    /// Returns the links that came with the source of `merge`, each after its parent and with that parent's id.
    /// O(arrivals²).
    pub fn descendants(&self, merge: MergeId) -> Vec<(&Arrival, &CustomerId)> {
        let (mut parents, mut others): (Vec<_>, Vec<_>) = self.joined().partition(|arrival| arrival.merge == merge);
        let mut found = Vec::new();
        while let Some(parent) = parents.pop() {
            for child in others.extract_if(.., |child| child.parent == Some(parent.merge)) {
                found.push((child, &parent.from));
                parents.push(child);
            }
        }
        found
    }

    /// Returns the record of the alias that the source of `child` was merged into. O(arrivals).
    pub fn parent_of(&self, child: &Arrival) -> Option<&Arrival> {
        let parent = child.parent?;
        self.joined().find(|known| known.merge == parent)
    }

    /// Returns the aliases through which `id` leads to this profile, nearest first. They may have just ended.
    /// O(arrivals · parents).
    pub fn parents_of(&self, id: &CustomerId) -> Vec<CustomerId> {
        let own = self
            .arrivals()
            .iter()
            .filter(|arrival| arrival.from == *id)
            .max_by_key(|arrival| (arrival.is_alias, arrival.at));
        let chain = std::iter::successors(own, |child| self.parent_of(child)).take(self.arrivals().len());
        chain.skip(1).map(|parent| parent.from.clone()).collect()
    }

    /// Changes the parent of an id that may lead to this profile already, because the latest merge says whose id it is.
    pub(crate) fn set_parent(&mut self, id: &CustomerId, parent: Option<MergeId>) {
        let arrivals = self.0.iter_mut().flat_map(|known| &mut known.arrivals);
        for arrival in arrivals.filter(|arrival| arrival.from == *id && arrival.may_be_linked()) {
            arrival.parent = parent;
        }
    }

    /// Notes that the alias of `merge` has ended, together with the links that came with it.
    pub(crate) fn note_alias_end(&mut self, merge: MergeId, now: Timestamp) {
        let descendants = Vec::from_iter(self.descendants(merge).iter().map(|(arrival, _)| arrival.merge));
        self.change(|known| {
            for arrival in &mut known.arrivals {
                if arrival.merge == merge {
                    arrival.parent = None;
                }
                if arrival.is_alias && (arrival.merge == merge || descendants.contains(&arrival.merge)) {
                    arrival.is_alias = false;
                    arrival.ended_at = now;
                }
            }
        });
    }

    /// Returns the ids that were merged into this profile in the last 30 days, directly or through another profile.
    pub fn former_ids(&self) -> &[LoggedId] {
        self.0.as_ref().map_or(&[], |known| &known.former_ids)
    }

    /// Returns true if the id was erased, and only its opt-outs and the hashes of its orders are left.
    pub fn is_erased(&self) -> bool {
        // An open merge needs the id. If the merge is refused, the profile becomes a suppression again.
        self.0.as_ref().is_some_and(|known| known.is_erased) && !self.is_open()
    }

    /// Returns the orders that the person had before an erasure, sorted by hash.
    pub fn erased_orders(&self) -> &[ErasedOrder] {
        self.0.as_ref().map_or(&[], |known| &known.erased_orders)
    }

    /// Returns the orders that went to other profiles through the id's links, sorted by hash.
    pub fn moved_orders(&self) -> &[MovedOrder] {
        self.0.as_ref().map_or(&[], |known| &known.moved_orders)
    }

    /// Adds moved orders. An order that is known already keeps its person, and gets the later expiry.
    /// The caller must have checked that they have room.
    pub(crate) fn add_moved_orders(&mut self, more: impl IntoIterator<Item = MovedOrder>) {
        self.change(|known| {
            known.moved_orders.extend(more);
            known.moved_orders.sort_dyn_by_key(|order| order.hash);
            known.moved_orders.dedup_by(|later, kept| {
                if later.hash == kept.hash {
                    kept.until = kept.until.max(later.until);
                }
                later.hash == kept.hash
            });
            known.moved_orders.shrink_to_fit();
        });
    }

    /// Returns the person from whom the id takes its aliases back, or the id that takes this one back.
    pub fn returning(&self) -> Option<&CustomerId> {
        self.0.as_ref()?.returning.as_ref().map(|(person, _)| person)
    }

    pub(crate) fn noted_parents(&self) -> &[u64] {
        self.0.as_ref().map_or(&[], |known| &known.noted_parents)
    }

    pub(crate) fn given_opt_outs(&self) -> &[GivenOptOut] {
        self.0.as_ref().map_or(&[], |known| &known.given_opt_outs)
    }

    /// Returns the id's own opt-outs while it leads to another profile; `None` if it does not.
    pub(super) fn opt_outs_of_alias(&mut self) -> Option<&mut Vec<OptOut>> {
        let away = self.0.as_mut()?.away.as_mut()?;
        if let Leaving::Gone(_, kept) = &mut away.leaving { Some(kept) } else { None }
    }

    /// Returns true if there are too many merged ids. None may be dropped, because an erasure must find them all.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.arrivals().len().max(self.former_ids().len()) > MERGED_IDS_MAX
    }

    /// Returns the number of merge records that are not aliases, and so will expire.
    pub(crate) fn temporary_links(&self) -> usize {
        self.arrivals().iter().filter(|arrival| !arrival.is_alias).count()
    }

    /// Returns true if one more merge may begin. Aliases and device links have separate limits.
    pub(crate) fn has_room(&self, is_alias: bool) -> bool {
        let all = self.arrivals().len();
        let temporary = self.temporary_links();
        let used = if is_alias { all - temporary } else { temporary.max(self.former_ids().len()) };
        used < MERGES_PER_PROFILE && all < MERGED_IDS_MAX
    }

    /// Returns true if the profile is part of an unfinished merge.
    pub(crate) fn is_open(&self) -> bool {
        self.away().is_some_and(|away| matches!(away.leaving, Leaving::Sealed(_)))
            || self.arrivals().iter().any(|arrival| arrival.arriving != Arriving::Settled)
    }

    /// Drops the erased and moved orders and the records of completed merges that have expired. A merged visitor's id then no
    /// longer leads to its target.
    pub(crate) fn lapse(&mut self, now: Timestamp) {
        let Some(known) = &mut self.0 else { return };
        known.away.take_if(|away| away.leaving.until().is_some_and(|until| until <= now));
        known.arrivals.retain(|arrival| arrival.expiry().is_none_or(|expiry| now < expiry));
        known.former_ids.retain(|id| now < id.through.plus_ms(MERGED_MS));
        known.ended_links.retain(|link| now < link.expiry());
        known.link_end.take_if(|end| last_outcome_time(*end) <= now);
        known.returning.take_if(|(_, until)| *until <= now);
        known.erased_orders.retain(|order| now < order.until);
        known.moved_orders.retain(|order| now < order.until);
        self.tidy();
    }

    /// Returns the time when [`Merges::lapse`] next has work to do.
    pub(crate) fn due(&self) -> Option<Timestamp> {
        self.expiries().min()
    }

    /// Returns the expiry time of each record that has one.
    pub(crate) fn expiries(&self) -> impl Iterator<Item = Timestamp> {
        let gone = self.away().and_then(|away| away.leaving.until()).filter(|until| *until < Timestamp::FOREVER);
        let former = self.former_ids().iter().map(|id| id.through.plus_ms(MERGED_MS));
        let erased = self.erased_orders().iter().map(|order| order.until);
        let orders = erased.chain(self.moved_orders().iter().map(|order| order.until));
        let returning = self.0.iter().flat_map(|known| &known.returning).map(|(_, until)| *until);
        let link_end = self.stored_link_end().map(last_outcome_time);
        let links = self.ended_links().iter().map(EndedLink::expiry).chain(gone).chain(returning).chain(link_end);
        self.arrivals().iter().filter_map(Arrival::expiry).chain(former).chain(orders).chain(links)
    }

    /// Returns an upper bound on the decoded size of the merge records, in bytes.
    pub(crate) fn weight(&self) -> usize {
        if self.0.is_none() {
            return 0;
        }

        let away = self.away().map_or(0, |away| {
            away.into.0.len()
                + match &away.leaving {
                    Leaving::Sealed(units) => {
                        size_of::<SealedUnits>()
                            + size_of_val(units.held.as_slice())
                            + size_of_val(units.loans.as_slice())
                    }
                    Leaving::Gone(_, opt_outs) => size_of_val(opt_outs.as_slice()),
                    Leaving::Unlinked { .. } => 0,
                }
        });
        let arrivals = self.arrivals().iter().map(|arrival| size_of::<Arrival>() + arrival.from.0.len());
        let hashes =
            size_of_val(self.former_ids()) + size_of_val(self.erased_orders()) + size_of_val(self.moved_orders());
        let of_links =
            size_of_val(self.ended_links()) + size_of_val(self.given_opt_outs()) + size_of_val(self.noted_parents());
        let returning = self.returning().map_or(0, |person| person.0.len());
        size_of::<Known>() + away + returning + arrivals.sum::<usize>() + hashes + of_links
    }

    /// Returns about how many bytes of their weight the encoding of the records does not need. Most of its lists are empty.
    pub(crate) fn saved_by_packing(&self) -> usize {
        if self.0.is_some() { size_of::<Known>() / 4 * 3 } else { 0 }
    }

    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Known)) {
        change(self.0.get_or_insert_default());
        self.tidy();
    }

    fn tidy(&mut self) {
        self.0.take_if(|known| **known == Known::default());
    }
}

impl Profile {
    /// Returns the profile's merge state.
    pub fn merges(&self) -> Option<&Merges> {
        self.interactions.as_ref().map(|interactions| &interactions.merges)
    }

    /// Returns the merge that moved this profile into another, or is about to.
    pub(crate) fn away(&self) -> Option<&Away> {
        self.merges()?.away()
    }

    /// Returns true if the profile is part of an unfinished merge.
    pub(crate) fn is_merging(&self) -> bool {
        self.merges().is_some_and(Merges::is_open)
    }
}

/// Returns the time from which a decision that was made at `decided_at` gets no outcomes, whatever the settings.
fn last_outcome_time(decided_at: Timestamp) -> Timestamp {
    decided_at.plus_ms(i64::from(OUTCOME_WINDOW_DAYS_MAX) * DAY_MS)
}

/// Ends an alias, and restores the id's own opt-outs.
pub(crate) fn unlink(profile: &mut Profile, at: Timestamp) {
    let Some(InteractionHistory { merges, opt_outs, .. }) = profile.interactions.as_deref_mut() else { return };
    let Some(Known { away: Some(away), link_end, .. }) = merges.0.as_deref_mut() else { return };
    let Leaving::Gone(until, kept) = &mut away.leaving else { return };

    *opt_outs = std::mem::take(kept);
    *link_end = Some(at.min(*until));
    away.leaving = Leaving::Unlinked { until: at.plus_ms(MERGED_MS).min(*until), at };
}
