//! Values that a client gets or sends and shows again later: recommendation ids, idempotency keys and traces.

pub mod idempotency;
pub mod recommendation;
pub mod site;
pub(crate) mod traces;
