//! Statistical tests of experiment results.

mod off_policy;
mod peeking;
