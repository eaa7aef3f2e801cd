//! Whole nodes in one process, under paused time: what clients are promised, on good logs and on bad ones.

mod backup;
mod catalogue;
mod cluster;
mod compiles;
mod deaths;
mod disks;
mod doctor;
mod exclusions;
mod experiments;
mod hostile;
mod learning;
mod lease;
mod levels;
mod links;
mod merging;
mod moving;
mod node;
mod recovery;
mod references;
mod renewal;
mod roster;
mod soft;
mod timing;
mod turns;
mod world;
