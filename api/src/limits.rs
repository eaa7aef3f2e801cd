//! Every limit of the HTTP interface, named. Limits that a tenant can set are settings, those of authored text lie in `engine`.

use std::time::Duration;

/// Largest body of an ordinary request.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of a body that nobody wants which are read all the same: a client that is still writing would lose the answer.
pub const DISCARD_BYTES_MAX: usize = 2 * BULK_BODY_BYTES_MAX;
/// Time that this may take.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// The same with the pauses below.
pub const PACED_DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause for each MiB of such a body from the second on, while the node serves customers. All such bodies take turns.
pub const DISCARD_TIME_PER_MIB: Duration = Duration::from_millis(20);
/// Deepest nesting of a body that holds a whole catalog: its lines lie in a list in an object.
pub const CATALOG_DEPTH_MAX: usize = JSON_DEPTH_MAX + 2;
/// Largest body of a bulk request: rows of a schema, an import.
pub const BULK_BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// One client may have so many times as many connections as there are places left.
pub const CONNECTIONS_OF_ONE: usize = 9;
/// Number of concurrent customer calls that a node admits, however busy its processors are.
pub const CALLS_AT_ONCE: usize = 64;
/// While more are open, it is looked this often whether calls wait for a processor.
pub const LOAD_POLL: Duration = Duration::from_millis(5);
/// Scheduling delay above which calls count as waiting for a processor. The node then admits fewer calls.
pub const LATE: Duration = Duration::from_millis(15);
/// The delay must stay above [`LATE`] for this long first, as in CoDel (RFC 8289).
pub const LATE_FOR: Duration = Duration::from_millis(100);
/// For this long after an overload, the first such delay counts.
pub const OVERLOAD_MEMORY: Duration = Duration::from_millis(1_600);
/// Suggested retry delay when a node is overloaded.
pub const BUSY_RETRY_AFTER_MS: u64 = 200;
/// Delay of the next call on the connection of a client that an overloaded node has just rejected.
pub const BUSY_PAUSE: Duration = Duration::from_millis(BUSY_RETRY_AFTER_MS);
/// Bulk requests that are read, tried or written at a time: each holds its body and what was made of it, and an import a copy of
/// the catalog's tables.
pub const BULK_REQUESTS_MAX: usize = 4;
/// Batches of decisions on one node at a time.
pub const BATCHES_MAX: usize = 8;
/// Maximum number of concurrent batches of one tenant on a node.
pub const BATCHES_PER_TENANT: usize = BATCHES_MAX / 2;
/// Bulk requests of one tenant on a node, those that still send their body included.
pub const UPLOADS_PER_TENANT: usize = 4;
/// Ordinary calls of one tenant on a node. Each [`SMALL_BODY_BYTES`] of a body count as one more.
pub const OPEN_CALLS_PER_TENANT: usize = 4_096;
/// A larger body is parsed and answered at low priority, and throttled beside busy tenants.
pub const SMALL_BODY_BYTES: usize = 16 * 1024;
/// Bytes of one tenant's large answers that wait for their clients on a node. The answer that reaches it may overshoot it.
pub const UNREAD_BYTES_PER_TENANT: usize = 256 * 1024 * 1024;
/// A larger answer counts toward that. A larger line of a stream waits for its client alone.
pub const SMALL_ANSWER_BYTES: usize = 64 * 1024;
/// Calls of a tenant that work at full priority while another tenant is active. Most of them wait for a commit.
pub const FOREGROUND_CALLS_PER_PROCESSOR: usize = 16;
/// Further ones that work at low priority.
pub const OVERFLOW_CALLS_PER_PROCESSOR: usize = 32;
/// Calls of a tenant with a large body, or about no customer, that work at a time while another tenant is active.
pub const HEAVY_CALLS_PER_TENANT: usize = 2;
/// Time between two catalog writes of a tenant while another tenant is active.
pub const EDIT_PAUSE: Duration = Duration::from_millis(25);
/// Processor time that an import may take between two pauses while another tenant is active.
pub const COMPUTATION_SLICE: Duration = Duration::from_micros(500);
/// Memory that the values of one bulk body may take once they are parsed.
pub const PARSED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The same for a whole catalog, which an editor or admin sends in one call.
pub const PARSED_CATALOG_BYTES_MAX: usize = 4 * PARSED_BYTES_MAX;
/// Decisions of one batch that are under way at a time: little of what a shard takes.
pub const BATCH_IN_FLIGHT: usize = 8;
/// The same where each copies what it reads: dry runs and explanations.
pub const BATCH_COPIES_IN_FLIGHT: usize = 2;
/// After so many customers a batch tells how far it is.
pub const BATCH_LINES_PROGRESS: u64 = 1_000;
/// Lines of a batch that wait for its client.
pub const BATCH_LINES_WAITING: usize = 64;
/// A batch whose client takes no line for so long ends.
pub const BATCH_STALLED: Duration = Duration::from_secs(30);
/// Maximum number of attempts for one customer of a batch while no node answers or accepts more calls.
pub const BATCH_TRIES: u32 = 6;
/// Delay before the second attempt. It doubles for each further attempt.
pub const BATCH_RETRY: Duration = Duration::from_millis(100);
/// A batch in which so many customers in a row cannot be decided for, all tries included, ends.
pub const BATCH_UNAVAILABLE_MAX: u32 = 16;
/// Suggested retry delay when a node has no capacity for a bulk request.
pub const BULK_RETRY_AFTER_MS: u64 = 1_000;
/// Wait of the next call on the connection of a refused bulk request.
pub const BULK_BUSY_PAUSE: Duration = Duration::from_millis(BULK_RETRY_AFTER_MS);
/// Deepest nesting of lists and objects in a body.
pub const JSON_DEPTH_MAX: usize = 32;
/// Time an ordinary request may take, unless configured.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_000);
/// A call whose body arrives within this time, under the same catalog, has its key checked only once.
pub const KEY_CHECK_FRESH: Duration = Duration::from_micros(200);
/// Timeout multiplier for catalog changes. An exclusion waits for the lease of a stopped node, and for an election if that node led the catalog.
pub const AUTHOR_PATIENCE: u32 = 3;
/// Time before its deadline at which a write stops waiting for other nodes. This leaves time to report that it is written.
pub const LAST_WORD: Duration = Duration::from_millis(20);
/// Suggested retry delay for a call that was lost in transit.
pub const LOST_RETRY_AFTER_MS: u64 = 100;
/// Time that a profile which has been written may take to be read back for the answer.
pub const READ_BACK_TIMEOUT: Duration = Duration::from_millis(200);
/// Suggested retry delay when a node is recovering.
pub const STARTING_RETRY_AFTER_MS: u64 = 1_000;
/// Longest time from when a token was issued to when it expires: nothing else takes it back.
pub const JWT_SECONDS_MAX: f64 = 86_400.0;
/// Maximum clock skew between the token issuer and the cluster.
pub const JWT_LEEWAY_SECONDS: f64 = 30.0;
/// Longest time that the secrets before a rotation may go on working.
pub const OVERLAP_SECONDS_MAX: u32 = 30 * 86_400;
/// Time that the body of a bulk request may take, and the whole of one that only reads.
pub const BULK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time that an import may take. Beside busy tenants, most of it is pauses.
pub const IMPORT_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest `customerId`, in bytes.
pub const CUSTOMER_ID_BYTES_MAX: usize = 256;
/// Largest `limit` of an answer or a slot.
pub const PROPOSITIONS_LIMIT_MAX: u32 = 50;
/// Most propositions that one answer can hold over all its slots: so many fit into a `recommendationId`.
pub const PROPOSITIONS_MAX: u32 = 150;
/// Most slots that one request in Adobe's shape may name.
pub const PROPOSITION_REQUESTS_MAX: usize = 30;
/// Largest `xdm:itemCount` of one.
pub const ADOBE_ITEMS_MAX: u32 = 30;
/// Longest `recommendationId`, in characters.
pub const RECOMMENDATION_ID_BYTES_MAX: usize = 8 * 1024;
/// Longest idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 256;
/// Most attributes, and as many context values, in one request or profile.
pub const ATTRIBUTES_MAX: usize = 1_000;
/// Most segments in one request or profile.
pub const SEGMENTS_MAX: usize = 1_000;
/// Most offers, and as many creatives, that a request may exclude.
pub const EXCLUDES_MAX: usize = 1_000;
/// Longest name of an attribute, segment, session and the like, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// Longest request id taken from a client, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Items in a page of a list unless asked for otherwise.
pub const PAGE_DEFAULT: usize = 100;
/// Most items in a page of a list.
pub const PAGE_MAX: usize = 1_000;
/// Most bad lines of a bulk body that are listed.
pub const BAD_LINES_MAX: usize = 100;
/// Most lines in a bulk body.
pub const BULK_LINES_MAX: usize = 500_000;
/// Maximum time by which the timestamp of an outcome may be ahead of the cluster's clock.
pub const TIMESTAMP_AHEAD_MS_MAX: i64 = 5 * 60 * 1_000;
/// Largest `conversionValue`, either side of 0, before and after its conversion to the reporting currency.
pub const CONVERSION_VALUE_MAX: f64 = 1e9;

/// An offer is a trouble once so many sampled decisions could have proposed it, and no decision did.
pub const NEVER_PROPOSED_SAMPLES_MIN: u32 = 50;
/// Entries of the audit trail that are answered at once.
pub const AUDIT_PAGE_MAX: u64 = 1_000;
/// Changes that are tried out at once.
pub const WHAT_IF_CHANGES_MAX: usize = 100;
/// Offers of which it is told how often they would be proposed, and as many caps of which it is told what would be taken.
pub const WHAT_IF_OFFERS_MAX: usize = 200;
/// Customers that a sample has unless asked for otherwise.
pub const WHAT_IF_PROFILES: u32 = 1_000;
/// Most that it can have.
pub const WHAT_IF_PROFILES_MAX: u32 = 100_000;
/// After so many of them it is told how far it is.
pub const WHAT_IF_PROFILES_PROGRESS: u64 = 200;
/// Decisions that are made again at a time, off the threads that answer.
pub const WHAT_IF_TRACES_AT_ONCE: usize = 32;
/// Most days that a forecast looks ahead.
pub const FORECAST_DAYS_MAX: i64 = 92;
/// Most decisions a day that it assumes.
pub const FORECAST_DECISIONS_MAX: u64 = 100_000_000_000;
/// Most reasons, and most displaced offers, that it lists for one offer.
pub const FORECAST_REASONS_MAX: usize = 5;
/// It reports progress, and ends if its client is gone, after this much processor time.
pub const FORECAST_SLICE: Duration = Duration::from_millis(250);
/// The same after this many simulated decisions.
pub const FORECAST_SLICE_VISITS: usize = 5_000;
/// Once in so many calls those clients are forgotten that have all of their rate back.
pub const RATES_FORGET_EVERY: usize = 4_096;
/// Maximum number of changes of each kind that a dry run of an import lists.
pub const IMPORT_CHANGES_MAX: usize = 1_000;

/// Warnings about the lines of one kind that an import lists.
pub const WARNINGS_MAX: usize = 100;
/// Time that an answer waits for the shards to check names, types and values. A shard that takes longer is left out.
pub const WARNING_TIMEOUT: Duration = Duration::from_millis(250);
/// Bytes of one value that an explanation shows.
pub const COMPARED_BYTES_MAX: usize = 512;
/// Entities of one write that are tried on the largest input.
pub const STRESSED_MAX: usize = 100;
/// Node ids whose names are rendered once, for headers. The name of a higher id is rendered for each answer.
pub const NODE_NAMES_KEPT: u64 = 1_024;

/// Body of a call to a site. A browser's beacon has at most 64 KiB.
pub const SITE_BODY_BYTES_MAX: usize = 128 * 1024;
/// Events of one alloy call. Alloy itself sends one.
pub const SITE_EVENTS_MAX: usize = 10;
/// Identities of one alloy event that are read.
pub const IDENTITIES_MAX: usize = 20;
/// Length of a customer token or an event token.
pub const SITE_TOKEN_BYTES_MAX: usize = 8 * 1024;
/// Length of a `Host` that addresses in an answer repeat: a domain name and a port.
pub const HOST_BYTES_MAX: usize = 253 + 6;
/// Length of a click's target.
pub const CLICK_TARGET_BYTES_MAX: usize = 2 * 1024;
/// Life of a customer token, unless its request says otherwise.
pub const CUSTOMER_TOKEN_SECONDS: u32 = 86_400;
/// The longest life of a customer token.
pub const CUSTOMER_TOKEN_SECONDS_MAX: u32 = 30 * 86_400;
/// Outcomes that an address may report for each decision that it may ask for.
pub const OUTCOMES_PER_DECISION: u32 = 10;
/// Merges an hour that the pages of one customer may try.
pub const SIGN_INS_PER_HOUR: u32 = 20;
/// Opt-outs of new visitors an hour that one address may store.
pub const CONSENTS_PER_HOUR_PER_ADDRESS: u32 = 600;
/// The same for a whole site.
pub const CONSENTS_PER_HOUR: u32 = 36_000;
/// Time for which a node retries the outcomes of a site's call.
pub const OUTCOME_PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two such tries.
pub const OUTCOME_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Time for which a node retries an opt-out of a site's call.
pub const OPT_OUT_PATIENCE: Duration = Duration::from_secs(600);
/// Pause between two tries of an opt-out.
pub const OPT_OUT_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Calls of one tenant whose outcomes a node retries at a time. Opt-outs have as many places of their own.
pub const RETRYING_CALLS_PER_TENANT: usize = 4_096;
/// Visitors of one tenant that a node admits as evidence in a day.
pub const EVIDENCE_VISITORS_MAX: usize = 900_000;
/// Rates of addresses and customers that a node tracks for all sites. Beyond that, only a site's own limits apply to a new one.
pub const SITE_RATES_MAX: usize = 1 << 20;
/// Units of a global cap that a caller of a site may take, however small its share is.
pub const SHARE_UNITS_MIN: u64 = 5;
/// Counts of callers' units that a node keeps for one tenant. Beyond that, it forgets the callers who took least.
pub const SHARE_COUNTS_MAX: usize = 1 << 15;
