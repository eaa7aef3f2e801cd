//! The binary as its operator sees it: real processes, real disks, real sockets on loopback.

mod backup;
#[cfg(feature = "dev-benches")]
mod bench;
mod chaos;
mod cluster;
mod command_lines;
mod commands;
mod cross_sell;
mod demo_cluster;
mod exclusion;
mod exports;
mod first_steps;
mod flow_files;
mod growth;
mod imports;
mod jwt;
mod keys;
mod log_export;
mod malformed;
mod minority;
mod nodes;
mod open_bandit;
mod pages;
mod process;
mod race;
mod recovery;
mod renewal;
mod replay;
mod restart;
mod rewards;
mod security;
mod shoppers;
mod sockets;
mod tls;
mod training;
mod walkthrough;
