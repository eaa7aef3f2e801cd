//! Validates channels.

use crate::catalog::entity::{Authored, Context, Deletion, Findings};
use crate::catalog::validate::common::text;
use crate::catalog::validate::settings;
use crate::keys::ChannelKey;
use crate::model::Entity;
use crate::model::channel::Channel;

impl Authored for Channel {
    const ROWS_MAX: usize = 1_000;
    const UNIQUE_NAME: bool = true;

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        // Callers ask for a channel by name, and its opt-outs stay with its id.
        if !context.actor.admin && context.before.is_some_and(|old| old.body.name != self.name) {
            let reason = "only an admin may rename a channel, because a new channel with the old name would not have \
                          its opt-outs";
            findings.forbidden = Some(reason.to_owned());
        }
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        if let Some(channel_type) = &self.channel_type {
            text::check_name("channelType", channel_type, faults);
        }
        text::check_reservation_seconds(self.reservation_seconds, faults);
    }

    fn check_deletion(row: &Entity<ChannelKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        settings::check_unrouted(deletion.tenant, &row.id, &mut findings.conflicts);
    }
}
