//! The shard's side of a global account: the units it was granted and may spend without asking anyone.

use std::collections::VecDeque;

use bincode::{Decode, Encode};

use crate::budget::ledger::Totals;
use crate::budget::message::{AccountId, EscrowMessage, Recall, SoftTerms};
use crate::budget::worth::{PacingReport, Quote, Scored, Worth};
use crate::limits::COOLING_BUCKETS;
use crate::time::{SECOND_MS, Span, Timestamp};

/// Units of one account held by one shard. Invariant: `returned + reserved + spent + cooling ≤ granted_seen + minted`; the rest
/// is free. `granted_seen`, `minted` and `returned` only grow.
///
/// A soft account holds nothing free: what is counted in it is minted as it is spent, while the shard knows of something
/// left, and the ledger hears of it afterward.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EscrowAccount {
    span: Span,
    unit: u64,
    cooling_ms: i64,
    granted_seen: u64,
    returned: u64,
    reserved: u64,
    /// Net of refunds. Negative if this shard has refunded more than it has spent, because merges brought orders from other shards.
    spent: i128,
    /// Spent units of a rolling cap by the instant they are free again, earliest first.
    cooling: VecDeque<(Timestamp, u64)>,
    /// Size of the last grant: the shard asks for more when half of it is used.
    last_grant: u64,
    /// Units used in the second that starts at the instant, and in the one before it.
    recent: (Timestamp, u64, u64),
    /// Total that was counted without a unit in hand.
    minted: u64,
    /// See [`EscrowMessage::version`].
    version: u32,
    soft: Option<SoftTerms>,
    /// Present while the account is paced.
    quote: Option<Quote>,
    /// The units taken while it was paced.
    scored: Scored,
}

/// A shard's report to the ledger about an account. It holds only totals, so it may be lost, duplicated or reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EscrowReport {
    /// The account that the report is about.
    pub account: AccountId,
    /// Largest total of grants received.
    pub granted_seen: u64,
    /// Total ever given back.
    pub returned: u64,
    /// May be taken.
    pub free: u64,
    /// Held for propositions not yet counted.
    pub reserved: u64,
    /// Counted, those of a rolling window that are not yet free again included. Net of refunds, so it can be negative.
    pub spent: i128,
    /// Units the shard would like, 0 for none.
    pub wish: u64,
    /// Total that it ever counted without a unit in hand.
    pub minted: u64,
    /// Newest terms it has heard of.
    pub version: u32,
    /// Total that other shards took, as far as this shard knows, while it may count without holding a unit; `None`: it no longer may.
    pub soft: Option<u64>,
    /// Log time of the shard when it said so.
    pub as_of: Timestamp,
    /// Present while the shard knows the account as paced.
    pub pacing: Option<PacingReport>,
}

/// Returns a sum of signed amounts as units. A sum of reports from different instants can be negative, and then counts as 0.
pub fn units(sum: i128) -> u64 {
    u64::try_from(sum.max(0)).unwrap_or(u64::MAX)
}

impl EscrowReport {
    /// Returns the version of the terms and the number of the quote. Later reports have higher ones.
    pub fn terms(&self) -> (u32, Option<u32>) {
        (self.version, self.pacing.map(|pacing| pacing.quote))
    }

    /// Returns true if a ledger that has booked `booked` learns nothing from this one, which was made at the same log time: when it was made and what is
    /// wished for aside, and what others took.
    pub fn has_nothing_beyond(&self, booked: &EscrowReport) -> bool {
        let of = |report: &EscrowReport| {
            let EscrowReport { granted_seen, returned, free, reserved, spent, minted, version, pacing, .. } = *report;
            (granted_seen, returned, free, reserved, spent, minted, version, pacing, report.soft.is_some())
        };
        self.account == booked.account && of(self) == of(booked)
    }
}

impl EscrowAccount {
    /// An account as the first message about it describes it.
    pub fn open(message: &EscrowMessage, now: Timestamp) -> Self {
        let mut account = EscrowAccount {
            span: message.span,
            unit: message.unit.max(1),
            cooling_ms: message.cooling_ms.max(0),
            granted_seen: 0,
            returned: 0,
            reserved: 0,
            spent: 0,
            cooling: VecDeque::new(),
            last_grant: 0,
            recent: (Timestamp(i64::MIN), 0, 0),
            minted: 0,
            version: message.version,
            soft: message.soft,
            quote: message.quote,
            scored: Scored::default(),
        };
        account.receive(message, now);
        account
    }

    /// Creates the account for a new generation of a shard whose previous generation was partly lost. The lost generation may have spent every
    /// granted unit that the ledger has not seen returned. All those units count as spent, at `spent_by` at the latest. `known` is the surviving copy
    /// of the account. Of its counts, only the total counted without holding units is trusted, because that takes no units from others.
    pub fn inherit(message: &EscrowMessage, given: Totals, known: Option<&EscrowAccount>, spent_by: Timestamp) -> Self {
        let Totals { granted, returned, minted } = given;
        let mut account =
            EscrowAccount::open(&EscrowMessage { granted: 0, recall: Recall::Nothing, ..*message }, spent_by);
        if let Some(known) = known {
            account.span.until = account.span.until.min(known.span.until);
        }
        account.minted = minted.max(known.map_or(0, |known| known.minted));
        // As much as may be out is held, and then spent as any unit is: a rolling cap's cools.
        account.granted_seen = granted;
        account.returned = returned;
        account.spent = account.out().min(0);
        account.reserved = account.free();
        account.confirm(account.reserved, spent_by);
        account.recent = (Timestamp(i64::MIN), 0, 0);
        account
    }

    /// Takes in the ledger's totals: the larger one holds, so an old or doubled message changes nothing. An earlier end
    /// (archived, deleted) holds against a later one.
    pub fn receive(&mut self, message: &EscrowMessage, now: Timestamp) {
        if message.granted > self.granted_seen {
            self.last_grant = message.granted - self.granted_seen;
            self.granted_seen = message.granted;
        }
        self.span.until = self.span.until.min(message.span.until);
        if self.is_newer_quote(message) {
            self.quote = message.quote;
        }
        if message.version > self.version {
            self.version = message.version;
            self.unit = message.unit.max(1);
            self.soft = message.soft;
        } else if message.version == self.version
            && let (Some(known), Some(received)) = (&mut self.soft, message.soft)
        {
            known.taken_elsewhere = known.taken_elsewhere.max(received.taken_elsewhere);
            known.returned_elsewhere = known.returned_elsewhere.max(received.returned_elsewhere);
        }
        self.advance_time(now);
        match message.recall {
            Recall::Nothing => {}
            Recall::Spare => self.give_back(self.free().saturating_sub(self.used_last_second(now))),
            Recall::All => self.give_back(self.free()),
        }
    }

    /// Period of the account.
    pub fn span(&self) -> Span {
        self.span
    }

    /// Units that may be taken, the account's period permitting.
    pub fn free(&self) -> u64 {
        (self.out() - i128::from(self.reserved) - self.spent()) as u64
    }

    /// Returns the units that the shard has received or minted, less those that it has returned.
    fn out(&self) -> i128 {
        i128::from(self.granted_seen) + i128::from(self.minted) - i128::from(self.returned)
    }

    /// Returns how much of a soft account's limit is left, as far as the shard knows. Returns `None` for a strict account, where
    /// [`EscrowAccount::free`] is the amount that may be taken.
    pub fn left(&self) -> Option<u64> {
        let soft = self.soft?;
        let elsewhere = i128::from(soft.taken_elsewhere) - i128::from(soft.returned_elsewhere);
        Some(soft.limit.saturating_sub(units(self.out() + elsewhere)))
    }

    /// Total that was ever counted without a unit in hand.
    pub fn minted(&self) -> u64 {
        self.minted
    }

    /// Price of one action.
    pub fn unit(&self) -> u64 {
        self.unit
    }

    /// Returns the worth of a unit, if the account is paced.
    pub fn quote(&self) -> Option<Quote> {
        self.quote
    }

    /// Returns all that decides whether a decision can take one unit, and at which worth.
    pub(crate) fn standing(&self) -> (Span, u64, bool, Worth) {
        (self.span, self.unit, self.free() >= self.unit, self.quote.unwrap_or_default().worth)
    }

    /// Notes the score, before pacing, for which a decision took a unit.
    pub fn note_score(&mut self, score: f64) {
        if self.quote.is_some() {
            self.scored.units = self.scored.units.saturating_add(1);
            self.scored.sum = self.scored.sum.saturating_add(Worth::of(score).0.into());
        }
    }

    /// Returns true if the message has newer terms, or a newer quote under the same terms.
    fn is_newer_quote(&self, message: &EscrowMessage) -> bool {
        message.terms() > (self.version, self.quote.map(|quote| quote.number))
    }

    /// Returns true if the message's terms, its quote, or what it says of other shards, are news.
    pub fn learns_from(&self, message: &EscrowMessage) -> bool {
        let ahead = |known: SoftTerms, received: SoftTerms| {
            received.taken_elsewhere > known.taken_elsewhere || received.returned_elsewhere > known.returned_elsewhere
        };
        self.is_newer_quote(message)
            || message.version == self.version
                && self.soft.zip(message.soft).is_some_and(|(known, received)| ahead(known, received))
    }

    /// Units held by reservations.
    pub fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Confirmed units, cooling ones included, net of refunds. Only the sum over all shards is never negative.
    pub fn spent(&self) -> i128 {
        self.spent + i128::from(self.cooling_units())
    }

    /// Total ever given back to the ledger.
    pub fn returned(&self) -> u64 {
        self.returned
    }

    /// Largest total of grants received.
    pub fn granted_seen(&self) -> u64 {
        self.granted_seen
    }

    /// Returns true if nothing is left that could still move.
    pub fn is_drained(&self) -> bool {
        self.free() == 0 && self.reserved == 0 && self.cooling.is_empty() && self.soft.is_none()
    }

    /// Holds `amount`; `false`, and nothing changed, if the period is over or so many are not free.
    pub fn reserve(&mut self, amount: u64, now: Timestamp) -> bool {
        let can = now < self.span.until && amount <= self.free();
        if can {
            self.reserved += amount;
        }
        can
    }

    /// Spends `amount` that no reservation holds; `false`, and nothing changed, if the period is not on or so many are not
    /// free (of a soft account: not known to be left).
    pub fn spend(&mut self, amount: u64, now: Timestamp) -> bool {
        if self.span.contains(now) && self.left().is_some_and(|left| amount <= left) {
            self.minted += amount.saturating_sub(self.free());
        }
        let can = self.span.contains(now) && self.reserve(amount, now);
        if can {
            self.confirm(amount, now);
        }
        can
    }

    /// Turns held units into spent ones: in this account, also after its period.
    pub fn confirm(&mut self, amount: u64, now: Timestamp) {
        let amount = amount.min(self.reserved);
        self.reserved -= amount;
        self.note_use(amount, now);
        if self.cooling_ms == 0 {
            self.spent += i128::from(amount);
            return;
        }
        let due = self.cooled_at(now);
        match self.cooling.back_mut() {
            Some((last, units)) if *last >= due => *units += amount,
            Some(_) | None => self.cooling.push_back((due, amount)),
        }
    }

    /// Returns the time at which a unit of a rolling cap is free again, rounded up to the end of its bucket.
    fn cooled_at(&self, spent_at: Timestamp) -> Timestamp {
        let width = self.cooling_ms.div_euclid(COOLING_BUCKETS).max(1);
        let free_at = spent_at.plus_ms(self.cooling_ms).plus_ms(width - 1);
        Timestamp(free_at.0.div_euclid(width).saturating_mul(width))
    }

    /// Returns to the ledger `amount` that an order spent at `spent_at`, on this shard or another. Does nothing after the account's period.
    /// The units do not become free here, because the ledger closes an account once it knows of no free unit.
    /// A rolling cap returns only units of the order's own bucket, because the shard that spent a unit frees it when the bucket ends.
    pub fn refund(&mut self, amount: u64, spent_at: Timestamp, now: Timestamp) {
        if now >= self.span.until {
            return;
        }
        let due = self.cooled_at(spent_at);
        if self.cooling_ms == 0 {
            self.spent -= i128::from(amount);
            self.give_back(amount);
        } else if let Some((_, units)) = self.cooling.iter_mut().find(|(end, _)| *end == due) {
            let amount = amount.min(*units);
            *units -= amount;
            self.give_back(amount);
        }
    }

    /// Lets held units go.
    pub fn release(&mut self, amount: u64, now: Timestamp) {
        self.reserved -= amount.min(self.reserved);
        self.advance_time(now);
    }

    /// Applies the passage of time. Cooled units become free again. Free units are returned after the period, when they are fewer than one action
    /// costs, or when a soft account does not need them. Nothing is minted after the period.
    pub fn advance_time(&mut self, now: Timestamp) {
        while self.cooling.front().is_some_and(|(due, _)| *due <= now) {
            self.cooling.pop_front();
        }
        if now >= self.span.until {
            self.soft = None;
        }
        if now >= self.span.until || self.soft.is_some() || self.free() < self.unit {
            self.give_back(self.free());
        }
    }

    /// Returns the time when [`EscrowAccount::advance_time`] next has work to do.
    pub fn due(&self) -> Option<Timestamp> {
        let moves = self.free() > 0 || self.soft.is_some();
        let end = (moves && self.span.until < Timestamp::FOREVER).then_some(self.span.until);
        let cooled = self.cooling.front().map(|(due, _)| *due);
        end.into_iter().chain(cooled).min()
    }

    /// The report to the ledger.
    pub fn report(&self, account: AccountId, now: Timestamp) -> EscrowReport {
        EscrowReport {
            account,
            granted_seen: self.granted_seen,
            returned: self.returned,
            free: self.free(),
            reserved: self.reserved,
            spent: self.spent(),
            wish: self.wish(now),
            minted: self.minted,
            version: self.version,
            soft: self.soft.map(|soft| soft.taken_elsewhere),
            as_of: now,
            pacing: self.quote.map(|quote| PacingReport { quote: quote.number, scored: self.scored }),
        }
    }

    /// Units to ask for: none while more than half of the last grant is free, and none of a soft account.
    pub fn wish(&self, now: Timestamp) -> u64 {
        if self.soft.is_some() || now >= self.span.until || self.free() > self.last_grant / 2 {
            return 0;
        }
        self.last_grant.saturating_sub(self.free()).max(self.unit)
    }

    /// Returns true if the parts fit into the whole: of bytes from outside, nothing is taken for granted.
    pub(crate) fn is_sound(&self) -> bool {
        let cooling: i128 = self.cooling.iter().map(|(_, units)| i128::from(*units)).sum();
        let free = (self.out() - i128::from(self.reserved) - cooling).saturating_sub(self.spent);
        let fits = |amount: i128| u64::try_from(amount).is_ok();
        fits(free)
            && fits(cooling)
            && fits(self.spent.saturating_abs())
            && self.granted_seen.checked_add(self.minted).is_some()
            && self.unit > 0
            && self.cooling_ms >= 0
    }

    fn cooling_units(&self) -> u64 {
        self.cooling.iter().map(|(_, units)| units).sum()
    }

    fn give_back(&mut self, amount: u64) {
        self.returned += amount;
    }

    fn note_use(&mut self, amount: u64, now: Timestamp) {
        let second = Timestamp(now.0.div_euclid(SECOND_MS).saturating_mul(SECOND_MS));
        let (start, used, _) = self.recent;
        self.recent = match second.since_ms(start) {
            0 => (start, used.saturating_add(amount), self.recent.2),
            SECOND_MS => (second, amount, used),
            _ => (second, amount, 0),
        };
    }

    fn used_last_second(&self, now: Timestamp) -> u64 {
        let (start, used, before) = self.recent;
        match now.since_ms(start) {
            0..SECOND_MS => used.saturating_add(before),
            age if age < 2 * SECOND_MS => used,
            _ => 0,
        }
    }
}
