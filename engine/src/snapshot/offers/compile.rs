//! Compiles catalog offers into a block, building the columns that depend only on the offers. Offers are visited in
//! key order, which is their order in memory, and each result is stored at the offer's position.

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;

use super::block::{
    CapPlan, ChannelContent, Collected, Content, Lists, OfferBlock, Placeholders, Positions, Standing, TypedContent,
};
use super::columns::FULL_WEIGHT;
use super::schedule::Schedules;
use crate::catalog::tenant::OfferUser;
use crate::catalog::{CapDefinition, CapOrigin, TenantCatalog};
use crate::keys::{CategoryKey, ChannelKey, CreativeKey, OfferKey, PlacementKey, RuleKey, SubCategoryKey};
use crate::model::creative::Creative;
use crate::model::creative::template;
use crate::model::offer::{CapScope, CountOn, Enforcement, Offer, OfferKind, Pacing};
use crate::model::{Entity, Status};
use crate::primitives::counting::longest_window_ms;
use crate::primitives::score::Personal;
use crate::profile::command::CountEvent;
use crate::snapshot::bitset::{Bits, Members, put};
use crate::snapshot::logic::lower::{lower_eligibility, program};
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::logic::rules::Rule;
use crate::snapshot::shared::Shared;
use crate::snapshot::slots::Names;

type OfferRow = Arc<Entity<OfferKey, Offer>>;

/// Compiles the offers in `rows`, which must be sorted by key, into a block.
pub(crate) fn compile(catalog: &TenantCatalog, shared: &Shared, names: &mut Names, rows: &[OfferRow]) -> OfferBlock {
    let len = rows.len();
    let homes: Vec<_> =
        rows.iter().map(|row| (category(catalog, &row.body), sub_category(catalog, &row.body))).collect();
    let order = in_score_order(shared, rows, &homes);
    let positions = inverse(&order);

    let facts = Facts::new(names, rows, &positions);
    let keys: Vec<OfferKey> = rows.iter().map(|row| row.key).collect();
    let standings: Vec<Standing> = rows.iter().map(|row| Standing::of(&row.body)).collect();

    let (contents, rules, rules_of) = users(catalog, names, &keys);
    let contents = contents.arrange(&order);
    let content_of = places(&contents, |content| Some(content.key));
    let (rules, rules_of_content) = rules_of_contents(catalog, names, rules, &content_of, contents.items().len());

    let mut live = Bits::none(len);
    for (row, position) in rows.iter().zip(&positions) {
        put(&mut live.0, *position, is_live(catalog, row, contents.of(*position)));
    }

    let caps = caps(catalog, &keys).arrange(&order);
    let categories: Arc<[_]> = order.iter().map(|row| homes[*row as usize].0).collect();
    let sub_categories: Arc<[_]> = order.iter().map(|row| homes[*row as usize].1).collect();
    let capped = |holds: fn(&CapPlan) -> bool| {
        let caps = &caps;
        (0..len as u32).filter(move |position| caps.of(*position).iter().any(holds))
    };

    let rules_of = rules_of.arrange(&order);
    let eligibility = facts.eligibility.arrange(&order);
    let recency = recency(len, &eligibility, &rules, &rules_of);
    let profile_caps = caps.items().iter().filter(|cap| cap.scope == CapScope::Profile);

    let mut block = OfferBlock {
        len,
        offers: order.iter().map(|row| Arc::clone(&rows[*row as usize])).collect(),
        keys: order.iter().map(|row| keys[*row as usize]).collect(),
        key_range: keys.first().copied().unwrap_or_default()..=keys.last().copied().unwrap_or_default(),
        standings: order.iter().map(|row| standings[*row as usize]).collect(),
        split_order: split_order(rows, &positions),
        positions: Positions::new(keys.iter().copied().zip(positions).collect()),
        by_category: Arc::new(members_by(len, &categories)),
        by_sub_category: Arc::new(members_by(len, &sub_categories)),
        categories,
        sub_categories,
        general: Arc::new(facts.general),
        live: Arc::new(live),
        excluded: Arc::new(facts.excluded),
        tagged: Arc::new(facts.tagged),
        schedules: Arc::new(Schedules::new(&[])),
        hours: Arc::default(),
        mandatory: Arc::default(),
        content_positions: (0..len as u32)
            .flat_map(|position| contents.range(position).map(move |_| position))
            .collect(),
        content_of,
        active_html: active_html(contents.items()),
        placeholders: Arc::new(placeholders(names, contents.items())),
        has_weights: contents.items().iter().any(|content| content.weight != FULL_WEIGHT),
        on_channel: Arc::new(on_channel(len, &contents)),
        at_placement: Arc::new(at_placement(len, &contents)),
        contents,
        collections: Box::default(),
        inventories: Box::default(),
        rules,
        rules_of,
        rules_of_content,
        recency,
        wide: Box::default(),
        rule_columns: Box::default(),
        tests: Box::default(),
        masks: Box::default(),
        tails: Box::default(),
        preferred: facts.preferred.arrange(&order),
        eligibility,
        fields: Box::default(),
        cap_of: places(&caps, |cap: &CapPlan| (cap.scope == CapScope::Profile).then_some(cap.cap)),
        has_backfills: caps.items().iter().any(|cap| cap.is_backfilled),
        has_paced_caps: caps.items().iter().any(|cap| cap.paced),
        longest_window_ms: profile_caps.map(|cap| longest_window_ms(cap.per, cap.window)).max().unwrap_or(0),
        closed: capped(|cap| cap.scope == CapScope::Profile && cap.limit == 0).collect(),
        global_caps: Bits::of(len, capped(|cap| cap.scope == CapScope::Global)).if_any().map(Arc::new),
        caps,
        fatigue: Arc::default(),
        plans: Box::default(),
    };

    block.derive(catalog, names, shared, None);
    block
}

/// Returns the row for each position, best score first under the default flow, so that chunk bounds descend.
/// Ties are broken by [`Standing`]. This order does not determine the final ranking.
fn in_score_order(
    shared: &Shared,
    rows: &[OfferRow],
    homes: &[(Option<CategoryKey>, Option<SubCategoryKey>)],
) -> Vec<u32> {
    let plan = shared.default_plan();
    let score = |(row, (category, _)): (&OfferRow, &(Option<CategoryKey>, _))| {
        let offer = &row.body;
        let score = plan.terms(offer, *category, Personal::NEUTRAL, FULL_WEIGHT, &shared.largest);
        (score, Standing::of(offer))
    };
    let mut scored: Vec<_> = rows.iter().zip(homes).map(score).zip(0..).collect();
    scored.sort_unstable_by(|((left_score, left), left_row), ((right_score, right), right_row)| {
        right_score.total_cmp(left_score).then_with(|| left.cmp(right)).then_with(|| left_row.cmp(right_row))
    });
    scored.into_iter().map(|(_, row)| row).collect()
}

/// Returns the positions by standing, and then by falling split.
fn split_order(rows: &[OfferRow], positions: &[u32]) -> Arc<[u32]> {
    let keyed = rows.iter().zip(positions).map(|(row, position)| (Standing::of(&row.body), row.body.split, *position));
    let mut keyed: Vec<_> = keyed.collect();
    keyed.sort_unstable_by(|left, right| left.0.cmp(&right.0).then(right.1.total_cmp(&left.1)));
    keyed.into_iter().map(|(_, _, position)| position).collect()
}

/// Returns the inverse of the permutation `order`: for each row, its position.
fn inverse(order: &[u32]) -> Vec<u32> {
    let mut places = vec![0; order.len()];
    for (place, number) in (0..).zip(order) {
        places[*number as usize] = place;
    }
    places
}

/// The columns built from the offers' own fields.
struct Facts {
    general: Bits,
    excluded: Bits,
    tagged: HashMap<Box<str>, Members>,
    eligibility: Collected<Predicate>,
    preferred: Collected<u32>,
}

impl Facts {
    fn new(names: &mut Names, rows: &[OfferRow], positions: &[u32]) -> Self {
        let len = rows.len();
        let mut general = Bits::none(len);
        let mut excluded = Bits::none(len);
        let mut numbers = HashMap::<&str, usize>::new();
        let mut tags = Vec::<(&str, Vec<u32>)>::new();
        let mut eligibility = Collected::new();
        let mut preferred = Collected::new();

        for ((row, offer), position) in rows.iter().enumerate().zip(positions) {
            let offer = &offer.body;
            put(&mut general.0, *position, offer.kind == OfferKind::General);
            put(&mut excluded.0, *position, offer.emergency_excluded);
            for tag in &offer.tags {
                let number = *numbers.entry(tag.as_str()).or_insert_with(|| {
                    tags.push((tag.as_str(), Vec::new()));
                    tags.len() - 1
                });
                tags[number].1.push(*position);
            }
            lower_eligibility(names, &offer.eligibility).for_each(|predicate| eligibility.push(row, predicate));
            names.segments(&offer.preferred_segments).into_iter().for_each(|segment| preferred.push(row, segment));
        }

        let tagged = tags.into_iter().map(|(tag, positions)| (Box::from(tag), Members::new(len, positions))).collect();
        Facts { general, excluded, tagged, eligibility, preferred }
    }
}

fn category(catalog: &TenantCatalog, offer: &Offer) -> Option<CategoryKey> {
    catalog.categories().key_of(&offer.category_id.as_ref()?.0)
}

fn sub_category(catalog: &TenantCatalog, offer: &Offer) -> Option<SubCategoryKey> {
    catalog.sub_categories().key_of(&offer.sub_category_id.as_ref()?.0)
}

/// Returns true if an offer, its category and its sub-category are active, and none of its `contents` lacks its code.
pub(crate) fn is_live(catalog: &TenantCatalog, row: &OfferRow, contents: &[Content]) -> bool {
    let offer = &row.body;
    let category = category(catalog, offer).and_then(|key| catalog.categories().get(key));
    let sub_category = sub_category(catalog, offer).and_then(|key| catalog.sub_categories().get(key));
    offer.status == Status::Active
        && category.is_none_or(|category| category.body.status == Status::Active)
        && sub_category.is_none_or(|sub_category| sub_category.body.status == Status::Active)
        && !contents.iter().any(|content| catalog.lacks_code(row.key, &content.entity.body))
}

fn members_by<K: Ord + Copy>(len: usize, column: &[Option<K>]) -> BTreeMap<K, Members> {
    let mut lists = BTreeMap::<K, Vec<u32>>::new();
    for (position, key) in column.iter().enumerate() {
        if let Some(key) = key {
            lists.entry(*key).or_default().push(position as u32);
        }
    }
    lists.into_iter().map(|(key, positions)| (key, Members::new(len, positions))).collect()
}

fn content(catalog: &TenantCatalog, creative: &Arc<Entity<CreativeKey, Creative>>) -> Option<Content> {
    let body = &creative.body;
    if body.status != Status::Active {
        return None;
    }
    let placement = match &body.placement_id {
        Some(placement) => catalog.placements().key_of(&placement.0)?,
        None => PlacementKey::NONE,
    };
    Some(Content {
        key: creative.key,
        channel: catalog.channels().key_of(&body.channel_id.0)?,
        placement,
        weight: body.weight.0,
        split: body.split,
        entity: Arc::clone(creative),
    })
}

fn active_html(contents: &[Content]) -> Arc<[(ChannelKey, CreativeKey)]> {
    let active = contents.iter().filter(|content| content.entity.body.inspect_markup().active.is_some());
    active.map(|content| (content.channel, content.key)).collect()
}

fn placeholders(names: &mut Names, contents: &[Content]) -> BTreeMap<CreativeKey, Placeholders> {
    let compiled = contents.iter().map(|content| {
        let sources = template::placeholders(&content.entity.body.content)
            .into_iter()
            .filter(|source| !template::is_field(source));
        let programs: Placeholders =
            sources.filter_map(|source| Some((source.into(), program(names, source)?))).collect();
        (content.key, programs)
    });
    compiled.filter(|(_, programs)| !programs.is_empty()).collect()
}

/// Rules that name offers or creatives, each compiled once.
struct RuleBook<'a> {
    catalog: &'a TenantCatalog,
    rules: Vec<Rule>,
    numbers: HashMap<RuleKey, Option<u32>>,
}

impl RuleBook<'_> {
    /// Returns the index of a rule, compiling it on first use; `None` if the rule is not active.
    fn number(&mut self, names: &mut Names, key: RuleKey) -> Option<u32> {
        let RuleBook { catalog, rules, numbers } = self;
        *numbers.entry(key).or_insert_with(|| {
            let entity = catalog.rules().get(key).filter(|rule| rule.body.status == Status::Active)?;
            rules.push(Rule::new(catalog, names, entity)?);
            Some(rules.len() as u32 - 1)
        })
    }
}

/// Collects the active creatives and rules of each offer row.
fn users<'a>(
    catalog: &'a TenantCatalog,
    names: &mut Names,
    offers: &[OfferKey],
) -> (Collected<Content>, RuleBook<'a>, Collected<u32>) {
    let mut book = RuleBook { catalog, rules: Vec::new(), numbers: HashMap::new() };
    let mut contents = Collected::new();
    let mut rules_of = Collected::new();
    catalog.visit_users(offers, |row, user| match user {
        OfferUser::Creative(key) => {
            if let Some(content) = catalog.creatives().get(key).and_then(|creative| content(catalog, creative)) {
                contents.push(row, content);
            }
        }
        OfferUser::Rule(key) => {
            if let Some(number) = book.number(names, key) {
                rules_of.push(row, number);
            }
        }
    });
    rules_of.sort_each(offers.len(), |number| book.rules[*number as usize].order());
    (contents, book, rules_of)
}

/// Adds the rules that name creatives to the rule book. Returns all rules, and the rule indexes of each creative.
fn rules_of_contents(
    catalog: &TenantCatalog,
    names: &mut Names,
    mut book: RuleBook<'_>,
    content_of: &[(CreativeKey, u32, u32)],
    len: usize,
) -> (Arc<[Rule]>, Lists<u32>) {
    let creatives: Vec<CreativeKey> = content_of.iter().map(|(key, _, _)| *key).collect();
    let mut rules_of = Collected::new();
    catalog.visit_rules_of_creatives(&creatives, |row, key| {
        if let Some(number) = book.number(names, key) {
            rules_of.push(row, number);
        }
    });
    rules_of.sort_each(len, |number| book.rules[*number as usize].order());
    let mut rows = vec![0; len];
    for (row, (_, _, place)) in (0..).zip(content_of) {
        rows[*place as usize] = row;
    }
    (book.rules.into(), rules_of.arrange(&rows))
}

fn caps(catalog: &TenantCatalog, offers: &[OfferKey]) -> Collected<CapPlan> {
    let mut caps = Collected::new();
    for (row, offer) in offers.iter().enumerate() {
        let has_codes = || catalog.pool_of(*offer).is_some_and(|pool| pool.body.status == Status::Active);
        let in_force = catalog.caps(*offer).iter().filter(|cap| cap.origin != CapOrigin::Codes || has_codes());
        in_force.for_each(|cap| caps.push(row, plan_cap(catalog, *offer, cap)));
    }
    caps
}

fn plan_cap(catalog: &TenantCatalog, offer: OfferKey, cap: &CapDefinition) -> CapPlan {
    CapPlan {
        cap: cap.cap,
        scope: cap.scope,
        limit: cap.limit,
        cost: cap.cost,
        per: cap.per,
        window: cap.window,
        count_on: match &cap.count_on {
            CountOn::Decision => Some(CountEvent::Decision),
            CountOn::Impression => Some(CountEvent::Impression),
            CountOn::Outcome(word) => catalog.outcomes().get(word).map(|outcome| CountEvent::Outcome(outcome.key)),
        },
        placement: cap.placement,
        strict: cap.enforcement == Enforcement::Strict && !cap.count_on.is_redemption(),
        paced: cap.pacing != Pacing::Asap,
        reservation_seconds: cap.reservation_seconds,
        offer,
        is_backfilled: cap.is_backfilled,
        return_on_refund: cap.return_on_refund,
        gives_codes: cap.origin == CapOrigin::Codes,
    }
}

/// Returns (key, offer position, item index) for each item of `lists` that has a key, sorted by key.
fn places<T, K: Ord + Copy>(lists: &Lists<T>, key: impl Fn(&T) -> Option<K>) -> Arc<[(K, u32, u32)]> {
    let mut found = Vec::new();
    let mut position = 0;
    for (place, item) in lists.items().iter().enumerate() {
        while lists.range(position).end <= place {
            position += 1;
        }
        found.extend(key(item).map(|key| (key, position, place as u32)));
    }
    found.sort_unstable_by_key(|(key, _, _)| *key);
    found.into()
}

fn on_channel(len: usize, contents: &Lists<Content>) -> BTreeMap<ChannelKey, ChannelContent> {
    let none = || ChannelContent { any: Bits::none(len), open: Bits::none(len), by_type: BTreeMap::new() };
    let mut channels = BTreeMap::<ChannelKey, ChannelContent>::new();
    let mut typed = BTreeMap::<(ChannelKey, &str), (Vec<u32>, Vec<u32>)>::new();
    for position in 0..len as u32 {
        for content in contents.of(position) {
            let channel = channels.entry(content.channel).or_insert_with(none);
            let (any, open) = typed.entry((content.channel, &content.entity.body.content_type)).or_default();
            put(&mut channel.any.0, position, true);
            any.push(position);
            if content.placement == PlacementKey::NONE {
                put(&mut channel.open.0, position, true);
                open.push(position);
            }
        }
    }
    for ((channel, content_type), (any, open)) in typed {
        let typed = TypedContent { any: Members::new(len, any), open: Members::new(len, open) };
        channels.entry(channel).or_insert_with(none).by_type.insert(content_type.into(), typed);
    }
    channels
}

fn at_placement(len: usize, contents: &Lists<Content>) -> BTreeMap<PlacementKey, Bits> {
    let mut placements = BTreeMap::<PlacementKey, Bits>::new();
    for position in 0..len as u32 {
        for content in contents.of(position).iter().filter(|content| content.placement != PlacementKey::NONE) {
            put(&mut placements.entry(content.placement).or_insert_with(|| Bits::none(len)).0, position, true);
        }
    }
    placements
}

/// Returns the positions that have a hard recency predicate, in a rule of their own or in their `eligibility`.
fn recency(len: usize, eligibility: &Lists<Predicate>, rules: &[Rule], rules_of: &Lists<u32>) -> Option<Arc<Bits>> {
    let has_recency = |position: &u32| {
        eligibility.of(*position).iter().any(Predicate::is_recency)
            || rules_of.of(*position).iter().any(|number| rules[*number as usize].is_hard_recency())
    };
    Bits::of(len, (0..len as u32).filter(has_recency)).if_any().map(Arc::new)
}
