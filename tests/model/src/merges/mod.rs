//! Two profiles of one person become one (docs/adr/0023).
//!
//! Each profile lies in a real [`ShardState`](proffer_engine::profile::store::shard::ShardState) of its own, and what is committed is applied by it and by
//! nothing else. A message that was sent is delivered any number of times, in any order, until it is lost; who drives a merge may stop
//! anywhere, and what is driven next follows from what the shards say, as in `cluster/src/client/merging.rs`.
//!
//! `state` is the state, what can happen and what it does, `rules` what may be left out of the protocol.

mod rules;
mod state;

use stateright::{Model, Property};

pub use rules::Rule;
pub use state::{State, Step};
pub(crate) use state::{impression_of, run};

/// The bounds of the search.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// Merges that are asked for, one after the other: which profile into which.
    pub merges: Vec<(usize, usize)>,
    /// Impressions, each of whatever customer may be shown something.
    pub shown: u64,
    /// Messages that are on their way at a time.
    pub mail: usize,
}

/// The protocol within bounds.
#[derive(Clone, Debug)]
pub struct Merges {
    /// The bounds of the search.
    pub bounds: Bounds,
    /// The rule that is left out of the protocol.
    pub left_out: Option<Rule>,
}

impl Model for Merges {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::new()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        self.steps(state, steps);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        self.take_step(&mut next, step);
        next.seal();
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("what was shown counts in exactly one place", |_, state: &State| {
                state.counted() == state.shown()
            }),
            Property::always(
                "once messages arrive nobody is sealed, and everything counts for who is left",
                |model, state: &State| model.converges_after_healing(state),
            ),
            Property::always("a merged id leads to a profile that knows it", |_, state: &State| {
                state.are_links_known()
            }),
            Property::sometimes("two become one", |_, state: &State| state.has_left()),
            Property::sometimes("a merge is given up", |model: &Self, state: &State| {
                model.bounds.merges.len() < 2 || state.has_opened_again()
            }),
        ]
    }
}
