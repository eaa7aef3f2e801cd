//! The command in a shard's log entries.

use std::sync::Arc;

use proffer_engine::profile::command::ShardCommand;

/// A shard's command, shared between the leader, its log and its state machine.
pub(crate) type Command = Arc<ShardCommand>;
