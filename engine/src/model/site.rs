//! Sites: what a browser may call without an API key (docs/adr/0051).

use crate::fields::record::{choice, record};
use crate::model::settings::{DayRange, DroppedDays, Settings};
use crate::model::{Ref, Status};

record! {
    /// A website that asks for offers from its pages. Only admins write sites.
    pub struct Site {
        /// Display name, unique in the tenant.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// A site that is not active answers with empty slots. It still takes opt-outs, and the outcomes of earlier answers.
        pub status: Status => "status" = Status::Active,
        /// The SDK that the pages use.
        pub kind: SiteKind => "kind",
        /// The public id that pages send: alloy's datastream id, or Kevel's network number as text. Unique in the cluster.
        pub site_key: String => "siteKey",
        /// The part of the visitors' ids that names the site: `visitor:{visitorKey}:{id}`. It cannot be changed. Sites with
        /// the same key share their visitors, so give a site the key of the one that it replaces. Default: the first `siteKey`.
        pub visitor_key: Option<String> => "visitorKey" = None,
        /// The origins of the pages, such as `https://www.shop.example` or `https://*.shop.example`.
        pub allowed_origins: Vec<String> => "allowedOrigins" = Vec::new(),
        /// The host names under which the site answers, such as `offers.shop.example`. Other tenants' sites do not answer there.
        /// Default: every host that no other tenant lists.
        pub hosts: Vec<String> => "hosts" = Vec::new(),
        /// Alloy's `orgId`, such as `0123ABCD@AdobeOrg`. It is part of the names of alloy's cookies.
        pub org_id: Option<String> => "orgId" = None,
        /// The origin of Kevel's impression and click URLs. Default: the origin that the request was sent to.
        pub public_url: Option<String> => "publicUrl" = None,
        /// The activities that pages may ask for.
        pub slots: Vec<SiteSlot> => "slots" = Vec::new(),
        /// The outcomes that Kevel's event ids stand for.
        pub events: Vec<SiteEvent> => "events" = Vec::new(),
        /// The events that Segment's and RudderStack's SDKs may send from pages. Anybody can forge them.
        pub tracked_events: Vec<TrackedEvent> => "trackedEvents" = Vec::new(),
        /// The attributes that `identify` may write from pages. Anybody can forge them.
        pub traits: Vec<String> => "traits" = Vec::new(),
        /// Accepts a customer id that a page sends without a token, for decisions, impressions and clicks.
        pub trust_claimed_ids: bool => "trustClaimedIds" = false,
        /// The attributes and columns that rules may read for an unverified customer id. Treat their values as public.
        pub claimed_attributes: Vec<String> => "claimedAttributes" = Vec::new(),
        /// The segments that rules may read for an unverified customer id. Treat their membership as public.
        pub claimed_segments: Vec<String> => "claimedSegments" = Vec::new(),
        /// Serves creatives whose HTML has scripts or event handlers. Editors can then run code on the site's pages.
        pub allow_active_html: bool => "allowActiveHtml" = false,
        /// Merges a visitor's profile into the customer's profile when the page sends a customer token.
        pub merge_on_sign_in: bool => "mergeOnSignIn" = false,
        /// Ignores outcomes from crawlers, link scanners and prefetched links, and gives bots no offer that has a cap.
        pub filter_bots: bool => "filterBots" = true,
        /// A call with `Sec-GPC: 1` gets the fallback offers, reads no profile and stores nothing but a choice about consent.
        pub honor_gpc: bool => "honorGpc" = false,
        /// Alloy: the IAB Europe vendor id that a TCF consent string must allow. Omit it for a publisher's own site.
        pub tcf_vendor_id: Option<u32> => "tcfVendorId" = None,
        /// Raise this number to revoke all customer tokens issued so far. It cannot be lowered.
        pub token_version: u32 => "tokenVersion" = 0,
        /// The weight of anonymous callers' past and future outcomes in learning, from 0 to 1 in steps of 0.01.
        /// With 0, experiments exclude these callers too.
        pub evidence_weight: f64 => "evidenceWeight" = 1.0,
        /// The number of anonymous visitors per IP address, day and node whose outcomes count for learning. Further
        /// visitors get offers as usual. 0 is no limit.
        pub evidence_visitors_per_address: u32 => "evidenceVisitorsPerAddress" = 1,
        /// Days on which the evidence of this site's anonymous callers does not count. Remove a range to count it again.
        pub dropped_evidence: Vec<DayRange> => "droppedEvidence" = Vec::new(),
        /// Days on which reports leave out the records of this site's pages. Remove a range to include it again.
        pub dropped_reports: Vec<DroppedDays> => "droppedReports" = Vec::new(),
        /// The maximum number of calls per second on each node. Further calls get the fallback offers. 0 is no limit.
        pub calls_per_second: u32 => "callsPerSecond" = 2_000,
        /// The maximum number of calls per second from one IP address on each node. 0 is no limit.
        pub calls_per_second_per_address: u32 => "callsPerSecondPerAddress" = 50,
        /// The percentage of each global cap that one address, or one customer with a token, may take through each node.
        /// It is at least 5 units. 100 is no limit.
        pub cap_percent_per_address: f64 => "capPercentPerAddress" = 10.0,
        /// The percentage of each global cap that all anonymous callers of this site together may take through each
        /// node. 100 is no limit.
        pub cap_percent_anonymous: f64 => "capPercentAnonymous" = 100.0,
    }
}

choice! {
    /// The SDK that a site's pages use.
    pub enum SiteKind {
        /// Adobe's Web SDK.
        Alloy => "alloy",
        /// Kevel's decision SDK.
        Kevel => "kevel",
        /// Proffer's browser client.
        Proffer => "proffer",
    }
}

record! {
    /// An activity, and the names and numbers by which pages ask for it.
    pub struct SiteSlot {
        /// The activity that fills the slot.
        pub activity_id: Ref => "activityId",
        /// The name by which pages ask for the slot: a scope, a surface, or Adobe's id of the activity. Default: the
        /// activity's key.
        pub scope: Option<String> => "scope" = None,
        /// Alloy: the CSS selector of the element that alloy fills when a page is viewed.
        pub selector: Option<String> => "selector" = None,
        /// Kevel: one of the placement's `adTypes`.
        pub ad_type: Option<u32> => "adType" = None,
        /// Kevel: the placement's `siteId`. Default: any.
        pub site_id: Option<u32> => "siteId" = None,
        /// Kevel: one of the placement's `zoneIds`. Default: any.
        pub zone_id: Option<u32> => "zoneId" = None,
    }
}

record! {
    /// The mapping of one of Kevel's event ids to an outcome.
    pub struct SiteEvent {
        /// The number in a placement's `eventIds`.
        pub id: u32 => "id",
        /// The key of the outcome that the event records.
        pub outcome: String => "outcome",
        /// The largest value that a browser may report. With a larger or negative value, the outcome counts, and reports
        /// show the value as ignored.
        pub max_value: f64 => "maxValue" = 10_000.0,
    }
}

record! {
    /// An event that pages may send with a tracking SDK.
    pub struct TrackedEvent {
        /// The event's name, such as `Product Viewed`. `page` stands for all page views.
        pub event: String => "event",
        /// The largest value that a browser may report, in the reporting currency. An event with a larger value is rejected.
        pub max_value: f64 => "maxValue" = 10_000.0,
    }
}

impl Site {
    /// Returns the key under which the site's visitors are stored.
    pub fn visitor_key(&self) -> &str {
        self.visitor_key.as_deref().unwrap_or(&self.site_key)
    }

    /// Returns true if the site's pages may send shop events, such as Promotion Viewed or Order Completed.
    pub fn tracks_shop_events(&self, settings: &Settings) -> bool {
        self.tracked_events.iter().any(|tracked| settings.shop_event(&tracked.event).is_some())
    }

    /// Returns true if the site allows `origin`, the value of a request's `Origin` header. O(origins).
    pub fn allows_origin(&self, origin: &str) -> bool {
        self.allowed_origins.iter().any(|allowed| match allowed.split_once('*') {
            None => allowed == origin,
            Some((scheme, parent)) => {
                let labels = origin.strip_prefix(scheme).and_then(|rest| rest.strip_suffix(parent));
                labels.is_some_and(is_host_name)
            }
        })
    }

    /// Returns true if both sites allow some origin. O(origins²).
    pub(crate) fn shares_origin(&self, other: &Site) -> bool {
        // Any label can stand for a wildcard, because the wider of two patterns matches it.
        let allows_any_of = |site: &Site, origins: &[String]| {
            origins.iter().any(|origin| site.allows_origin(&origin.replace('*', "_")))
        };
        allows_any_of(self, &other.allowed_origins) || allows_any_of(other, &self.allowed_origins)
    }
}

/// Returns true if `text` is a host name: lowercase labels separated by dots.
pub(crate) fn is_host_name(text: &str) -> bool {
    let is_of_label = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    text.split('.').all(|label| !label.is_empty() && label.bytes().all(is_of_label))
}

/// Returns an origin as browsers write it: in lower case, without a default port or a final slash. `None` if `text` is no origin.
/// The host may begin with `*.` before at least two labels.
pub fn normal_origin(text: &str) -> Option<String> {
    let text = text.strip_suffix('/').unwrap_or(text).to_ascii_lowercase();
    let (scheme, authority) = text.split_once("://")?;
    let default_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };

    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse::<u16>().ok()?),
        None => (authority, default_port),
    };

    let is_host = match (host.strip_prefix("*."), host.strip_prefix('[').and_then(|host| host.strip_suffix(']'))) {
        (Some(parent), _) => is_host_name(parent) && parent.contains('.'),
        (None, Some(address)) => address.parse::<core::net::Ipv6Addr>().is_ok(),
        (None, None) => is_host_name(host),
    };

    let port = if port == default_port { String::new() } else { format!(":{port}") };
    is_host.then(|| format!("{scheme}://{host}{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::fault::Faults;
    use crate::fields::record::Field;
    use crate::value::Value;

    #[test]
    fn an_origin_is_written_as_browsers_write_it() {
        for (given, normal) in [
            ("HTTPS://Shop.Example:443/", Some("https://shop.example")),
            ("http://localhost:3000", Some("http://localhost:3000")),
            ("http://[::1]:80", Some("http://[::1]")),
            ("https://*.shop.example", Some("https://*.shop.example")),
            ("shop.example", None),
            ("https://shop.example/cart", None),
            ("https://ann@shop.example", None),
            ("https://*.example", None),
            ("https://www.*.example", None),
            ("*", None),
        ] {
            assert_eq!(normal_origin(given).as_deref(), normal, "{given}");
        }
    }

    #[test]
    fn a_star_stands_for_subdomains_and_nothing_else() {
        let members = [("name", "s"), ("kind", "proffer"), ("siteKey", "s")];
        let mut site =
            Site::read(&Value::map(members.map(|(name, text)| (name, Value::text(text)))), &mut Faults::new()).unwrap();
        site.allowed_origins = vec!["https://*.shop.example".to_owned()];
        assert!(site.allows_origin("https://www.shop.example") && site.allows_origin("https://a.b.shop.example"));
        for other in [
            "https://shop.example",
            "https://myshop.example",
            "http://www.shop.example",
            "https://www.shop.example:8443",
            "https://www.shop.example.other.example",
            "https://other.example/.shop.example",
            "null",
        ] {
            assert!(!site.allows_origin(other), "{other}");
        }
    }
}
