//! Suppression: removes offers because of opt-outs, the request's exclusions, and caps. Profile caps are checked
//! against the customer's history, and global caps against the shard's escrow.

use smallvec::SmallVec;

use crate::budget::message::AccountId;
use crate::budget::worth::Worth;
use crate::catalog::tables::code_list::CodeList;
use crate::decide::context::{Chosen, DecisionContext, LazyBitset, Scratch, SlotScope};
use crate::keys::{CapKey, ChannelKey, OfferKey, OptOut, PlacementKey};
use crate::limits::OPEN_AHEAD_MS;
use crate::model::code_pool::CodeState;
use crate::model::offer::CapScope;
use crate::primitives::counting::{Window, cap_window};
use crate::profile::command::CountEvent;
use crate::profile::command::decision::RemovalReason;
use crate::profile::state::Profile;
use crate::profile::state::backfill::Backfill;
use crate::profile::state::view::Free;
use crate::snapshot::offers::stock::Stocked;
use crate::snapshot::{CapPlan, bitset};
use crate::time::{SECOND_MS, Span, Timestamp};

/// The offers suppressed in every slot, and those suppressed only in some slots.
pub(crate) struct Suppression {
    /// The offers suppressed in every slot, by an opt-out from their category or from all offers.
    everywhere: LazyBitset,
    /// Individually suppressed offers, as `(placement, offer index)`. A placement of `None` means all placements.
    single: SmallVec<(Option<PlacementKey>, u32), 16>,
}

impl Suppression {
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        scratch.give(self.everywhere.into_buffer());
    }

    /// Removes from `left` the offers that are suppressed in `slot_scope`.
    pub(crate) fn suppress(&self, ctx: &DecisionContext<'_>, slot_scope: SlotScope, left: &mut [u64]) {
        if is_opted_out_of_channel(ctx, slot_scope) {
            left.fill(0);
            return;
        }
        bitset::and_not(left, self.everywhere.read());
        for (placement, offer_index) in &self.single {
            if placement.is_none_or(|only| only == slot_scope.placement) {
                bitset::clear(left, *offer_index);
            }
        }
    }

    /// Returns true if suppression is certain to remove nothing from `left` in `slot_scope`.
    pub(crate) fn is_idle(&self, ctx: &DecisionContext<'_>, slot_scope: SlotScope, left: &[u64]) -> bool {
        let bars = |(placement, offer_index): &(Option<PlacementKey>, u32)| {
            placement.is_none_or(|only| only == slot_scope.placement) && bitset::has(left, *offer_index)
        };
        self.everywhere.is_blank() && !self.single.iter().any(bars) && !is_opted_out_of_channel(ctx, slot_scope)
    }
}

/// Returns the opt-outs of the profile and of the request, each for the entity that it covers now.
fn opt_outs(ctx: &DecisionContext<'_>) -> impl Iterator<Item = OptOut> {
    let own = ctx.profile.map_or(&[][..], Profile::opt_outs);
    own.iter().chain(&ctx.request.opt_outs).map(|stored| ctx.snapshot.successors.current(*stored))
}

fn is_opted_out_of_channel(ctx: &DecisionContext<'_>, slot_scope: SlotScope) -> bool {
    opt_outs(ctx).any(|opt_out| matches!(opt_out, OptOut::Channel(channel) if may_go_to(ctx, slot_scope, channel)))
}

/// Returns true if a slot may be shown on `channel`. A request that names no channel may be for any that exists.
fn may_go_to(ctx: &DecisionContext<'_>, slot_scope: SlotScope, channel: ChannelKey) -> bool {
    slot_scope.channel == channel
        || slot_scope.channel == ChannelKey::NONE && ctx.snapshot.shared.channels.contains_key(&channel)
}

/// Finds the offers that opt-outs, the request's exclusions and profile caps suppress.
pub(crate) fn find_suppressed(ctx: &DecisionContext<'_>, scratch: &mut Scratch) -> Suppression {
    let mut found = Suppression { everywhere: LazyBitset::new(scratch, ctx.snapshot.words()), single: SmallVec::new() };
    let single = &mut found.single;
    single
        .extend(ctx.request.exclude_offers.iter().filter_map(|offer| Some((None, ctx.snapshot.offer_index(*offer)?))));

    for part in &ctx.snapshot.parts {
        for position in &*part.block.closed {
            let caps = part.block.caps.of(*position).iter();
            let closed = caps.filter(|cap| cap.scope == CapScope::Profile && cap.limit == 0);
            single.extend(closed.map(|cap| (cap.placement, part.first() + position)));
        }
    }

    for opt_out in opt_outs(ctx) {
        match &opt_out {
            OptOut::Offer(offer) => {
                single.extend(ctx.snapshot.offer_index(*offer).map(|offer_index| (None, offer_index)));
            }
            OptOut::Category(category) => {
                for part in &ctx.snapshot.parts {
                    if let Some(members) = part.block.by_category.get(category) {
                        members.or_into(&mut found.everywhere.write()[part.range()]);
                    }
                }
            }
            OptOut::Channel(_) => {}
            OptOut::All => found.everywhere.write().fill(u64::MAX),
        }
    }

    let Some(profile) = ctx.profile else { return found };
    let reads_history = ctx.shared.may_shift_periods || ctx.snapshot.parts.iter().any(|part| part.block.has_backfills);
    for (touched, used_max) in profile.caps_touched() {
        for part in &ctx.snapshot.parts {
            let Ok(index) = part.block.cap_of.binary_search_by_key(&touched, |(cap, _, _)| *cap) else { continue };
            let (_, position, place) = part.block.cap_of[index];
            let cap = &part.block.caps.items()[place as usize];
            if (reads_history || used_max >= cap.limit) && used(ctx, cap) >= cap.limit {
                single.push((cap.placement, part.first() + position));
            }
        }
    }

    if reads_history {
        single.extend(reached_by_history(ctx, profile));
    }
    found
}

/// Returns the offers that a profile cap bars with the help of the customer's history, each with the cap's placement.
fn reached_by_history(ctx: &DecisionContext<'_>, profile: &Profile) -> Vec<(Option<PlacementKey>, u32)> {
    let mut offers: Vec<OfferKey> = ctx.history.offers().collect();
    offers.extend(profile.outcomes().iter().map(|outcome| outcome.offer));
    offers.extend(
        profile.interactions.iter().flat_map(|interactions| interactions.reservations.iter()).map(|held| held.offer),
    );
    offers.extend(profile.offer_facts().propositions().iter().map(|known| known.shown.offer));
    offers.sort_unstable();
    offers.dedup();
    let caps = offers.into_iter().flat_map(|offer| ctx.snapshot.caps(offer));
    let reached = caps.filter(|cap| cap.scope == CapScope::Profile && used(ctx, cap) >= cap.limit);
    reached.filter_map(|cap| Some((cap.placement, ctx.snapshot.offer_index(cap.offer)?))).collect()
}

/// Returns the number of uses and reservations that count toward a profile cap, but that its counter lacks.
#[inline]
pub(crate) fn backfill(ctx: &DecisionContext<'_>, cap: &CapPlan, window: Window) -> u64 {
    let follows_zone = ctx.shared.may_shift_periods && matches!(window, Window::Calendar(_));
    let Some((count_on, profile)) = cap.count_on.zip(ctx.profile).filter(|_| cap.is_backfilled || follows_zone) else {
        return 0;
    };

    let CapPlan { offer, placement, return_on_refund, is_backfilled: is_added, .. } = *cap;
    let backfill = Backfill { cap: cap.cap, offer, placement, count_on, return_on_refund, follows_zone, is_added };
    let reserved = if is_added { backfill.reservations(profile, ctx.at.now) } else { 0 };
    backfill.uses_with(|| ctx.listed_impressions(offer, placement, window), profile, window, ctx.at.now) + reserved
}

/// Returns the units of a profile cap that are used or reserved.
pub(crate) fn used(ctx: &DecisionContext<'_>, cap: &CapPlan) -> u64 {
    let window = cap_window(cap.per, cap.window, &ctx.at.frame);
    ctx.profile.map_or(0, |profile| profile.cap_used(cap.cap, window, ctx.at.now)) + backfill(ctx, cap, window)
}

/// Returns the offer's first global cap that has no unit left for one more proposition in this slot.
pub(crate) fn exhausted(
    ctx: &DecisionContext<'_>,
    offer_index: u32,
    slot_scope: SlotScope,
    chosen: &[Chosen],
) -> Option<CapKey> {
    let (part, position) = ctx.locate(offer_index);
    let block = &part.block;
    if !block.global_caps.as_ref().is_some_and(|capped| capped.has(position)) {
        return None;
    }
    let key = block.keys[position as usize];
    let caps = block.caps.of(position).iter();
    let mut counting = caps.filter(|cap| cap.scope == CapScope::Global && cap.counts_in(slot_scope.placement));
    let free = |cap: &CapPlan| ctx.escrow.free(cap.cap, ctx.at.now);
    let found = counting.find(|cap| is_short(ctx, cap, free(cap).as_ref(), slot_scope, taken(cap, key, chosen)));
    found.map(|cap| cap.cap)
}

/// Returns the worth of one unit of all of an offer's global caps, or `None` if any cap has no unit left.
/// The flag is true if the result can be cached for all slots, until the minute ends or the escrow changes.
pub(crate) fn units(ctx: &DecisionContext<'_>, caps: &[CapPlan], slot_scope: SlotScope) -> Option<(Stocked, bool)> {
    let mut sum = Worth::ZERO;
    let mut costliest = None::<(CapKey, Worth)>;
    let mut lasts = true;
    for cap in caps.iter().filter(|cap| cap.scope == CapScope::Global) {
        lasts &= cap.strict && cap.placement.is_none() && !cap.gives_codes;
        if !cap.counts_in(slot_scope.placement) {
            continue;
        }

        let free = ctx.escrow.free(cap.cap, ctx.at.now);
        if is_short(ctx, cap, free.as_ref(), slot_scope, 0) {
            return None;
        }
        let Some(free) = free else { continue };

        let Span { from, until } = ctx.tenant_frame.valid;
        let sees_next_later = (from.plus_ms(1)..until).contains(&free.until.plus_ms(-OPEN_AHEAD_MS));
        let has_action = |amount| cap.cost <= free.unit && free.unit <= amount;
        lasts &= has_action(free.amount) && free.until >= until && !sees_next_later;
        lasts &= free.next.is_none_or(|(_, amount)| has_action(amount));

        if cap.paced && free.worth != Worth::ZERO {
            sum = sum.plus(free.worth);
            costliest = costliest.filter(|(_, worth)| *worth >= free.worth).or(Some((cap.cap, free.worth)));
        }
    }

    Some(((costliest.map_or(CapKey(0), |(cap, _)| cap), sum), lasts))
}

/// Returns true if a global cap cannot cover one more proposition after `taken` earlier ones. A strict cap needs
/// units in the shard's account, possibly in the next period too. A soft cap is short only if known to be used up.
#[inline]
fn is_short(ctx: &DecisionContext<'_>, cap: &CapPlan, free: Option<&Free>, slot_scope: SlotScope, taken: u64) -> bool {
    if cap.gives_codes {
        if ctx.request.withholds_codes || is_code_redeemed(ctx, cap) {
            return true;
        }
        if has_code(ctx, cap) {
            return false;
        }
    }
    if ctx.request.spared_caps.binary_search(&cap.cap).is_ok() {
        return true;
    }
    let wanted = cap.cost.saturating_mul(if cap.gives_codes { 1 } else { taken + 1 });
    match free {
        Some(free) => {
            let next = next_period(ctx, cap, slot_scope, free);
            !free.allows(wanted, cap.strict) || next.is_some_and(|(_, amount)| amount < wanted)
        }
        // A soft cap promises nothing: without an account it bars nothing.
        None => cap.strict,
    }
}

/// Returns true if the customer has one of the personal codes that `cap` counts, and can use it.
#[inline]
pub(crate) fn has_code(ctx: &DecisionContext<'_>, cap: &CapPlan) -> bool {
    cap.gives_codes && has_code_in(ctx, cap.cap, CodeState::Given)
}

/// Returns true if the customer's only codes of `cap` were imported as redeemed. Such a customer gets no second code.
fn is_code_redeemed(ctx: &DecisionContext<'_>, cap: &CapPlan) -> bool {
    has_code_in(ctx, cap.cap, CodeState::Redeemed) && !has_code(ctx, cap)
}

#[inline(never)]
fn has_code_in(ctx: &DecisionContext<'_>, cap: CapKey, state: CodeState) -> bool {
    let list = ctx.snapshot.code_lists.get(&cap).map(|list| &**list);
    let mut own = ctx.profile.iter().flat_map(|profile| profile.codes()).filter(|code| code.cap == cap);
    own.any(|code| CodeList::state_of_owned(list, code.id) == Some(state))
}

/// Returns the units of `cap` that the answer's earlier choices take. Soft caps on outcomes are not counted.
fn taken(cap: &CapPlan, offer: OfferKey, chosen: &[Chosen]) -> u64 {
    let counts = cap.strict || matches!(cap.count_on, Some(CountEvent::Decision | CountEvent::Impression));
    let same = |other: &&Chosen| counts && other.offer == offer && cap.counts_in(other.slot_scope.placement);
    chosen.iter().filter(same).count() as u64
}

/// Returns the offer's first profile cap that has no unit left for one more proposition in this slot.
pub(crate) fn capped(
    ctx: &DecisionContext<'_>,
    offer_index: u32,
    slot_scope: SlotScope,
    chosen: &[Chosen],
) -> Option<CapKey> {
    let (part, position) = ctx.locate(offer_index);
    let key = part.block.keys[position as usize];
    let caps = part.block.caps.of(position).iter();
    let mut counting = caps.filter(|cap| cap.scope == CapScope::Profile && cap.counts_in(slot_scope.placement));
    let found = counting.find(|cap| used(ctx, cap) + taken(cap, key, chosen) >= cap.limit);
    found.map(|cap| cap.cap)
}

/// Returns true if the customer opted out of the offer at `offer_index` here.
pub(crate) fn is_opted_out(ctx: &DecisionContext<'_>, offer_index: u32, slot_scope: SlotScope) -> bool {
    opt_outs(ctx).any(|opt_out| match &opt_out {
        OptOut::Offer(barred) => *barred == ctx.offer(offer_index),
        OptOut::Category(category) => ctx.category(offer_index) == Some(*category),
        OptOut::Channel(channel) => may_go_to(ctx, slot_scope, *channel),
        OptOut::All => true,
    })
}

/// Returns the first cap that blocks an offer in `slot_scope`. Profile caps are checked before global caps.
pub(crate) fn cap_reached(
    ctx: &DecisionContext<'_>,
    offer_index: u32,
    slot_scope: SlotScope,
    chosen: &[Chosen],
) -> Option<RemovalReason> {
    capped(ctx, offer_index, slot_scope, chosen)
        .map(RemovalReason::ProfileCap)
        .or_else(|| exhausted(ctx, offer_index, slot_scope, chosen).map(RemovalReason::GlobalCap))
}

/// Returns the next period's account and free units, if a reservation made now would last into that period.
#[inline]
pub(crate) fn next_period(
    ctx: &DecisionContext<'_>,
    cap: &CapPlan,
    slot_scope: SlotScope,
    free: &Free,
) -> Option<(AccountId, u64)> {
    let is_reserved = || match cap.count_on {
        Some(CountEvent::Impression) => {
            !ctx.shared.channels.get(&slot_scope.channel).is_some_and(|channel| channel.implicit)
        }
        Some(CountEvent::Outcome(_)) => true,
        Some(CountEvent::Decision) | None => false,
    };
    free.next.filter(|_| cap.strict && is_reserved() && cap_expiry(ctx, cap, slot_scope) > free.until)
}

/// Returns the time at which a reservation of `cap` made now expires.
pub(crate) fn cap_expiry(ctx: &DecisionContext<'_>, cap: &CapPlan, slot_scope: SlotScope) -> Timestamp {
    expiry(ctx.at.now, cap.reservation_seconds.unwrap_or_else(|| ctx.snapshot.reservation_seconds(slot_scope.channel)))
}

pub(crate) fn expiry(now: Timestamp, seconds: u32) -> Timestamp {
    now.plus_ms(i64::from(seconds) * SECOND_MS)
}
