//! Behavioral metrics: running aggregates of each customer's outcomes and events.

use crate::fields::record::{Field, choice, record};
use crate::model::Status;
use crate::model::filter::FilterGroup;
use crate::model::offer::{CapHours, CapPer, CapWindow};

record! {
    /// A number that is kept for each customer from outcomes and events. Rules and policies can test it, and
    /// expressions read it as `metric.name`.
    pub struct BehavioralMetric {
        /// The metric's unique name: letters, digits and underscores. It cannot be changed.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Only an archived metric stops counting, and cannot be read. Profiles list only active metrics.
        pub status: Status => "status" = Status::Active,
        /// The function that aggregates the outcomes and events.
        pub aggregation: Aggregation => "aggregation" = Aggregation::Count,
        /// The keys of the outcomes to aggregate.
        pub outcomes: Vec<String> => "outcomes" = Vec::new(),
        /// The types of the events to aggregate.
        pub events: Vec<String> => "events" = Vec::new(),
        /// The number that is aggregated: `value`, or `properties.x` of an event. A count needs none.
        pub field: String => "field" = VALUE.to_owned(),
        /// The period to aggregate over: `lifetime`, `day`, `week`, `month` or `{"hours": n}`.
        pub per: CapPer => "per" = CapPer::Lifetime,
        /// The kind of period: on the calendar, or rolling. Default: `calendar` for days, weeks and months, `rolling`
        /// for hours.
        pub window: Option<CapWindow> => "window" = None,
        /// Conditions that an outcome or event must meet, in addition to its type.
        pub filters: Option<FilterGroup> => "filters" = None,
        /// Keeps a separate value for each `offer`, `category`, `channel`, or value of one event property
        /// (`properties.x`).
        pub group_by: Vec<Dimension> => "groupBy" = Vec::new(),
        /// Read-only. The number of times that the metric has restarted.
        pub generation: u32 => "generation" = 0,
        /// The hours for which a rolling metric keeps its events. The window can grow to this length without a restart.
        /// Lowering it discards events, and needs `restart`. Default: the longest window so far.
        pub kept_hours: Option<CapHours> => "keptHours" = None,
    }
}

choice! {
    /// The function by which a metric aggregates outcomes and events.
    pub enum Aggregation {
        /// The number of occurrences.
        Count => "count",
        /// The sum of the values.
        Sum => "sum",
        /// The mean of the values.
        Avg => "avg",
        /// The smallest value.
        Min => "min",
        /// The largest value.
        Max => "max",
    }
}

/// The `field` that selects the value of an outcome or event, as opposed to one of its properties.
pub const VALUE: &str = "value";
/// The prefix that selects an event property in `field` and `groupBy`.
pub const PROPERTIES: &str = "properties.";

/// A dimension that a metric groups by.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, bincode::Encode, bincode::Decode)]
pub enum Dimension {
    /// One value per offer. A decision reads the value of each candidate offer.
    Offer,
    /// One value per category. A decision reads the value of each candidate's category.
    Category,
    /// One value per channel. A decision reads the value of the request's channel.
    Channel,
    /// Groups by the named event property. A condition that reads the metric must say which group it tests.
    Property(String),
}

impl Field for Dimension {
    fn read(value: &crate::value::Value, faults: &mut crate::fields::fault::Faults) -> Option<Self> {
        let word = value.as_text().unwrap_or_default();
        let found = match word {
            "offer" => Some(Dimension::Offer),
            "category" => Some(Dimension::Category),
            "channel" => Some(Dimension::Channel),
            _ => word.strip_prefix(PROPERTIES).map(|name| Dimension::Property(name.to_owned())),
        };
        faults.require(found, "must be offer, category, channel, or an event property such as properties.brand")
    }

    fn write(&self) -> crate::value::Value {
        crate::value::Value::text(match self {
            Dimension::Offer => "offer".to_owned(),
            Dimension::Category => "category".to_owned(),
            Dimension::Channel => "channel".to_owned(),
            Dimension::Property(name) => format!("{PROPERTIES}{name}"),
        })
    }

    fn shape() -> crate::fields::shape::Shape {
        crate::fields::shape::Shape::matching(r"^(offer|category|channel|properties\..*)$")
    }
}

impl BehavioralMetric {
    /// Returns true if the metric counts impressions and nothing else.
    pub(crate) fn counts_only_impressions(&self) -> bool {
        self.events.is_empty() && self.outcomes == ["impression"]
    }

    /// Returns true if the metric's value depends on the candidate offer.
    pub fn is_by_candidate(&self) -> bool {
        self.group_by.iter().any(|by| matches!(by, Dimension::Offer | Dimension::Category))
    }

    /// Returns true if the metric collects new outcomes and events, and has a value in decisions.
    pub fn is_counting(&self) -> bool {
        self.status != Status::Archived
    }

    /// Returns true if `name`, such as `metric.spent.shoes`, reads this metric or one of its groups.
    pub(crate) fn is_read_as(&self, name: &str) -> bool {
        name.strip_prefix("metric.").and_then(|path| path.split('.').next()) == Some(self.name.as_str())
    }

    /// Returns the event property that the metric is grouped by, if any.
    pub fn property(&self) -> Option<&str> {
        self.group_by.iter().find_map(|by| match by {
            Dimension::Property(name) => Some(name.as_str()),
            Dimension::Offer | Dimension::Category | Dimension::Channel => None,
        })
    }
}
