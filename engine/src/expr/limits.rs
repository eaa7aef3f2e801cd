//! Limits on the size of an expression and of its results.

/// Maximum length of an expression's source, in bytes.
pub const SOURCE_BYTES_MAX: usize = 4_096;

/// Maximum nesting of parentheses, calls, lists, unary operators and `?:`. Chains of binary operators do not count.
pub const DEPTH_MAX: usize = 64;

/// Maximum number of nodes in a syntax tree.
pub const NODES_MAX: usize = 512;

/// Maximum length of a string, in bytes. A longer result is null, and a longer literal is a syntax error.
pub const TEXT_BYTES_MAX: usize = 1_024;

/// Maximum number of values in a result list, including nested ones. A larger result is null.
/// Without this limit, a chain of computed fields could double a list with each field.
pub const LIST_VALUES_MAX: usize = 1_024;

/// Maximum nesting of a result list, the same as for request bodies. A deeper result is null.
pub const LIST_DEPTH_MAX: usize = 32;
const _: () = assert!(crate::limits::DECODED_LEVELS_MAX > LIST_DEPTH_MAX);
