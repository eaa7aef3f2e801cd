//! Counts and durations of client requests, by route and status.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use axum::http::StatusCode;
use proffer_cluster::types::metrics::{Counter, Histogram, Spread};

use crate::auth::access::Route;

/// The HTTP statuses that have their own counter. All other statuses share one counter.
const STATUSES: [StatusCode; 19] = [
    StatusCode::OK,
    StatusCode::CREATED,
    StatusCode::ACCEPTED,
    StatusCode::NO_CONTENT,
    StatusCode::BAD_REQUEST,
    StatusCode::UNAUTHORIZED,
    StatusCode::FORBIDDEN,
    StatusCode::NOT_FOUND,
    StatusCode::METHOD_NOT_ALLOWED,
    StatusCode::CONFLICT,
    StatusCode::GONE,
    StatusCode::PRECONDITION_FAILED,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    StatusCode::UNPROCESSABLE_ENTITY,
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::INTERNAL_SERVER_ERROR,
    StatusCode::SERVICE_UNAVAILABLE,
    StatusCode::GATEWAY_TIMEOUT,
];

/// The index of a route in the list of all routes.
#[derive(Clone, Copy, Debug)]
pub struct RouteIndex(pub usize);

/// The response counts and durations of each route.
#[derive(Debug)]
pub struct Requests(Box<[(&'static Route, Answers)]>);

#[derive(Debug, Default)]
struct Answers {
    took: Histogram,
    by_status: [Counter; STATUSES.len()],
    others: Counter,
}

impl Requests {
    /// Returns empty counters for `routes`.
    pub fn new(routes: &'static [Route]) -> Self {
        Requests(routes.iter().map(|route| (route, Answers::default())).collect())
    }

    /// Records the status and duration of one response.
    pub fn note(&self, RouteIndex(place): RouteIndex, status: StatusCode, took: Duration) {
        let (_, answers) = &self.0[place];
        answers.took.note(took);
        let known = STATUSES.iter().position(|known| *known == status);
        known.map_or(&answers.others, |known| &answers.by_status[known]).add(1);
    }

    /// Returns the request durations of each route that has had requests.
    pub fn took(&self) -> impl Iterator<Item = (&'static Route, Spread)> {
        let spreads = self.0.iter().map(|(route, answers)| (*route, answers.took.spread()));
        spreads.filter(|(_, spread)| spread.count() > 0)
    }

    /// Returns the number of responses by route and status.
    pub fn answered(&self) -> impl Iterator<Item = (&'static Route, &'static str, u64)> {
        self.0.iter().flat_map(|(route, answers)| {
            let known = STATUSES.iter().zip(&answers.by_status).map(|(status, count)| (status.as_str(), count.get()));
            let all = known.chain([("other", answers.others.get())]);
            all.filter(|(_, count)| *count > 0).map(move |(status, count)| (*route, status, count))
        })
    }
}

/// The metrics that the HTTP layer records.
#[derive(Debug)]
pub struct Meters {
    /// Counts and durations of client requests.
    pub requests: Requests,

    /// Number of handler panics. `/readyz?verbose` also shows it.
    pub panics: Counter,
    /// Number of messages from tracking SDKs that were stored, or that had nothing to store.
    pub accepted_events: Counter,
    /// Number of messages from tracking SDKs that were rejected, in whole or in part.
    pub rejected_events: Counter,
    /// Unix time in seconds at which the node last finished sending a backup; 0 if it has sent none.
    pub backup_time: AtomicU64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::routes::routes;

    #[test]
    fn an_answer_counts_for_its_route_and_status() {
        let requests = Requests::new(routes());
        let place = |path| RouteIndex(routes().iter().position(|route| route.path == path).unwrap());
        let took = Duration::from_millis(2);
        for status in [StatusCode::OK, StatusCode::OK, StatusCode::TOO_MANY_REQUESTS, StatusCode::IM_A_TEAPOT] {
            requests.note(place("/api/v1/recommend"), status, took);
        }
        requests.note(place("/api/v1/respond"), StatusCode::OK, took);
        let answered: Vec<_> = requests.answered().map(|(route, status, count)| (route.path, status, count)).collect();
        let decided =
            [("200", 2), ("429", 1), ("other", 1)].map(|(status, count)| ("/api/v1/recommend", status, count));
        assert_eq!(answered, [&decided[..], &[("/api/v1/respond", "200", 1)]].concat());
        assert_eq!(requests.took().map(|(_, spread)| spread.count()).collect::<Vec<_>>(), [4, 1]);
    }
}
