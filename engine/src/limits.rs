//! Every named maximum of the engine, by owner.

use crate::time::{DAY_MS, SECOND_MS};

// Profiles (profile/).

/// Impressions, outcomes and the like stay in a profile's history for this long; windows are shorter.
pub const RETENTION_MS: i64 = 400 * DAY_MS;
/// Impressions in a profile's history. Of more within [`RETENTION_MS`], older ones of the same thing are counted together.
pub const EXPOSURES_PER_PROFILE: usize = 4_096;
/// Entries in each other list of a profile's interactions: outcomes, reservations, holds, decisions, opt-outs, ghosts, cap uses,
/// answered keys. What happens at the limit: see profile/state/room.rs.
pub const INTERACTIONS_PER_PROFILE: usize = 4_096;
/// Outcomes of a profile's decisions that are remembered so that each counts once; and as many lapsed units.
pub const ANSWERS_PER_PROFILE: usize = 16_384;
/// Things that a profile's impressions are counted by once they have left the history.
pub const OLDER_PER_PROFILE: usize = 16_384;
/// Distinct mandatory offers that a profile counts in one day, whatever the tenant allows.
pub const MANDATORY_PER_PROFILE: u32 = 1_000;
/// Times kept for all rolling caps of one profile.
pub const ROLLING_TIMES_PER_PROFILE: usize = 65_536;
/// Bytes of one profile's answers for retries. When they are full, its keyed decisions are refused (429).
pub const KEYED_BYTES_PER_PROFILE: u64 = 2 * 1_024 * 1_024;
/// Bytes of a profile's attributes, segments and rows together, in memory.
pub const VALUE_BYTES_PER_PROFILE: usize = 4 * 1_024 * 1_024;
/// Times kept for a rolling profile cap: its limit is at most this.
pub const ROLLING_TIMES: u64 = 1_000;
/// Attributes of a profile, and columns of a row.
pub const ATTRIBUTES_PER_PROFILE: usize = 1_000;
/// Segments of a profile.
pub const SEGMENTS_PER_PROFILE: usize = 1_000;
/// Rows of a profile: one a schema.
pub const ROWS_PER_PROFILE: usize = 100;
/// Bytes of a profile's attributes, or of one row, as encoded.
pub const ATTRIBUTE_BYTES: usize = 64 * 1_024;
/// Attribute, column and segment names of a tenant in one shard, whatever its quota.
pub const NAMES_PER_TENANT: usize = 100_000;
/// Time for which an erasure stays listed for use in a restore from backup.
pub const ERASURE_LISTED_MS: i64 = 400 * DAY_MS;
/// Time for which a visitor's opt-outs are kept after the last visit.
pub const VISITOR_OPT_OUT_MS: i64 = 400 * DAY_MS;
/// A decision that writes nothing records a visit only if the last recorded one is this old.
pub const VISIT_GRAIN_MS: i64 = 60_000;
/// Minimum age of a merge before the alias that it left can be evicted.
pub const ALIAS_UNEVICTABLE_MS: i64 = 60_000;
/// Visitors that one command may evict.
pub const EVICTIONS_PER_COMMAND: usize = 128;
/// Bytes that a tenant's visitors may grow to in one shard while memory is tight.
pub const VISITOR_BYTES_FLOOR: u64 = 1 << 20;
/// While memory is tight, a shard's visitors grow to the next multiple of this many bytes. The space that an eviction frees can then be used again.
pub const VISITOR_BYTES_STEP: u64 = 1 << 16;
/// A visitor takes one entry of `visitorOptOuts` for this many opt-outs.
pub const OPT_OUTS_PER_ENTRY: usize = 16;
/// The largest work budget of a decision that an operator can set, in steps.
pub const DECISION_STEPS_MAX: u32 = 100_000_000;
/// Bytes of an answer kept for retries: above, it is kept without its computed fields, which are of any size.
pub const KEPT_ANSWER_BYTES: usize = 128 * 1_024;
/// Series of behavioral metrics in one profile: one for each metric that does not count apart, and as many groups as there
/// is room for. Of more groups, the one that was fed least recently goes.
pub const METRIC_SERIES_PER_PROFILE: usize = 256;
/// Stretches of time that one series of a rolling window keeps apart. Of more, those in one 64th of the window are counted
/// together, at the time of the last.
pub const METRIC_BUCKETS_PER_SERIES: usize = 128;
/// Bytes of the property that a group of a metric is named by; of longer ones nothing is counted.
pub const METRIC_GROUP_BYTES: usize = 255;
/// Experiments that a profile takes part in at a time. Their windows together are at most [`INTERACTIONS_PER_PROFILE`].
pub const EXPERIMENTS_PER_PROFILE: usize = 64;
/// Kinds of outcomes that are kept of a customer in one experiment: all that a tenant can have.
pub const OUTCOMES_PER_EXPERIMENT: usize = CUSTOM_OUTCOMES_MAX + 24;
/// Kinds of outcomes that are kept offer by offer of a customer in one experiment. More are kept without the offer.
pub const REACTIONS_PER_EXPERIMENT: usize = 512;
/// Places (model, offer, stratum) that a shard counts apart for uplift, of one tenant, for good; nobody is counted in more. All of them are
/// sent from node to node.
pub const STRATA_PER_TENANT: usize = 8_192;
/// Places (model, offer, group) that a shard counts apart for online learners, of one tenant. All of them are sent from node to node.
pub const RECEPTIONS_PER_TENANT: usize = 8_192;
/// Further counters in a full table, which calibration shares between offers.
pub const RECEPTIONS_SPARE: usize = 1_024;
/// Regular expressions in one flow. Each takes milliseconds to compile, and the catalog's leader checks them.
pub const FLOW_PATTERNS_MAX: usize = 16;
/// Default of the setting `evidenceDays`.
pub const EVIDENCE_DAYS_DEFAULT: u32 = 400;
/// Maximum of the setting `evidenceDays`.
pub const EVIDENCE_DAYS_MAX: u32 = 800;
/// Recent days whose evidence a shard keeps singly. It folds older days into calendar months.
pub const EVIDENCE_SINGLE_DAYS: u32 = 30;
/// The same while a tenant has more than [`EVIDENCE_COUNTERS_MAX`] counters in the shard.
pub const EVIDENCE_SINGLE_DAYS_MIN: u32 = 3;
/// See [`EVIDENCE_SINGLE_DAYS_MIN`].
pub const EVIDENCE_COUNTERS_MAX: usize = 500_000;
/// Ranges in `droppedEvidence`, of a tenant or of one site.
pub const EVIDENCE_DROPS_MAX: usize = 100;
/// Counters of deleted offers and categories that a shard may keep, however small the catalog is.
pub const EVIDENCE_SLACK: usize = 64;
/// Counters of offers, and as many of categories, that one command drops.
pub const EVIDENCE_FORGOTTEN_MAX: usize = 8_192;
/// Days for which such a place is kept where others want its room and the offer was not shown there.
pub const RECEPTION_DAYS: u32 = 30;
/// Most that one customer's revenue counts for in an experiment, either side of 0, in micro-units: sums of squares over 10^8
/// customers stay exact.
pub const EXPERIMENT_REVENUE_MAX: i64 = 1_000_000_000_000_000;
/// Time for which the id of a merged profile resolves to the profile it was merged into.
pub const MERGED_MS: i64 = 30 * DAY_MS;
/// Profiles merged into one within that time.
pub const MERGES_PER_PROFILE: usize = 1_000;
/// Bytes of a profile that is merged into another, as encoded: it has to fit a record of the log.
pub const PROFILE_TRANSFER_BYTES: usize = 768 * 1_024;
/// Propositions, ghosts, policy holds and units of soft caps, each, in one command.
pub const PROPOSITIONS_PER_TAKE: usize = 10_000;
/// Size in memory at which a piece of an encoded shard is closed; one profile may exceed it.
pub const PIECE_BYTES: usize = 1_024 * 1_024;
/// Revisions of a tenant's catalog that can be gone back to, so that decisions are made again under them.
pub const PAST_REVISIONS_MAX: usize = 1_000;
/// Size in memory of what was replaced since, at most: it is stored with the catalog.
pub const PAST_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Changes of a tenant that are kept to be read: all are counted and sealed.
pub const TRAIL_ENTRIES_MAX: usize = 10_000;
/// Their encoded size at most: they are stored with the catalog.
pub const TRAIL_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Maximum number of items that an audit trail entry lists as changed together with its subject.
pub const TRAIL_ALSO_MAX: usize = 1_000;
/// Ids in one record of an encoded catalog.
pub const IDS_PER_RECORD: usize = 4_096;

// Global caps (budget/).

/// A rolling window's spent units become free in this many steps a window.
pub const COOLING_BUCKETS: i64 = 64;
/// The next period's account is opened this long before the last one ends.
pub const OPEN_AHEAD_MS: i64 = 3_600 * SECOND_MS;
/// A shard that found the pool empty counts as waiting for this long; if it still wants units it asks again.
pub const STARVING_MS: i64 = 5 * SECOND_MS;
/// Most slices of a pacing plan: the hours of a week.
pub const PLAN_SLICES_MAX: usize = 168;
/// Most decisions that a forecast simulates for one catalog.
pub const FORECAST_VISITS: u64 = 60_000;
/// Most of them on one day.
pub const FORECAST_DAY_VISITS: u64 = 10_000;
/// About so many of them are explained.
pub const FORECAST_EXPLAINED: u64 = 400;
/// Most bytes of the recorded profiles behind one day's simulated customers. Larger profiles make a forecast coarser.
pub const FORECAST_BYTES: usize = 32 << 20;

// Authored input (catalog/). All are inclusive.

/// Characters of a name.
pub const NAME_CHARS_MAX: usize = 255;
/// Characters of a description.
pub const DESCRIPTION_CHARS_MAX: usize = 10_000;
/// Characters of any other text: labels, reasons, short descriptions.
pub const TEXT_CHARS_MAX: usize = 1_000;
/// Characters of a key, tag, segment name, attribute name or other word.
pub const WORD_CHARS_MAX: usize = 255;
/// Bytes of an id.
pub const ID_BYTES_MAX: usize = 128;
/// Bytes of a tenant's name.
pub const TENANT_ID_BYTES_MAX: usize = 64;
/// Items of any list that has no tighter limit.
pub const LIST_ITEMS_MAX: usize = 1_000;
/// Tags of one offer.
pub const TAGS_MAX: usize = 100;
/// Caps of one offer.
pub const CAPS_MAX: usize = 50;
/// Entities that one deletion changes or deletes. Other tenants' changes wait while it runs.
pub const CASCADE_MAX: usize = 4_000;
/// Bytes of those entities together.
pub const CASCADE_BYTES_MAX: usize = 4 << 20;
/// Scopes of one rule or policy.
pub const SCOPES_MAX: usize = 100;
/// Custom fields of one category.
pub const CUSTOM_FIELDS_MAX: usize = 500;
/// Maximum length of a chain of computed fields in which each reads the one before.
pub const COMPUTED_DEPTH_MAX: usize = 64;
/// Explicit members of one collection.
pub const COLLECTION_OFFERS_MAX: usize = 10_000;
/// Columns of one schema.
pub const SCHEMA_FIELDS_MAX: usize = 500;
/// Rows of one reference schema.
pub const REFERENCE_ROWS_MAX: usize = 100_000;
/// Bytes of all reference rows of one tenant, as counted when they are read: every node holds them, and a snapshot of the catalog does.
pub const REFERENCE_BYTES_MAX: usize = 128 * 1_024 * 1_024;
/// Custom outcomes a tenant ever has.
pub const CUSTOM_OUTCOMES_MAX: usize = 1_000;
/// API keys of one tenant, and as many that ever came from files.
pub const API_KEYS_MAX: usize = 1_000;
/// Earlier secrets of one API key that still work.
pub const API_SECRETS_MAX: usize = 8;
/// Tenants of one cluster.
pub const TENANTS_MAX: usize = 10_000;
/// Different names that the rules and formulas of one tenant read: each is a slot of every decision, or a column of all
/// offers.
pub const NAMES_READ_MAX: usize = 10_000;
/// Different scoring plans in the published flows of one tenant, one more for each channel that overrides name: each is a
/// column of all offers.
pub const PLANS_MAX: usize = 64;
/// Different prefixes under which the published flows of one tenant load rows.
pub const PREFIXES_MAX: usize = 1_000;
/// Nodes of one flow.
pub const FLOW_NODES_MAX: usize = 100;
/// Conditions of one filter, at whatever depth.
pub const FILTER_CONDITIONS_MAX: usize = 200;
/// Values that one node puts beside propositions.
pub const PROPERTIES_MAX: usize = 100;
/// Different names that filters, conditions and properties of one tenant's published flows read.
pub const FLOW_NAMES_READ_MAX: usize = 1_000;
/// Flows that call each other in a row, the first one not counted.
pub const FLOW_CALLS_DEPTH_MAX: usize = 4;
/// Ways through one flow that its conditionals make, those of the flows it calls included: each is compiled.
pub const FLOW_WAYS_MAX: usize = 64;
/// Nodes on one way through a flow, those of the flows it calls included.
pub const FLOW_STEPS_MAX: usize = 500;
/// Versions that a flow keeps. Publishing one more drops an old one.
pub const FLOW_VERSIONS_MAX: usize = 1_000;
/// Levels of nesting in a body.
pub const BODY_DEPTH_MAX: usize = 32;
/// Levels of nesting in what is read from a log, a snapshot or a peer: more than anything that is written has. Reading takes the stack.
pub const DECODED_LEVELS_MAX: usize = 64;
const _: () = assert!(DECODED_LEVELS_MAX > BODY_DEPTH_MAX);
/// Values (scalars, lists and objects) in a body.
pub const BODY_VALUES_MAX: usize = 50_000;
/// Bytes of all text in a body: a write must fit one log entry of 256 KiB.
pub const BODY_TEXT_BYTES_MAX: usize = 192 * 1024;
/// Limit of any other cap.
pub const CAP_LIMIT_MAX: u64 = 1_000_000_000_000;
/// Longest hold of a reservation.
pub const RESERVATION_SECONDS_MAX: u32 = 86_400;
/// Longest look back of a rule or policy, in days: shorter than [`RETENTION_MS`].
pub const LOOKBACK_DAYS_MAX: f64 = 365.0;
/// Behavioral metrics of one tenant.
pub const METRICS_MAX: usize = 100;
/// Highest value of one unit of a currency in the reporting currency.
pub const EXCHANGE_RATE_MAX: f64 = 1e9;
/// Models of one tenant.
pub const MODELS_MAX: usize = 100;
/// Features of one model.
pub const MODEL_FEATURES_MAX: usize = 200;
/// Bins of one feature.
pub const MODEL_BINS_MAX: usize = 100;
/// Groups of customers that the features of an uplift model, or of an online learner, make.
pub const MODEL_STRATA_MAX: usize = 64;
/// Online learners that one flow teaches.
pub const LEARNERS_PER_FLOW: usize = 4;
/// Values that the bins of one feature list.
pub const MODEL_VALUES_MAX: usize = 200;
/// Conditions in the filters of one metric.
pub const METRIC_CONDITIONS_MAX: usize = 50;
/// Slots in one request that a tenant may allow.
pub const SLOTS_MAX: u32 = 100;
/// The `split` of an offer or a creative.
pub const SPLIT_MAX: f64 = 1e6;
/// Removed offers in one explanation.
pub const EXPLAIN_MAX: u32 = 10_000;
/// Candidates that a rank node may keep.
pub const RANK_CANDIDATES_MAX: u32 = 1_000;
/// Most items one page of a list holds.
pub const PAGE_ITEMS_MAX: usize = 1_000;
/// Items of a page unless asked otherwise.
pub const PAGE_ITEMS_DEFAULT: usize = 100;
/// Weight of fatigue in the score.
pub const FATIGUE_STRENGTH_MAX: f64 = 100.0;
/// Half-life of an exposure, in hours.
pub const HALF_LIFE_HOURS_MAX: f64 = 87_600.0;

/// Different placeholders in one creative.
pub const PLACEHOLDERS_MAX: usize = 100;

/// Time for which an offer stays given under a `pageKey`.
pub const PAGE_MS: i64 = 1_800 * SECOND_MS;
/// Comparisons that are listed for one removed offer.
pub const COMPARISONS_MAX: usize = 20;

// The work budget (expr/meter.rs).

/// Steps of one test for one offer while compiling. A test that needs more is left to decisions and their budget.
pub const CELL_STEPS_MAX: u32 = 20_000;
/// Steps that all tests of one compile may take, for each cell of the quota `compiledCells`. The rest is left to decisions, too.
pub const COMPILE_STEPS_PER_CELL: u64 = 20;
/// An explanation may take this many budgets of a decision.
pub const EXPLANATION_BUDGETS: u32 = 20;
/// Steps that the filters of all metrics may take for the properties of one event.
pub const EVENT_STEPS_MAX: u32 = 100_000;
/// Bytes of one text among the attributes or the context of a request.
pub const REQUEST_TEXT_BYTES_MAX: usize = 8 * 1_024;

/// Length of a `siteKey`, in bytes.
pub const SITE_KEY_BYTES_MAX: usize = 64;
/// Items in each list of one site, such as its origins or slots.
pub const SITE_ITEMS_MAX: usize = 200;
/// Length of a site's origin, scope or selector, in characters.
pub const SITE_TEXT_CHARS_MAX: usize = 512;
