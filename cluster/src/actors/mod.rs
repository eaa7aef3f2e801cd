//! The actors: the only code that uses ractor. They are thin wrappers around the leaders in `shard` and `meta`.

mod acknowledge;
mod fences;
mod log_adapter;
mod meta;
pub(crate) mod root;
pub(crate) mod shard;
mod timer;

use proffer_engine::level::Level;
use ractor::ActorProcessingErr;

use crate::catalog::roster::change::too_old;

/// Fails if a group's feature level is above what this release supports. The replica would diverge from the others.
fn check_level(at: Level, can: Level) -> Result<(), ActorProcessingErr> {
    if at > can { Err(too_old("this node", can, at).into()) } else { Ok(()) }
}
