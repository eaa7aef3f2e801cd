//! Wire formats: request parsers and response writers.

pub mod adobe;
pub mod answer;
pub mod audit;
pub mod batch;
pub mod comparison;
pub mod erasures;
pub mod event;
pub mod field;
pub mod flat_profile;
pub mod history;
pub mod lines;
pub mod model_file;
pub mod node;
pub mod opt_outs;
pub mod pacing;
pub mod profile;
pub mod recommend;
pub mod resolve;
pub mod respond;
pub mod value;
