//! Statistical tests of experiment results.

mod peeking;
