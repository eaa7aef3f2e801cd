//! The customers who have received an id's opt-outs (docs/adr/0079).
//!
//! Law "Once per person": an id gives an opt-out to a person only once. So the next sign-in on an opted-out device does not
//! undo that person's opt-in. A new opt-out under the id reaches everybody again, also if the id had that opt-out already.
//!
//! An export also lists a person's opt-outs under each alias, because its reader may lack the merge. The alias has such an
//! *inherited* opt-out only until it leads to that person again, so a move does not change which id owns an opt-out.

use bincode::{Decode, Encode};

use crate::keys::{CustomerId, OptOut};
use crate::limits::INTERACTIONS_PER_PROFILE;
use crate::profile::command::Sharing;
use crate::profile::command::patch::SetPatch;
use crate::profile::state::InteractionHistory;
use crate::profile::state::merges::Merges;
use crate::profile::state::suppression::parse_hashed_id;

/// One of an id's opt-outs, and a customer who has received it or has made it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct GivenOptOut {
    pub(crate) opt_out: OptOut,
    /// The keyed hash of the customer's id.
    pub(crate) person: u64,
    /// True if that customer has made the opt-out, and the id has inherited it through an import.
    pub(crate) is_origin: bool,
}

impl InteractionHistory {
    /// Returns the opt-outs that a person has neither received from this id nor passed to it. `ids` has the keyed hashes of the person's ids.
    /// O(opt-outs · receivers).
    pub fn opt_outs_for(&self, ids: &[u64]) -> Vec<OptOut> {
        let given = self.merges.given_opt_outs().iter().filter(|given| ids.contains(&given.person));
        let received = Vec::from_iter(given.map(|given| given.opt_out));
        self.opt_outs.iter().copied().filter(|opt_out| !received.contains(opt_out)).collect()
    }

    /// Adds the opt-outs of a merge's `source` that this person, whose ids have the keyed hashes `ids`, has not received.
    pub(crate) fn receive_opt_outs(&mut self, source: &InteractionHistory, ids: &[u64]) {
        for opt_out in source.opt_outs_for(ids) {
            let is_known = self.opt_outs.contains(&opt_out);
            if is_known && source.merges.is_inherited(opt_out) {
                continue;
            }

            let mut receivers = source.merges.sharing_of(opt_out).given_to;
            // The opt-out now stands for the calls of both ids, so a receiver must have had it from both.
            if is_known {
                let own = self.merges.sharing_of(opt_out).given_to;
                receivers.retain(|person| own.contains(person));
            }

            self.bar(opt_out);
            receivers.into_iter().for_each(|person| self.merges.note_given(&[opt_out], person));
        }
    }

    /// Adds a new opt-out to the id itself, also if the id is linked to another profile.
    pub(crate) fn bar(&mut self, opt_out: OptOut) {
        self.merges.forget_given(|given| given.opt_out == opt_out);
        let own = self.merges.opt_outs_of_alias().unwrap_or(&mut self.opt_outs);
        if let Err(index) = own.binary_search(&opt_out) {
            own.insert(index, opt_out);
        }
    }

    /// Adds an exported opt-out in place of what the id knows of it.
    pub(crate) fn bar_shared(&mut self, opt_out: OptOut, sharing: &Sharing<u64>) {
        self.bar(opt_out);
        let receivers = sharing.given_to.iter().map(|&person| GivenOptOut { opt_out, person, is_origin: false });
        let origin = sharing.inherited_from.map(|person| GivenOptOut { opt_out, person, is_origin: true });
        self.merges.add_given(receivers.chain(origin));
    }

    /// Forgets the receivers of an opt-out that are not `listed`. Either list may be the older one, and a customer who is
    /// missing from the newer one has not received the id's latest opt-out.
    pub(crate) fn narrow_receivers(&mut self, opt_out: OptOut, listed: &[u64]) {
        self.merges
            .forget_given(|given| given.opt_out == opt_out && !given.is_origin && !listed.contains(&given.person));
    }

    /// Removes the id's own opt-outs that `patch` clears or removes, except those that are `kept`.
    pub(crate) fn lift(&mut self, patch: &SetPatch<OptOut>, kept: &[OptOut]) {
        let is_lifted = |opt_out: &OptOut| patch.removes(opt_out) && !kept.contains(opt_out);
        self.merges.forget_given(|given| is_lifted(&given.opt_out));
        let own = self.merges.opt_outs_of_alias().unwrap_or(&mut self.opt_outs);
        own.retain(|opt_out| !is_lifted(opt_out));
    }
}

impl Merges {
    /// Returns the ids that lead to this profile until they are ended.
    pub fn aliases(&self) -> impl Iterator<Item = &CustomerId> {
        self.joined().filter(|arrival| arrival.is_alias).map(|arrival| &arrival.from)
    }

    /// Returns true if any customer has received an opt-out from the id.
    pub fn has_given_opt_outs(&self) -> bool {
        !self.given_opt_outs().is_empty()
    }

    /// Returns the keyed hashes of the customers with whom the id shares an opt-out.
    pub fn sharing_of(&self, opt_out: OptOut) -> Sharing<u64> {
        let all = self.given_opt_outs().iter().filter(|given| given.opt_out == opt_out);
        let given_to = all.clone().filter(|given| !given.is_origin).map(|given| given.person).collect();
        Sharing { given_to, inherited_from: all.filter(|given| given.is_origin).map(|given| given.person).next() }
    }

    /// Returns true if the id has the opt-out only because an export has listed it as another customer's alias.
    pub(crate) fn is_inherited(&self, opt_out: OptOut) -> bool {
        self.given_opt_outs().iter().any(|given| given.is_origin && given.opt_out == opt_out)
    }

    /// Removes the opt-outs that an alias has inherited from `person`, because the alias now leads to that customer.
    pub(crate) fn drop_inherited(&mut self, person: u64) {
        let inherited = self.given_opt_outs().iter().filter(|given| given.is_origin && given.person == person);
        let inherited = Vec::from_iter(inherited.map(|given| given.opt_out));

        self.forget_given(|given| inherited.contains(&given.opt_out));
        if let Some(own) = self.opt_outs_of_alias() {
            own.retain(|opt_out| !inherited.contains(opt_out));
        }
    }

    /// Notes that `person` has received `opt_outs`.
    pub(crate) fn note_given(&mut self, opt_outs: &[OptOut], person: u64) {
        self.forget_given(|given| given.person == person && !given.is_origin && opt_outs.contains(&given.opt_out));
        self.add_given(opt_outs.iter().map(|&opt_out| GivenOptOut { opt_out, person, is_origin: false }));
    }

    /// A full list drops its oldest entries, so that those customers get their opt-outs once more.
    fn add_given(&mut self, more: impl Iterator<Item = GivenOptOut>) {
        self.change(|known| {
            let given = &mut known.given_opt_outs;
            given.extend(more);
            given.drain(..given.len().saturating_sub(INTERACTIONS_PER_PROFILE));
            given.shrink_to_fit();
        });
    }

    /// Notes that what the visitor `from` has received has gone on to `into`.
    pub(crate) fn pass_given(&mut self, from: u64, into: u64) {
        let given = self.given_opt_outs().iter().filter(|given| given.person == from);
        let opt_outs = Vec::from_iter(given.map(|given| given.opt_out));
        self.note_given(&opt_outs, into);
    }

    pub(crate) fn forget_given(&mut self, is_meant: impl Fn(&GivenOptOut) -> bool) {
        if self.given_opt_outs().iter().any(&is_meant) {
            self.change(|known| known.given_opt_outs.retain(|given| !is_meant(given)));
        }
    }
}

impl Sharing {
    /// Returns the receivers that an import or a restore creates, because an export finds their ids only in their profiles.
    pub fn named_receivers(&self) -> impl Iterator<Item = &CustomerId> {
        self.given_to.iter().filter(|id| !id.is_visitor() && parse_hashed_id(&id.0).is_none())
    }
}
