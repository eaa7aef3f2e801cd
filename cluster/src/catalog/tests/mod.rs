//! Tests of the meta group's state as a whole.

mod fuzz;
mod generations;
