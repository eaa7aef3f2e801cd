//! What goes over the wire: readers of requests, writers of answers.

pub mod adobe;
pub mod answer;
pub mod audit;
pub mod batch;
pub mod comparison;
pub mod erasures;
pub mod event;
pub mod field;
pub mod forwarded;
pub mod lines;
pub mod profile;
pub mod recommend;
pub mod resolve;
pub mod respond;
pub mod value;
