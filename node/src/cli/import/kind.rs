//! The kinds of data that can be imported.

use std::fmt;

use anyhow::Context;
use proffer_engine::catalog::EntityKind;

use super::segment;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Entity(EntityKind),
    Profiles,
    OptOuts,
    History,
    /// Rows of the schema with this id or name.
    Rows(String),
}

impl Kind {
    pub fn parse(word: &str) -> anyhow::Result<Kind> {
        match (word, word.strip_prefix("rows:")) {
            (_, Some(schema)) if !schema.is_empty() => Ok(Kind::Rows(schema.to_owned())),
            ("profiles", _) => Ok(Kind::Profiles),
            ("opt-outs", _) => Ok(Kind::OptOuts),
            ("history", _) => Ok(Kind::History),
            _ => EntityKind::parse(word).map(Kind::Entity).with_context(|| {
                let kinds: Vec<_> = EntityKind::ALL.iter().map(|kind| kind.as_str()).collect();
                format!(
                    "{word:?} is an unknown kind; the kinds are profiles, opt-outs, history, rows:SCHEMA, {}",
                    kinds.join(", ")
                )
            }),
        }
    }

    /// Returns the kind's position in the output. Customer data is also written in this order.
    pub fn place(&self) -> usize {
        match self {
            Kind::Entity(kind) => kind.place(),
            Kind::Profiles => EntityKind::ALL.len(),
            Kind::OptOuts => EntityKind::ALL.len() + 1,
            Kind::Rows(_) => EntityKind::ALL.len() + 2,
            Kind::History => EntityKind::ALL.len() + 3,
        }
    }

    /// Returns true if skipping a line of this kind, such as a rule, could show offers to more customers.
    pub fn restricts(&self) -> bool {
        matches!(self, Kind::Entity(EntityKind::Rule | EntityKind::Policy | EntityKind::Guardrail | EntityKind::Flow))
    }

    /// Returns the API path that imports lines of this kind.
    pub fn path(&self) -> String {
        match self {
            Kind::Rows(schema) => format!("/schemas/{}/rows", segment(schema)),
            Kind::Entity(_) | Kind::Profiles | Kind::OptOuts | Kind::History => format!("/import/{self}"),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Entity(kind) => out.write_str(kind.as_str()),
            Kind::Profiles => out.write_str("profiles"),
            Kind::OptOuts => out.write_str("opt-outs"),
            Kind::History => out.write_str("history"),
            Kind::Rows(schema) => write!(out, "rows:{schema}"),
        }
    }
}
