//! Rate limits per client, checked before anything else of a call is read. Clients are identified by source address and by the key they present
//! (docs/adr/0033). Each node counts separately.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use governor::middleware::StateInformationMiddleware;
use governor::state::keyed::DashMapStateStore;
use governor::{Quota, RateLimiter, clock};
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::types::metrics::Counter;
use proffer_engine::catalog::Actor;
use proffer_engine::choice;

use crate::auth::jwt::{self, Issuer};
use crate::limits::RATES_FORGET_EVERY;
use crate::problem::Problem;

/// The response header that gives a client's remaining calls; `POLICY` gives the limit. Both are defined in
/// draft-ietf-httpapi-ratelimit-headers-10.
const LEFT: HeaderName = HeaderName::from_static("ratelimit");
const POLICY: HeaderName = HeaderName::from_static("ratelimit-policy");

/// Limits on each client's calls per second, as both average rate and burst size. `None` means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// Maximum calls per second from one IPv4 address or IPv6 /64 network. `None` means no limit.
    pub by_address: Option<NonZeroU32>,
    /// Maximum calls per second with one API key or JWT subject. `None` means no limit.
    pub by_key: Option<NonZeroU32>,
}

/// The source address of a request. The accept loop puts it into the request's extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client(pub IpAddr);

/// Enforces the rate limits of each client, by IP address and by API key.
pub struct Throttle {
    limits: Vec<Limit>,
    /// Hashes client identities. Its random seed keeps callers from choosing a key that collides with another's.
    hasher: RandomState,
    /// The identity provider whose JWTs are accepted, if one is configured.
    issuer: Option<Arc<ArcSwap<Issuer>>>,
}

/// The result of checking a call against its client's rate limits.
#[derive(Debug, Default)]
pub struct Counted {
    /// Rate limit headers for the response, if there are any limits.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// [`Problem::Busy`] if the client exceeded its rate. The call must then be refused with this problem.
    pub refused: Option<Problem>,
}

choice! {
    /// The property that identifies a client.
    pub enum By {
        /// The client's IP address.
        Address => "address",
        /// The client's API key or JWT subject.
        Key => "key",
    }
}

struct Limit {
    by: By,
    per_second: NonZeroU32,
    clients: RateLimiter<u64, DashMapStateStore<u64>, Boottime, StateInformationMiddleware>,
    clock: Boottime,
    asked: AtomicUsize,
    refused: Counter,
}

#[derive(Clone)]
struct Boottime(Arc<dyn Clock>);

impl clock::Clock for Boottime {
    type Instant = Duration;

    fn now(&self) -> Duration {
        self.0.boottime()
    }
}

/// Length in bits of the IPv6 prefix that counts as one client, because one machine may own a whole /64 network.
pub(crate) const MACHINE_BITS: u32 = 64;

/// Returns an IPv4 address, or the first `bits` of an IPv6 address.
pub(crate) fn network(address: IpAddr, bits: u32) -> u128 {
    match address.to_canonical() {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits() >> (128 - bits) << (128 - bits),
    }
}

impl Throttle {
    /// Creates a throttle that enforces the given rates.
    pub fn new(rates: Rates, clock: &Arc<dyn Clock>, issuer: Option<Arc<ArcSwap<Issuer>>>) -> Self {
        let limit = |(by, per_second): (By, Option<NonZeroU32>)| {
            let per_second = per_second?;
            let clock = Boottime(Arc::clone(clock));
            let clients = RateLimiter::new(Quota::per_second(per_second), DashMapStateStore::default(), clock.clone());
            Some(Limit { by, per_second, clients, clock, asked: AtomicUsize::new(0), refused: Counter::default() })
        };
        let limits = [(By::Address, rates.by_address), (By::Key, rates.by_key)].into_iter().filter_map(limit).collect();
        Throttle { limits, hasher: RandomState::new(), issuer }
    }

    /// Returns the hash that identifies the calling client; `None` if the client cannot be identified.
    fn client(&self, limit: &Limit, request: &Request) -> Option<u64> {
        let hasher = &self.hasher;
        let headers = request.headers();
        match (limit.by, headers.get("x-api-key")) {
            (By::Address, _) => Some(hasher.hash_one(network(request.extensions().get::<Client>()?.0, MACHINE_BITS))),
            (By::Key, Some(key)) => Some(hasher.hash_one(key.as_bytes())),
            (By::Key, None) => {
                let issuer = self.issuer.as_ref()?.load();
                let token = jwt::shown(headers)?;
                // Tokens are renewed, their callers stay. One that lets nobody in takes nothing of whom it names.
                let caller = issuer.identity(token, limit.clock.0.wall());
                Some(
                    caller.map_or_else(
                        |_| hasher.hash_one(token),
                        |caller| hasher.hash_one(Actor::subject(&caller.name)),
                    ),
                )
            }
        }
    }

    /// Counts a call against its client's rate limits. Health probes are exempt.
    pub fn count(&self, request: &Request) -> Counted {
        if ["/livez", "/readyz"].contains(&request.uri().path()) {
            return Counted::default();
        }

        let mut left = Vec::new();
        let mut policy = Vec::new();
        let mut refused = None;
        for limit in &self.limits {
            let Some(client) = self.client(limit, request) else { continue };
            let remaining = limit.count(client).unwrap_or_else(|problem| {
                refused = Some(problem);
                0
            });

            let client_kind = limit.by.as_str();
            left.push(format!("\"{client_kind}\";r={remaining}"));
            policy.push(format!("\"{client_kind}\";q={};w=1", limit.per_second));
            if refused.is_some() {
                // It takes nothing of what others leave.
                break;
            }
        }

        let header =
            |items: &[String]| HeaderValue::from_str(&items.join(", ")).expect("words and numbers are visible");
        let headers = match left.is_empty() {
            true => Vec::new(),
            false => vec![(LEFT, header(&left)), (POLICY, header(&policy))],
        };
        Counted { headers, refused }
    }

    /// Returns the number of rejected calls for each rate limit: `address` and `key`.
    pub fn refused(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.limits.iter().map(|limit| (limit.by.as_str(), limit.refused.get()))
    }
}

impl Limit {
    /// Counts a call, and returns the number of calls that the client has left. O(1), except for a periodic sweep.
    fn count(&self, client: u64) -> Result<u32, Problem> {
        if self.asked.fetch_add(1, Ordering::Relaxed) % RATES_FORGET_EVERY == RATES_FORGET_EVERY - 1 {
            // Whoever calls with another key each time leaves no more than a second's worth of them.
            self.clients.retain_recent();
        }
        let taken = self.clients.check_key(&client);
        taken.map(|state| state.remaining_burst_capacity()).map_err(|until| {
            self.refused.add(1);
            let wait = until.wait_time_from(clock::Clock::now(&self.clock));
            let per_second = self.per_second;
            let client_kind = self.by.as_str();
            Problem::Busy {
                message: format!(
                    "too many calls from one {client_kind}: the limit is {per_second} per second; retry at a lower rate"
                ),
                retry_after_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).max(1),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use proffer_cluster::ports::testing::ManualClock;
    use proffer_engine::time::Timestamp;

    use super::*;

    fn request(address: &str, key: &str, path: &str) -> Request {
        let request = Request::builder().uri(path).header("X-API-Key", key);
        request.extension(Client(address.parse().unwrap())).body(Body::empty()).unwrap()
    }

    fn throttle(by_address: u32, by_key: u32) -> (Throttle, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::new(Timestamp(5)));
        let rates = Rates { by_address: NonZeroU32::new(by_address), by_key: NonZeroU32::new(by_key) };
        (Throttle::new(rates, &(Arc::clone(&clock) as Arc<dyn Clock>), None), clock)
    }

    /// The header that says what is left, or after how many milliseconds to call again.
    fn count(throttle: &Throttle, address: &str, key: &str) -> Result<String, u64> {
        let Counted { headers, refused } = throttle.count(&request(address, key, "/api/v1/recommend"));
        let left = headers.first().map_or("", |(_, left)| left.to_str().unwrap());
        match refused {
            None => Ok(left.to_owned()),
            Some(problem) => {
                assert!(left.ends_with("r=0"), "{left}");
                Err(problem.retry_after_ms().unwrap())
            }
        }
    }

    #[test]
    fn a_client_has_its_calls_back_after_a_while_and_takes_none_of_anothers() {
        let (throttle, clock) = throttle(0, 2);
        let ask = |key: &str| count(&throttle, "10.0.0.1", key);
        assert_eq!(ask("a").unwrap(), "\"key\";r=1");
        assert_eq!(ask("a").unwrap(), "\"key\";r=0");
        assert_eq!(ask("a"), Err(500));
        assert_eq!(ask("b").unwrap(), "\"key\";r=1");
        clock.advance(Duration::from_millis(499));
        assert_eq!(ask("a"), Err(1));
        clock.advance(Duration::from_millis(1));
        assert_eq!(ask("a").unwrap(), "\"key\";r=0");
        assert_eq!(throttle.refused().collect::<Vec<_>>(), [("key", 2)]);
    }

    #[test]
    fn whoever_has_many_addresses_of_one_network_is_one_client() {
        let (throttle, _) = throttle(2, 0);
        let ask = |address: &str| count(&throttle, address, "a").is_ok();
        assert!(ask("2001:db8::1") && ask("2001:db8::2") && !ask("2001:db8:0:0:5::3"));
        assert!(ask("2001:db8:0:1::1") && ask("10.0.0.1") && ask("::ffff:10.0.0.1") && !ask("10.0.0.1"));
        assert!(ask("10.0.0.2"));
    }

    #[test]
    fn probes_are_free() {
        let (throttle, _) = throttle(1, 1);
        let is_free = |request: &Request| {
            let Counted { headers, refused } = throttle.count(request);
            headers.is_empty() && refused.is_none()
        };
        assert_eq!(count(&throttle, "10.0.0.1", "a").unwrap(), "\"address\";r=0, \"key\";r=0");
        assert!(count(&throttle, "10.0.0.1", "a").is_err());
        assert!(is_free(&request("10.0.0.1", "a", "/livez")));
    }

    #[test]
    fn clients_that_do_not_come_back_are_forgotten() {
        let (throttle, clock) = throttle(0, 5);
        for key in 0..3 * RATES_FORGET_EVERY {
            assert!(count(&throttle, "10.0.0.1", &key.to_string()).is_ok());
            clock.advance(Duration::from_millis(1));
        }
        let kept = throttle.limits[0].clients.len();
        assert!(kept <= RATES_FORGET_EVERY + 1_000, "{kept}");
    }
}
