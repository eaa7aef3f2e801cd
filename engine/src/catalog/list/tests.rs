//! Lists against a naive reference, which filters and sorts the entities as the API shows them.

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;

use super::{DateRange, Filter, Matcher, Order};
use crate::calendar::iso;
use crate::catalog::derived::put;
use crate::catalog::tests::{Fixture, json};
use crate::catalog::{EntityKind, Op, TenantCatalog};
use crate::keys::OfferKey;
use crate::model::{Entity, Status};
use crate::time::Timestamp;
use crate::value::Value;

const OFFER: EntityKind = EntityKind::Offer;
const STATUSES: [&str; 4] = ["draft", "active", "paused", "archived"];

/// Returns a field of an object, or null.
fn field(object: &Value, name: &str) -> Value {
    object.as_map().and_then(|fields| fields.get(name)).cloned().unwrap_or(Value::Null)
}

fn text(object: &Value, name: &str) -> String {
    field(object, name).as_text().unwrap_or_default().to_owned()
}

fn ids(items: &[Value]) -> Vec<String> {
    items.iter().map(|item| text(item, "id")).collect()
}

fn millis(time: &str) -> i64 {
    time.parse::<jiff::Timestamp>().unwrap().as_millisecond()
}

fn sorted_by(sort: &str, limit: usize) -> Filter {
    Filter { sort: Some(sort.to_owned()), limit: Some(limit), ..Filter::default() }
}

/// Creates or replaces the offer `number`, with fields that `seed` chooses from few values, so that sorts have ties.
fn put_offer(fixture: &mut Fixture, number: usize, mut seed: usize) {
    let mut pick = |values: &[&'static str]| {
        let value = values[seed % values.len()];
        seed /= values.len();
        value
    };
    let body = format!(
        r#"{{"name":"{} {} {number}","status":"{}","priority":{},"category":"{}","tags":{},
            "schedule":{{"startDate":{},"endDate":{}}}}}"#,
        pick(&["Gold", "card", "Été"]),
        pick(&["gold", "CARD", "5.0%"]),
        pick(&["active", "paused"]),
        pick(&["5", "50", "100"]),
        pick(&["Cards", "Trips"]),
        pick(&["[]", r#"["a"]"#, r#"["b","c"]"#]),
        pick(&["null", r#""2030-01-02""#, r#""2030-01-04""#]),
        pick(&["null", r#""2030-01-05""#, r#""2030-01-07""#]),
    );

    let id = format!("offer_{number}");
    if fixture.tenant().has_id(OFFER, &id) {
        fixture.update(OFFER, &id, &body).unwrap();
        return;
    }

    fixture.create(OFFER, &id, json(&body)).unwrap();
    let channel = pick(&["", "web", "email"]);
    if !channel.is_empty() {
        let body = format!(r#"{{"name":"{id}","offerId":"{id}","channelId":"{channel}","contentType":"html"}}"#);
        fixture.create(EntityKind::Creative, &format!("crt_{number}"), json(&body)).unwrap();
    }
}

/// Adds a copy of an offer and its creatives. It skips validation and auditing, which take most of the time of a write.
fn copy_offer(tenant: &mut TenantCatalog, original: OfferKey, number: usize) {
    let id = format!("offer_{number}");
    let mut offer = Entity::clone(tenant.offers.get(original).unwrap());
    offer.key = tenant.offers.next_key().unwrap();
    offer.id.clone_from(&id);
    offer.body.name = format!("{} {number}", offer.body.name);
    put(tenant, offer, None, &mut Vec::new());

    let Some(key) = tenant.index.creatives_of(original).next() else { return };
    let mut creative = Entity::clone(tenant.creatives.get(key).unwrap());
    creative.key = tenant.creatives.next_key().unwrap();
    creative.id = format!("crt_{number}");
    creative.body.name.clone_from(&id);
    creative.body.offer_id.0 = id;
    put(tenant, creative, None, &mut Vec::new());
}

/// The fields of an offer that the reference reads from the API's form.
#[derive(Clone)]
struct Shown {
    name: String,
    status: String,
    category: String,
    created: i64,
    updated: i64,
    start: String,
    end: String,
}

/// Returns the fields of all offers, oldest first.
fn shown_offers(tenant: &TenantCatalog) -> Vec<Shown> {
    let show = |id: &str| {
        let offer = tenant.get(OFFER, id).unwrap();
        let schedule = field(&offer, "schedule");
        Shown {
            name: text(&offer, "name").to_lowercase(),
            status: text(&offer, "status"),
            category: text(&offer, "category"),
            created: millis(&text(&offer, "createdAt")),
            updated: millis(&text(&offer, "updatedAt")),
            start: text(&schedule, "startDate"),
            end: field(&schedule, "endDate").as_text().unwrap_or("9999").to_owned(),
        }
    };
    tenant.offers().iter().map(|row| show(&row.id)).collect()
}

/// Returns the ids of all offers that a list must have, in order.
fn reference(tenant: &TenantCatalog, shown: &[Shown], filter: &Filter) -> Vec<String> {
    let is_within = |range: &DateRange, time: i64| {
        range.from.iter().all(|from| millis(from) <= time) && range.to.iter().all(|to| time <= millis(to))
    };
    let sort = filter.sort.as_deref().unwrap_or_default();

    let mut found = Vec::new();
    for (row, offer) in tenant.offers().iter().zip(shown) {
        let Shown { name, status, category, created, updated, start, end } = offer.clone();
        let has_channel = |id: &str| tenant.creatives_of(row.key).any(|creative| creative.body.channel_id.0 == id);

        let search = filter.search.as_deref().unwrap_or_default();
        let is_listed = (search == row.id || search.to_lowercase().split(' ').all(|word| name.contains(word)))
            && filter.status.iter().all(|wanted| wanted.as_str() == status)
            && filter.category_id.iter().all(|wanted| *wanted == category)
            && filter.channel_id.iter().all(|wanted| has_channel(wanted))
            && (filter.tags.is_empty() || filter.tags.iter().any(|tag| row.body.tags.contains(tag)))
            && is_within(&filter.created, created)
            && is_within(&filter.updated, updated)
            && filter.scheduled.from.iter().all(|from| *from <= end)
            && filter.scheduled.to.iter().all(|to| start <= *to);

        let value = match sort.trim_start_matches('-') {
            "" => String::new(),
            "name" => name,
            "status" => STATUSES.iter().position(|known| *known == status).unwrap().to_string(),
            "createdAt" => created.to_string(),
            "updatedAt" => updated.to_string(),
            "priority" => format!("{:03}", row.body.priority.0),
            "startDate" => start,
            "endDate" => end,
            other => panic!("the reference cannot sort by {other}"),
        };
        if is_listed {
            found.push((value, row.key, row.id.clone()));
        }
    }

    found.sort();
    if sort.starts_with('-') {
        found.reverse();
    }
    found.into_iter().map(|(_, _, id)| id).collect()
}

/// Returns the ids on all pages of a list, and calls `between` before each page but the first.
fn walk(
    fixture: &mut Fixture,
    kind: EntityKind,
    filter: &Filter,
    between: &mut dyn FnMut(&mut Fixture),
) -> Vec<String> {
    let mut filter = filter.clone();
    let mut listed = Vec::new();
    for _ in 0..1_000 {
        let page = fixture.tenant().list(kind, &filter).unwrap();
        listed.extend(ids(&page.items));
        if page.next_cursor.is_none() {
            return listed;
        }

        assert_eq!(Some(page.items.len()), filter.limit);
        filter.cursor = page.next_cursor;
        between(fixture);
    }
    panic!("the list does not end: {filter:?}")
}

fn sometimes(values: &'static [&'static str]) -> impl Strategy<Value = Option<String>> {
    weighted(0.2, select(values).prop_map(String::from))
}

/// Generates ranges whose ends are `format` of a number below `count`.
fn any_range(count: i64, format: fn(i64) -> String) -> impl Strategy<Value = DateRange> {
    (weighted(0.15, 0..count), weighted(0.15, 0..count)).prop_map(move |(from, to)| DateRange {
        from: from.map(format),
        to: to.map(|to| format(to.max(from.unwrap_or(0)))),
    })
}

fn any_filter() -> impl Strategy<Value = Filter> {
    let times = || any_range(80, |write| iso(Timestamp(1_700_000_000_000 + write)));
    let parts = (
        sometimes(&["card gold", "OLD  éT", "1 5.0%", "offer_3", ""]),
        sometimes(&STATUSES),
        sometimes(&["Cards", "Trips"]),
        sometimes(&["chn_web", "chn_email"]),
        vec(sometimes(&["a", "b", "c"]), 2),
        (times(), times(), any_range(8, |day| format!("2030-01-0{}", day + 1))),
        weighted(0.9, select(OFFER.sorts())),
        1..6_usize,
    );
    parts.prop_map(|(search, status, category_id, channel_id, tags, (created, updated, scheduled), sort, limit)| {
        Filter {
            search,
            status: status.as_deref().and_then(Status::parse),
            category_id,
            channel_id,
            tags: tags.into_iter().flatten().collect(),
            created,
            updated,
            scheduled,
            sort,
            limit: Some(limit),
            ..Filter::default()
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(24, 8)))]

    #[test]
    fn pages_equal_the_reference_and_writes_neither_repeat_nor_lose_unchanged_offers(
        seeds in vec(0..1_000_000_usize, 30),
        rounds in vec((any_filter(), vec((0..40_usize, 0..1_000_000_usize), 0..6)), 1..12),
    ) {
        let mut fixture = Fixture::furnished();
        for (number, seed) in seeds.into_iter().enumerate() {
            put_offer(&mut fixture, number, seed);
        }

        let mut deleted = Vec::new();
        for (filter, mut writes) in rounds {
            let mut expected = reference(fixture.tenant(), &shown_offers(fixture.tenant()), &filter);
            let listed = walk(&mut fixture, OFFER, &filter, &mut |_| {});
            prop_assert_eq!(&listed, &expected, "{:?}", filter);

            let mut changed = Vec::new();
            let mut listed = walk(&mut fixture, OFFER, &filter, &mut |fixture| {
                let Some((number, seed)) = writes.pop() else { return };
                let id = format!("offer_{number}");
                if seed < 300_000 && fixture.tenant().has_id(OFFER, &id) {
                    fixture.delete(OFFER, &id, true).unwrap();
                    deleted.push(number);
                } else if !deleted.contains(&number) {
                    put_offer(fixture, number, seed);
                }
                changed.push(id);
            });

            listed.retain(|id| !changed.contains(id));
            expected.retain(|id| !changed.contains(id));
            prop_assert_eq!(&listed, &expected, "{:?}", filter);
        }
    }
}

#[test]
fn every_sort_of_every_kind_lists_all_entities() {
    let mut fixture = Fixture::furnished();
    for &kind in EntityKind::ALL {
        for sort in kind.sorts() {
            let listed = walk(&mut fixture, kind, &sorted_by(&sort, 1), &mut |_| {});
            assert_eq!(listed.len(), fixture.tenant().count(kind), "{kind:?} by {sort}");
        }
    }
}

#[test]
fn a_channel_selects_its_offers_creatives_placements_and_activities() {
    let fixture = Fixture::furnished();
    let on = |channel: &str, kind: EntityKind| {
        let filter = Filter { channel_id: Some(channel.to_owned()), ..Filter::default() };
        ids(&fixture.tenant().list(kind, &filter).unwrap().items)
    };
    assert_eq!(on("web", OFFER), ["o1", "fb"]);
    assert_eq!(on("web", EntityKind::Creative), ["c1", "cfb"]);
    assert_eq!(on("email", EntityKind::Placement), ["plc_top"]);
    assert_eq!(on("web", EntityKind::Activity), ["act_hero"]);
    assert!(on("email", EntityKind::Activity).is_empty());
}

#[test]
fn a_cursor_survives_a_new_time_zone_and_the_deletion_of_its_offer() {
    let mut fixture = Fixture::empty();
    for id in ["a", "b", "c"] {
        let body = format!(r#"{{"name":"{id}","schedule":{{"startDate":"2030-01-02"}}}}"#);
        fixture.create(OFFER, id, json(&body)).unwrap();
    }

    let listed = walk(&mut fixture, OFFER, &sorted_by("startDate", 2), &mut |fixture| {
        fixture.delete(OFFER, "b", true).unwrap();
        fixture.apply(Op::UpdateSettings { patch: json(r#"{"timeZone":"Asia/Tokyo"}"#), expected: None }).unwrap();
    });
    assert_eq!(listed, ["a", "b", "c"]);
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn lists_of_100_000_offers_equal_the_reference() {
    let mut fixture = Fixture::furnished();
    for number in 0..1_000 {
        put_offer(&mut fixture, number, number * 7_919);
    }

    let mut tenant = fixture.tenant().clone();
    let originals: Vec<_> = tenant.offers.iter().rev().take(1_000).map(|row| row.key).collect();
    for number in tenant.count(OFFER)..100_000 {
        copy_offer(&mut tenant, originals[number % 1_000], number);
    }
    let shown = shown_offers(&tenant);

    let narrow = Filter {
        search: Some("card GOLD".to_owned()),
        status: Some(Status::Active),
        category_id: Some("Trips".to_owned()),
        channel_id: Some("chn_web".to_owned()),
        tags: vec!["a".to_owned(), "c".to_owned()],
        scheduled: DateRange { from: Some("2030-01-06".to_owned()), to: None },
        ..sorted_by("-endDate", 200)
    };
    let unsorted = Filter { limit: Some(1_000), ..Filter::default() };
    for mut filter in [narrow, unsorted, sorted_by("name", 1_000), sorted_by("-priority", 1_000)] {
        let expected = reference(&tenant, &shown, &filter);
        assert!(expected.len() > 400, "{filter:?}");

        let mut listed = Vec::new();
        for _ in 0..2 {
            let page = tenant.list(OFFER, &filter).unwrap();
            listed.extend(ids(&page.items));
            filter.cursor = page.next_cursor;
        }

        // Each sorted page scans all offers, so one scan stands in for the other pages.
        let order = Order::new(&tenant, OFFER, &filter).unwrap();
        let matcher = Matcher::new(&tenant, &filter, &order.calendar).unwrap();
        let rest = tenant.first_matches(OFFER, &matcher, &order, 100_000);
        listed.extend(rest.into_iter().map(|(_, id)| id.to_owned()));
        assert!(listed == expected, "{filter:?}");
    }
}
