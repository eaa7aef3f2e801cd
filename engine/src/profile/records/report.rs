//! The sums behind reports: one row for each day, offer, creative, channel, placement and origin.

use std::collections::BTreeSet;
use std::ops::{AddAssign, RangeBounds, RangeInclusive};
use std::sync::Arc;

use bincode::{Decode, Encode};
use hashbrown::HashMap;
use immutable_chunkmap::map::Map;

use crate::codec;
use crate::keys::{OfferKey, SiteRowKey};
use crate::limits::REPORT_DAYS;
use crate::model::settings::SourceKind;
use crate::model::settings::currency::Currencies;
use crate::profile::records::dropped::Drops;
use crate::profile::records::{Dimensions, Origin, Uncounted, ValueLimit};
use crate::time::Day;

/// Maximum number of rows in a block.
const BLOCK_ROWS: usize = 8_192;
/// The memory that a row takes before it is moved into a block, in bytes.
const OPEN_ROW_BYTES: u64 = 128;
/// Maximum number of rows outside blocks.
const OPEN_ROWS_MAX: usize = 131_072;
/// The size at which a [`ReportPage`] takes no further block, in bytes.
const PAGE_BYTES: usize = 2 << 20;

/// The key of a report row: a day in the tenant's time zone, the offer with its place, and the origin of the sums.
pub type ReportKey = (Day, Dimensions, Origin);

/// The columns of a report row. Money is in micro-units.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReportSums {
    /// The number of propositions.
    pub proposed: u64,
    /// The number of propositions that were fallback offers.
    pub fallbacks: u64,
    /// The number of counted impressions.
    pub impressions: i64,
    /// The number of counted clicks.
    pub clicks: i64,
    /// The number of counted conversions.
    pub conversions: i64,
    /// The number of redemptions of promotion codes, net of refunds.
    pub redemptions: i64,
    /// The number of refunds, full or partial.
    pub refunds: i64,
    /// The value of outcomes, net of refunds.
    pub revenue: i64,
    /// The money that budgets have spent, net of refunds.
    pub spend: i64,
    /// The number of outcomes that were not counted, indexed by [`Uncounted`].
    pub uncounted: [u64; Uncounted::ALL.len()],
    /// The values that are not part of `revenue`, without their signs, indexed by [`ValueLimit`].
    pub ignored_value: [i64; ValueLimit::ALL.len()],
    /// The currencies that the requests for the propositions have named.
    pub currencies: Currencies,
}

impl AddAssign for ReportSums {
    fn add_assign(&mut self, other: ReportSums) {
        self.proposed += other.proposed;
        self.fallbacks += other.fallbacks;
        self.impressions += other.impressions;
        self.clicks += other.clicks;
        self.conversions += other.conversions;
        self.redemptions += other.redemptions;
        self.refunds += other.refunds;
        self.revenue = self.revenue.saturating_add(other.revenue);
        self.spend = self.spend.saturating_add(other.spend);
        self.currencies = self.currencies.with(other.currencies);
        self.uncounted.iter_mut().zip(other.uncounted).for_each(|(sum, count)| *sum += count);
        for (sum, value) in self.ignored_value.iter_mut().zip(other.ignored_value) {
            *sum = sum.saturating_add(value);
        }
    }
}

/// Encoded rows of one day. A row takes about a fifth of the memory that it takes in a map.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ReportBlock {
    day: Day,
    rows: Arc<[u8]>,
}

impl ReportBlock {
    /// Returns the block's rows. Several blocks can have a row with the same key.
    pub fn rows(&self) -> impl Iterator<Item = (ReportKey, ReportSums)> {
        let mut rest = &self.rows[..];
        std::iter::from_fn(move || {
            let (dimensions, source, age, sums) = codec::decode_next(&mut rest)?;
            let origin = Origin { source, day: Day(self.day.0.wrapping_sub(age)) };
            Some(((self.day, dimensions, origin), sums))
        })
    }
}

/// The part of a [`ReportTable`] that is not rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct ReportHead {
    newest: Day,
    /// The first day of which no row was dropped.
    complete_from: Day,
    /// The number of blocks ever made.
    blocks_made: u64,
}

/// A stored part of a [`ReportTable`].
#[derive(Debug, Encode, Decode)]
pub(crate) enum ReportPart {
    Head(ReportHead),
    Closed(u64, ReportBlock),
    Open(ReportBlock),
}

/// Some of a shard's report rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReportPage {
    /// The rows.
    pub blocks: Vec<ReportBlock>,
    /// The number of the block at which the next page starts; `None` on the last page.
    pub next: Option<u64>,
    /// The first day of which the shard has dropped no row.
    pub complete_from: Day,
}

/// One tenant's report rows in one shard. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub struct ReportTable {
    head: ReportHead,
    /// The rows that have changed since the newest day began.
    open: Map<ReportKey, ReportSums, 32>,
    /// The other rows, by the number of their block.
    closed: Map<u64, ReportBlock, 64>,
    closed_bytes: u64,
}

impl ReportTable {
    /// Adds to a row. The oldest days are dropped after [`REPORT_DAYS`], or when the table exceeds `bytes_max`.
    /// O(log rows), and O(rows of a day) for the first row of a new day.
    pub(crate) fn add(&mut self, key: ReportKey, sums: ReportSums, bytes_max: u64) {
        let open_max = OPEN_ROWS_MAX.min((bytes_max / 2 / OPEN_ROW_BYTES) as usize).max(1);
        if key.0 > self.head.newest || self.open.len() > open_max {
            self.head.newest = self.head.newest.max(key.0);
            blocks_of(&std::mem::take(&mut self.open), ..).into_iter().for_each(|block| self.push(block));
            self.drop_oldest(bytes_max.saturating_sub(open_max as u64 * OPEN_ROW_BYTES));
        }
        *self.open.get_or_default_cow(key) += sums;
    }

    fn push(&mut self, block: ReportBlock) {
        self.restore(ReportPart::Closed(self.head.blocks_made, block));
        self.head.blocks_made += 1;
    }

    fn drop_oldest(&mut self, bytes_max: u64) {
        let mut by_age: Vec<_> = self.closed.into_iter().map(|(number, block)| (block.day, *number)).collect();
        by_age.sort_unstable();
        for (day, number) in by_age {
            let is_kept = self.head.newest.since(day) < REPORT_DAYS && day >= self.head.complete_from;
            if is_kept && self.closed_bytes <= bytes_max {
                break;
            }
            self.closed_bytes -= self.closed.remove_cow(&number).map_or(0, |block| block.rows.len() as u64);
            self.head.complete_from = self.head.complete_from.max(Day(day.0.saturating_add(1)));
        }
    }

    /// Returns the memory that the rows take, in bytes.
    pub fn bytes(&self) -> u64 {
        self.closed_bytes + self.open.len() as u64 * OPEN_ROW_BYTES
    }

    /// Returns the rows of some days, from the block with the number `first` on. The rows outside blocks come last, so
    /// a reader gets each sum once even if they move into blocks between two pages.
    pub fn page(&self, days: RangeInclusive<Day>, first: u64) -> ReportPage {
        let mut page = ReportPage { blocks: Vec::new(), next: None, complete_from: self.head.complete_from };
        let mut bytes = 0;
        for (number, block) in self.closed.range(first..).filter(|(_, block)| days.contains(&block.day)) {
            if bytes >= PAGE_BYTES {
                return ReportPage { next: Some(*number), ..page };
            }
            bytes += block.rows.len();
            page.blocks.push(block.clone());
        }
        page.blocks.extend(blocks_of(&self.open, days));
        page
    }

    /// Adds the rows of another shard.
    pub(crate) fn absorb(&mut self, other: &ReportTable) {
        self.head.complete_from = self.head.complete_from.max(other.head.complete_from);
        let closed = other.closed.into_iter().map(|(_, block)| block.clone());
        closed.chain(blocks_of(&other.open, ..)).for_each(|block| self.push(block));
    }

    /// Returns the parts from which [`ReportTable::restore`] builds an equal table.
    pub(crate) fn stored(&self) -> impl Iterator<Item = ReportPart> {
        let head = (self.head != ReportHead::default()).then_some(ReportPart::Head(self.head));
        let closed = self.closed.into_iter().map(|(number, block)| ReportPart::Closed(*number, block.clone()));
        head.into_iter().chain(closed).chain(blocks_of(&self.open, ..).into_iter().map(ReportPart::Open))
    }

    pub(crate) fn restore(&mut self, part: ReportPart) {
        match part {
            ReportPart::Head(head) => self.head = head,
            ReportPart::Closed(number, block) => {
                self.closed_bytes += block.rows.len() as u64;
                self.closed.insert_cow(number, block);
            }
            ReportPart::Open(block) => block.rows().for_each(|(key, sums)| _ = self.open.insert_cow(key, sums)),
        }
    }
}

/// The columns that a report groups by, and the rows that it includes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grouping {
    /// True to group by day.
    pub day: bool,
    /// True to group by offer.
    pub offer: bool,
    /// True to group by category.
    pub category: bool,
    /// True to group by creative.
    pub creative: bool,
    /// True to group by channel.
    pub channel: bool,
    /// True to group by placement.
    pub placement: bool,
    /// True to group by source: the kind of caller, and its site.
    pub source: bool,
    /// True to group by the day of each row's [`Origin`]. Stored rows need it, and reports never show it.
    pub origin_day: bool,
    /// Leaves out the rows of all other offers.
    pub only_offer: Option<OfferKey>,
    /// Leaves out the rows of all other kinds of caller.
    pub only_source: Option<SourceKind>,
    /// Leaves out the rows of servers and of all other sites.
    pub only_site: Option<SiteRowKey>,
}

impl Grouping {
    /// Groups by every column.
    pub const ALL: Grouping = Grouping {
        day: true,
        offer: true,
        category: true,
        creative: true,
        channel: true,
        placement: true,
        source: true,
        origin_day: true,
        only_offer: None,
        only_source: None,
        only_site: None,
    };

    fn includes(&self, (_, of, origin): &ReportKey) -> bool {
        self.only_offer.is_none_or(|offer| offer == of.offer)
            && self.only_source.is_none_or(|kind| kind == origin.source.kind())
            && self.only_site.is_none_or(|site| Some(site) == origin.source.site())
    }
}

/// Report rows that are being added up by some columns.
#[derive(Clone, Debug)]
pub struct GroupedRows {
    grouping: Grouping,
    drops: Drops,
    /// The days of the rows that `drops` has covered.
    dropped_days: BTreeSet<Day>,
    /// The place of each key in `rows`.
    places: HashMap<ReportKey, u32>,
    rows: Vec<(ReportKey, ReportSums)>,
}

impl GroupedRows {
    /// Returns an empty report that leaves out the rows that `drops` covers.
    pub fn new(grouping: Grouping, drops: Drops) -> Self {
        GroupedRows { grouping, drops, dropped_days: BTreeSet::new(), places: HashMap::new(), rows: Vec::new() }
    }

    /// Adds a row. Columns that the report does not group by get their default value. O(1).
    pub fn add(&mut self, key @ (day, of, origin): ReportKey, mut sums: ReportSums) {
        fn kept<T: Default>(is_kept: bool, key: T) -> T {
            if is_kept { key } else { T::default() }
        }
        let by = self.grouping;
        if !by.includes(&key) {
            return;
        }

        if self.drops.covers(origin) {
            self.dropped_days.insert(day);

            // A drop gives no money back to a budget, and reports must agree with budgets.
            sums = ReportSums { spend: sums.spend, ..ReportSums::default() };
            if sums.spend == 0 {
                return;
            }
        }

        let dimensions = Dimensions {
            offer: kept(by.offer, of.offer),
            category: kept(by.category, of.category),
            creative: kept(by.creative, of.creative),
            channel: kept(by.channel, of.channel),
            placement: kept(by.placement, of.placement),
        };
        let origin = Origin { source: kept(by.source, origin.source), day: kept(by.origin_day, origin.day) };
        let key = (kept(by.day, day), dimensions, origin);
        let place = *self.places.entry(key).or_insert_with(|| {
            self.rows.push((key, ReportSums::default()));
            self.rows.len() as u32 - 1
        });
        self.rows[place as usize].1 += sums;
    }

    /// Adds the rows of some blocks.
    #[must_use]
    pub fn plus(mut self, blocks: &[ReportBlock]) -> Self {
        blocks.iter().flat_map(ReportBlock::rows).for_each(|(key, sums)| self.add(key, sums));
        self
    }

    /// Returns the number of rows.
    pub fn count(&self) -> usize {
        self.rows.len()
    }

    /// Returns the days on which the drops have left out any sums.
    pub fn dropped_days(&self) -> &BTreeSet<Day> {
        &self.dropped_days
    }

    /// Returns the rows, sorted by key.
    pub fn into_sorted(mut self) -> Vec<(ReportKey, ReportSums)> {
        self.rows.sort_by_key(|(key, _)| *key);
        self.rows
    }
}

/// Encodes the rows of some days.
fn blocks_of(rows: &Map<ReportKey, ReportSums, 32>, days: impl RangeBounds<Day>) -> Vec<ReportBlock> {
    let rows: Vec<_> = rows.into_iter().filter(|((day, ..), _)| days.contains(day)).collect();
    let batches =
        rows.chunk_by(|((left, ..), _), ((right, ..), _)| left == right).flat_map(|day| day.chunks(BLOCK_ROWS));
    let encode = |batch: &[(&ReportKey, &ReportSums)]| {
        let mut bytes = Vec::new();
        for ((day, dimensions, origin), sums) in batch {
            // The age takes one byte, and the day would take three.
            let age = day.0.wrapping_sub(origin.day.0);
            codec::encode_onto(&(dimensions, origin.source, age, sums), &mut bytes);
        }
        ReportBlock { day: batch[0].0.0, rows: bytes.into() }
    };
    batches.map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ReportSums = ReportSums {
        proposed: 1,
        fallbacks: 0,
        impressions: 0,
        clicks: 0,
        conversions: 0,
        redemptions: 0,
        refunds: 0,
        revenue: -7,
        spend: 0,
        uncounted: [0; Uncounted::ALL.len()],
        ignored_value: [0; ValueLimit::ALL.len()],
        currencies: Currencies::None,
    };

    fn fill(table: &mut ReportTable, days: RangeInclusive<u16>, offers: u32, bytes_max: u64) {
        for (day, offer) in days.flat_map(|day| (0..offers).map(move |offer| (day, offer))) {
            let dimensions = Dimensions { offer: OfferKey(offer), ..Dimensions::default() };
            table.add((Day(day), dimensions, Origin { day: Day(day), ..Origin::default() }), ONE, bytes_max);
        }
    }

    fn proposed(page: &ReportPage) -> u64 {
        page.blocks.iter().flat_map(ReportBlock::rows).map(|(_, sums)| sums.proposed).sum()
    }

    #[test]
    fn pages_have_each_sum_once_although_a_day_closes_between_them() {
        let mut table = ReportTable::default();
        fill(&mut table, 1..=30, 5_000, u64::MAX);
        let first = table.page(Day(1)..=Day(30), 0);
        fill(&mut table, 31..=31, 1, u64::MAX);
        let second = table.page(Day(1)..=Day(30), first.next.unwrap());
        assert_eq!((proposed(&first) + proposed(&second), second.next), (150_000, None));
    }

    #[test]
    fn the_oldest_days_go_first_by_age_and_by_quota() {
        let mut table = ReportTable::default();
        fill(&mut table, 1..=500, 1, u64::MAX);
        let page = table.page(Day(0)..=Day(500), 0);
        assert_eq!((proposed(&page), page.complete_from), (REPORT_DAYS.into(), Day(501 - REPORT_DAYS as u16)));

        fill(&mut table, 501..=600, 100, 50_000);
        let page = table.page(Day(0)..=Day(600), 0);
        assert!(table.bytes() <= 50_000 && page.complete_from > Day(501));
        assert_eq!(proposed(&page), 100 * u64::from(601 - page.complete_from.0));
    }

    #[test]
    fn a_restored_table_goes_on_like_its_original() {
        let mut table = ReportTable::default();
        let mut restored = ReportTable::default();
        fill(&mut table, 1..=3, 10, 4_096);
        table.stored().for_each(|part| restored.restore(part));
        [&mut table, &mut restored].into_iter().for_each(|table| fill(table, 3..=20, 10, 4_096));
        assert_eq!(restored.page(Day(0)..=Day(20), 0), table.page(Day(0)..=Day(20), 0));
    }
}
