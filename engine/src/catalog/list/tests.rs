//! Lists against a naive reference, which filters and sorts the entities as the API shows them.

use proptest::collection::vec;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;

use super::{DateRange, Filter};
use crate::calendar::iso;
use crate::catalog::tests::{Fixture, json};
use crate::catalog::{EntityKind, Op, TenantCatalog};
use crate::model::Status;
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

/// Returns the ids of all offers that a list must have, in order.
fn reference(tenant: &TenantCatalog, filter: &Filter) -> Vec<String> {
    let is_within = |range: &DateRange, time: i64| {
        range.from.iter().all(|from| millis(from) <= time) && range.to.iter().all(|to| time <= millis(to))
    };
    let sort = filter.sort.as_deref().unwrap_or_default();

    let mut found = Vec::new();
    for row in tenant.offers().iter() {
        let offer = tenant.get(OFFER, &row.id).unwrap();
        let name = text(&offer, "name").to_lowercase();
        let status = text(&offer, "status");
        let created = millis(&text(&offer, "createdAt"));
        let updated = millis(&text(&offer, "updatedAt"));
        let schedule = field(&offer, "schedule");
        let start = text(&schedule, "startDate");
        let end = field(&schedule, "endDate").as_text().unwrap_or("9999").to_owned();
        let channels: Vec<_> = tenant.creatives_of(row.key).map(|creative| &creative.body.channel_id.0).collect();

        let search = filter.search.as_deref().unwrap_or_default();
        let is_listed = (search == row.id || search.to_lowercase().split(' ').all(|word| name.contains(word)))
            && filter.status.iter().all(|wanted| wanted.as_str() == status)
            && filter.category_id.iter().all(|wanted| *wanted == text(&offer, "category"))
            && filter.channel_id.iter().all(|wanted| channels.contains(&wanted))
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
            let mut expected = reference(fixture.tenant(), &filter);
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
    for number in fixture.tenant().count(OFFER)..100_000 {
        put_offer(&mut fixture, number, number * 7_919);
    }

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
    for filter in [narrow, unsorted, sorted_by("name", 1_000), sorted_by("-priority", 1_000)] {
        let expected = reference(fixture.tenant(), &filter);
        assert!(expected.len() > 400, "{filter:?}");
        let listed = walk(&mut fixture, OFFER, &filter, &mut |_| {});
        assert!(listed == expected, "{filter:?}");
    }
}
