//! Outcome types: the built-in ones and a tenant's own.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::catalog::refusal::shown;
use crate::keys::OutcomeKey;
use crate::model::settings::{CustomOutcome, Sentiment};

/// The built-in outcome types. An outcome's index in this array is its [`OutcomeKey`].
pub const BUILT_IN: [(&str, Sentiment); 11] = [
    ("impression", Sentiment::Neutral),
    ("click", Sentiment::Positive),
    ("conversion", Sentiment::Positive),
    ("not_interested", Sentiment::Negative),
    ("opt_out", Sentiment::Negative),
    ("defer", Sentiment::Neutral),
    ("dismiss", Sentiment::Negative),
    ("share", Sentiment::Positive),
    ("save", Sentiment::Positive),
    ("complaint", Sentiment::Negative),
    ("redemption", Sentiment::Positive),
];

/// The key of `impression`.
pub const IMPRESSION: OutcomeKey = OutcomeKey(0);
/// The key of `click`.
pub const CLICK: OutcomeKey = OutcomeKey(1);
/// The key of `conversion`.
pub const CONVERSION: OutcomeKey = OutcomeKey(2);
/// The key of `opt_out`.
pub const OPT_OUT: OutcomeKey = OutcomeKey(4);
/// The key of `dismiss`.
pub const DISMISS: OutcomeKey = OutcomeKey(6);
/// The key of `redemption`, which only the redemption of a promotion code records.
pub const REDEMPTION: OutcomeKey = OutcomeKey(10);

/// The properties of an outcome type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OutcomeType {
    /// The number that identifies the outcome type in profiles and in the log.
    pub key: OutcomeKey,
    /// Classifies the outcome as positive, neutral or negative, for learning and fatigue.
    pub sentiment: Sentiment,
}

/// A tenant's outcome types. A custom type that is removed and later added again gets its old key back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Outcomes {
    custom: BTreeMap<String, (OutcomeType, bool)>,
}

impl Outcomes {
    /// Returns the current outcome type with this name.
    pub fn get(&self, word: &str) -> Option<OutcomeType> {
        if let Some(index) = BUILT_IN.iter().position(|(name, _)| *name == word) {
            return Some(OutcomeType { key: OutcomeKey(index as u16), sentiment: BUILT_IN[index].1 });
        }
        self.custom.get(word).filter(|(_, in_force)| *in_force).map(|(outcome, _)| *outcome)
    }

    /// Returns the key of an outcome name, even if the outcome type was removed.
    pub fn ever(&self, word: &str) -> Option<OutcomeKey> {
        let removed = || self.custom.get(word).map(|(outcome, _)| outcome.key);
        self.get(word).map(|outcome| outcome.key).or_else(removed)
    }

    /// Returns the name of an outcome key, even if the outcome type was removed.
    pub fn word(&self, key: OutcomeKey) -> Option<&str> {
        match BUILT_IN.get(usize::from(key.0)) {
            Some((word, _)) => Some(word),
            None => self.custom.iter().find(|(_, (outcome, _))| outcome.key == key).map(|(word, _)| word.as_str()),
        }
    }

    /// Returns the current outcome types: built-in ones by key, then custom ones by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, OutcomeType)> {
        let built_in = BUILT_IN.iter().enumerate().map(|(index, (word, sentiment))| {
            (*word, OutcomeType { key: OutcomeKey(index as u16), sentiment: *sentiment })
        });
        let custom = self.custom.iter().filter(|(_, (_, in_force))| *in_force);
        built_in.chain(custom.map(|(word, (outcome, _))| (word.as_str(), *outcome)))
    }

    /// Returns the error message for an unknown outcome name. The message lists the valid names.
    pub fn unknown(&self, word: &str) -> String {
        let known: Vec<&str> = self.iter().map(|(word, _)| word).collect();
        format!("outcome {:?} does not exist; valid outcomes are {}", shown(word), known.join(", "))
    }

    /// Returns the number of custom outcome names that have ever been assigned a key.
    pub(crate) fn custom_count(&self) -> usize {
        self.custom.len()
    }

    /// Returns true if no custom outcome type has ever had the name `word`.
    pub(crate) fn is_new(&self, word: &str) -> bool {
        !self.custom.contains_key(word)
    }

    /// Replaces the custom outcome types with `authored`.
    pub fn set(&mut self, authored: &[CustomOutcome]) {
        for (_, in_force) in self.custom.values_mut() {
            *in_force = false;
        }
        for outcome in authored {
            let next = OutcomeKey((BUILT_IN.len() + self.custom.len()) as u16);
            let fresh = (OutcomeType { key: next, sentiment: outcome.sentiment }, true);
            let entry = self.custom.entry(outcome.key.clone()).or_insert(fresh);
            entry.0.sentiment = outcome.sentiment;
            entry.1 = true;
        }
    }
}
