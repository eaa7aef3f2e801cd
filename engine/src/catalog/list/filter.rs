//! The filters of a list.

use std::collections::BTreeSet;

use crate::calendar::{Calendar, IsoDate};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::list::{BadParameter, Filter, Summary};
use crate::catalog::refusal::shown;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::collections::CollectByInsert;
use crate::expr::compare::fold_case;
use crate::limits::SEARCH_WORDS_MAX;
use crate::time::{Period, Span};

/// A range of ISO 8601 dates or times that includes both ends. A date covers its whole day in the tenant's time zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DateRange {
    /// The first date or time; `None` for no lower bound.
    pub from: Option<String>,
    /// The last date or time; `None` for no upper bound.
    pub to: Option<String>,
}

impl DateRange {
    /// Converts the range to instants. Errors name the parameters `from_name` and `to_name`.
    fn resolve(
        &self,
        calendar: &Calendar,
        from_name: &'static str,
        to_name: &'static str,
    ) -> Result<Span, BadParameter> {
        let parse = |name: &'static str, text: &str| {
            let message =
                "must be a date or time, such as 2026-06-01 or 2026-06-01T09:00:00Z; in a URL, write + as %2B";
            IsoDate::parse(text).ok_or_else(|| BadParameter { name, message: message.to_owned() })
        };

        let mut span = Span::ALWAYS;
        if let Some(from) = &self.from {
            span.from = calendar.start_of(parse(from_name, from)?);
        }
        if let Some(to) = &self.to {
            let last = parse(to_name, to)?;
            let is_day = matches!(last, IsoDate::Day(_));
            let start = calendar.start_of(last);
            span.until = if is_day { calendar.span_at(Period::Day, start).until } else { start.plus_ms(1) };
        }

        if span.from >= span.until {
            return Err(BadParameter { name: from_name, message: format!("must not be after {to_name}") });
        }
        Ok(span)
    }
}

/// A search for an id, or for names that contain all of some words, in any order and any case.
#[derive(Debug)]
pub struct Search<'a> {
    text: &'a str,
    words: Vec<String>,
}

impl<'a> Search<'a> {
    /// Splits `text` into words at white space. A search without words matches everything.
    ///
    /// # Errors
    /// Fails if there are more than [`SEARCH_WORDS_MAX`] words.
    pub fn new(text: &'a str) -> Result<Self, BadParameter> {
        let words: Vec<String> = text.split_whitespace().map(folded).collect();
        if words.len() > SEARCH_WORDS_MAX {
            let message = format!("must have at most {SEARCH_WORDS_MAX} words, but has {}", words.len());
            return Err(BadParameter { name: "search", message });
        }
        Ok(Search { text: text.trim(), words })
    }

    /// Returns true if the search finds an entity with this id and name.
    pub fn matches(&self, id: &str, name: &str) -> bool {
        if self.words.is_empty() || id == self.text {
            return true;
        }
        let name = folded(name);
        self.words.iter().all(|word| name.contains(word.as_str()))
    }
}

/// Returns the same text as [`fold_case`], but faster for ASCII with capitals, which most names are.
pub(super) fn folded(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { fold_case(text).into_owned() }
}

/// A [`Filter`] that is prepared for the entities of one tenant.
pub(super) struct Matcher<'a> {
    tenant: &'a TenantCatalog,
    filter: &'a Filter,
    calendar: &'a Calendar,
    /// The entities that a listed one must refer to. `None` stands for one that does not exist.
    targets: Vec<Option<EntityRef>>,
    channel: Option<EntityRef>,
    tags: BTreeSet<&'a str>,
    /// The filter's text with its case folded.
    folded_text: String,
    search: Search<'a>,
    created: Span,
    updated: Span,
    scheduled: Span,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(
        tenant: &'a TenantCatalog,
        filter: &'a Filter,
        calendar: &'a Calendar,
    ) -> Result<Self, BadParameter> {
        let target = |kind: EntityKind, reference: &String| {
            let id = tenant.find(kind, reference)?;
            for_kind!(kind, Body => Body::table(tenant).key_of(&id).map(|key| EntityRef::new(kind, key)))
        };
        let named = [(EntityKind::Category, &filter.category_id), (EntityKind::Offer, &filter.offer_id)];
        let targets: Vec<_> =
            named.into_iter().filter_map(|(kind, reference)| Some(target(kind, reference.as_ref()?))).collect();

        let channel = match &filter.channel_id {
            None => None,
            Some(reference) => Some(target(EntityKind::Channel, reference).ok_or_else(|| BadParameter {
                name: "channelId",
                message: format!("no channel has the id or name {:?}", shown(reference)),
            })?),
        };

        Ok(Matcher {
            tenant,
            filter,
            calendar,
            targets,
            channel,
            tags: filter.tags.iter().map(String::as_str).collect_by_insert(),
            folded_text: folded(filter.text.as_deref().unwrap_or_default()),
            search: Search::new(filter.search.as_deref().unwrap_or_default())?,
            created: filter.created.resolve(calendar, "createdFrom", "createdTo")?,
            updated: filter.updated.resolve(calendar, "updatedFrom", "updatedTo")?,
            scheduled: filter.scheduled.resolve(calendar, "scheduledFrom", "scheduledTo")?,
        })
    }

    /// Returns true if the entity passes the filter.
    pub(super) fn accepts(&self, row: &Summary<'_>) -> bool {
        let filter = self.filter;
        let entity = row.entity;
        let index = &self.tenant.index;
        let refers_to = |target: &Option<EntityRef>| target.is_some_and(|target| index.is_user(target, entity));

        filter.status.is_none_or(|wanted| row.status == wanted)
            && self.created.contains(row.created_at)
            && self.updated.contains(row.updated_at)
            && (self.tags.is_empty() || row.tags(self.tenant).iter().any(|tag| self.tags.contains(tag.as_str())))
            && self.targets.iter().all(refers_to)
            && (!filter.is_shared || entity.kind != EntityKind::Rule || index.wide_rules.contains(&entity.key()))
            && filter.text.as_deref().is_none_or(|text| row.id == text || folded(row.name).contains(&self.folded_text))
            && self.search.matches(row.id, row.name)
            && self.channel.is_none_or(|channel| self.is_on_channel(entity, channel))
            && (self.scheduled == Span::ALWAYS || self.scheduled.overlaps(&row.schedule(self.tenant, self.calendar)))
    }

    /// Returns true if the entity refers to the channel. An offer does so through a creative, and an activity through
    /// its placement.
    fn is_on_channel(&self, entity: EntityRef, channel: EntityRef) -> bool {
        let tenant = self.tenant;
        let is_user = |user: EntityRef| tenant.index.is_user(channel, user);
        match entity.kind {
            EntityKind::Offer => tenant.index.users_of_kind(entity, EntityKind::Creative).any(is_user),
            EntityKind::Activity => {
                let activity = tenant.activities.get(entity.key());
                let placement = activity.and_then(|row| tenant.placements.key_of(&row.body.placement_id.0));
                placement.is_some_and(|key| is_user(EntityRef::new(EntityKind::Placement, key)))
            }
            _ => is_user(entity),
        }
    }
}
