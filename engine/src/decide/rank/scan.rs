//! Finds the best offers without a paced cap, by scanning chunks of offers in order of their upper score bounds.

use smallvec::SmallVec;

use crate::decide::rank::scorer::{Ranked, Scorer};
use crate::decide::rank::ties::{PassedTies, Tie, WORDS};
use crate::snapshot::bitset::ones_of;
use crate::snapshot::offers::block::Standing;

impl Scorer<'_, '_, '_> {
    /// Returns the best `want` offers in `left`, which must hold no paced offer.
    // Its helpers are always inlined. Pacing calls them too, and the compiler would then keep them apart: 7 % more instructions where P is learned.
    pub(super) fn best_unpaced(&self, left: &[u64], want: usize) -> SmallVec<Ranked, 8> {
        let ctx = self.slot.ctx;
        let mut best = SmallVec::new();
        if want == 0 {
            return best;
        }

        let all = want == usize::MAX;
        // The last of the wanted, once there are so many: what is worse is passed by.
        let mut min_score = f64::NEG_INFINITY;
        let mut last = Standing::AFTER_ALL;
        for part in &ctx.snapshot.parts {
            let block = &part.block;
            let columns = &block.plans[self.plan_number];
            let lift = self.lift(block, columns);
            let words = &left[part.range()];
            let scores = &columns.scores[..];
            let standings = &block.standings[..];

            let mut passed = PassedTies::default();
            let tie = |with: Ranked| Tie { part, columns, words, lift, want, with };
            let mut settled = None;
            let chunks = columns.order.iter().zip(&columns.bounds).zip(&columns.standings).enumerate();
            'chunks: for (number, ((chunk, bound), standing)) in chunks {
                if bound + lift < min_score {
                    break;
                }
                if (bound + lift).total_cmp(&min_score).is_eq() && *standing >= last {
                    if *standing == last {
                        passed.note_many();
                    }
                    break;
                }

                let first = *chunk as usize * WORDS;
                let chunk_words = &words[first..(first + WORDS).min(words.len())];
                for (index, word) in chunk_words.iter().enumerate() {
                    let mut positions = ones_of(*word, ((first + index) * 64) as u32);
                    // Most offers are passed by. A loop of their own keeps its values in registers.
                    while let Some(position) = positions.find(|position| {
                        let max_score = scores[*position as usize] + lift;
                        if max_score < min_score {
                            return false;
                        }
                        let is_level = max_score.total_cmp(&min_score).is_eq();
                        let standing = standings[*position as usize];
                        if is_level && standing == last {
                            passed.note(*position);
                        }
                        !is_level || standing < last
                    }) {
                        let offer_index = part.first() + position;
                        let log_score = self.log_score(block, columns, offer_index, position);
                        if log_score < min_score {
                            continue;
                        }
                        // The decision will be discarded, and all remaining offers would tie.
                        if self.slot.evaluation.facts.meter.is_exceeded() {
                            return SmallVec::new();
                        }

                        let ranked = Ranked::new(log_score, offer_index, standings[position as usize]);
                        if all {
                            best.push(ranked);
                            continue;
                        }

                        // Most of a large tie would be replaced again, so the search by time starts at its first member.
                        let is_large = log_score == bound + lift
                            && settled != Some((log_score, ranked.standing))
                            && tie(ranked).leads_two_chunks(number);
                        if is_large {
                            self.settle_tie(&tie(ranked), &mut best);
                            settled = Some((log_score, ranked.standing));
                        } else {
                            self.insert(&mut best, want, ranked);
                        }

                        if let Some(Ranked { log_score, standing, .. }) = best.get(want - 1) {
                            if (*log_score, *standing) != (min_score, last) {
                                passed.count = 0;
                            }
                            (min_score, last) = (*log_score, *standing);
                            if is_large && best[want - 1].ties_with(&ranked) {
                                break 'chunks;
                            }
                        }
                    }
                }
            }
            if passed.count > 0 {
                self.settle_passed(&tie(best[want - 1]), &passed, &mut best);
            }
        }

        if all {
            self.sort(&mut best);
        }
        best
    }
}
