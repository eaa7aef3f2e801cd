//! Errors of binding a port, with their remedy.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use anyhow::anyhow;

/// Explains why `address` cannot be bound. `option` is the command-line option that changes it, like `--listen HOST:PORT`.
pub(crate) fn explain(error: &io::Error, address: SocketAddr, option: &str) -> anyhow::Error {
    let remedy = if error.kind() == ErrorKind::AddrInUse {
        let port = address.port();
        format!("Stop the program that uses it (`lsof -i :{port}` names it), or choose another port with {option}")
    } else if error.kind() == ErrorKind::PermissionDenied && address.port() < 1024 {
        format!("Ports below 1024 need privileges; choose a higher port with {option}")
    } else if error.kind() == ErrorKind::AddrNotAvailable {
        format!("This machine does not have that IP address; choose one of its own with {option}")
    } else {
        format!("Choose another address with {option}")
    };
    anyhow!("cannot listen on {address}: {error}.\n{remedy}.")
}
