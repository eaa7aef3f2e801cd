//! The data structures that hold a tenant's entities, their references and their history.

pub(super) mod addresses;
pub(super) mod by_key;
pub mod code_list;
pub(super) mod history;
pub(super) mod index;
pub mod reference;
pub(crate) mod renames;
pub mod scopes;
pub mod table;
pub mod trail;
