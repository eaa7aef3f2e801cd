//! Signs the traces that are given to clients, so that only authentic traces are replayed.
//!
//! Layout before base64url: format (1 byte), [`Trace`] by `engine`, MAC.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_engine::decide::trace::Trace;

use crate::tokens::recommendation::TokenKeys;

const FORMAT: u8 = 1;

/// Signs an encoded trace, and returns it as text.
pub fn seal(keys: &TokenKeys, record: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(keys.seal_bytes(&[&[FORMAT], record].concat()))
}

/// Verifies and decodes a signed trace; `None` if this cluster did not sign it.
pub fn open(keys: &TokenKeys, text: &str) -> Option<Trace> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim()).ok()?;
    let (format, trace) = keys.open_bytes(&bytes)?.split_first()?;
    (*format == FORMAT).then(|| Trace::decode(trace).ok())?
}
