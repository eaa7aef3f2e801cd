//! Visitors who never return. Servers decide for them, so they take the same units as customers. Their table is tiny, so they are evicted
//! while they hold reservations. Pages opt some of them out without a key.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};

use super::{PATIENCE_MS, Workload};
use crate::sim::host::Slot;
use crate::sim::simulation::Simulation;

/// The quota `visitors`.
pub const VISITORS: u64 = 8;
/// The quota `visitorIdleSeconds`.
pub const IDLE_SECONDS: u64 = 2;
/// The key of the site.
const SITE: &str = "1";

/// The page that opts visitors out, one at a time.
#[derive(Default)]
pub struct Page {
    /// The number of the visitor who opts out next.
    next: Option<u64>,
    /// The visitor, the answer and the time of the call in flight.
    call: Option<(u64, Slot, u64)>,
    /// The profile ids of visitors whose opt-out was acknowledged.
    pub opted_out: Vec<String>,
}

/// Returns the site and its slot, by kind.
pub(super) fn site() -> [(&'static str, Value); 7] {
    let activity = json!({"name": "hero", "collectionId": "all", "placementId": "hero", "fallbackOfferId": "hello"});
    let creative = json!({"name": "hello", "offerId": "hello", "channelId": "site", "status": "active",
        "contentType": "text", "content": "Hello"});
    let slots = json!([{"activityId": "hero", "adType": 5}]);
    [
        ("channels", json!({"name": "site"})),
        ("placements", json!({"name": "hero", "channelId": "site"})),
        ("collections", json!({"name": "all"})),
        ("offers", json!({"name": "hello", "kind": "fallback", "status": "active"})),
        ("creatives", creative),
        ("activities", activity),
        (
            "sites",
            json!({"name": "shop", "kind": "kevel", "siteKey": SITE, "allowedOrigins": ["https://shop.example"], "slots": slots}),
        ),
    ]
}

fn profile_id(number: u64) -> String {
    format!("visitor:{SITE}:{number}")
}

impl Workload {
    /// Returns the profile id of a new visitor. Some opt out soon afterward.
    pub(super) fn new_visitor(&mut self, unique: u64) -> String {
        self.page.next = unique.is_multiple_of(3).then_some(unique).or(self.page.next);
        profile_id(unique)
    }

    /// Sends the next opt-out, or reads the answer to the last.
    pub(super) fn drive_page(&mut self, sim: &Simulation) {
        if let Some((number, slot, sent_ms)) = &self.page.call {
            let reply = slot.lock().expect("no holder panics").take();
            if reply.as_ref().is_some_and(|reply| reply.status == 200) {
                self.page.opted_out.push(profile_id(*number));
            }
            if reply.is_some() || sim.now_ms >= sent_ms + PATIENCE_MS {
                self.page.call = None;
            }
        } else if let Some(number) = self.page.next.take()
            && let Some(&host) = self.draws.pick(&sim.serving())
        {
            let request = Request::get(format!("/udb/{SITE}/optout/i.gif?userKey={number}")).body(Body::empty());
            let slot = sim.host(host).call(request.expect("it is well-formed"));
            self.page.call = slot.map(|slot| (number, slot, sim.now_ms));
        }
    }
}
