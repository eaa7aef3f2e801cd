//! Authentication by API key or JWT, and the description of a route with the roles that may call it.

pub mod access;
pub mod jwt;
pub mod key;
pub mod tags;
