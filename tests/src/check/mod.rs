//! Invariants that replica states must satisfy at every observation. `proffer_chaos::checker` checks what clients saw.

pub mod at_rest;
pub mod claims;
pub mod generations;
pub mod invariants;

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use proffer_cluster::catalog::state::MetaState;
use proffer_cluster::requests::Examined;
use proffer_cluster::types::group::Group;
use proffer_engine::profile::command::Position;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

/// One replica's state at one moment.
pub struct Seen {
    /// On which host.
    pub host: usize,
    /// In which of its starts.
    pub start: u64,
    /// The replica's group.
    pub group: Group,
    /// The id of the replica.
    pub replica: u64,
    /// True time of the observation.
    pub at: Timestamp,
    /// Time when the replica was started from the contents of the host's disk.
    pub began: Instant,
    /// The replica's position in the log.
    pub position: Position,
    /// The end of the replica's log.
    pub log_end: u64,
    /// Number of times since that start that another replica's snapshot has replaced its state.
    pub installs: u64,
    /// The term in which it leads, if it does.
    pub leads_in_term: Option<u64>,
    /// Hash of the state's stored form.
    pub hash: u64,
    /// It.
    pub state: Rc<State>,
}

/// The last states of each group that were read: replicas that hold the same, or have not gone on, show the same pieces.
#[derive(Default)]
pub struct Known(BTreeMap<Group, VecDeque<(u64, Rc<State>)>>);

/// States that are kept of a group.
const KNOWN_MAX: usize = 8;

/// A state.
pub enum State {
    /// The state of a shard.
    Shard(Box<ShardState>),
    /// The state of the meta group.
    Meta(Box<MetaState>),
}

impl Seen {
    /// Reads what a replica showed.
    ///
    /// # Errors
    /// If its pieces are no state.
    pub fn read(
        known: &mut Known,
        at: Timestamp,
        host: usize,
        start: u64,
        group: Group,
        examined: Examined,
    ) -> Result<Self, String> {
        let mut hasher = Xxh3::new();
        examined.pieces.iter().for_each(|piece| hasher.update(piece));
        let hash = hasher.digest();
        let Examined { replica, began, position, log_end, installs, leads_in_term, pieces } = examined;
        let state = known.state(group, hash, pieces)?;
        Ok(Seen { host, start, group, replica, at, began, position, log_end, installs, leads_in_term, hash, state })
    }
}

impl Known {
    fn state(&mut self, group: Group, hash: u64, pieces: Vec<Vec<u8>>) -> Result<Rc<State>, String> {
        let known = self.0.entry(group).or_default();
        if let Some((_, state)) = known.iter().find(|(of, _)| *of == hash) {
            return Ok(Rc::clone(state));
        }
        let state = match group {
            Group::Meta => MetaState::decode_chunks(pieces.into_iter())
                .map(|state| State::Meta(Box::new(state)))
                .map_err(|error| error.to_string()),
            Group::Shard(_) => ShardState::decode_chunks(pieces)
                .map(|state| State::Shard(Box::new(state)))
                .map_err(|error| error.to_string()),
        }?;
        let state = Rc::new(state);
        known.push_back((hash, Rc::clone(&state)));
        if known.len() > KNOWN_MAX {
            known.pop_front();
        }
        Ok(state)
    }
}

/// A property that all observed states must satisfy. It draws no random numbers and knows nothing about faults.
pub trait Invariant {
    /// As a sentence.
    fn sentence(&self) -> &'static str;

    /// Holds it against another state.
    ///
    /// # Errors
    /// If it does not hold, in words.
    fn check(&mut self, seen: &Seen) -> Result<(), String>;
}

/// All invariants of states.
pub fn all() -> Vec<Box<dyn Invariant>> {
    use invariants::*;
    vec![
        Box::new(one_history::OneHistory::default()),
        Box::new(nothing_forgotten::NothingForgotten::default()),
        Box::new(on_time::OnTime),
        Box::new(terms_rise::TermsRise::default()),
        Box::new(never_back::NeverBack::default()),
        Box::new(caps_hold::CapsHold::default()),
        Box::new(none_made::NoneMade::default()),
        Box::new(nothing_taken::NothingTaken::default()),
    ]
}
