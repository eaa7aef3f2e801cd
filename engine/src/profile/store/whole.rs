//! Encodes an interaction history with all of its parts, for a reader on another node.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::profile::apply::merging::{Known, Merges};
use crate::profile::state::InteractionHistory;
use crate::profile::state::metrics::{Metrics, Series};
use crate::profile::tallies::experiments::{Experiments, Participation};

/// An [`InteractionHistory`] whose bytes include metrics, experiments and merges. The history's own bytes leave these out.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WholeHistory(pub Box<InteractionHistory>);

impl std::ops::Deref for WholeHistory {
    type Target = InteractionHistory;

    fn deref(&self) -> &InteractionHistory {
        &self.0
    }
}

impl Encode for WholeHistory {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (&self.0, self.metrics.series(), self.experiments.participations(), self.merges.known()).encode(encoder)
    }
}

impl<C> Decode<C> for WholeHistory {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (mut history, series, participations, known): (
            Box<InteractionHistory>,
            Vec<Series>,
            Vec<Participation>,
            Option<Known>,
        ) = Decode::decode(decoder)?;
        let unsound = || DecodeError::Other("a history that no profile can have");
        history.metrics = Metrics::restored(series).ok_or_else(unsound)?;
        if !participations.is_empty() {
            history.experiments = Experiments::restored(participations).ok_or_else(unsound)?;
        }
        if let Some(known) = known {
            history.merges = Merges::restored(known).ok_or_else(unsound)?;
        }
        Ok(WholeHistory(history))
    }
}
bincode::impl_borrow_decode!(WholeHistory);
