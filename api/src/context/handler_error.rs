//! The result of a handler.

use axum::response::Response;
use proffer_cluster::Error;
use proffer_engine::keys::CustomerId;

use crate::problem::Problem;

/// The reason why a handler did not answer.
#[derive(Debug, PartialEq)]
pub enum HandlerError {
    /// The client is told this.
    Problem(Problem),
    /// The node given here leads the customer's shard.
    Elsewhere(u64),
    /// The customer's shard is not led here, nor elsewhere as far as is known: nothing was begun.
    NotLed(String),
    /// The customer's profile was merged into this one: nothing was begun.
    Moved(CustomerId),
}

impl From<Problem> for HandlerError {
    fn from(problem: Problem) -> Self {
        HandlerError::Problem(problem)
    }
}

impl From<Error> for HandlerError {
    fn from(error: Error) -> Self {
        if let Error::NotLed { reason } = error {
            HandlerError::NotLed(reason)
        } else if let Error::Moved { into } = error {
            HandlerError::Moved(into)
        } else {
            HandlerError::Problem(error.into())
        }
    }
}

/// The result of a handler.
pub type HandlerResult = Result<Response, HandlerError>;
