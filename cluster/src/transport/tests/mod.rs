//! The peers' transport over the network in memory, on a paused clock.

mod bytes;
mod closing;
mod fixture;
mod fuzz;
mod lanes;
mod strangers;
mod talking;
