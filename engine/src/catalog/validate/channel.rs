//! Channels.

use crate::catalog::command::EntityKind;
use crate::catalog::entity::{Authored, Context, Findings, stored_in};
use crate::catalog::refusal::Touched;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::keys::ChannelKey;
use crate::model::channel::Channel;
use crate::value::Value;

impl Authored for Channel {
    stored_in!(channels: ChannelKey, EntityKind::Channel, at most 1_000);
    const UNIQUE_NAME: bool = true;

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        // Callers ask for a channel by name, and its opt-outs stay with its id.
        if !context.actor.admin && context.before.is_some_and(|old| old.body.name != self.name) {
            let reason =
                "only an admin may rename a channel: a new channel with the old name would not have its opt-outs";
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

    fn references(&self, _tenant: &TenantCatalog) -> Vec<EntityRef> {
        Vec::new()
    }

    fn touched(
        _tenant: &TenantCatalog,
        _key: ChannelKey,
        _before: Option<&Self>,
        _after: Option<&Self>,
        effect: &mut Vec<Touched>,
    ) {
        effect.push(Touched::Shared);
    }
}
