//! Tests of the ledger and the escrow together.

mod conservation;
mod loans;
mod numbers;
mod periods;
