//! Things that are valid, and likely not what their author meant.

use std::collections::BTreeSet;

use crate::catalog::command::EntityKind;
use crate::catalog::entity::{Authored, for_kind};
use crate::catalog::publish;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::{formula, rule};
use crate::model::Status;

impl TenantCatalog {
    /// Returns a sentence about an entity that will not act as one would think.
    pub fn warning(&self, kind: EntityKind, id: &str) -> Option<String> {
        if for_kind!(kind, Body => Body::table(self).by_id(id)?.body.status()) == Status::Draft {
            let remedy = if kind == EntityKind::Flow { "publish it" } else { "set its status to active" };
            return Some(format!("a draft {} is NOT LIVE: {remedy} to put it in force", kind.noun()));
        }
        let is_everything = kind == EntityKind::Collection && self.collections().by_id(id)?.body.is_everything();
        is_everything.then(|| "a collection without tags and offers holds every offer".to_owned())
    }

    /// Returns the customer attributes that an entity reads.
    pub fn attributes_read(&self, kind: EntityKind, id: &str) -> BTreeSet<String> {
        let names = self.names_read_by(kind, id).unwrap_or_default();
        names.iter().filter_map(|name| name.strip_prefix("customer.")).map(str::to_owned).collect()
    }

    fn names_read_by(&self, kind: EntityKind, id: &str) -> Option<BTreeSet<String>> {
        Some(match kind {
            EntityKind::Rule => rule::names_read(self.rule_config(self.rules().key_of(id)?)?),
            EntityKind::Guardrail => {
                formula::names_read(&self.guardrails().by_id(id)?.body.expression).into_iter().collect()
            }
            EntityKind::Creative => self.creatives().by_id(id)?.body.names_read(),
            EntityKind::Flow => {
                publish::names_read(&self.current_version(self.flows().key_of(id)?)?.config).into_iter().collect()
            }
            EntityKind::Category => {
                let fields = self.categories().by_id(id)?.body.custom_fields.iter();
                fields.filter_map(|field| field.formula.as_deref()).flat_map(formula::names_read).collect()
            }
            EntityKind::SubCategory
            | EntityKind::Offer
            | EntityKind::Channel
            | EntityKind::Placement
            | EntityKind::Collection
            | EntityKind::Activity
            | EntityKind::Site
            | EntityKind::Policy
            | EntityKind::Schema
            | EntityKind::Metric
            | EntityKind::Model => return None,
        })
    }
}
