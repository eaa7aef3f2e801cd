//! [`Contact`]: a summary of the propositions and outcomes of one offer that were dropped with a visitor (docs/adr/0079).

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::keys::{ChannelKey, OfferKey};
use crate::profile::ledger::offer_facts::{OfferFacts, OutcomeFact, PropositionFact};
use crate::profile::packed::fact_list::{Fact, Marks, Summary};
use crate::profile::state::Exposure;
use crate::time::{DAY_MS, Day, Timestamp};

/// The number of bits that a time in milliseconds takes in [`Contact::to_bits`].
const TIME_BITS: u32 = 42;
/// The most impressions that [`Contact::awaited_views`] counts. It takes three bits.
const AWAITED_VIEWS_MAX: u8 = 7;

/// A visitor has met an offer before its profile was dropped. Outcomes that name no proposition use it in place of those facts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Contact {
    /// The key of the offer.
    pub offer: OfferKey,
    /// The channel of the propositions, or the one that the outcomes were bound to. Otherwise [`ChannelKey::NONE`].
    pub channel: ChannelKey,
    /// The time of the first dropped fact.
    pub since: Timestamp,
    /// The day after the last outcome window of the dropped facts. The contact expires when that day begins.
    pub end: Day,
    /// True if the contact stands for propositions with their outcomes, and false for outcomes without a proposition.
    pub was_proposed: bool,
    /// True if an impression has counted, whether it was reported or implied.
    pub(crate) was_shown: bool,
    /// True if the visitor had an outcome without an order. An order alone does not prove that the offer was seen.
    pub(crate) had_outcome: bool,
    /// The number of impressions that outcomes have implied, and that no view has confirmed yet.
    awaited_views: u8,
}

impl Fact for Contact {
    fn summary(&self) -> Summary {
        Summary { marks: Marks::of_offer(self.offer), due: self.expiry(), bytes: size_of::<Self>() }
    }
}

impl Contact {
    /// The number of 16-bit keys that hold a contact. No fact of a dropped visitor leaves more keys.
    pub(crate) const KEYS: u16 = 7;

    /// Returns a contact without any proof, which lasts at least until `until`.
    fn new(shown: Exposure, until: Timestamp) -> Self {
        let Exposure { offer, channel, .. } = shown;
        let end = Day::of(until.plus_ms(DAY_MS - 1));
        Contact {
            offer,
            channel,
            since: shown.at(),
            end,
            was_proposed: false,
            was_shown: false,
            had_outcome: false,
            awaited_views: 0,
        }
    }

    /// Returns the time at which the contact expires.
    pub fn expiry(&self) -> Timestamp {
        Timestamp(i64::from(self.end.0) * DAY_MS)
    }

    /// Returns true if the contact stands for one impression without a proposition.
    fn is_unlinked_impression(&self) -> bool {
        self.was_shown && !self.was_proposed
    }

    /// Returns true if the contact stands for an impression that could have joined `proposition`. That happens if the
    /// profile learns of the proposition only after the drop, from a token or a merge.
    pub(crate) fn could_show(&self, proposition: &PropositionFact) -> bool {
        let Exposure { offer, channel, .. } = proposition.shown;
        let fits = self.channel == ChannelKey::NONE || [self.channel, ChannelKey::NONE].contains(&channel);
        self.is_unlinked_impression() && self.offer == offer && fits && proposition.shown.at() <= self.since
    }

    /// Combines the contacts of each offer and channel into one for propositions, and one for outcomes without any.
    /// An impression without a proposition stays apart, because its time decides which proposition it can show.
    pub(crate) fn combine(contacts: impl Iterator<Item = Contact>) -> Vec<Contact> {
        let mut by_place = BTreeMap::new();
        for contact in contacts {
            let time = contact.is_unlinked_impression().then_some(contact.since);
            let known = by_place
                .entry((contact.offer, contact.channel, contact.was_proposed, time))
                .or_insert(Contact { awaited_views: 0, ..contact });
            known.since = known.since.min(contact.since);
            known.end = known.end.max(contact.end);
            known.was_shown |= contact.was_shown;
            known.had_outcome |= contact.had_outcome;
            known.awaited_views = AWAITED_VIEWS_MAX.min(known.awaited_views.saturating_add(contact.awaited_views));
        }
        by_place.into_values().collect()
    }

    /// Packs the contact into 112 bits, which are never all 0. From the lowest: the offer, the channel, the end, three flags,
    /// the awaited views, and the time.
    pub(crate) fn to_bits(self) -> u128 {
        let flags = [self.was_proposed, self.was_shown, self.had_outcome];
        let flags: u128 = flags.into_iter().zip(0..).map(|(flag, number)| u128::from(flag) << number).sum();
        let since = self.since.0.clamp(0, (1 << TIME_BITS) - 1) as u128;
        let place = u128::from(self.offer.0) | u128::from(self.channel.0) << 32;
        place | u128::from(self.end.0) << 48 | flags << 64 | u128::from(self.awaited_views) << 67 | since << 70
    }

    /// Reverses [`Contact::to_bits`]; `None` for 0.
    pub(crate) fn from_bits(bits: u128) -> Option<Self> {
        let flag = |number: u32| bits >> (64 + number) & 1 == 1;
        (bits != 0).then(|| Contact {
            offer: OfferKey(bits as u32),
            since: Timestamp((bits >> 70) as i64),
            channel: ChannelKey((bits >> 32) as u16),
            end: Day((bits >> 48) as u16),
            was_proposed: flag(0),
            was_shown: flag(1),
            had_outcome: flag(2),
            awaited_views: (bits >> 67) as u8 & AWAITED_VIEWS_MAX,
        })
    }
}

impl OfferFacts {
    /// Returns the stored contacts, and one for each proposition and outcome.
    pub(crate) fn as_contacts(&self) -> impl Iterator<Item = Contact> {
        let of_proposition =
            |known: &PropositionFact| Contact { was_proposed: true, ..Contact::new(known.shown, known.until) };
        let proposed = self.propositions().iter().map(of_proposition);

        let outcomes = self.outcomes().iter().map(move |known| {
            let joined = known.proposition().and_then(|id| self.proposition(known.shown.offer, id));
            let channel = if known.is_bound { known.shown.channel } else { ChannelKey::NONE };
            let unlinked = || Contact { channel, ..Contact::new(known.shown, known.until) };
            let contact = joined.map_or_else(unlinked, of_proposition);
            let awaited_views = known.booked().is_some().into();
            Contact { was_shown: known.shows_offer(), had_outcome: known.order.is_none(), awaited_views, ..contact }
        });
        self.contacts().iter().copied().chain(proposed).chain(outcomes)
    }

    /// Returns the contacts with an offer that began by time `at`.
    pub(crate) fn contacts_by(&self, offer: OfferKey, at: Timestamp) -> impl Iterator<Item = &Contact> {
        self.contacts().iter().filter(move |contact| contact.offer == offer && contact.since <= at)
    }

    /// Returns the number of keys that a drop of these facts adds at most. The contacts have their keys already.
    pub(crate) fn reserved_keys(&self) -> u64 {
        (self.propositions().len() + self.outcomes().len()) as u64 * u64::from(Contact::KEYS)
    }

    /// Returns the channels on which `offer` was proposed, oldest first.
    pub fn proposed_channels(&self, offer: OfferKey) -> Vec<ChannelKey> {
        let dropped = self.contacts_by(offer, Timestamp::FOREVER).filter(|known| known.was_proposed);
        let stored = self.propositions_of(offer).map(|known| known.shown.channel);
        dropped.map(|known| known.channel).chain(stored).collect()
    }

    /// Lets a `view` confirm an impression that a dropped outcome has implied. `named` is the proposition that the view
    /// names. Returns true if it does.
    pub(crate) fn confirm_dropped(&mut self, view: OutcomeFact, named: Option<PropositionFact>) -> bool {
        let offer = view.shown.offer;
        let awaits = |contact: &Contact| contact.offer == offer && contact.awaited_views > 0;
        if !self.contacts.iter().any(awaits) {
            return false;
        }

        let proposition = named.or_else(|| self.proposition_for(view));
        let is_unshown = |proposition: &PropositionFact| {
            !self.outcomes_of(offer).any(|known| known.proposition() == Some(proposition.id()) && known.shows_offer())
        };
        let fits = |contact: &Contact| proposition.is_none_or(|known| contact.could_show(&known) && is_unshown(&known));
        let Some(index) = self.contacts.position(|contact| awaits(contact) && fits(contact)) else { return false };

        self.contacts.update(index, |contact| {
            contact.awaited_views -= 1;
            contact.was_proposed |= named.is_some();
        });
        true
    }

    /// Returns the contacts that stand for a proposition that the `outcome` could have joined.
    pub(crate) fn dropped_propositions(&self, outcome: &OutcomeFact) -> impl Iterator<Item = &Contact> {
        let fits = |channel| !outcome.is_bound || [outcome.shown.channel, ChannelKey::NONE].contains(&channel);
        self.contacts_by(outcome.shown.offer, outcome.shown.at())
            .filter(move |contact| contact.was_proposed && fits(contact.channel))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_contact_survives_packing(offer: u32, channel: u16, since in 0..1_i64 << TIME_BITS, end in 1_u16.., flags: [bool; 3], awaited_views in 0..=AWAITED_VIEWS_MAX) {
            let [was_proposed, was_shown, had_outcome] = flags;
            let contact = Contact {
                offer: OfferKey(offer),
                channel: ChannelKey(channel),
                since: Timestamp(since),
                end: Day(end),
                was_proposed,
                was_shown,
                had_outcome,
                awaited_views,
            };
            prop_assert!(contact.to_bits() < 1 << 112);
            prop_assert_eq!(Contact::from_bits(contact.to_bits()), Some(contact));
        }
    }
}
