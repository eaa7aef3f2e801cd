//! The limits of the HTTP interface. Limits that a tenant can change are settings, and the engine limits authored text.

use std::time::Duration;

/// Maximum body size of an ordinary request.
pub const BODY_BYTES_MAX: usize = 1024 * 1024;
/// Maximum bytes of an unwanted body that are read and dropped, so that a client that is still writing gets the
/// response.
pub const DISCARD_BYTES_MAX: usize = 2 * BULK_BODY_BYTES_MAX;
/// Time limit for reading and dropping an unwanted body.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for dropping an unwanted body, including the pauses of [`DISCARD_TIME_PER_MIB`].
pub const PACED_DISCARD_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after each further MiB that is read and dropped of a refused body, while the node serves customers.
pub const DISCARD_TIME_PER_MIB: Duration = Duration::from_millis(20);
/// Maximum nesting depth of a catalog import, which wraps each entity in a list inside an object.
pub const CATALOG_DEPTH_MAX: usize = JSON_DEPTH_MAX + 2;
/// Maximum body size of a bulk request, such as an import or the rows of a schema.
pub const BULK_BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum size of a model file.
pub const MODEL_FILE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum body size of a model's upload: the file, its check rows and its options.
pub const MODEL_FORM_BYTES_MAX: usize = MODEL_FILE_BYTES_MAX + 16 * 1024 * 1024;
/// Maximum size of one tree, and of a model's category names. Each is stored by one command.
pub const MODEL_PART_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum number of check rows in a model's upload.
pub const CHECK_ROWS_MAX: usize = 100_000;
/// Maximum size of one check row, and of their header.
pub const CHECK_LINE_BYTES_MAX: u64 = 256 * 1024;
/// Maximum number of rows that one call scores.
pub const SCORED_ROWS_MAX: usize = 10_000;
/// Limits one client's connections, as a multiple of the number of connections that are still free.
pub const CONNECTIONS_OF_ONE: usize = 9;
/// Number of concurrent customer calls that a node admits, however busy its processors are.
pub const CALLS_AT_ONCE: usize = 64;
/// Interval at which the scheduling delay is measured while more than [`CALLS_AT_ONCE`] calls are open.
pub const LOAD_POLL: Duration = Duration::from_millis(5);
/// Scheduling delay above which calls count as waiting for a processor. The node then admits fewer calls.
pub const LATE: Duration = Duration::from_millis(15);
/// Time for which the scheduling delay must exceed [`LATE`] before fewer calls are admitted, as in CoDel (RFC 8289).
pub const LATE_FOR: Duration = Duration::from_millis(100);
/// Time after an overload during which a single scheduling delay above [`LATE`] lowers the concurrency limit again.
pub const OVERLOAD_MEMORY: Duration = Duration::from_millis(1_600);
/// Suggested retry delay when a node is overloaded.
pub const BUSY_RETRY_AFTER_MS: u64 = 200;
/// Delay of the next call on the connection of a client that an overloaded node has just rejected.
pub const BUSY_PAUSE: Duration = Duration::from_millis(BUSY_RETRY_AFTER_MS);
/// Maximum number of bulk requests that a node processes at a time. Each holds its parsed body in memory, and an import
/// also holds a copy of the catalog's tables.
pub const BULK_REQUESTS_MAX: usize = 4;
/// Maximum number of concurrent batches on a node.
pub const BATCHES_MAX: usize = 8;
/// Maximum number of concurrent batches of one tenant on a node.
pub const BATCHES_PER_TENANT: usize = BATCHES_MAX / 2;
/// Maximum number of one tenant's bulk requests on a node, including those that are still uploading.
pub const UPLOADS_PER_TENANT: usize = 4;
/// Maximum number of one tenant's open ordinary calls on a node. Each [`SMALL_BODY_BYTES`] of body count as one more.
pub const OPEN_CALLS_PER_TENANT: usize = 4_096;
/// A request body above this size is handled at low priority, and throttled while other tenants are busy.
pub const SMALL_BODY_BYTES: usize = 16 * 1024;
/// Maximum bytes of one tenant's large responses that a node buffers for slow clients. One response may exceed it.
pub const UNREAD_BYTES_PER_TENANT: usize = 256 * 1024 * 1024;
/// Response size above which a response counts toward [`UNREAD_BYTES_PER_TENANT`].
pub const SMALL_ANSWER_BYTES: usize = 64 * 1024;
/// Number of a tenant's calls per processor that run at full priority while another tenant is active.
pub const FOREGROUND_CALLS_PER_PROCESSOR: usize = 16;
/// Number of a tenant's calls per processor that run at low priority once its full-priority permits are in use.
pub const OVERFLOW_CALLS_PER_PROCESSOR: usize = 32;
/// Maximum number of a tenant's concurrent heavy calls (large, or not about a customer) while another tenant is active.
pub const HEAVY_CALLS_PER_TENANT: usize = 2;
/// Time between two catalog writes of a tenant while another tenant is active.
pub const EDIT_PAUSE: Duration = Duration::from_millis(25);
/// Processor time that an import may take between two pauses while another tenant is active.
pub const COMPUTATION_SLICE: Duration = Duration::from_micros(500);
/// Maximum memory that the parsed values of one bulk body may take.
pub const PARSED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Maximum size of the body of an import that can hold entities, for a caller who may draft changes.
pub const CATALOG_BODY_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum number of kinds in one import. The rows of each schema are one kind.
pub const IMPORT_KINDS_MAX: usize = 1_000;
/// Number of concurrent calls with which an import excludes offers.
pub const IMPORT_CALLS_IN_FLIGHT: usize = 32;
/// Maximum memory that the flows, schemas, rows and customer data of one `POST /import` may take once parsed.
pub const PARSED_CATALOG_BYTES_MAX: usize = 4 * PARSED_BYTES_MAX;
/// Number of concurrent decisions of one batch. It is far below a shard's capacity.
pub const BATCH_IN_FLIGHT: usize = 8;
/// Number of concurrent decisions in a batch of dry runs or explanations. It is low because they copy their inputs.
pub const BATCH_COPIES_IN_FLIGHT: usize = 2;
/// Number of customers between two progress lines of a batch.
pub const BATCH_LINES_PROGRESS: u64 = 1_000;
/// Maximum number of a batch's lines that are buffered for its client.
pub const BATCH_LINES_WAITING: usize = 64;
/// Time after which a batch is aborted if its client reads no line.
pub const BATCH_STALLED: Duration = Duration::from_secs(30);
/// Maximum number of attempts for one customer of a batch, while the cluster is unavailable or overloaded.
pub const BATCH_TRIES: u32 = 6;
/// Delay before a batch's second attempt for a customer. Each further attempt waits this much longer.
pub const BATCH_RETRY: Duration = Duration::from_millis(100);
/// Number of consecutive customers whose attempts all fail before a batch is aborted.
pub const BATCH_UNAVAILABLE_MAX: u32 = 16;
/// Suggested retry delay when a node has no capacity for a bulk request.
pub const BULK_RETRY_AFTER_MS: u64 = 1_000;
/// Delay of the next call on a connection whose bulk request was refused.
pub const BULK_BUSY_PAUSE: Duration = Duration::from_millis(BULK_RETRY_AFTER_MS);
/// Maximum nesting depth of lists and objects in a request body.
pub const JSON_DEPTH_MAX: usize = 32;
/// Default time limit of a request that is not a bulk request.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(2_000);
/// Time for which a call's API key check stays valid. The key is checked again if the body takes longer to arrive.
pub const KEY_CHECK_FRESH: Duration = Duration::from_micros(200);
/// Multiplies the request timeout for catalog writes, which may wait for a stopped node's lease and for an election.
pub const AUTHOR_PATIENCE: u32 = 3;
/// Time before its deadline at which a write stops waiting for other nodes, so that it can still send a response.
pub const LAST_WORD: Duration = Duration::from_millis(20);
/// Suggested retry delay for a call that was lost in transit.
pub const LOST_RETRY_AFTER_MS: u64 = 100;
/// Time limit for reading a profile back after a write, to return it in the response.
pub const READ_BACK_TIMEOUT: Duration = Duration::from_millis(200);
/// Suggested retry delay when a node is recovering.
pub const STARTING_RETRY_AFTER_MS: u64 = 1_000;
/// Maximum lifetime of a JWT. A token cannot be revoked, so it must expire soon.
pub const JWT_SECONDS_MAX: f64 = 86_400.0;
/// Maximum clock skew between the token issuer and the cluster.
pub const JWT_LEEWAY_SECONDS: f64 = 30.0;
/// Maximum time for which an API key's earlier secrets stay valid after a rotation.
pub const OVERLAP_SECONDS_MAX: u32 = 30 * 86_400;
/// Time limit for uploading a bulk body, and for the whole of a bulk request that only reads.
pub const BULK_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit of an import. While other tenants are busy, the import spends most of it in pauses.
pub const IMPORT_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest `customerId`, in bytes.
pub const CUSTOMER_ID_BYTES_MAX: usize = 256;
/// Maximum `limit` of a decision or of one slot.
pub const PROPOSITIONS_LIMIT_MAX: u32 = 50;
/// Maximum number of propositions in one response, over all slots. More would not fit into a `recommendationId`.
pub const PROPOSITIONS_MAX: u32 = 150;
/// Maximum number of slots in one Adobe request.
pub const PROPOSITION_REQUESTS_MAX: usize = 30;
/// Maximum `xdm:itemCount` of one slot in an Adobe request.
pub const ADOBE_ITEMS_MAX: u32 = 30;
/// Longest `recommendationId`, in characters.
pub const RECOMMENDATION_ID_BYTES_MAX: usize = 8 * 1024;
/// Longest idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 256;
/// Maximum number of attributes in one request or profile. Context values have the same limit.
pub const ATTRIBUTES_MAX: usize = proffer_engine::limits::ATTRIBUTES_PER_PROFILE;
/// Maximum number of offers, and of creatives, that a request may exclude.
pub const EXCLUDES_MAX: usize = 1_000;
/// Maximum length in bytes of a name, such as that of an attribute, a segment or a session.
pub const NAME_BYTES_MAX: usize = 256;
/// Longest request id taken from a client, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Default number of items in a page of a list.
pub const PAGE_DEFAULT: usize = 100;
/// Maximum number of items in a page of a list.
pub const PAGE_MAX: usize = 1_000;
/// Size at which a page of profiles, reference rows, changes or effects ends early.
pub const LISTED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Number of profiles that a page of `GET /profiles` reads at the same time.
pub const PROFILES_READ_AT_ONCE: usize = 32;
/// Maximum number of invalid lines that the error of a bulk request lists.
pub const BAD_LINES_MAX: usize = 100;
/// Most lines in a bulk body.
pub const BULK_LINES_MAX: usize = 500_000;
/// Maximum time by which the timestamp of an outcome may be ahead of the cluster's clock.
pub const TIMESTAMP_AHEAD_MS_MAX: i64 = 5 * 60 * 1_000;
/// Maximum absolute `conversionValue`, both before and after its conversion to the reporting currency.
pub const CONVERSION_VALUE_MAX: f64 = 1e9;
/// Time within which a node does not show the ignored value of a page's repeated outcome again.
pub const IGNORED_VALUE_MEMORY: Duration = Duration::from_secs(86_400);

/// Minimum number of sampled decisions that could have proposed an offer, before a report calls it never proposed.
pub const NEVER_PROPOSED_SAMPLES_MIN: u32 = 50;
/// Maximum number of entries in a page of the audit trail.
pub const AUDIT_PAGE_MAX: u64 = 1_000;
/// Maximum number of records in a page of the decision log.
pub const LOG_PAGE_MAX: u64 = 10_000;
/// Default number of days in a report.
pub const REPORT_DAYS_DEFAULT: u16 = 30;
/// Maximum number of traces in one what-if or forecast.
pub const WHAT_IF_TRACES_MAX: usize = 1_000;
/// Maximum number of offers, and of caps, that a what-if report lists.
pub const WHAT_IF_OFFERS_MAX: usize = 200;
/// Default number of customers in a what-if sample.
pub const WHAT_IF_PROFILES: u32 = 1_000;
/// Maximum number of customers in a what-if sample.
pub const WHAT_IF_PROFILES_MAX: u32 = 100_000;
/// Maximum number of rules in an audience count.
pub const AUDIENCE_RULES_MAX: usize = 50;
/// Number of customers between two progress lines of a what-if.
pub const WHAT_IF_PROFILES_PROGRESS: u64 = 200;
/// Number of traces that a what-if compares in one piece of background work.
pub const WHAT_IF_TRACES_AT_ONCE: usize = 32;
/// Most days that a forecast looks ahead.
pub const FORECAST_DAYS_MAX: i64 = 92;
/// Maximum number of decisions a day that a forecast may assume.
pub const FORECAST_DECISIONS_MAX: u64 = 100_000_000_000;
/// Maximum number of loss reasons, and of displaced offers, that a forecast lists for one offer.
pub const FORECAST_REASONS_MAX: usize = 5;
/// Processor time after which a forecast reports progress and checks that its client is still connected.
pub const FORECAST_SLICE: Duration = Duration::from_millis(250);
/// Number of simulated decisions after which a forecast reports progress and checks for its client.
pub const FORECAST_SLICE_VISITS: usize = 5_000;
/// Number of calls between two sweeps that remove idle clients from the rate limiter.
pub const RATES_FORGET_EVERY: usize = 4_096;
/// Maximum number of changes of each kind that a dry run of an import lists.
pub const IMPORT_CHANGES_MAX: usize = 1_000;

/// Maximum number of warnings that an import lists for each kind.
pub const WARNINGS_MAX: usize = 100;
/// Maximum number of changes that a change set returns without paging.
pub const SET_CHANGES_LISTED: usize = 1_000;
/// Maximum number of ids in the header `X-Failing-Change-Sets`.
pub const FAILING_SETS_LISTED: usize = 20;
/// Time that a response waits for the shards' data for its warnings. A shard that takes longer is skipped.
pub const WARNING_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum size of a value that an explanation shows.
pub const COMPARED_BYTES_MAX: usize = 512;
/// Maximum number of entities in one write that are tested for exceeding a decision's work budget.
pub const STRESSED_MAX: usize = 100;
/// Number of node ids whose header values are cached. The name of a higher id is formatted for each response.
pub const NODE_NAMES_KEPT: u64 = 1_024;

/// Maximum size of an MCP message.
pub const MCP_BODY_BYTES_MAX: usize = 256 * 1024;
/// Maximum nesting depth of an MCP message, which wraps a tool's arguments in two objects.
pub const MCP_DEPTH_MAX: usize = JSON_DEPTH_MAX + 2;
/// Maximum size of the response that becomes a tool's result. A larger one would fill an agent's context.
pub const MCP_RESULT_BYTES_MAX: usize = 256 * 1024;

/// Maximum body size of a call to a site. A browser's beacon has at most 64 KiB.
pub const SITE_BODY_BYTES_MAX: usize = 128 * 1024;
/// Maximum size of a server's batch from a tracking SDK, also without compression. RudderStack's Python SDK fills 4 MB.
pub const TRACKING_BODY_BYTES_MAX: usize = 5 * 1024 * 1024;
/// Maximum number of messages in a batch from a tracking SDK.
pub const TRACKING_MESSAGES_MAX: usize = 2_500;
/// Number of persons whose messages in one batch are applied side by side.
pub const TRACKING_PERSONS_AT_ONCE: usize = 32;
/// Time limit for a batch from a tracking SDK. It outlasts a failover, and ends before the SDKs stop waiting.
pub const TRACKING_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum number of tracking batches whose progress a node keeps for a tenant's servers, and again for its pages.
pub const UNFINISHED_BATCHES_MAX: usize = 64;
/// Time for which a node keeps the progress of an unfinished tracking batch.
pub const UNFINISHED_BATCH_LIFETIME: Duration = Duration::from_secs(600);
/// Maximum number of events in one call of Adobe's Web SDK (alloy), which itself sends one.
pub const SITE_EVENTS_MAX: usize = 10;
/// Maximum number of identities in one alloy event.
pub const IDENTITIES_MAX: usize = 20;
/// The number of ids in a page's call that count as one further call toward its rate limits.
pub const IDS_PER_CALL: usize = 5;
/// Maximum length of a customer token or an event token.
pub const SITE_TOKEN_BYTES_MAX: usize = 8 * 1024;
/// Maximum length in bytes of a `Host` header that is copied into a response's URLs: a domain name and a port.
pub const HOST_BYTES_MAX: usize = 253 + 6;
/// Maximum length of the URL that a click redirects to.
pub const CLICK_TARGET_BYTES_MAX: usize = 2 * 1024;
/// Default lifetime of a customer token.
pub const CUSTOMER_TOKEN_SECONDS: u32 = 86_400;
/// Maximum lifetime of a customer token.
pub const CUSTOMER_TOKEN_SECONDS_MAX: u32 = 30 * 86_400;
/// An address's rate limit for outcomes, as a multiple of its rate limit for decisions.
pub const OUTCOMES_PER_DECISION: u32 = 10;
/// Maximum number of sign-in merges per hour that one customer's pages may attempt.
pub const SIGN_INS_PER_HOUR: u32 = 20;
/// Maximum number of opt-outs of new visitors per hour from one address.
pub const CONSENTS_PER_HOUR_PER_ADDRESS: u32 = 600;
/// Maximum number of opt-outs of new visitors per hour for a whole site.
pub const CONSENTS_PER_HOUR: u32 = 36_000;
/// Maximum number of calls per second from one address whose opt-outs are read although they get no decision.
pub const OPT_OUT_CHECKS_PER_SECOND_PER_ADDRESS: u32 = 200;
/// Maximum number of calls per second of one tenant whose opt-outs are read although they get no decision.
pub const OPT_OUT_CHECKS_PER_SECOND: u32 = 4_000;
/// Time for which a node retries the outcomes of a site's call.
pub const OUTCOME_PATIENCE: Duration = Duration::from_secs(30);
/// Pause between two attempts to store the outcomes of a site's call.
pub const OUTCOME_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Time for which a node retries an opt-out of a site's call.
pub const OPT_OUT_PATIENCE: Duration = Duration::from_secs(600);
/// Pause between two tries of an opt-out.
pub const OPT_OUT_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of one tenant's calls whose outcomes a node retries at a time. Opt-outs have an equal, separate
/// limit.
pub const RETRYING_CALLS_PER_TENANT: usize = 4_096;
/// Maximum number of one tenant's visitors per day that a node counts as learning evidence.
pub const EVIDENCE_VISITORS_MAX: usize = 900_000;
/// Maximum number of site callers whose rates a node tracks. Further callers are limited only by their site's rate.
pub const SITE_RATES_MAX: usize = 1 << 20;
/// Minimum number of a global cap's units that one caller of a site may use, however small its percentage is.
pub const SHARE_UNITS_MIN: u64 = 5;
/// Maximum number of per-caller cap counters for one tenant on a node. The callers who used least are evicted first.
pub const SHARE_COUNTS_MAX: usize = 1 << 15;
/// The number of codes on one page of a pool's codes. Each page reads all profiles, so pages are large.
pub const CODES_PER_PAGE: usize = 10_000;
/// Maximum number of orders in one line with `movedOrders` of an export.
pub const MOVED_ORDERS_PER_LINE: usize = 100;
/// Maximum number of `expiredOrders` in all summaries of one customer's export. Each summary has the same ones.
pub const EXPIRED_ORDERS_PER_EXPORT: usize = 32_768;
/// Maximum number of `expiredOrders` with a hash in one line of an export.
pub const EXPIRED_ORDERS_PER_LINE: usize = 1_024;
/// Maximum number of hashes in the `expiredIds` of all summaries of one customer's export. Each summary has the same ones.
pub const EXPIRED_IDS_PER_EXPORT: usize = 131_072;
/// Maximum number of hashes in the `expiredIds` of one line. They must fit into one command.
pub const EXPIRED_IDS_PER_LINE: usize = 16_384;
/// Number of aliases that an import of history merges at the same time.
pub const MERGES_AT_ONCE: usize = 64;
