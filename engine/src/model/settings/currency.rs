//! Currencies, and amounts that are converted to a tenant's reporting currency.

use std::fmt;

use bincode::{Decode, Encode};

use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::fields::shape::Shape;
use crate::keys::Micros;
use crate::value::Value;

/// A three-letter currency code in capitals, as in ISO 4217.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Currency([u8; 3]);

impl Currency {
    /// Parses three letters in either case. Returns `None` for any other text.
    pub fn parse(code: &str) -> Option<Self> {
        let letters: [u8; 3] = code.as_bytes().try_into().ok()?;
        letters.iter().all(u8::is_ascii_alphabetic).then(|| Currency(letters.map(|letter| letter.to_ascii_uppercase())))
    }
}

impl fmt::Display for Currency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        String::from_utf8_lossy(&self.0).fmt(f)
    }
}

impl Field for Currency {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let currency = value.as_text().and_then(Currency::parse);
        faults.require(currency, "must be a currency code of three letters, such as EUR")
    }

    fn write(&self) -> Value {
        Value::text(self.to_string())
    }

    fn shape() -> Shape {
        Shape::matching("^[A-Za-z]{3}$")
    }
}

/// A summary of a set of currencies. Amounts can be added up without a conversion only if it has at most one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Currencies {
    /// The set is empty.
    #[default]
    None,
    /// The set has this currency alone.
    One(Currency),
    /// The set has at least two currencies.
    Several,
}

impl Currencies {
    /// Returns the union of two sets.
    #[must_use]
    pub fn with(self, other: Currencies) -> Self {
        match (self, other) {
            (Currencies::None, set) | (set, Currencies::None) => set,
            _ if self == other => self,
            _ => Currencies::Several,
        }
    }
}

/// The value of an outcome or event, both converted and as it was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Amount {
    /// The value in the tenant's reporting currency. All sums use it.
    pub value: Micros,
    /// The value in `currency`.
    pub original: Micros,
    /// The currency of `original`, if it is known.
    pub currency: Option<Currency>,
}

impl From<Micros> for Amount {
    /// Returns an amount that needs no conversion.
    fn from(value: Micros) -> Self {
        Amount { value, original: value, currency: None }
    }
}

impl Amount {
    /// Returns the saturating sum of two amounts in one currency.
    #[must_use]
    pub fn plus(self, other: Amount) -> Amount {
        let sum = |left: Micros, right: Micros| Micros(left.0.saturating_add(right.0));
        Amount { value: sum(self.value, other.value), original: sum(self.original, other.original), ..self }
    }
}
