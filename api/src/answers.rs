//! The answers that the command line reads. These are the types that the handlers serialize, so a renamed field
//! fails to compile on both sides.
//!
//! Most of them borrow their strings. Deserialize them from a `&serde_json::Value`: a parser cannot lend a string
//! that has escapes. A field is public once a client reads it.

pub use crate::handlers::catalog::change_sets::ChangeSetLink;
pub use crate::handlers::catalog::import::{
    CREATION_ORDER, Change, Imported, ImportedCatalog, PUBLISHED_CONFIG, SETTINGS,
};
pub use crate::handlers::customers::attributes::Attribute;
pub use crate::handlers::decisions::why_not::WhyNot;
pub use crate::handlers::insights::budgets::{BudgetEntry, BudgetState, Budgets, Certificate, Outlook};
pub use crate::handlers::pages::PageOf;
pub use crate::problem::{BadLine, Document, FaultDocument};
pub use crate::wire::answer::scores::RankingScores;
pub use crate::wire::answer::{Entry, RecommendAnswer, RemovedEntry, StandardEntry};
pub use crate::wire::value::{Number, Opaque};

/// Answers of `/api-keys`.
pub mod api_keys {
    pub use crate::handlers::admin::api_keys::{IssuedKey, List, Listed};
}

/// Answers about personal promotion codes.
pub mod codes {
    pub use crate::handlers::catalog::codes::{FoundCode, ImportedCodes, ListedCode, RevokedCodes};
}

/// Answers about the nodes and shards of a cluster.
pub mod cluster {
    pub use crate::handlers::admin::cluster::{
        Done, Location, Node, Recovered, Shard, ShardName, Shards, Status, Target,
    };
}

/// The answer of `/decision-log`, and the types and fields of its records.
pub mod decision_log {
    pub use crate::handlers::insights::decision_log::Page;
    pub use crate::handlers::insights::decision_log::items::{COLUMNS, ColumnType, TYPES};
}

/// Answers of `/model-files` and `/counterfactuals`.
pub mod models {
    pub use crate::handlers::catalog::models::{ModelFile, Uploaded};
    pub use crate::handlers::decisions::what_if::counterfactuals::{CounterfactualItem, Counterfactuals};
    pub use crate::wire::model_file::check::Checked;
}

/// The answer of `/reports`.
pub mod reports {
    pub use crate::handlers::insights::reports::{IgnoredValue, NotCounted, OfferReport, Row};
}

/// The answer of `/cluster/doctor`.
pub mod doctor {
    pub use crate::handlers::admin::doctor::{Diagnosis, Node, Replica, Shard};
}

/// The answer of `/cluster/tenants`.
pub mod tenants {
    pub use crate::handlers::admin::tenants::{List, Listed};
}

/// Answers of `/traces/{id}` and `/replay`.
pub mod traces {
    pub use crate::handlers::decisions::traces::{Difference, Entry, Replayed};
}
