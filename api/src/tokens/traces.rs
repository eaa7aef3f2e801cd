//! Traces in the hands of clients.
//!
//! Layout before base64url: format (1 byte), [`Trace`] by `engine`, MAC: a trace is replayed only where it is known to be one.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_engine::decide::trace::Trace;

use crate::tokens::recommendation::TokenKeys;

const FORMAT: u8 = 1;

/// Returns the text of an encoded trace.
pub fn seal(keys: &TokenKeys, record: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(keys.seal_bytes(&[&[FORMAT], record].concat()))
}

/// The trace of a text; `None` for one that no node of this cluster made.
pub fn open(keys: &TokenKeys, text: &str) -> Option<Trace> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim()).ok()?;
    let (format, trace) = keys.open_bytes(&bytes)?.split_first()?;
    (*format == FORMAT).then(|| Trace::decode(trace).ok())?
}
