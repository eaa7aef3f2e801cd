//! The command in a shard's log entries.

use std::ops::Deref;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use proffer_engine::codec;
use proffer_engine::profile::command::ShardCommand;

/// The room that an encoded decision with a few propositions needs, in bytes.
const USUAL_COMMAND_BYTES: usize = 512;

/// A shard's command, shared between the leader, its log and its state machine.
pub(crate) type Command = Arc<LoggedCommand>;

/// A command for a shard's log. It has the encoding of the [`ShardCommand`].
#[derive(Debug)]
pub(crate) struct LoggedCommand {
    command: ShardCommand,
    /// The encoding, if the command was made on this node. The leader needs its size before the log needs its bytes.
    encoded: Option<Vec<u8>>,
}

impl LoggedCommand {
    /// Encodes a command.
    pub(crate) fn new(command: ShardCommand) -> Arc<Self> {
        let mut encoded = Vec::with_capacity(USUAL_COMMAND_BYTES);
        codec::encode_onto(&command, &mut encoded);
        Arc::new(LoggedCommand { command, encoded: Some(encoded) })
    }
}

impl Deref for LoggedCommand {
    type Target = ShardCommand;

    fn deref(&self) -> &ShardCommand {
        &self.command
    }
}

impl Encode for LoggedCommand {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match &self.encoded {
            Some(encoded) => encoder.writer().write(encoded),
            None => self.command.encode(encoder),
        }
    }
}

impl<C> Decode<C> for LoggedCommand {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(LoggedCommand { command: ShardCommand::decode(decoder)?, encoded: None })
    }
}
