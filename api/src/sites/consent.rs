//! A visitor's consent, as an opt-out of the site's channels. A cookie banner so never changes what a customer said about email.

use proffer_cluster::requests::Found;
use proffer_engine::profile::command::OptOut;
use proffer_engine::profile::patch::{ProfilePatch, SetPatch};

use crate::problem::Problem;
use crate::sites::visit::{Limited, Person, Proof, Visit, bot_is_refused, too_many_calls};
use crate::wire::resolve::channel_of_activity;

impl Visit {
    /// Returns the opt-outs of the channels that the site's slots are on.
    pub(super) fn opt_outs(&self) -> Vec<OptOut> {
        let catalog = &self.ctx.view.catalog;
        let mut channels: Vec<_> =
            self.slots().filter_map(|(_, activity)| channel_of_activity(catalog, activity.key)).collect();
        channels.sort_unstable();
        channels.dedup();
        channels.into_iter().map(OptOut::Channel).collect()
    }

    /// Returns true if the profile has opted out of everything, or of one of the site's channels.
    pub(super) fn is_opted_out(&self, found: &Found) -> bool {
        let mut stored =
            found.profile.iter().flat_map(|profile| &profile.interactions).flat_map(|history| &history.opt_outs);
        stored.any(|opt_out| *opt_out == OptOut::All || self.opt_outs().contains(opt_out))
    }

    /// Stores or lifts the person's opt-outs of the site's channels.
    ///
    /// # Errors
    /// 403 if the profile is a known customer's and the caller has no proof, or if the caller is a bot. 429 and 503 as for any write.
    pub(super) async fn set_consent(&self, person: &Person, is_given: bool) -> Result<(), Problem> {
        let (ctx, Person { customer, proof }) = (&self.ctx, person);
        if *proof == Proof::Claimed {
            return Err(Problem::Forbidden(
                "a known customer's consent needs a customer token or an API key".to_owned(),
            ));
        }
        if self.is_bot {
            return Err(bot_is_refused());
        }
        let found = self.own_profile(person).await?;
        let stored =
            found.profile.iter().flat_map(|profile| &profile.interactions).flat_map(|history| &history.opt_outs);
        let mut changes = self.opt_outs();
        changes.retain(|opt_out| stored.clone().any(|known| known == opt_out) == is_given);
        if changes.is_empty() {
            return Ok(());
        }
        // Each new visitor who opts out costs a profile.
        if *proof == Proof::Visitor && found.profile.is_none() {
            self.take(Limited::Consents, None).ok_or_else(too_many_calls)?;
        }
        let opt_outs = match is_given {
            true => SetPatch { remove: changes, ..SetPatch::default() },
            false => SetPatch { add: changes, ..SetPatch::default() },
        };
        let patch = ProfilePatch { opt_outs, ..ProfilePatch::default() };
        Ok(ctx.handle().patch_profile(ctx.tenant(), customer, patch, ctx.deadline).await?)
    }
}
