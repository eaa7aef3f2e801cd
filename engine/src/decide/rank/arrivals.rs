//! Caches the offers' pseudo-random arrival times, which break ties (docs/adr/0054-ties-and-calibration.md).

use std::cell::{OnceCell, RefCell};
use std::ops::{ControlFlow, Range};

use crate::keys::OfferKey;
use crate::primitives::arrivals::{Arrivals, Point, ROUNDS, Round};
use crate::snapshot::offers::block::Positions;
use crate::snapshot::{Part, bitset};

/// Maximum number of cells (ranges of offer keys) for which a round of the search by arrival time is done in one step.
/// A larger round takes two steps, and the first often suffices.
const CELLS_AT_ONCE: usize = 64;

/// The offers' pseudo-random arrival times for this customer, which break ties. Cached for all slots of a decision.
#[derive(Default)]
pub(crate) struct KnownArrivals {
    pub(super) customer: OnceCell<Arrivals>,
    /// The earliest arrivals in the snapshot's base part and in its delta part.
    pub(super) early: RefCell<[EarlyArrivals; 2]>,
}

/// The earliest arrivals among the offers of one part of the snapshot.
#[derive(Default)]
pub(super) struct EarlyArrivals {
    /// The number of rounds (consecutive time intervals of the search) whose arrivals are all in `arrivals`.
    pub(super) rounds: usize,
    /// True if the first step of the next search round, up to `Point::DOUBLED`, is already listed.
    is_round_started: bool,
    /// All arrivals before this time are listed.
    pub(super) end: f64,
    /// The listed arrivals as (offer position, search round, point within the round), earliest first.
    pub(super) arrivals: Vec<(u32, u8, Point)>,
}

impl EarlyArrivals {
    /// Appends the arrivals of the next search round, or of one step of that round. Skips the offers in `failed`.
    pub(super) fn extend(&mut self, customer: Arrivals, part: &Part, failed: Option<&[u64]>) {
        let round = ROUNDS[self.rounds];
        let known = self.arrivals.len();
        let cells = cells(part, round);
        let is_last_step = self.is_round_started || cells.len() <= CELLS_AT_ONCE;
        let from = if self.is_round_started { Point::DOUBLED } else { Point::START };
        let until = if is_last_step { Point::END } else { Point::DOUBLED };

        match (&part.block.positions, failed) {
            // The usual case has a loop of its own. A key without an offer has a position beyond `failed`.
            (Positions::Dense(positions), Some(failed)) => {
                let positions = &positions[..];
                self.list(customer, cells, from..until, move |key| {
                    let position = *positions.get(key.0 as usize)?;
                    (failed.get(position as usize / 64)? >> (position % 64) & 1 == 0).then_some(position)
                });
            }
            (positions, _) => self.list(customer, cells, from..until, |key| {
                positions.get(key).filter(|position| failed.is_none_or(|failed| !bitset::has(failed, *position)))
            }),
        }

        self.arrivals[known..].sort_unstable_by_key(|(_, _, point)| point.order());
        self.end = if is_last_step { round.end() } else { round.time(until) };
        self.rounds += usize::from(is_last_step);
        self.is_round_started = !is_last_step;
    }

    // Not inlined, so that the loop keeps its values in registers.
    #[inline(never)]
    fn list(
        &mut self,
        customer: Arrivals,
        cells: Range<u32>,
        span: Range<Point>,
        find: impl Fn(OfferKey) -> Option<u32>,
    ) {
        let round = ROUNDS[self.rounds];
        for cell in cells {
            _ = customer.in_cell((round, cell), span.end, |key, point| {
                if !point.is_before(span.start)
                    && let Some(position) = find(key)
                {
                    self.push(position, point);
                }
                ControlFlow::<()>::Continue(())
            });
        }
    }

    #[cold]
    #[inline(never)]
    fn push(&mut self, position: u32, point: Point) {
        self.arrivals.push((position, self.rounds as u8, point));
    }
}

/// Returns the cells of a search round that cover the offer keys of `part`.
pub(super) fn cells(part: &Part, round: Round) -> Range<u32> {
    let cells = round.cells(&part.block.key_range);
    *cells.start()..*cells.end() + 1
}
