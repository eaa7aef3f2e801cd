//! Maps entities to the spenders that a decision's work budget is charged to.

use crate::catalog::entity::Authored;
use crate::catalog::kinds::EntityKind;
use crate::catalog::tables::table::Table;
use crate::catalog::tenant::TenantCatalog;
use crate::expr::Spender;

impl TenantCatalog {
    /// Returns the [`Spender`] that a rule, guardrail, flow or model charges its work to; `None` for other kinds.
    pub fn spender(&self, kind: EntityKind, id: &str) -> Option<Spender> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other kinds are not evaluated for every offer")]
        match kind {
            EntityKind::Rule => self.rules.key_of(id).map(Spender::Rule),
            EntityKind::Guardrail => self.guardrails.key_of(id).map(Spender::Guardrail),
            EntityKind::Flow => self.flows.key_of(id).map(|key| Spender::Flow(Some(key))),
            EntityKind::Model => self.models.key_of(id).map(Spender::Model),
            _ => None,
        }
    }

    /// Returns the id of the entity behind a [`Spender`], and a description such as `the guardrail "Seen"`.
    pub fn describe_spender(&self, spender: Spender) -> (String, String) {
        fn row<T: Authored>(table: &Table<T::Key, T>, key: T::Key) -> Option<(String, String)> {
            table.get(key).map(|row| (row.id.clone(), format!("the {} {:?}", T::KIND.noun(), row.body.name())))
        }
        let found = match spender {
            Spender::Flow(key) => key.and_then(|key| row(&self.flows, key)),
            Spender::Rule(key) => row(&self.rules, key),
            Spender::Guardrail(key) => row(&self.guardrails, key),
            Spender::Policy(key) => row(&self.policies, key),
            Spender::Model(key) => row(&self.models, key),
            Spender::Offer(key) => row(&self.offers, key),
            Spender::Metric(key) => row(&self.metrics, key),
            Spender::Arbitration => {
                Some(("arbitration".to_owned(), "the optimal arbitration of this many slots and offers".to_owned()))
            }
        };
        found.unwrap_or_else(|| ("base-flow".to_owned(), "the rules and policies together".to_owned()))
    }
}
