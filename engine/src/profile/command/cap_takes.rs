//! [`CapTakes`]: the cap units of one proposition.

use std::ops::Deref;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use smallvec::SmallVec;

use super::CapTake;

/// A list that holds its first unit without an allocation, because most offers have at most one cap. It is encoded as a `Vec`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CapTakes(SmallVec<CapTake, 1>);

impl CapTakes {
    pub(crate) fn push(&mut self, unit: CapTake) {
        self.0.push(unit);
    }

    pub(crate) fn retain(&mut self, stays: impl Fn(&CapTake) -> bool) {
        self.0.retain(|unit| stays(unit));
    }
}

impl Deref for CapTakes {
    type Target = [CapTake];

    fn deref(&self) -> &[CapTake] {
        &self.0
    }
}

impl From<Vec<CapTake>> for CapTakes {
    fn from(units: Vec<CapTake>) -> Self {
        CapTakes(units.into())
    }
}

impl IntoIterator for CapTakes {
    type Item = CapTake;
    type IntoIter = smallvec::IntoIter<CapTake, 1>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a> IntoIterator for &'a CapTakes {
    type Item = &'a CapTake;
    type IntoIter = std::slice::Iter<'a, CapTake>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl Encode for CapTakes {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.0.as_slice().encode(encoder)
    }
}

/// The list grows unit by unit, so a damaged length allocates no more than the bytes that follow it.
impl<C> Decode<C> for CapTakes {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut units = CapTakes::default();
        for _ in 0..usize::decode(decoder)? {
            units.push(CapTake::decode(decoder)?);
        }
        Ok(units)
    }
}
bincode::impl_borrow_decode!(CapTakes);
