//! Limits on connections, request rates and load.

pub mod connections;
pub(crate) mod evidence;
pub(crate) mod load;
pub mod proxies;
pub mod rates;
pub(crate) mod shares;
pub mod sites;
