//! The shard's side of a global account: the units it was granted and may spend without asking anyone.

use std::collections::VecDeque;
use std::ops::Range;

use bincode::{Decode, Encode};

use crate::budget::daily::DailyTotals;
use crate::budget::ledger::Totals;
use crate::budget::loans::MergeTotals;
use crate::budget::message::{AccountId, EscrowMessage, Recall, SoftTerms, UnitKind};
use crate::budget::worth::{PacingReport, Quote, Scored, Worth};
use crate::limits::COOLING_BUCKETS;
use crate::time::{Day, SECOND_MS, Span, Timestamp};

/// The most that a shard counts past a soft limit, so that the sum over all shards cannot overflow.
const EXCESS_MAX: u64 = 1 << 54;

/// The units of one account that one shard holds.
///
/// Invariant: `returned + reserved + spent + cooling ≤ granted_seen + minted`; the rest is free.
/// From one command to the next, `granted_seen`, `minted` and `returned` only grow.
///
/// A soft account holds no free units. The shard mints each unit as it spends it, also past the limit,
/// and reports to the ledger afterward.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EscrowAccount {
    span: Span,
    unit: u64,
    cooling_ms: i64,
    granted_seen: u64,
    returned: u64,
    reserved: u64,
    /// Spent units, net of refunds and of loans ([`EscrowAccount::lend`]). Negative if the shard has borrowed units, or has
    /// refunded orders that came from other shards.
    spent: i128,
    /// Spent units of a rolling cap, grouped by the time at which they become free again, earliest first.
    cooling: VecDeque<(Timestamp, u64)>,
    /// Size of the last grant. The shard requests more units when it has used half of the last grant.
    last_grant: u64,
    /// Recent usage: the start of a second, the units used in that second, and the units used in the second before.
    recent: (Timestamp, u64, u64),
    /// Total units minted, that is, counted against a soft cap without a grant.
    minted: u64,
    /// Version of the account's terms; see [`EscrowMessage::version`].
    version: u32,
    soft: Option<SoftTerms>,
    /// The current pacing price of one unit, if the account is paced.
    quote: Option<Quote>,
    /// The number and the scores of the units taken while the account was paced.
    scored: Scored,
    /// Units that the shard has lent in handovers and merges, minus those that it has borrowed.
    net_loans: i128,
    merges: MergeTotals,
    kind: UnitKind,
    /// See [`EscrowMessage::is_sold_out`].
    is_sold_out: bool,
    /// The number of the cap's edition that the shard has counted for; 0 until it has counted a past that is due.
    edition: u32,
    /// True if the shard has counted the account's past.
    is_recounted: bool,
    /// The spending of this account, and of the cap's earlier accounts that the shard has forgotten.
    daily: DailyTotals,
}

/// A shard's report to the ledger about an account. It holds only totals, so it may be lost, duplicated or reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EscrowReport {
    /// The account that the report is about.
    pub account: AccountId,
    /// Total units that the shard has received from the ledger.
    pub granted_seen: u64,
    /// Total units that the shard has returned to the ledger.
    pub returned: u64,
    /// Units that the shard's decisions may still take.
    pub free: u64,
    /// Units that propositions have reserved and not yet spent.
    pub reserved: u64,
    /// Spent units, including those still inside a rolling window. Net of refunds, so the value can be negative.
    pub spent: i128,
    /// Number of units that the shard requests; 0 for no request.
    pub wish: u64,
    /// Total units that the shard has counted against a soft cap without a grant.
    pub minted: u64,
    /// The newest version of the account's terms that the shard has received.
    pub version: u32,
    /// For a soft account, the total units that other shards have taken, as known to this shard.
    /// `None` if the shard may not count without a grant.
    pub soft: Option<u64>,
    /// The shard's log time when it made the report.
    pub as_of: Timestamp,
    /// The pacing figures, if the shard knows that the account is paced.
    pub pacing: Option<PacingReport>,
    /// Units that the shard has lent in handovers, minus those that it has borrowed. The sum over all shards
    /// is 0 unless a handover lies between their reports.
    pub net_loans: i128,
}

/// Converts a signed sum to units. A sum of reports from different times can be negative, which gives 0.
pub fn units(sum: i128) -> u64 {
    u64::try_from(sum.max(0)).unwrap_or(u64::MAX)
}

impl EscrowReport {
    /// Returns the version of the account's terms and, if the account is paced, the sequence number of its quote. The
    /// pair never decreases over time.
    pub fn terms(&self) -> (u32, Option<u32>) {
        (self.version, self.pacing.map(|pacing| pacing.quote))
    }

    /// Returns true if this report has the same figures as `booked`, a report that the ledger has already recorded.
    /// Ignores the report's time, the requested units, and the units that other shards took.
    pub fn has_nothing_beyond(&self, booked: &EscrowReport) -> bool {
        let of = |report: &EscrowReport| {
            let EscrowReport { granted_seen, returned, free, reserved, spent, minted, version, pacing, .. } = *report;
            (granted_seen, returned, free, reserved, spent, minted, version, pacing, report.soft.is_some())
        };
        (self.account, self.net_loans) == (booked.account, booked.net_loans) && of(self) == of(booked)
    }
}

impl EscrowAccount {
    /// Creates the shard's side of an account from the ledger's first message about it.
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
            net_loans: 0,
            merges: MergeTotals::default(),
            kind: message.kind,
            is_sold_out: message.is_sold_out,
            edition: if message.edition.has_past { 0 } else { message.edition.number },
            is_recounted: false,
            daily: DailyTotals::default(),
        };
        account.receive(message, now);
        account
    }

    /// Creates the account for a shard after a forced recovery. The lost replicas may have spent every unit that the
    /// ledger's totals (`given`) show as granted and not returned, so all such units count as spent at `spent_by`.
    /// `known` is the surviving copy of the account; its end time, minted units, loans and daily totals are used.
    pub fn inherit(message: &EscrowMessage, given: Totals, known: Option<&EscrowAccount>, spent_by: Timestamp) -> Self {
        let Totals { granted, returned, minted, lent: lent_in_handovers, lent_in_merges } = given;
        let mut account =
            EscrowAccount::open(&EscrowMessage { granted: 0, recall: Recall::Nothing, ..*message }, spent_by);
        if let Some(known) = known {
            if known.edition == message.edition.number {
                account.span.until = account.span.until.min(known.span.until);
            }
            account.net_loans = known.net_loans;
            account.merges = MergeTotals { owed: 0, ..known.merges };
        }
        account.minted = minted.max(known.map_or(0, |known| known.minted));

        account.merges.lent = account.merges.lent.max(lent_in_merges);
        let lent = lent_in_handovers + account.merges.net();

        // Lent units stay lent. All others are reserved and then spent, so that a rolling cap frees them after one window.
        account.granted_seen = granted;
        account.returned = returned;
        // The shard may have minted the units that it lent, and not reported them.
        let backed = if message.soft.is_some() { lent } else { lent.min(lent_in_handovers) };
        account.minted += if backed > 0 { units(backed - account.out()) } else { 0 };
        account.spent = account.out().min(lent);
        if account.cooling_ms > 0 {
            account.merges.owed = units(lent - account.spent);
        }

        account.reserved = account.free();
        account.confirm(account.reserved, spent_by);
        account.recent = (Timestamp(i64::MIN), 0, 0);

        account.daily = known.map(|known| known.daily.clone()).unwrap_or_default();
        let lost = account.counted() - known.map_or(0, EscrowAccount::counted);
        if lost > 0 {
            account.daily.correct(lost, spent_by.min(account.span.until.plus_ms(-1)));
        }
        account
    }

    /// Returns the units that the shard counts as spent in the period, without loans.
    pub(crate) fn counted(&self) -> i128 {
        self.spent - self.net_loans
    }

    /// Returns true if `message` gives the account a period whose past the shard has not counted.
    pub fn must_recount(&self, message: &EscrowMessage) -> bool {
        message.edition.number > self.edition
    }

    /// Moves the account to the period of `message`, in which the shard has `spent` so much. Reservations stay.
    /// The shard mints or returns the difference, and returns its free units, because the past may leave none.
    pub(crate) fn recount(&mut self, message: &EscrowMessage, spent: i128, now: Timestamp) {
        self.span = message.span;
        self.edition = message.edition.number;
        self.is_recounted = true;

        let difference = spent - self.counted();
        self.spent += difference;
        self.minted += units(difference);
        self.returned += units(-difference);

        self.receive(&EscrowMessage { recall: Recall::All, ..*message }, now);
    }

    /// Ends the account if `other`, an account of a later edition of its cap, has taken over some of its period.
    pub(crate) fn yield_to(&mut self, other: &EscrowAccount, now: Timestamp) {
        if self.edition < other.edition && self.span.overlaps(&other.span) {
            self.span.until = self.span.until.min(now);
            self.advance_time(now);
        }
    }

    /// Returns the part of the account's daily totals that lies in `span`.
    pub(crate) fn spent_within(&self, span: Span) -> i128 {
        self.daily.within(span)
    }

    /// Takes over the daily totals of an earlier account that the shard forgets.
    pub(crate) fn keep_past_of(&mut self, earlier: &EscrowAccount) {
        self.daily.take_in(&earlier.daily);
    }

    /// Sets the tenant's date, on which the next units are spent.
    pub(crate) fn set_today(&mut self, today: Day) {
        self.daily.set_today(today);
    }

    /// Applies a message from the ledger. The account keeps the larger total of granted units and the earlier end of
    /// the period, so a late or duplicate message grants nothing twice.
    pub fn receive(&mut self, message: &EscrowMessage, now: Timestamp) {
        if message.granted > self.granted_seen {
            self.last_grant = message.granted - self.granted_seen;
            self.granted_seen = message.granted;
            self.kind = message.kind;
        }

        if message.edition.number == self.edition {
            self.span.until = self.span.until.min(message.span.until);
        }
        if self.is_newer_quote(message) {
            self.quote = message.quote;
        }

        if message.version > self.version {
            self.version = message.version;
            self.unit = message.unit.max(1);
            self.soft = message.soft;
            self.is_sold_out = message.is_sold_out;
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

    /// Returns true if spent units become free again after a rolling window.
    pub(crate) fn is_rolling(&self) -> bool {
        self.cooling_ms > 0
    }

    /// Returns the account's period.
    pub fn span(&self) -> Span {
        self.span
    }

    /// Returns the units that decisions may take during the account's period.
    pub fn free(&self) -> u64 {
        (self.out() - i128::from(self.reserved) - self.spent()) as u64
    }

    /// Returns the units that the shard has received or minted (counted without a grant), minus the units that it has
    /// returned.
    fn out(&self) -> i128 {
        i128::from(self.granted_seen) + i128::from(self.minted) - i128::from(self.returned)
    }

    /// Returns the amount left of a soft account's limit, as far as the shard knows. Returns `None` for a strict
    /// account, which may spend only [`EscrowAccount::free`].
    pub fn left(&self) -> Option<u64> {
        self.soft_balance().map(units)
    }

    /// Returns the amount by which a soft account is past its limit, as far as the shard knows; 0 for a strict account.
    pub fn excess(&self) -> u64 {
        self.soft_balance().map_or(0, |balance| units(-balance))
    }

    fn soft_balance(&self) -> Option<i128> {
        let soft = self.soft?;
        let elsewhere = i128::from(soft.taken_elsewhere) - i128::from(soft.returned_elsewhere);
        Some(i128::from(soft.limit) - (self.out() + elsewhere).max(0))
    }

    /// Returns the kind of the account's units.
    pub fn kind(&self) -> UnitKind {
        self.kind
    }

    /// Returns true if neither this shard nor, as far as it knows, any other has a free unit. Always false for plain units.
    pub fn is_sold_out(&self) -> bool {
        self.is_sold_out && self.free() < self.unit
    }

    /// Returns true if the account counts personal codes, and the shard has one or can expect one from the ledger.
    pub fn may_get_code(&self) -> bool {
        matches!(self.kind, UnitKind::Numbered(_)) && !self.is_sold_out()
    }

    /// Spends one numbered unit, and returns its number; `None` if the shard has no such unit.
    pub(crate) fn spend_numbered(&mut self, now: Timestamp) -> Option<u64> {
        let UnitKind::Numbered(number) = self.kind else { return None };
        self.spend(1, now).then(|| {
            self.kind = UnitKind::Numbered(number + 1);
            number
        })
    }

    /// Returns the numbers of the free units, in the order in which they are spent; `None` if units have no numbers.
    pub(crate) fn free_numbers(&self) -> Option<Range<u64>> {
        let UnitKind::Numbered(next) = self.kind else { return None };
        Some(next..next + self.free())
    }

    /// Spends the next free units, for as long as their numbers are among `numbers`.
    pub(crate) fn skip_numbers(&mut self, numbers: &Range<u64>, now: Timestamp) {
        let Some(free) = self.free_numbers().filter(|free| numbers.contains(&free.start)) else { return };
        let end = numbers.end.min(free.end);
        if self.spend(end - free.start, now) {
            self.kind = UnitKind::Numbered(end);
        }
    }

    /// Returns the total units counted against a soft cap without a grant.
    pub fn minted(&self) -> u64 {
        self.minted
    }

    /// Returns the amount that one counted event takes from the account: 1, or its cost in micro-units.
    pub fn unit(&self) -> u64 {
        self.unit
    }

    /// Returns the pacing price of one unit, if the account is paced.
    pub fn quote(&self) -> Option<Quote> {
        self.quote
    }

    /// Returns the period, the cost of one counted event, true if the free units cover that cost, and the worth of a
    /// unit.
    pub(crate) fn standing(&self) -> (Span, u64, bool, Worth) {
        (self.span, self.unit, self.free() >= self.unit, self.quote.unwrap_or_default().worth)
    }

    /// Records the score, before pacing, of a proposition that took a unit of this account.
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

    /// Returns true if the message has newer terms, a newer quote, or higher totals of other shards.
    pub fn learns_from(&self, message: &EscrowMessage) -> bool {
        let ahead = |known: SoftTerms, received: SoftTerms| {
            received.taken_elsewhere > known.taken_elsewhere || received.returned_elsewhere > known.returned_elsewhere
        };
        self.is_newer_quote(message)
            || message.version == self.version
                && self.soft.zip(message.soft).is_some_and(|(known, received)| ahead(known, received))
    }

    /// Returns the units held by reservations.
    pub fn reserved(&self) -> u64 {
        self.reserved
    }

    /// Returns the spent units net of refunds, including those inside a rolling window. The value can be negative.
    pub fn spent(&self) -> i128 {
        self.spent + i128::from(self.cooling_units())
    }

    /// Returns [`EscrowReport::net_loans`].
    pub fn net_loans(&self) -> i128 {
        self.net_loans - self.merges.balance
    }

    /// Returns the total units returned to the ledger.
    pub fn returned(&self) -> u64 {
        self.returned
    }

    /// Returns the total units received from the ledger.
    pub fn granted_seen(&self) -> u64 {
        self.granted_seen
    }

    /// Returns true if the account is not soft, and has no units that are free, reserved or inside a rolling window.
    pub fn is_drained(&self) -> bool {
        self.free() == 0 && self.reserved == 0 && self.cooling.is_empty() && self.soft.is_none()
    }

    /// Reserves `amount`. Returns false and changes nothing if the period is over or too few units are free.
    pub fn reserve(&mut self, amount: u64, now: Timestamp) -> bool {
        let can = now < self.span.until && amount <= self.free();
        if can {
            self.reserved += amount;
        }
        can
    }

    /// Spends `amount` without a reservation.
    /// Returns false and changes nothing outside the period, or if too few units are left.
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

    /// Spends `amount` past the limit of a soft account. Returns false and changes nothing for a strict account.
    pub(crate) fn overspend(&mut self, amount: u64, now: Timestamp) -> bool {
        if self.soft.is_none() || !self.span.contains(now) || self.excess().saturating_add(amount) > EXCESS_MAX {
            return false;
        }

        self.minted += amount.saturating_sub(self.free());
        self.spend(amount, now)
    }

    /// Turns reserved units into spent units, even after the account's period has ended.
    pub fn confirm(&mut self, amount: u64, now: Timestamp) {
        let amount = amount.min(self.reserved);
        self.reserved -= amount;
        self.note_use(amount, now);
        if self.cooling_ms == 0 {
            self.spent += i128::from(amount);
            self.daily.spend(amount.into(), now);
            return;
        }
        self.cool(amount, self.cooled_at(now));
    }

    /// Keeps spent units of a rolling cap from being used again until `due`.
    fn cool(&mut self, amount: u64, due: Timestamp) {
        match self.cooling.binary_search_by_key(&due, |(end, _)| *end) {
            Ok(index) => self.cooling[index].1 += amount,
            Err(index) => self.cooling.insert(index, (due, amount)),
        }
    }

    /// Returns an account with the same terms and no units, for a shard that takes over some of this shard's customers.
    pub(crate) fn for_another_shard(&self) -> Self {
        let soft = self.soft.map(|soft| SoftTerms {
            taken_elsewhere: soft.taken_elsewhere.saturating_add(self.granted_seen).saturating_add(self.minted),
            returned_elsewhere: soft.returned_elsewhere.saturating_add(self.returned),
            ..soft
        });
        EscrowAccount {
            granted_seen: 0,
            returned: 0,
            reserved: 0,
            spent: 0,
            cooling: VecDeque::new(),
            last_grant: 0,
            recent: (Timestamp(i64::MIN), 0, 0),
            minted: 0,
            soft,
            scored: Scored::default(),
            net_loans: 0,
            merges: MergeTotals::default(),
            daily: DailyTotals::default(),
            // The other shard confirms a new period only after it has counted its own past.
            version: if self.is_recounted { 0 } else { self.version },
            edition: if self.is_recounted { 0 } else { self.edition },
            ..*self
        }
    }

    /// Lets the `amount` of a reservation follow its profile to the shard of `borrower`, and returns the amount that the
    /// reservation holds there. The units count as spent here, and as negative spending there. So each shard's totals
    /// with the ledger, and the sums over both shards, stay the same.
    pub(crate) fn lend(&mut self, amount: u64, borrower: &mut EscrowAccount) -> u64 {
        let amount = amount.min(self.reserved);
        self.reserved -= amount;
        borrower.reserved += amount;
        self.book_loan(amount, borrower);
        amount
    }

    /// Books the lender's side of a [`Loan`](crate::budget::loans::Loan) of up to `amount`, and returns the lent amount.
    pub(crate) fn lend_to_merge(&mut self, amount: u64, spent_at: Option<Timestamp>) -> u64 {
        let mut borrower = self.for_another_shard();
        let lent = match spent_at {
            Some(at) => self.lend_cooling(amount, at, &mut borrower),
            None => self.lend(amount, &mut borrower),
        };

        self.merges.balance += i128::from(lent);
        if self.cooling_ms > 0 {
            self.merges.lent += lent;
        }
        lent
    }

    /// Books the borrower's side of a [`Loan`](crate::budget::loans::Loan). The units of a reservation become free.
    pub(crate) fn borrow_from_merge(&mut self, amount: u64, spent_at: Option<Timestamp>) {
        let usable = if self.cooling_ms > 0 { self.merges.borrow(amount) } else { amount };
        self.spent -= i128::from(usable);
        self.net_loans -= i128::from(amount);
        self.merges.balance -= i128::from(amount);

        if let Some(at) = spent_at {
            self.cool(usable, self.cooled_at(at));
        }
    }

    /// Like [`EscrowAccount::reserve`], for a reservation that began on another shard. It may outlast the account's period.
    pub(crate) fn resume_reservation(&mut self, amount: u64) -> bool {
        self.reserve(amount, Timestamp(i64::MIN))
    }

    /// Like [`EscrowAccount::lend`], for the units that an order spent at `spent_at` and that are still inside a rolling
    /// window. The order's new shard can then refund them. Returns the lent amount.
    pub(crate) fn lend_cooling(&mut self, amount: u64, spent_at: Timestamp, borrower: &mut EscrowAccount) -> u64 {
        let due = self.cooled_at(spent_at);
        let Some((_, units)) = self.cooling.iter_mut().find(|(end, _)| *end == due) else { return 0 };
        let amount = amount.min(*units);
        *units -= amount;
        borrower.cool(amount, due);
        self.book_loan(amount, borrower);
        amount
    }

    /// Takes over `amount` units of a rolling cap that their lender has already booked as lent, and that were spent at `spent_at`.
    pub(crate) fn borrow_spent(&mut self, amount: u64, spent_at: Timestamp) {
        self.cool(amount, self.cooled_at(spent_at));
        self.spent -= i128::from(amount);
        self.net_loans -= i128::from(amount);
    }

    fn book_loan(&mut self, amount: u64, borrower: &mut EscrowAccount) {
        self.spent += i128::from(amount);
        borrower.spent -= i128::from(amount);
        self.net_loans += i128::from(amount);
        borrower.net_loans -= i128::from(amount);
    }

    /// Returns the units of a rolling cap that the shard has lent in handovers, minus those that it has borrowed; 0 for other caps.
    pub fn lent(&self) -> i128 {
        if self.cooling_ms > 0 { self.spent - self.merges.net() } else { 0 }
    }

    /// Returns the units of a rolling cap that the shard has ever lent in merges.
    pub(crate) fn lent_in_merges(&self) -> u64 {
        self.merges.lent
    }

    /// Returns the units of a rolling cap that the shard has ever borrowed in merges.
    pub(crate) fn borrowed_in_merges(&self) -> u64 {
        self.merges.borrowed
    }

    /// Returns this account with the units and totals of another shard's account added. It keeps its own terms.
    pub(crate) fn plus(mut self, other: &EscrowAccount) -> Self {
        self.granted_seen += other.granted_seen;
        self.returned += other.returned;
        self.reserved += other.reserved;
        self.spent += other.spent;
        self.minted += other.minted;
        self.net_loans += other.net_loans;
        self.merges.add(other.merges);
        other.cooling.iter().for_each(|(due, amount)| self.cool(*amount, *due));

        if !other.daily.is_empty() {
            self.keep_past_of(other);
            self.edition = self.edition.min(other.edition);
        }
        self
    }

    /// Returns the time at which a unit that was spent at `spent_at` leaves the rolling window and is free again. The
    /// time is rounded up to a multiple of the window's length divided by `COOLING_BUCKETS`.
    fn cooled_at(&self, spent_at: Timestamp) -> Timestamp {
        let width = self.cooling_ms.div_euclid(COOLING_BUCKETS).max(1);
        let free_at = spent_at.plus_ms(self.cooling_ms).plus_ms(width - 1);
        Timestamp(free_at.0.div_euclid(width).saturating_mul(width))
    }

    /// Gives a refunded order's `amount` back to the ledger. Outside the period, only the daily totals change. The units do not
    /// become free in this shard, because the ledger closes an account once it knows of no free unit. A rolling cap
    /// refunds only units that this shard spent around `spent_at` and that are still inside the window.
    /// Returns the amount that was given back.
    pub fn refund(&mut self, amount: u64, spent_at: Timestamp, now: Timestamp) -> u64 {
        if self.cooling_ms == 0 {
            self.daily.correct(-i128::from(amount), spent_at);
        }
        if !self.is_running(spent_at, now) {
            return 0;
        }

        let due = self.cooled_at(spent_at);
        let amount = if self.cooling_ms == 0 {
            self.spent -= i128::from(amount);
            amount
        } else {
            let Some((_, units)) = self.cooling.iter_mut().find(|(end, _)| *end == due) else { return 0 };
            let amount = amount.min(*units);
            *units -= amount;
            amount
        };
        self.give_back(amount);
        amount
    }

    /// Frees returned units again, so that `amount` is free. Changes nothing if that would lower the total of returned
    /// units below `reported`, which must be the highest total that the ledger can have heard of.
    pub(crate) fn cancel_return(&mut self, amount: u64, reported: u64) {
        let lacking = amount.saturating_sub(self.free());
        if lacking <= self.returned.saturating_sub(reported) {
            self.returned -= lacking;
        }
    }

    /// Undoes [`EscrowAccount::refund`]. Outside the period, only the daily totals change. A rolling cap counts the amount
    /// from `now`. Returns the time at which it counts; `None` if a running period has too few units.
    pub(crate) fn spend_again(&mut self, amount: u64, spent_at: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let is_rolling = self.cooling_ms > 0;
        if is_rolling || self.is_running(spent_at, now) {
            if !self.spend(amount, now) && !self.overspend(amount, now) {
                return None;
            }
            if is_rolling {
                return Some(now);
            }
            self.daily.correct(-i128::from(amount), now);
        }

        self.daily.correct(amount.into(), spent_at);
        Some(spent_at)
    }

    /// Returns true if the period has not ended by `now`, and includes the earlier time `at`.
    pub(crate) fn is_running(&self, at: Timestamp, now: Timestamp) -> bool {
        now < self.span.until && self.span.from <= at
    }

    /// Makes reserved units free again.
    pub fn release(&mut self, amount: u64, now: Timestamp) {
        self.reserved -= amount.min(self.reserved);
        self.advance_time(now);
    }

    /// Advances the account to `now`. Units that have left a rolling window become free. Free units go back to the
    /// ledger if the period is over, the account is soft, or they cannot pay for one action.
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

    /// Returns the shard's report to the ledger about this account.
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
            net_loans: self.net_loans(),
        }
    }

    /// Returns the number of units to request: 0 for a soft or ended account, or while over half of the last grant is
    /// free.
    pub fn wish(&self, now: Timestamp) -> u64 {
        if self.soft.is_some() || now >= self.span.until || self.free() > self.last_grant / 2 || !self.may_ask() {
            return 0;
        }
        self.last_grant.saturating_sub(self.free()).max(self.unit)
    }

    /// Returns false while the shard must first use up its units. See [`UnitKind`].
    pub fn may_ask(&self) -> bool {
        self.kind == UnitKind::Plain || self.free() < self.unit
    }

    /// Returns true if the account's totals are consistent. Used to validate decoded bytes.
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
