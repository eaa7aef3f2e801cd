//! Reserves the former names of an excluded offer, so that an older file without ids creates no live copy of it.

use crate::catalog::entity::{Context, Findings};
use crate::catalog::tables::index::Index;
use crate::catalog::tables::table::{TableKey, spelled_like, spelling};
use crate::catalog::validate::common::text;
use crate::keys::OfferKey;
use crate::model::offer::Offer;

/// Maximum number of former names of one offer.
const FORMER_NAMES_MAX: usize = 16;

/// Sets the former names of an offer: the stored ones, the name that the write replaces, and the sent ones that fit.
pub(super) fn record(offer: &mut Offer, context: &Context<'_, Offer>, findings: &mut Findings) {
    let sent = std::mem::take(&mut offer.former_names);
    if !offer.emergency_excluded {
        return;
    }

    // The current name takes no room, so the offer can always return to a former one.
    let stored = context.before.into_iter().flat_map(|row| row.body.former_names.iter().chain([&row.body.name]));
    let mut names: Vec<String> = stored.filter(|name| **name != offer.name).cloned().collect();
    // A revert may give a name back to the offer that had it first.
    names.retain(|name| !context.is_revert || !context.tenant.offers.is_name_taken(name, context.key()));
    if names.len() > FORMER_NAMES_MAX {
        let message = format!(
            "the excluded offer has reached its limit of {FORMER_NAMES_MAX} former names; \
             use one of them, or lift the exclusion first"
        );
        findings.conflicts.add_at("name", message);
    }

    // A name that is taken or does not fit is dropped, because it must not hold up an exclusion.
    for name in sent {
        let is_new = names.len() < FORMER_NAMES_MAX && name != offer.name && !names.contains(&name);
        if is_new && !context.tenant.offers.is_name_taken(&name, context.key()) {
            text::check_name("formerNames", &name, &mut findings.faults);
            names.push(name);
        }
    }

    names.sort_unstable();
    offer.former_names = names;
}

/// Refuses a name that is a former name of another offer, ignoring case and white space.
pub(super) fn check_name_is_free(offer: &Offer, context: &Context<'_, Offer>, findings: &mut Findings) {
    let name = &offer.name;
    let had_name = context.before.is_some_and(|row| row.body.name == *name || row.body.former_names.contains(name));
    if had_name && offer.emergency_excluded {
        return;
    }

    // An offer keeps a similar name that it had first, also when it is exported to another cluster.
    let may_be_similar = had_name || findings.faults.allows_stale();
    let numbers = spelled_like(&context.tenant.index.former_names, name);
    let mut owners = numbers.into_iter().filter_map(|number| context.tenant.offers.get(OfferKey::from_index(number)?));
    let owner =
        owners.find(|row| Some(row.key) != context.key() && (!may_be_similar || row.body.former_names.contains(name)));

    if let Some(owner) = owner {
        let message = format!(
            "{name:?} is a former name of the offer {:?}, which has an emergency exclusion; \
             update that offer by its id, or choose a different name",
            owner.body.name
        );
        let conflicts = if context.is_revert { &mut findings.dependent } else { &mut findings.conflicts };
        conflicts.add_at("name", message);
    }
}

/// Replaces the former names of one offer in the index.
pub(super) fn reindex(index: &mut Index, key: OfferKey, before: Option<&Offer>, after: Option<&Offer>) {
    for name in before.into_iter().flat_map(|offer| &offer.former_names) {
        index.former_names.remove_cow(&(spelling(name), TableKey::index(key)));
    }
    for name in after.into_iter().flat_map(|offer| &offer.former_names) {
        index.former_names.insert_cow((spelling(name), TableKey::index(key)));
    }
}
