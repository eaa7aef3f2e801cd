//! The engine's named limits, grouped by the module that enforces them.

use crate::time::{DAY_MS, SECOND_MS};

// Profiles (profile/).

/// Retention period of a profile's impressions and outcomes. It is longer than any window of a cap or policy.
pub const RETENTION_MS: i64 = 400 * DAY_MS;
/// Default and maximum of the quota `factBytes`: the size of one profile's facts and metrics, in bytes.
pub const FACT_BYTES_MAX: u32 = 4 << 20;
/// Size of a profile's facts, in bytes, up to which it takes the refunds of servers and reserved outcomes, whatever the quota.
pub const FACT_BYTES_WITH_REFUNDS: usize = 5 << 20;
/// Bytes beyond the quota for further reports of known orders. One tracking message can become several reports.
pub const KNOWN_ORDER_BYTES: usize = 64 << 10;
/// Maximum number of a profile's reservations, holds, lapsed units, opt-outs, cap uses and idempotency keys, each.
pub const INTERACTIONS_PER_PROFILE: usize = 4_096;
/// Number of a profile's orders from which web pages add none.
pub const PAGE_ORDERS_PER_PROFILE: usize = 1_024;
/// Maximum number of expired orders whose hashes a profile keeps. Any order from the time of the others is taken for one of them.
pub const EXPIRED_ORDERS_PER_PROFILE: usize = 4_096;
/// Maximum number of different reports and refunds of one order from one source.
pub const FACTS_PER_ORDER: usize = 256;
/// Number of past records, together with the caps and metrics that count them, at which one command is full.
pub const PAST_PARTS_PER_COMMAND: usize = 64;
/// Maximum number of attributes, including removed ones, for which a profile keeps the time of the last write.
pub const WRITE_TIMES_PER_PROFILE: usize = 2 * ATTRIBUTES_PER_PROFILE;
/// Number of a profile's propositions without an outcome beyond which old ones are dropped. An outcome that names a
/// dropped one brings it back.
pub const UNJOINED_PROPOSITIONS_PER_PROFILE: usize = 2_048;
/// Maximum number of lifetime counters that a profile keeps for impressions that have left its history.
pub const OLDER_PER_PROFILE: usize = 16_384;
/// Maximum number of distinct mandatory offers that a profile counts in one day, whatever the tenant's settings.
pub const MANDATORY_PER_PROFILE: u32 = 1_000;
/// Maximum number of timestamps kept for all rolling caps of one profile.
pub const ROLLING_TIMES_PER_PROFILE: usize = 65_536;
/// Maximum size in bytes of the answers that one profile keeps for retries.
/// Beyond it, decisions with an idempotency key get a 429.
pub const KEYED_BYTES_PER_PROFILE: u64 = 2 * 1_024 * 1_024;
/// Maximum memory for a profile's attributes, segments and rows together, in bytes.
pub const VALUE_BYTES_PER_PROFILE: usize = 3 * 1_024 * 1_024;
/// Maximum number of timestamps kept for one rolling profile cap, and so the highest limit of such a cap.
pub const ROLLING_TIMES: u64 = 1_000;
/// Maximum number of attributes in a profile, and of columns in a row.
pub const ATTRIBUTES_PER_PROFILE: usize = 1_000;
/// Maximum number of segments in a profile.
pub const SEGMENTS_PER_PROFILE: usize = 1_000;
/// Maximum number of rows in a profile, which has at most one row per schema.
pub const ROWS_PER_PROFILE: usize = 100;
/// Maximum encoded size of a profile's attributes, or of one row, in bytes.
pub const ATTRIBUTE_BYTES: usize = 64 * 1_024;
/// Maximum number of attribute, column and segment names of a tenant in one shard, whatever the tenant's quota.
pub const NAMES_PER_TENANT: usize = 100_000;
/// Maximum number of texts in a tenant's dictionary in one shard. Further texts stay in their profiles.
pub const WORDS_PER_TENANT: usize = 4_096;
/// The lengths in bytes that a text in a dictionary may have.
pub const WORD_BYTES: std::ops::RangeInclusive<usize> = 2..=64;
/// Number of times that a table of profiles must have a text before the text enters the dictionary.
pub const WORD_REPEATS_MIN: u32 = 4;
/// Maximum number of rows in a table of profiles that a shard applies as one command.
pub const TABLE_ROWS_MAX: usize = 512;
/// Maximum weight of the profiles that such a command changes, in bytes. It bounds the command's time.
pub const TABLE_PROFILE_BYTES_MAX: usize = 8 * 1_024 * 1_024;
/// Maximum total length of a table's attribute names, in bytes. Each of its commands has all of them.
pub const TABLE_NAME_BYTES_MAX: usize = 16 * 1_024;
/// Number of a profile's orders from which servers add none, except by a refund or with a reservation.
pub const ORDERS_PER_PROFILE: usize = 16_384;
/// Maximum number of erased orders, and of moved orders, whose hashes an id keeps. It refuses orders before it has more.
pub const ERASED_ORDERS_PER_PROFILE: usize = ORDERS_PER_PROFILE + INTERACTIONS_PER_PROFILE;
/// Time for which an erased customer stays on the erasure list, so that restoring a backup can erase them again.
pub const ERASURE_LISTED_MS: i64 = 400 * DAY_MS;
/// Time for which a visitor's opt-outs are kept after the last visit.
pub const VISITOR_OPT_OUT_MS: i64 = 400 * DAY_MS;
/// Minimum interval between updates of a visitor's last-visit time by decisions that write nothing else.
pub const VISIT_GRAIN_MS: i64 = 60_000;
/// Maximum number of visitors that one command may evict.
pub const EVICTIONS_PER_COMMAND: usize = 128;
/// Bytes that a tenant's visitors may always use in one shard, even while memory is tight.
pub const VISITOR_BYTES_FLOOR: u64 = 1 << 20;
/// Under memory pressure, a shard's visitor data may grow only to the next multiple of this many bytes.
pub const VISITOR_BYTES_STEP: u64 = 1 << 16;
/// Number of a visitor's opt-outs that count as one entry of the quota `visitorOptOuts`.
pub const OPT_OUTS_PER_ENTRY: usize = 16;
/// The largest work budget of a decision that an operator can set, in steps.
pub const DECISION_STEPS_MAX: u32 = 100_000_000;
/// Maximum size in bytes of an answer kept for retries. A larger answer is kept without its computed fields.
pub const KEPT_ANSWER_BYTES: usize = 128 * 1_024;
/// Maximum length of the property value that names a metric's group, in bytes. Longer values are not counted.
pub const METRIC_GROUP_BYTES: usize = 255;
/// Maximum number of experiments that a profile takes part in at once. The outcome windows of all of them together are
/// limited by [`INTERACTIONS_PER_PROFILE`].
pub const EXPERIMENTS_PER_PROFILE: usize = 64;
/// Maximum number of orders that only web pages have reported, for one profile and day.
pub const PAGE_ORDERS_PER_DAY: usize = 10;
/// Maximum number of event types in the setting `purchaseEvents`.
pub const PURCHASE_EVENTS_MAX: usize = 32;
/// Maximum number of uplift counters (model, offer, stratum) of one tenant in a shard.
/// They are never freed, and nodes exchange all of them.
pub const STRATA_PER_TENANT: usize = 8_192;
/// Maximum number of online learners' counters (model, offer, group) of one tenant in a shard.
/// Nodes exchange all of them.
pub const RECEPTIONS_PER_TENANT: usize = 8_192;
/// Number of counters that calibrated models may add beyond [`RECEPTIONS_PER_TENANT`]. Each is shared by all offers
/// that found no room for a counter of their own.
pub const RECEPTIONS_SPARE: usize = 1_024;
/// Maximum number of regular expressions in one flow. Validating one takes the catalog's leader milliseconds.
pub const FLOW_PATTERNS_MAX: usize = 16;
/// Default of the setting `evidenceDays`.
pub const EVIDENCE_DAYS_DEFAULT: u32 = 400;
/// Maximum of the setting `evidenceDays`.
pub const EVIDENCE_DAYS_MAX: u32 = 800;
/// Number of recent days whose evidence a shard keeps day by day. Older days are folded into calendar months.
pub const EVIDENCE_SINGLE_DAYS: u32 = 30;
/// Days of evidence kept at daily resolution while a tenant exceeds [`EVIDENCE_COUNTERS_MAX`] counters in a shard.
pub const EVIDENCE_SINGLE_DAYS_MIN: u32 = 3;
/// Number of a tenant's evidence counters in a shard above which daily counts are folded into months sooner.
pub const EVIDENCE_COUNTERS_MAX: usize = 500_000;
/// Maximum number of date ranges in `droppedEvidence` or `droppedReports`, of a tenant or of one site.
pub const DROPPED_RANGES_MAX: usize = 100;
/// Number of counters of deleted offers and categories that a shard may keep, however small the catalog is.
pub const EVIDENCE_SLACK: usize = 64;
/// Maximum number of deleted offers, and of deleted categories, whose evidence counters one command removes.
pub const EVIDENCE_FORGOTTEN_MAX: usize = 8_192;
/// Days without an impression after which an online learner's counter may be evicted from a full table.
pub const RECEPTION_DAYS: u32 = 30;
/// Bound on one customer's revenue in an experiment, positive or negative, in micro-units.
/// It keeps sums of squares over 10^8 customers exact.
pub const EXPERIMENT_REVENUE_MAX: i64 = 1_000_000_000_000_000;
/// Time for which the id of a merged visitor resolves to the profile it was merged into.
pub const MERGED_MS: i64 = 30 * DAY_MS;
/// The largest value of the setting `outcomeWindowDays`.
pub const OUTCOME_WINDOW_DAYS_MAX: u32 = 365;
/// The time in which a retry can complete a failed call that ends an alias.
pub const ALIAS_END_RETRY_MS: i64 = DAY_MS;
/// Maximum number of days for which a node keeps the decision log. It is shorter than [`MERGED_MS`], so that an erasure
/// still knows every merged id that the log has records of.
pub const LOG_DAYS_MAX: u16 = 28;
/// Time for which a shard remembers an erasure, so that readers of the decision log can leave out the customer's records.
pub const ERASED_KEPT_MS: i64 = (LOG_DAYS_MAX as i64 + 3) * DAY_MS;
/// Number of days for which reports are kept: 15 months.
pub const REPORT_DAYS: u32 = 458;
/// Maximum number of a tenant's `loggedAttributes`.
pub const LOGGED_ATTRIBUTES_MAX: usize = 32;
/// Maximum stored size of a logged attribute's value, in bytes.
pub const LOGGED_VALUE_BYTES_MAX: usize = 256;
/// The number of aliases at which a profile refuses customers, and of merges within [`MERGED_MS`] at which it refuses visitors.
pub const MERGES_PER_PROFILE: usize = 1_000;
/// Maximum number of merged ids in a profile, including inherited ones. Two customers fit, however often they have signed in.
pub const MERGED_IDS_MAX: usize = 3 * MERGES_PER_PROFILE;
/// Maximum encoded size of a profile that is merged into another, in bytes. The profile must fit in one log record.
pub const PROFILE_TRANSFER_BYTES: usize = 3 << 20;
/// Maximum number of propositions in one command. The same limit applies to withheld offers, policy holds and units of
/// soft caps.
pub const PROPOSITIONS_PER_TAKE: usize = 10_000;
/// Target size in memory of one piece of an encoded shard, in bytes. A single profile may exceed it.
pub const PIECE_BYTES: usize = 1_024 * 1_024;
/// The largest weight of a profile that a shard keeps packed, in bytes. A larger one takes too long to unpack for each call.
pub const PACKED_PROFILE_BYTES_MAX: usize = 4 * 1_024;
/// The number of small profiles that a shard keeps open for customers with at most one recent decision, for each slot that it holds.
pub const OPEN_NEWCOMERS_PER_SLOT: usize = 2;
/// The most such profiles in one shard. They are open only from the start of a call until its command commits.
pub const OPEN_NEWCOMERS_MAX: usize = 128;
/// The same as [`OPEN_NEWCOMERS_PER_SLOT`] for customers who have several decisions in their outcome windows.
pub const OPEN_FREQUENT_PER_SLOT: usize = 32;
/// The memory, in bytes, of the data that one handover moves between shards. A larger slot moves alone.
pub const PARCEL_BYTES: usize = 4 * 1_024 * 1_024;
/// The bytes of an encoded parcel that one command carries.
pub const PARCEL_PART_BYTES: usize = 240 * 1_024;
/// Maximum number of past revisions of a tenant's catalog that are kept for replaying decisions.
pub const PAST_REVISIONS_MAX: usize = 1_000;
/// Maximum memory for the replaced entities of past revisions, in bytes. They are stored with the catalog.
pub const PAST_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Maximum number of audit trail entries kept for a tenant.
/// Older entries are dropped, but remain part of the hash chain.
pub const TRAIL_ENTRIES_MAX: usize = 10_000;
/// Maximum encoded size of a tenant's audit trail entries, in bytes. They are stored with the catalog.
pub const TRAIL_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Maximum number of other changed items that an audit trail entry lists besides the entity that it is about.
pub const TRAIL_ALSO_MAX: usize = 1_000;
/// Maximum number of conditions, and of segments, in an `any_condition` rule.
pub const ANY_CONDITIONS_MAX: usize = 20;
/// Maximum number of a shard's profiles that are read to suggest the values of an attribute.
pub const HINT_PROFILES_MAX: usize = 10_000;
/// Maximum number of values that are read in those profiles.
pub const HINT_VALUES_READ_MAX: usize = 100_000;
/// Maximum number of suggested values.
pub const HINT_VALUES_MAX: usize = 300;
/// Maximum number of changes in a what-if.
pub const CHANGES_MAX: usize = 100;
/// Maximum number of changes in a change set.
pub const CHANGE_SET_CHANGES_MAX: u32 = 500_000;
/// Maximum number of changes of one entity in a change set.
pub const CHANGES_PER_ENTITY_MAX: usize = 100;
/// Maximum number of times that a refused change is tried again after the other changes of its set.
pub const CHANGE_ROUNDS_MAX: u8 = 16;
/// Target size of the changes that one command carries, in bytes.
pub const CHANGE_PIECE_BYTES: usize = 128 << 10;
/// Number of faults after which the refusal of a change set lists no further change.
pub const CHANGE_SET_FAULTS_MAX: usize = 1_000;
/// Maximum number of warnings that a change set lists.
pub const CHANGE_SET_WARNINGS_MAX: usize = 500;
/// Number of a set's audit entries after which its routine changes get none of their own.
pub const AUDITED_CHANGES_MAX: u64 = 1_000;
/// Stored size above which a change set counts as large, in bytes. Large sets have their own room.
pub const LARGE_CHANGE_SET_BYTES: u64 = 2 << 20;
/// Time without a step after which an open transaction no longer keeps other writes out.
pub const TRANSACTION_IDLE_MS: i64 = 15_000;
/// The least bytes that a change set counts against its quota. This limits the number of sets.
pub const CHANGE_SET_BYTES_MIN: usize = 16 << 10;
/// Time after which a due change set that is still scheduled counts as overdue.
pub const CHANGE_SET_OVERDUE_MS: i64 = 60_000;
/// The work of one step of a transaction, which bounds the time that it holds up other writes: the sizes of the entities
/// that it writes, plus the next two amounts.
pub const STEP_WORK_BYTES: usize = 1 << 20;
/// The work that each written entity adds to a change set, besides its size.
pub const WRITE_WORK_BYTES: usize = 4 << 10;
/// The work that publishing a flow adds to a change set.
pub const FLOW_PUBLICATION_WORK_BYTES: usize = 512 << 10;
/// Maximum length of a reviewer's comment, in characters.
pub const COMMENT_CHARS_MAX: usize = 2_000;
/// Maximum number of ids in one record of an encoded catalog.
pub const IDS_PER_RECORD: usize = 4_096;

// Global caps (budget/).

/// Number of time buckets in a rolling cap's window. Spent units become free again one bucket at a time.
pub const COOLING_BUCKETS: i64 = 64;
/// Time before the end of a period at which the account for the next period is opened.
pub const OPEN_AHEAD_MS: i64 = 3_600 * SECOND_MS;
/// Time for which a shard that found the pool empty counts as waiting for units, unless it asks again.
pub const STARVING_MS: i64 = 5 * SECOND_MS;
/// Maximum number of slices in a pacing plan: the hours of a week.
pub const PLAN_SLICES_MAX: usize = 168;
/// Maximum number of decisions that a forecast simulates for one catalog.
pub const FORECAST_VISITS: u64 = 60_000;
/// Maximum number of decisions that a forecast simulates for one day.
pub const FORECAST_DAY_VISITS: u64 = 10_000;
/// Approximate number of a forecast's simulated decisions that are explained.
pub const FORECAST_EXPLAINED: u64 = 400;
/// Maximum total size, in bytes, of the profiles that a forecast simulates in one day. With larger profiles, a forecast
/// simulates fewer decisions, and each stands for more real ones.
pub const FORECAST_BYTES: usize = 32 << 20;

// Authored input (catalog/). All are inclusive.

/// Maximum length of a name, in characters.
pub const NAME_CHARS_MAX: usize = 255;
/// Maximum length of a description, in characters.
pub const DESCRIPTION_CHARS_MAX: usize = 10_000;
/// Maximum length of a label, a reason or another short text, in characters.
pub const TEXT_CHARS_MAX: usize = 1_000;
/// Maximum length of a key, tag, segment name, attribute name or other word, in characters.
pub const WORD_CHARS_MAX: usize = 255;
/// Maximum length of an id, in bytes.
pub const ID_BYTES_MAX: usize = 128;
/// Maximum length of a tenant's name, in bytes.
pub const TENANT_ID_BYTES_MAX: usize = 64;
/// Maximum number of items in any list that has no tighter limit.
pub const LIST_ITEMS_MAX: usize = 1_000;
/// Maximum number of tags of one offer.
pub const TAGS_MAX: usize = 100;
/// Maximum number of caps of one offer.
pub const CAPS_MAX: usize = 50;
/// Maximum number of entities that one deletion changes or deletes. Other tenants' changes wait while it runs.
pub const CASCADE_MAX: usize = 4_000;
/// Maximum total size of the entities that one deletion changes or deletes, in bytes.
pub const CASCADE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of scopes of one rule or policy.
pub const SCOPES_MAX: usize = 100;
/// Maximum number of custom fields of one category.
pub const CUSTOM_FIELDS_MAX: usize = 500;
/// Maximum length of a chain of computed fields in which each reads the one before.
pub const COMPUTED_DEPTH_MAX: usize = 64;
/// Maximum number of explicit members of one collection.
pub const COLLECTION_OFFERS_MAX: usize = 10_000;
/// Maximum number of columns of one schema.
pub const SCHEMA_FIELDS_MAX: usize = 500;
/// Number of changes in a set above which its reference rows get no audit entries of their own.
pub const AUDITED_ROWS_MAX: u32 = 100;
/// Size in bytes above which an audit entry has the count and hash of reference rows instead of their values.
pub const AUDITED_ROW_BYTES_MAX: usize = 2 << 10;
/// Maximum number of rows of one reference schema.
pub const REFERENCE_ROWS_MAX: usize = 100_000;
/// Maximum size in bytes of all reference rows of one tenant. Every node and every catalog snapshot holds these rows.
pub const REFERENCE_BYTES_MAX: usize = 128 * 1_024 * 1_024;
/// Maximum number of custom outcome types that a tenant can ever create.
pub const CUSTOM_OUTCOMES_MAX: usize = 1_000;
/// Maximum number of API keys of one tenant. The same limit applies to the keys ever loaded from files.
pub const API_KEYS_MAX: usize = 1_000;
/// Maximum number of previous secrets of one API key that remain valid after rotation.
pub const API_SECRETS_MAX: usize = 8;
/// Maximum number of tenants of one cluster.
pub const TENANTS_MAX: usize = 10_000;
/// Maximum number of distinct names that one tenant's rules and formulas read.
/// Each name costs a slot in every decision, or a column over all offers.
pub const NAMES_READ_MAX: usize = 10_000;
/// Maximum number of distinct scoring plans in one tenant's published flows, counting each channel override.
/// Each plan costs a column over all offers.
pub const PLANS_MAX: usize = 64;
/// Maximum number of distinct prefixes under which one tenant's published flows load rows.
pub const PREFIXES_MAX: usize = 1_000;
/// Maximum number of nodes of one flow.
pub const FLOW_NODES_MAX: usize = 100;
/// Maximum number of conditions in one filter, including nested ones.
pub const FILTER_CONDITIONS_MAX: usize = 200;
/// Maximum number of properties that one flow node adds to propositions.
pub const PROPERTIES_MAX: usize = 100;
/// Maximum number of distinct names read by the filters, conditions and properties of one tenant's published flows.
pub const FLOW_NAMES_READ_MAX: usize = 1_000;
/// Maximum depth of calls between flows, not counting the first flow.
pub const FLOW_CALLS_DEPTH_MAX: usize = 4;
/// Maximum number of paths through one flow's conditionals, including called flows. Each path is compiled.
pub const FLOW_WAYS_MAX: usize = 64;
/// Maximum number of nodes on one path through a flow, including called flows.
pub const FLOW_STEPS_MAX: usize = 500;
/// Maximum number of versions that a flow keeps. Publishing one more drops an old one.
pub const FLOW_VERSIONS_MAX: usize = 1_000;
/// Maximum nesting depth of a request body.
pub const BODY_DEPTH_MAX: usize = 32;
/// Maximum nesting depth of data decoded from a log, a snapshot or a peer.
/// It protects the stack, and exceeds the depth of anything that Proffer writes.
pub const DECODED_LEVELS_MAX: usize = 64;
const _: () = assert!(DECODED_LEVELS_MAX > BODY_DEPTH_MAX);
/// Maximum number of values (scalars, lists and objects) in a request body.
pub const BODY_VALUES_MAX: usize = 50_000;
/// Maximum size in bytes of all text in a request body. A write must fit in one log entry of 256 KiB.
pub const BODY_TEXT_BYTES_MAX: usize = 192 * 1024;
/// The highest limit of a cap. For a rolling profile cap, [`ROLLING_TIMES`] applies instead.
pub const CAP_LIMIT_MAX: u64 = 1_000_000_000_000;
/// Maximum duration of a reservation, in seconds.
pub const RESERVATION_SECONDS_MAX: u32 = 86_400;
/// Maximum look-back window of a rule or policy, in days. It is shorter than [`RETENTION_MS`].
pub const LOOKBACK_DAYS_MAX: f64 = 365.0;
/// Maximum number of behavioral metrics of one tenant.
pub const METRICS_MAX: usize = 100;
/// Highest value of one unit of a currency in the reporting currency.
pub const EXCHANGE_RATE_MAX: f64 = 1e9;
/// Maximum number of models of one tenant.
pub const MODELS_MAX: usize = 100;
/// Maximum number of features of one model.
pub const MODEL_FEATURES_MAX: usize = 200;
/// Maximum number of bins of one model feature.
pub const MODEL_BINS_MAX: usize = 100;
/// Maximum number of customer groups that the features of an uplift model or an online learner define.
pub const MODEL_STRATA_MAX: usize = 64;
/// Maximum number of online learners that learn from one flow.
pub const LEARNERS_PER_FLOW: usize = 4;
/// Maximum number of values listed in the bins of one model feature.
pub const MODEL_VALUES_MAX: usize = 200;
/// Upper bound of scales, deviations and odds in a model's config.
pub const MODEL_NUMBER_MAX: f64 = 1e12;
/// Maximum number of trees of one model.
pub const TREES_MAX: usize = 2_000;
/// Maximum number of leaves of one tree.
pub const TREE_LEAVES_MAX: usize = 256;
/// Maximum number of model files of one tenant.
pub const MODEL_FILES_MAX: usize = 1_000;
/// Target size of one piece of a model file, in bytes. A single tree may exceed it.
pub const MODEL_PIECE_BYTES: usize = 128 * 1_024;
/// Time for which a model file that nothing names is kept, in milliseconds.
pub const MODEL_FILE_GRACE_MS: i64 = crate::time::HOUR_MS;
/// Time for which a replaced model file is kept for replays, in milliseconds: the longest that a node keeps a trace.
pub const MODEL_FILE_TRACED_MS: i64 = 28 * crate::time::DAY_MS;
/// Number of words of leaf masks (64 leaves of one tree) that one work step scores for one offer.
pub const MASK_WORDS_PER_STEP: u64 = 32;
/// Factor by which walking the trees takes longer than scoring with leaf masks.
pub const TREE_WALK_SLOWDOWN: u64 = 64;
/// Maximum number of features that an explanation names for one model.
pub const EXPLAINED_FEATURES_MAX: usize = 5;
/// Maximum number of models that one score formula reads.
pub const FORMULA_MODELS_MAX: usize = 10;
/// Maximum number of models whose features decisions log for training.
pub const TRAINING_MODELS_MAX: usize = 10;
/// Size of a decision's logged features, in bytes, beyond which further propositions get none.
pub const LOGGED_FEATURE_BYTES_MAX: usize = 64 * 1_024;
/// Maximum number of conditions in the filters of one metric.
pub const METRIC_CONDITIONS_MAX: usize = 50;
/// The highest limit that a tenant may set on the slots in one request.
pub const SLOTS_MAX: u32 = 100;
/// The highest `split` of an offer or a creative.
pub const SPLIT_MAX: f64 = 1e6;
/// Maximum number of removed offers listed in one explanation.
pub const EXPLAIN_MAX: u32 = 10_000;
/// Maximum number of candidates that a rank node may keep.
pub const RANK_CANDIDATES_MAX: u32 = 1_000;
/// Maximum number of items on one page of a list.
pub const PAGE_ITEMS_MAX: usize = 1_000;
/// Default number of items on one page of a list.
pub const PAGE_ITEMS_DEFAULT: usize = 100;
/// Maximum number of words in the search of a list.
pub const SEARCH_WORDS_MAX: usize = 32;
/// Maximum weight of fatigue in the score.
pub const FATIGUE_STRENGTH_MAX: f64 = 100.0;
/// Maximum half-life of an exposure, in hours.
pub const HALF_LIFE_HOURS_MAX: f64 = 87_600.0;

/// Maximum number of distinct placeholders in one creative.
pub const PLACEHOLDERS_MAX: usize = 100;

/// Time for which an offer is not proposed again for the same `pageKey`.
pub const PAGE_MS: i64 = 1_800 * SECOND_MS;
/// Maximum number of comparisons that are listed for one removed offer.
pub const COMPARISONS_MAX: usize = 20;

// The work budget (expr/meter.rs).

/// Maximum steps for precomputing one predicate for one offer. A costlier predicate is evaluated in each decision.
pub const CELL_STEPS_MAX: u32 = 20_000;
/// Steps that compiling a catalog may spend on precomputing predicates, for each cell (one offer in one column) of the
/// quota `compiledCells`.
pub const COMPILE_STEPS_PER_CELL: u64 = 20;
/// The work budget of an explanation, as a multiple of a decision's budget.
pub const EXPLANATION_BUDGETS: u32 = 20;
/// Maximum number of steps that the filters of all metrics may take for the properties of one event.
pub const EVENT_STEPS_MAX: u32 = 100_000;
/// Maximum length of one text in a request's attributes or context, in bytes.
pub const REQUEST_TEXT_BYTES_MAX: usize = 8 * 1_024;

/// Maximum length of a `siteKey`, in bytes.
pub const SITE_KEY_BYTES_MAX: usize = 64;
/// Maximum number of items in each list of one site, such as its origins or slots.
pub const SITE_ITEMS_MAX: usize = 200;
/// Maximum length of a site's origin, scope or selector, in characters.
pub const SITE_TEXT_CHARS_MAX: usize = 512;

/// Longest text, in bytes, that shares its memory with equal texts when it is decoded.
pub const SHARED_TEXT_BYTES: usize = 16;
/// Number of recently decoded texts that each thread keeps for that sharing.
pub const RECENT_TEXTS: usize = 4_096;

/// Maximum length of a promotion code.
pub const CODE_CHARS_MAX: usize = 64;
/// Maximum number of codes that a pool imports.
pub const IMPORTED_CODES_MAX: u64 = 1_000_000;
/// Maximum number of codes that a pool generates.
pub const GENERATED_CODES_MAX: u64 = 1_000_000_000;
/// Maximum size of one command's part of a list of codes.
pub const CODE_PIECE_BYTES: usize = 128 * 1_024;
/// Time for which an interrupted upload of codes is kept, in milliseconds.
pub const CODE_UPLOAD_GRACE_MS: i64 = crate::time::HOUR_MS;
/// Maximum number of codes that one call revokes.
pub const REVOKED_CODES_PER_CALL: usize = 10_000;
/// Maximum number of personal codes in a profile. A decision, import or merge that would add more is refused.
pub const CODES_PER_PROFILE: usize = 1_024;
/// Maximum number of promotion codes that one customer holds at a time.
pub const CODE_HOLDS_PER_PROFILE: usize = 256;
