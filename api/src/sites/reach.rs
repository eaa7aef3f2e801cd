//! Binds the outcomes that a page reports without an event token to what its site can serve now (docs/adr/0079).
//!
//! An event token needs no such check: it opens only at the site whose decision has proposed its offers.

use proffer_cluster::requests::RespondRequest;
use proffer_engine::decide::analysis::reach::places;
use proffer_engine::keys::{ChannelKey, CreativeKey, OfferKey, PlacementKey};
use proffer_engine::model::Status;
use proffer_engine::profile::records::Dimensions;
use proffer_engine::snapshot::Snapshot;

use crate::sites::visit::Visit;

/// The places in which a site's slots can show one offer now.
pub(super) struct Reach<'a> {
    snapshot: &'a Snapshot,
    places: Vec<Dimensions>,
}

impl Visit {
    /// Returns the places in which this site can show `offer` now.
    pub(super) fn reach(&self, offer: OfferKey) -> Reach<'_> {
        let snapshot: &Snapshot = &self.ctx.view.snapshot;
        let site = &self.site.body;
        let slots = self.slots().filter(|_| site.status == Status::Active);
        let activities: Vec<_> = slots.map(|(_, activity)| activity.key).collect();

        let mut places = places(snapshot, &activities, offer, self.ctx.now());
        if !site.allow_active_html {
            places.retain(|place| snapshot.active_html(&[place.channel]).all(|active| active != place.creative));
        }
        Reach { snapshot, places }
    }

    /// Returns true if this site can show `offer` now. A page must get the same answer for any other offer as for an unknown one.
    pub(super) fn can_serve(&self, offer: OfferKey) -> bool {
        !self.reach(offer).places.is_empty()
    }
}

impl Reach<'_> {
    fn has_channel(&self, channel: ChannelKey) -> bool {
        self.places.iter().any(|place| place.channel == channel)
    }

    /// Returns true if the site can show the offer on more than one channel.
    pub(super) fn has_several_channels(&self) -> bool {
        self.places.array_windows().any(|[one, next]| one.channel != next.channel)
    }

    /// Returns the last of the `proposed` channels whose propositions a page of the site may join.
    pub(super) fn latest_channel(&self, proposed: &[ChannelKey]) -> Option<ChannelKey> {
        let is_open = |channel| self.places.iter().any(|place| [place.channel, ChannelKey::NONE].contains(channel));
        proposed.iter().rfind(|channel| is_open(*channel)).copied()
    }

    /// Removes the creative, placement and channel that the site cannot serve. An outcome without a channel gets that of its
    /// placement, or else the `proposed` one, or else the site's only channel for the offer.
    pub(super) fn bind(&self, request: &mut RespondRequest, proposed: Option<ChannelKey>) {
        if self.places.iter().all(|place| place.creative != request.creative) {
            request.creative = CreativeKey::NONE;
        }

        if self.places.iter().all(|place| place.placement != request.placement) {
            request.placement = PlacementKey::NONE;
        }

        if !self.has_channel(request.channel) {
            let only = self.places.first().map(|place| place.channel).filter(|_| !self.has_several_channels());
            let proposed = proposed.filter(|channel| self.has_channel(*channel));
            request.channel =
                self.snapshot.channel_of(request.placement).or(proposed).or(only).unwrap_or(ChannelKey::NONE);
        }
    }
}
