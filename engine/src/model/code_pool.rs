//! Code pools: the promotion codes of an offer, and the discount that they stand for (docs/adr/0068).

use crate::fields::record::{choice, record};
use crate::limits::CODE_CHARS_MAX;
use crate::model::offer::Money;
use crate::model::settings::currency::Currency;
use crate::model::{Ref, Status};

record! {
    /// The promotion codes of one offer. To limit their use, give the offer caps with `countOn: redemption`.
    pub struct CodePool {
        /// Display name, unique in the tenant.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Only the codes of an active pool are shown and accepted.
        pub status: Status => "status" = Status::Active,
        /// The offer that the codes belong to. An offer has at most one pool. You cannot change it later.
        pub offer_id: Ref => "offerId",
        /// The source of the codes: one `shared` code, or a `generated` or `imported` code for each customer. You cannot change it later.
        pub kind: PoolKind => "kind",
        /// The code of a `shared` pool, such as `SPRING`. Case is ignored.
        pub code: Option<String> => "code" = None,
        /// The discount. Proffer returns it with a valid code, and your shop computes the price.
        pub terms: CodeTerms => "terms" = CodeTerms::default(),
    }
}

choice! {
    /// The source of a pool's codes.
    pub enum PoolKind {
        /// All customers use the same code.
        Shared => "shared",
        /// Proffer makes one code for each customer.
        Generated => "generated",
        /// Each customer gets one code from a list that you import.
        Imported => "imported",
    }
}

choice! {
    /// The state of a personal code.
    pub enum CodeState {
        /// No customer has the code yet. A decision can give it out.
        Free => "free",
        /// A customer has the code.
        Given => "given",
        /// The code is used up, and cannot be redeemed again.
        Redeemed => "redeemed",
        /// The code is never given out or redeemed again.
        Revoked => "revoked",
    }
}

record! {
    /// The discount that a code stands for.
    #[derive(Default)]
    pub struct CodeTerms {
        /// The discount in percent, above 0 and up to 100.
        pub percent: Option<f64> => "percent" = None,
        /// The discount as an amount of money, such as 9.99.
        pub amount: Option<Money> => "amount" = None,
        /// The lowest subtotal of a cart that may use the code.
        pub minimum: Option<Money> => "minimum" = None,
        /// The currency of `amount` and `minimum`, such as `EUR`.
        pub currency: Option<Currency> => "currency" = None,
    }
}

/// Checks the form of a promotion code.
///
/// # Errors
/// The reason why `code` cannot be one.
pub fn check_code(code: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b",;\"".contains(&byte);
    if (1..=CODE_CHARS_MAX).contains(&code.len()) && code.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "must have 1 to {CODE_CHARS_MAX} ASCII characters, without spaces, commas, semicolons or double quotes"
    ))
}
