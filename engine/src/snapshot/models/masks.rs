//! Leaf masks: one bit for each leaf of a tree that some features allow (docs/adr/0067).
//!
//! A split that sends an input left clears the bits of the leaves on its right, and the other way round. The splits can
//! be tested in any order, and exactly one bit survives them all (Lucchese and others, *QuickScorer*, SIGIR 2015).
//! So the compiler tests the splits on each offer's features, and a decision tests those on the request's once.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use hashbrown::HashMap;

use super::trees::{Owner, Trees};
use super::{ModelKind, members};
use crate::catalog::TenantCatalog;
use crate::forest::{Inputs, Span, Test};
use crate::limits::CELL_STEPS_MAX;
use crate::snapshot::Snapshot;
use crate::snapshot::flows::Plan;
use crate::snapshot::logic::facts::{OfferFacts, RequestFacts};
use crate::snapshot::offers::block::{Column, OfferBlock};
use crate::snapshot::shared::Shared;

/// The number of offers that are scored together. Their sums are independent, so the processor overlaps them.
pub(super) const GROUP: usize = 16;

/// The number of runs in which a group's masks lie in memory. Neighboring words lie in different runs, and the processor
/// prefetches all runs at once. Masks that are not in the cache are read a fifth faster than from one run.
const RUNS: usize = 4;

/// A model with its layout, which is built on first use. The blocks of successive snapshots share it.
#[derive(Debug)]
struct Masked {
    trees: Trees,
    layout: OnceLock<Layout>,
}

/// A model's trees, cut into words of 64 leaves.
#[derive(Debug, Default)]
struct Layout {
    words: Vec<Word>,
    /// The value of each word's leaves. The last entry stands for no leaf, and is −0, which changes no sum.
    leaves: Vec<[f64; 65]>,
    /// The splits of all words, by [`Owner`] of their feature.
    cuts: [Vec<Cut>; 3],
    /// The distinct tests of those splits, by owner. Trainers choose from a few hundred thresholds for each feature.
    tests: [Vec<Test>; 3],
}

/// Up to 64 neighboring leaves of one tree.
#[derive(Debug)]
struct Word {
    /// The bits that stand for leaves.
    all: u64,

    /// The word's ranges in [`Layout::cuts`].
    cuts: [Range<usize>; 3],
}

/// A split within one word.
#[derive(Debug)]
struct Cut {
    /// The index in [`Layout::tests`].
    test: u32,
    /// The bits `edges[0]..edges[1]` lie on the split's left, and `edges[1]..edges[2]` on its right.
    edges: [u8; 3],
}

/// The masks of a block's offers for one model.
///
/// A compile only evaluates the offers' features, because an emergency exclusion may wait for it. The masks follow in
/// [`Snapshot::fill_masks`], or in the first decision that needs them.
#[derive(Debug)]
pub struct Masks {
    model: Arc<Masked>,
    groups: Vec<MaskGroup>,
    /// The inputs of each offer's own features, as bits, by position. An offer with equal inputs has equal masks.
    inputs: Vec<Box<[u64]>>,
    /// The columns from which those inputs came.
    columns: Vec<Arc<Column>>,
}

/// The masks of neighboring offers.
#[derive(Debug)]
struct MaskGroup {
    /// The masks, by [`Layout::place`] of their word.
    words: OnceLock<Arc<[Lanes]>>,
    /// Until then, the place of each offer's masks in an earlier snapshot. `None` if the offer is new or has changed.
    sources: Mutex<Vec<Option<Source>>>,
}

/// The masks of a group, and the lane of one offer in them.
type Source = (Arc<[Lanes]>, usize);

/// One word's masks for the offers of a group.
#[derive(Clone, Copy, Debug)]
#[repr(align(64))]
struct Lanes([u64; GROUP]);

/// The masks of one request, in tree order. Words in which the request allows no leaf are left out.
#[derive(Clone, Debug)]
pub(super) struct RequestMasks {
    words: Vec<RequestWord>,
    /// The indexes of the splits that depend on both the request and the offer, and that the request can reach.
    cuts: Vec<usize>,
}

#[derive(Clone, Debug)]
struct RequestWord {
    index: usize,
    place: usize,
    mask: u64,

    /// The word's range in [`RequestMasks::cuts`].
    cuts: Range<usize>,
}

impl Cut {
    /// Returns the bits that remain possible after the split's test.
    #[inline]
    fn allowed(&self, goes_left: bool) -> u64 {
        !bits(self.edges[usize::from(goes_left)], self.edges[usize::from(goes_left) + 1])
    }
}

/// Returns the bits `from..to`, for `from` ≤ `to` ≤ 64.
#[inline]
fn bits(from: u8, to: u8) -> u64 {
    u64::MAX.unbounded_shl(from.into()) ^ u64::MAX.unbounded_shl(to.into())
}

impl Layout {
    fn new(trees: &Trees) -> Self {
        let mut layout = Layout::default();
        let mut known = HashMap::new();
        for tree in &trees.forest.trees {
            for (values, start) in tree.leaves.chunks(64).zip((0..).step_by(64)) {
                let before = layout.cuts.each_ref().map(Vec::len);
                for (split, Span { first, middle, end }) in tree.splits.iter().zip(tree.spans()) {
                    let edges = [first, middle, end].map(|leaf| leaf.saturating_sub(start).min(64) as u8);
                    if edges[0] == edges[2] {
                        continue;
                    }

                    let Test { feature, left, is_missing_left, is_zero_missing } = &split.test;
                    let left = match left {
                        Inputs::AtMost(threshold) => (threshold.to_bits(), None),
                        Inputs::OneOf(codes) => (0, Some(codes)),
                    };
                    let owner = trees.features[usize::from(*feature)].owner as usize;
                    let test = *known.entry((feature, left, is_missing_left, is_zero_missing)).or_insert_with(|| {
                        layout.tests[owner].push(split.test.clone());
                        layout.tests[owner].len() as u32 - 1
                    });
                    layout.cuts[owner].push(Cut { test, edges });
                }

                let cuts = std::array::from_fn(|owner| before[owner]..layout.cuts[owner].len());
                layout.words.push(Word { all: bits(0, values.len() as u8), cuts });
                layout.leaves.push(std::array::from_fn(|bit| values.get(bit).copied().unwrap_or(-0.0)));
            }
        }
        layout
    }

    /// Returns the place of a word among the masks of a group.
    fn place(&self, word: usize) -> usize {
        word % RUNS * self.words.len().div_ceil(RUNS) + word / RUNS
    }

    /// Returns, for each word, the bits that the splits on one owner's features allow. `inputs` has one number for each feature.
    fn masks(&self, owner: Owner, inputs: &[f64]) -> impl Iterator<Item = u64> {
        let tests = self.tests[owner as usize].iter();
        let go_left: Vec<bool> = tests.map(|test| test.goes_left(inputs[usize::from(test.feature)])).collect();
        self.words.iter().map(move |word| {
            let cuts = self.cuts[owner as usize][word.cuts[owner as usize].clone()].iter();
            cuts.fold(word.all, |mask, cut| mask & cut.allowed(go_left[cut.test as usize]))
        })
    }

    /// Tests the splits on the request's features.
    fn request_masks(&self, inputs: &[f64]) -> RequestMasks {
        let mut masks = RequestMasks { words: Vec::with_capacity(self.words.len()), cuts: Vec::new() };
        for (index, (word, mask)) in self.words.iter().zip(self.masks(Owner::Request, inputs)).enumerate() {
            if mask != 0 {
                let before = masks.cuts.len();
                let open = &self.cuts[Owner::Both as usize];
                let is_reached = |cut: &usize| mask & bits(open[*cut].edges[0], open[*cut].edges[2]) != 0;
                masks.cuts.extend(word.cuts[Owner::Both as usize].clone().filter(is_reached));
                masks.words.push(RequestWord { index, place: self.place(index), mask, cuts: before..masks.cuts.len() });
            }
        }
        masks
    }
}

impl MaskGroup {
    fn sources(&self) -> MutexGuard<'_, Vec<Option<Source>>> {
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the place of one offer's masks, if they exist.
    fn source(&self, lane: usize) -> Option<Source> {
        self.words.get().map(|words| (Arc::clone(words), lane)).or_else(|| self.sources().get(lane).cloned()?)
    }
}

impl Masks {
    /// Evaluates the features of a block's offers, and finds the masks of those that have the same inputs in an `earlier`
    /// block. Returns `None` if the features take more work than a compile may spend.
    fn new(model: Arc<Masked>, block: &OfferBlock, shared: &Shared, earlier: &[(&OfferBlock, &Masks)]) -> Option<Self> {
        let trees = &model.trees;
        let facts = RequestFacts::of_column(shared, block);
        let inputs = (0..block.len as u32).map(|position| {
            let at = OfferFacts::new(&facts, shared, block, position);
            let own = trees.owned_by(Owner::Offer).map(|feature| trees.input(feature, &at).to_bits());
            facts.meter.lend(CELL_STEPS_MAX, || own.collect())
        });
        let inputs: Vec<Box<[u64]>> = inputs.collect::<Option<_>>()?;

        let source = |position: usize| {
            earlier.iter().find_map(|(before, masks)| {
                let old_position = before.position(block.keys[position])? as usize;
                (masks.inputs[old_position] == inputs[position])
                    .then(|| masks.groups[old_position / GROUP].source(old_position % GROUP))?
            })
        };
        let groups = (0..block.len).step_by(GROUP).map(|first| {
            let sources = (first..block.len).take(GROUP).map(source).collect();
            MaskGroup { words: OnceLock::new(), sources: Mutex::new(sources) }
        });
        let groups = groups.collect();

        let columns = columns(trees, block).cloned().collect();
        Some(Masks { model, groups, inputs, columns })
    }

    fn layout(&self) -> &Layout {
        self.model.layout.get_or_init(|| Layout::new(&self.model.trees))
    }

    /// Tests the splits on the request's features. `inputs` has one number for each feature.
    pub(super) fn of_request(&self, inputs: &[f64]) -> RequestMasks {
        self.layout().request_masks(inputs)
    }

    /// Returns the masks of a group of offers. The first call copies those of unchanged offers, and computes the others.
    fn of_group(&self, group: usize) -> &[Lanes] {
        self.groups[group].words.get_or_init(|| {
            let trees = &self.model.trees;
            let layout = self.layout();
            let sources = std::mem::take(&mut *self.groups[group].sources());

            let mut words = vec![Lanes([0; GROUP]); layout.words.len().next_multiple_of(RUNS)];
            let mut inputs = vec![f64::NAN; trees.features.len()];
            for (lane, (source, own)) in sources.iter().zip(&self.inputs[group * GROUP..]).enumerate() {
                if let Some((earlier, old_position)) = source {
                    words
                        .iter_mut()
                        .zip(&**earlier)
                        .for_each(|(word, earlier)| word.0[lane] = earlier.0[*old_position]);
                    continue;
                }
                for (feature, bits) in trees.owned_by(Owner::Offer).zip(own) {
                    inputs[feature] = f64::from_bits(*bits);
                }
                for (index, mask) in layout.masks(Owner::Offer, &inputs).enumerate() {
                    words[layout.place(index)].0[lane] = mask;
                }
            }
            words.into()
        })
    }

    /// Returns the model's base plus the leaves of each offer in a group, added in tree order. `inputs` has the offers' inputs of
    /// the features that depend on both the request and the offer, by feature.
    #[inline(never)]
    pub(super) fn sums(&self, group: usize, request: &RequestMasks, inputs: &[[f64; GROUP]]) -> [f64; GROUP] {
        let offers = self.of_group(group);
        let layout = self.layout();
        let mut sums = [self.model.trees.forest.head.base; GROUP];
        // Most models have no such feature, and need no copy of the masks.
        if request.cuts.is_empty() {
            for word in &request.words {
                add(&mut sums, &layout.leaves[word.index], word.mask, &offers[word.place].0);
            }
            return sums;
        }
        for word in &request.words {
            let mut masks = offers[word.place].0;
            for cut in request.cuts[word.cuts.clone()].iter().map(|cut| &layout.cuts[Owner::Both as usize][*cut]) {
                let test = &layout.tests[Owner::Both as usize][cut.test as usize];
                let allowed = [false, true].map(|goes_left| cut.allowed(goes_left));
                for (mask, input) in masks.iter_mut().zip(&inputs[usize::from(test.feature)]) {
                    *mask &= allowed[usize::from(test.goes_left(*input))];
                }
            }
            add(&mut sums, &layout.leaves[word.index], word.mask, &masks);
        }
        sums
    }
}

/// Adds to each offer's sum the leaf that both the request and the offer allow. Inlined, so that the sums stay in registers.
#[inline(always)]
fn add(sums: &mut [f64; GROUP], leaves: &[f64; 65], request: u64, offers: &[u64; GROUP]) {
    for lane in 0..GROUP {
        sums[lane] += leaves[(offers[lane] & request).trailing_zeros() as usize];
    }
}

/// Returns the columns of a block that a model's features of the offer read.
fn columns<'b>(trees: &'b Trees, block: &'b OfferBlock) -> impl Iterator<Item = &'b Arc<Column>> {
    let fields = trees.owned_by(Owner::Offer).flat_map(|feature| trees.features[feature].program.offer_fields());
    fields.map(|field| &block.fields[usize::from(*field)])
}

impl Snapshot {
    /// Returns the cells of the quota `compiledCells` that leaf masks take: one for each offer and word.
    pub fn mask_cells(&self) -> u64 {
        self.all_masks().map(|masks| masks.inputs.len() as u64 * masks.model.trees.words).sum()
    }

    fn all_masks(&self) -> impl Iterator<Item = &Arc<Masks>> {
        self.parts.iter().flat_map(|part| part.block.masks.iter().flatten())
    }

    /// Makes the leaf masks that are still missing, for as long as `is_wanted` returns true. Returns the number of offers
    /// whose masks could not be copied from an earlier snapshot.
    pub fn fill_masks(&self, is_wanted: impl Fn() -> bool) -> usize {
        let mut computed = 0;
        for masks in self.all_masks() {
            for (number, group) in masks.groups.iter().enumerate().take_while(|_| is_wanted()) {
                computed += group.sources().iter().filter(|source| source.is_none()).count();
                masks.of_group(number);
            }
        }
        computed
    }

    /// Gives masks to the tree models that flows and thresholds name, in the order of their keys, as far as the quota
    /// `compiledCells` has room. Reuses the masks that the snapshot `before` has.
    pub(in crate::snapshot) fn compile_masks(&mut self, catalog: &TenantCatalog, before: Option<&Snapshot>) {
        let shared = &*self.shared;
        let before = before.filter(|before| before.shared.calendar == shared.calendar);
        let earlier = before.iter().flat_map(|before| &before.parts);
        let earlier: Vec<(&OfferBlock, &Arc<Masks>)> =
            earlier.flat_map(|part| part.block.masks.iter().flatten().map(|masks| (&*part.block, masks))).collect();

        let gating = shared.models.iter().filter(|model| self.names.is_gating(&model.name)).map(|model| model.key);
        let named = shared.parts.plans.values().iter().flat_map(Plan::models).chain(gating);
        let used: Vec<_> = named.flat_map(|key| members(&shared.models, key)).map(|model| model.key).collect();

        let offers: u64 = self.parts.iter().map(|part| part.block.len as u64).sum();
        let mut room = shared.cells_max.saturating_sub(catalog.compiled_cells());
        let mut all = vec![vec![None; shared.models.len()]; self.parts.len()];
        for (place, model) in
            shared.models.iter().enumerate().filter(|(_, model)| model.active && used.contains(&model.key))
        {
            let ModelKind::Trees(trees) = &model.kind else { continue };
            let is_linear = trees.forest.trees.iter().any(|tree| !tree.linear.is_empty());
            let Some(left) = room.checked_sub(offers * trees.words).filter(|_| !is_linear) else { continue };
            room = left;

            let earlier: Vec<_> = earlier.iter().filter(|(_, masks)| masks.model.trees.splits_like(trees)).collect();
            let same = earlier.iter().map(|(_, masks)| &masks.model).find(|masked| masked.trees == *trees);
            let masked =
                same.cloned().unwrap_or_else(|| Arc::new(Masked { trees: trees.clone(), layout: OnceLock::new() }));
            let sources: Vec<_> = earlier.iter().map(|(block, masks)| (*block, &***masks)).collect();
            for (part, masks) in self.parts.iter().zip(&mut all) {
                let block = &*part.block;
                let is_current = |(before, masks): &&&(&OfferBlock, &Arc<Masks>)| {
                    Arc::ptr_eq(&before.keys, &block.keys)
                        && Arc::ptr_eq(&masks.model, &masked)
                        && columns(trees, block).zip(&masks.columns).all(|(now, then)| Arc::ptr_eq(now, then))
                };
                let current = earlier.iter().find(is_current).map(|(_, masks)| Arc::clone(masks));
                masks[place] =
                    current.or_else(|| Masks::new(Arc::clone(&masked), block, shared, &sources).map(Arc::new));
            }
        }

        for (part, masks) in self.parts.iter_mut().zip(all) {
            let addresses = |masks: &[Option<Arc<Masks>>]| {
                masks
                    .iter()
                    .enumerate()
                    .filter_map(|(place, masks)| Some((place, Arc::as_ptr(masks.as_ref()?))))
                    .collect::<Vec<_>>()
            };
            if addresses(&part.block.masks) != addresses(&masks) {
                Arc::make_mut(&mut part.block).masks = masks.into();
            }
        }
    }
}

impl Trees {
    /// Returns true if equal inputs give equal masks under both models.
    fn splits_like(&self, other: &Trees) -> bool {
        Arc::ptr_eq(&self.forest, &other.forest) && self.owned_by(Owner::Offer).eq(other.owned_by(Owner::Offer))
    }
}
