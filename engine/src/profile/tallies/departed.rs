//! The experiment results of visitors whose histories have expired, as sums without ids (docs/adr/0055).

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use immutable_chunkmap::map::Map;

use crate::limits::RETENTION_MS;
use crate::profile::records::Origin;
use crate::profile::records::dropped::Drops;
use crate::profile::tallies::evidence_rules::Source;
use crate::profile::tallies::experiment_tally::{ArmTally, ExperimentTally, PhaseTally, PhasedTally};
use crate::profile::tallies::experiments::{EVERY_OFFER, ExperimentId, Participation, Slice};
use crate::profile::tallies::phases::{Contest, Phase};
use crate::time::{Day, Timestamp};

/// The key of one sum of departed visitors: the query that it answers, and the day, source and phase of enrollment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Cell {
    /// The day of enrollment. It sorts first, so that expired sums are at the front.
    day: Day,
    source: Source,
    experiment: ExperimentId,
    contest: Option<Contest>,
    slice: Slice,
    phase: Phase,
    /// The origin of the outcomes in the sum; `None` for the sum that counts the visitors themselves.
    origin: Option<Origin>,
}

impl Cell {
    fn is_expired(&self, now: Timestamp) -> bool {
        self.day < Day::of(now.plus_ms(-RETENTION_MS))
    }
}

/// The experiment results of one tenant's departed visitors. The number of sums depends on the catalog and the days, not
/// on the number of visitors. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct Departed(pub(crate) Map<Cell, PhaseTally, 32>);

impl Departed {
    /// Adds a visitor to the sum of every query that includes the visitor, and drops expired sums.
    /// O(sides · first offers · outcomes · origins · reactions).
    pub(crate) fn add(&mut self, part: &Participation, now: Timestamp) {
        let expired: Vec<Cell> =
            self.0.into_iter().map(|(cell, _)| *cell).take_while(|cell| cell.is_expired(now)).collect();
        expired.iter().for_each(|cell| _ = self.0.remove_cow(cell));
        let first = part.windows.iter().filter(|window| window.first).map(|window| Some(window.offer));
        let mut slices: BTreeSet<_> =
            first.clone().chain([None]).map(|offer| Slice { offer, ..Slice::default() }).collect();
        for reaction in &part.reactions {
            let of_order = first.clone().filter(|_| reaction.offer == EVERY_OFFER);
            slices.extend(of_order.chain([None, Some(reaction.offer)]).map(|offer| Slice {
                offer,
                outcome: Some(reaction.outcome),
                source: None,
            }));
        }
        for slice in slices {
            let mut part = part.clone();
            part.reactions.retain(|reaction| slice.covers(reaction));
            for contest in part.sides.iter().map(|side| Some(side.contest)).chain([None]) {
                self.add_to_query(&part, slice, contest, now);
            }
        }
    }

    /// Stores what each origin adds to the more trusted and earlier ones, so that its day can still be dropped.
    fn add_to_query(&mut self, part: &Participation, slice: Slice, contest: Option<Contest>, now: Timestamp) {
        let origins: BTreeSet<_> = part.reactions.iter().map(|reaction| Some(reaction.origin)).chain([None]).collect();
        let mut before = ExperimentTally::default();

        for origin in origins {
            let mut counted = PhasedTally::default();
            counted.count(&part.without(|other| Some(other) > origin), slice, contest, now);
            let Some((phase, total)) = counted.0.pop_first().filter(|(_, total)| total.arms != before) else {
                continue;
            };

            let treatment = total.arms.treatment.minus(before.treatment);
            let control = total.arms.control.minus(before.control);
            let mut tally = PhaseTally { arms: ExperimentTally { treatment, control }, ..total };
            before = total.arms;

            let Participation { source, experiment, .. } = *part;
            let cell = Cell { day: Day::of(tally.first), source, experiment, contest, slice, phase, origin };
            self.0.get(&cell).into_iter().for_each(|known| tally.add(known));
            self.0.insert_cow(cell, tally);
        }
    }

    /// Adds the sums of another shard.
    pub(crate) fn absorb(&mut self, other: &Departed) {
        for (cell, tally) in &other.0 {
            let mut tally = *tally;
            self.0.get(cell).into_iter().for_each(|known| tally.add(known));
            self.0.insert_cow(*cell, tally);
        }
    }

    /// Returns the sums for one query, over the sources and days that `is_counted` accepts. O(sums).
    pub(crate) fn tally(
        &self,
        experiment: ExperimentId,
        slice: Slice,
        contest: Option<Contest>,
        is_counted: impl Fn(Source, Day) -> bool,
        drops: &Drops,
        now: Timestamp,
    ) -> PhasedTally {
        let mut total = PhasedTally::default();
        let query = (experiment, contest, slice.offer);
        for (cell, tally) in &self.0 {
            if (cell.experiment, cell.contest, cell.slice.offer) != query
                || cell.is_expired(now)
                || !is_counted(cell.source, cell.day)
                || cell.origin.is_some_and(|origin| drops.covers(origin))
            {
                continue;
            }
            // The sum of one outcome has only the visitors with that outcome. The sum of all outcomes has everybody.
            let keep: fn(ArmTally) -> ArmTally = match (cell.slice.outcome, slice.outcome) {
                (None, None) => |arm| arm,
                (None, Some(_)) => |arm| ArmTally { converted: 0, revenue: 0, squares: 0, ..arm },
                (stored, asked) if stored == asked => |arm| ArmTally { customers: 0, moved: 0, ..arm },
                _ => continue,
            };
            let mut tally = *tally;
            (tally.arms.treatment, tally.arms.control) = (keep(tally.arms.treatment), keep(tally.arms.control));
            total.add_to(cell.phase, &tally);
        }
        total
    }
}
