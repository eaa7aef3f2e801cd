//! Names in expressions, each made of a namespace and a path.

use std::fmt;

use bincode::{Decode, Encode};

use super::ast::NodeKind;
use super::parser::parse;

/// A dotted name, split at its first dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Name {
    /// The namespace to look in.
    pub namespace: Namespace,
    /// The path to look up: everything after the first dot, or the whole of a bare name.
    pub path: String,
}

/// The part of a name before its first dot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Namespace {
    /// No prefix: a custom field of the offer, or a variable that the caller defines (`P`, `tau`).
    Bare,
    /// `offer.x`: a built-in field of the offer, else a custom one.
    Offer,
    /// `customer.x`: an attribute of the profile, or a value that an enrich node has loaded in its place.
    Customer,
    /// `attributes.x`: an attribute of the request.
    Attributes,
    /// `context.x`: the context of the request.
    Context,
    /// `metric.x`: a behavioral metric of the profile.
    Metric,
    /// Any other prefix, such as the prefix under which an enrich node loads rows.
    Other(String),
}

impl Namespace {
    /// Returns the namespace's prefix in source text, or `None` for a bare name.
    pub fn prefix(&self) -> Option<&str> {
        match self {
            Namespace::Bare => None,
            Namespace::Offer => Some("offer"),
            Namespace::Customer => Some("customer"),
            Namespace::Attributes => Some("attributes"),
            Namespace::Context => Some("context"),
            Namespace::Metric => Some("metric"),
            Namespace::Other(prefix) => Some(prefix),
        }
    }
}

impl From<&str> for Name {
    /// Parses a name such as `age`, `customer.age` or `customer["Postal Code"]`. Other text splits at its first dot.
    fn from(text: &str) -> Self {
        if text.ends_with(']')
            && let Ok(ast) = parse(text)
            && let NodeKind::Name(name) = &ast.node(ast.root()).kind
        {
            return name.clone();
        }
        Name::split(text)
    }
}

impl Name {
    /// Returns the name of a metric, or of one of the metric's groups.
    pub fn of_metric(metric: &str, group: Option<&str>) -> Self {
        let path = group.map_or_else(|| metric.to_owned(), |group| format!("{metric}.{group}"));
        Name { namespace: Namespace::Metric, path }
    }

    /// Moves a bare name into `namespace`.
    #[must_use]
    pub fn or_in(self, namespace: Namespace) -> Self {
        if self.namespace == Namespace::Bare { Name { namespace, ..self } } else { self }
    }

    /// Splits `text` at its first dot.
    pub(super) fn split(text: &str) -> Self {
        let Some((prefix, path)) = text.split_once('.') else {
            return Name { namespace: Namespace::Bare, path: text.to_owned() };
        };
        let namespace = match prefix {
            "offer" => Namespace::Offer,
            "customer" => Namespace::Customer,
            "attributes" => Namespace::Attributes,
            "context" => Namespace::Context,
            "metric" => Namespace::Metric,
            other => Namespace::Other(other.to_owned()),
        };
        Name { namespace, path: path.to_owned() }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.namespace.prefix() {
            Some(prefix) => write!(f, "{prefix}.{}", self.path),
            None => f.write_str(&self.path),
        }
    }
}
