//! Compiled qualification rules: their conditions, the effect of a failure, and their scopes.

use super::lower::lower_rule;
use super::predicate::Predicate;
use crate::catalog::TenantCatalog;
use crate::keys::{CategoryKey, ChannelKey, CreativeKey, OfferKey, PlacementKey, RuleKey, SubCategoryKey};
use crate::model::Entity;
use crate::model::rule::{QualificationRule, RuleStage, Scope, ScopeKind};
use crate::snapshot::slots::Names;

/// The effect of a rule on the offers it applies to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Effect {
    /// An offer that fails the rule is removed.
    Hard,
    /// The score of an offer that fails the rule is multiplied.
    Match {
        /// The factor applied to the score on failure.
        multiplier: f64,
    },
    /// The score of an offer that passes the rule is multiplied.
    Ranking {
        /// The factor applied to the score on a pass.
        boost: f64,
    },
}

/// A compiled rule.
#[derive(Clone, Debug)]
pub struct Rule {
    /// The key of the rule.
    pub key: RuleKey,
    /// The key under which the rule was first created. Unlike `key`, it survives a deletion and its revert.
    pub first_key: RuleKey,
    /// The rule's priority. Rules apply highest priority first, then by first key.
    pub priority: u8,
    /// The effect of the rule.
    pub effect: Effect,
    /// The condition of the rule.
    pub predicate: Predicate,
}

impl Rule {
    /// Compiles a rule of the catalog.
    pub(crate) fn new(
        catalog: &TenantCatalog,
        names: &mut Names,
        rule: &Entity<RuleKey, QualificationRule>,
    ) -> Option<Self> {
        let config = catalog.rule_config(rule.key)?;
        let effect = match rule.body.effective_stage() {
            RuleStage::Eligibility | RuleStage::Fit => Effect::Hard,
            RuleStage::Match => Effect::Match { multiplier: config.multiplier() },
            RuleStage::Ranking => Effect::Ranking { boost: config.boost() },
        };
        let predicate = lower_rule(names, config);
        let first_key = catalog.rules().first_key(rule.key);
        Some(Rule { key: rule.key, first_key, priority: rule.body.priority.0, effect, predicate })
    }

    /// Returns true for a hard rule that depends on the offer's fields or propensity.
    pub(crate) fn is_hard_per_offer(&self) -> bool {
        self.effect == Effect::Hard && self.predicate.looks_at_offers()
    }

    /// Returns true for a hard rule that tests when the customer last saw the offer.
    pub(crate) fn is_hard_recency(&self) -> bool {
        self.effect == Effect::Hard && self.predicate.is_recency()
    }

    /// Returns the sort key for applying rules: highest priority first, then first key.
    pub(crate) fn order(&self) -> (std::cmp::Reverse<u8>, RuleKey) {
        (std::cmp::Reverse(self.priority), self.first_key)
    }
}

/// The scopes that a rule or policy applies to. Scope kinds are OR-ed. References to deleted entities match nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scopes {
    /// True if the rule or policy applies to everything.
    pub global: bool,
    /// The segments whose customers are in scope.
    pub segments: Vec<u32>,
    /// True for a hard rule or a blocking policy, which also binds a customer whose segments are hidden.
    pub restricts: bool,
    /// The channels whose propositions are in scope.
    pub channels: Vec<ChannelKey>,
    /// The categories whose offers are in scope.
    pub categories: Vec<CategoryKey>,
    /// The sub-categories whose offers are in scope.
    pub sub_categories: Vec<SubCategoryKey>,
    /// The individual offers in scope.
    pub offers: Vec<OfferKey>,
    /// The individual creatives in scope.
    pub creatives: Vec<CreativeKey>,
    /// The placements whose propositions are in scope.
    pub placements: Vec<PlacementKey>,
}

impl Scopes {
    pub(crate) fn new(catalog: &TenantCatalog, names: &mut Names, scopes: &[Scope]) -> Self {
        let mut found = Scopes::default();
        for Scope { scope, scope_id } in scopes {
            let id = scope_id.as_ref().map_or("", |id| id.0.as_str());
            match scope {
                ScopeKind::Global => found.global = true,
                ScopeKind::Segment => found.segments.push(names.segment(id)),
                ScopeKind::Channel => found.channels.extend(catalog.channels().key_of(id)),
                ScopeKind::Category => found.categories.extend(catalog.categories().key_of(id)),
                ScopeKind::Subcategory => found.sub_categories.extend(catalog.sub_categories().key_of(id)),
                ScopeKind::Offer => found.offers.extend(catalog.offers().key_of(id)),
                ScopeKind::Creative => found.creatives.extend(catalog.creatives().key_of(id)),
                ScopeKind::Placement => found.placements.extend(catalog.placements().key_of(id)),
            }
        }
        found.offers.sort_unstable();
        found.offers.dedup();
        found
    }

    /// Returns true if there is no scope other than categories.
    pub(crate) fn is_only_categories(&self) -> bool {
        let Scopes {
            global,
            segments,
            restricts: _,
            channels,
            categories: _,
            sub_categories,
            offers,
            creatives,
            placements,
        } = self;
        !global
            && segments.is_empty()
            && channels.is_empty()
            && sub_categories.is_empty()
            && offers.is_empty()
            && creatives.is_empty()
            && placements.is_empty()
    }

    /// Returns true if any scope is wider than individual offers and creatives.
    pub(crate) fn is_wide(&self) -> bool {
        self.global
            || !self.segments.is_empty()
            || !self.channels.is_empty()
            || !self.categories.is_empty()
            || !self.sub_categories.is_empty()
            || !self.placements.is_empty()
    }
}

/// A selection of rules or policies: all of them, or a list of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector<K> {
    /// Selects all active rules or policies.
    All,
    /// Selects the listed keys, which are sorted.
    Named(Vec<K>),
}

impl<K: Ord> Selector<K> {
    /// Returns true if `key` is selected.
    pub fn selects(&self, key: &K) -> bool {
        match self {
            Selector::All => true,
            Selector::Named(keys) => keys.binary_search(key).is_ok(),
        }
    }
}
