//! The values that a decision for a claimed id cannot know.

use std::collections::BTreeMap;

use super::case::{Case, Nowhere, OfferRow, is_computed};
use super::models::ModelRow;
use proffer_engine::decide::request::Readable;
use proffer_engine::expr::compare::fold_case;
use proffer_engine::expr::{self, Name, Namespace, Resolver, Source};
use proffer_engine::fields::record::Record;
use proffer_engine::keys::Slot;
use proffer_engine::model::Status;
use proffer_engine::model::offer::Offer;
use proffer_engine::model::rule::{Scope, ScopeKind};
use proffer_engine::model::schema::SchemaEntity;
use proffer_engine::value::Value;

impl Case<'_> {
    pub(super) fn hides_segment(&self, segment: &str) -> bool {
        let is_listed = |listed: &String| fold_case(listed) == fold_case(segment);
        self.request.readable.as_ref().is_some_and(|readable| !readable.segments.iter().any(is_listed))
    }

    pub(super) fn hides_scope(&self, scope: &Scope) -> bool {
        scope.scope == ScopeKind::Segment && scope.scope_id.as_ref().is_some_and(|id| self.hides_segment(&id.0))
    }

    pub(super) fn hides(&self, name: &Name, offer: &OfferRow) -> bool {
        Hiding::new(self, Some(offer)).is_some_and(|mut hiding| hiding.name(name))
    }

    pub(super) fn hides_branch(&self, when: &str) -> bool {
        Hiding::new(self, None).is_some_and(|mut hiding| hiding.expression(when))
    }

    /// Returns true if a feature of an active model depends on a hidden value.
    pub(super) fn hides_model(&self, model: &ModelRow, offer: &OfferRow) -> bool {
        let Some(mut hiding) = Hiding::new(self, Some(offer)) else { return false };
        let config = model.body.typed().filter(|_| model.body.status == Status::Active);
        config.is_some_and(|config| config.expressions().into_iter().any(|text| hiding.expression(text)))
    }

    /// Returns true if an expression is true whatever the hidden values are.
    pub(super) fn is_true(&self, text: &str, offer: &OfferRow) -> bool {
        self.evaluate(text, offer) == Value::Bool(true)
            && Hiding::new(self, Some(offer)).is_none_or(|mut hiding| !hiding.expression(text))
    }
}

/// A search for hidden values. Each method returns true if its argument depends on one.
struct Hiding<'c, 'a> {
    case: &'c Case<'a>,
    readable: &'c Readable,
    offer: Option<&'c OfferRow>,
    computed: BTreeMap<String, bool>,
}

impl<'c, 'a> Hiding<'c, 'a> {
    fn new(case: &'c Case<'a>, offer: Option<&'c OfferRow>) -> Option<Self> {
        Some(Hiding { case, readable: case.request.readable.as_deref()?, offer, computed: BTreeMap::new() })
    }

    fn value(&self, name: &Name) -> Value {
        self.offer.map_or_else(|| self.case.value_for_everybody(name), |offer| self.case.value(name, offer))
    }

    fn expression(&mut self, text: &str) -> bool {
        let Ok(ast) = expr::parse(text) else { return false };
        let program = expr::compile(&ast, &mut *self);
        program.depends_on(&Nowhere { now: self.case.now(), calendar: &self.case.calendar }, &|_| true)
    }

    fn name(&mut self, name: &Name) -> bool {
        match name.namespace {
            Namespace::Offer if name.path == "id" || Offer::MEMBERS.contains(&name.path.as_str()) => false,
            Namespace::Bare | Namespace::Offer => self.field(&name.path),
            Namespace::Metric => {
                let metric = name.path.split('.').next().and_then(|name| self.case.catalog.metrics().by_name(name));
                metric.is_some_and(|row| !row.body.events.is_empty() || row.body.outcomes != ["impression"])
            }
            Namespace::Customer | Namespace::Attributes | Namespace::Context | Namespace::Other(_) => {
                self.fact(name, self.case.flow.sources.len())
            }
        }
    }

    fn field(&mut self, name: &str) -> bool {
        let case = self.case;
        let Some(offer) = self.offer else { return false };
        let field = case.custom_fields(offer).iter().find(|field| is_computed(field) && field.name == name);
        let Some(formula) = field.and_then(|field| field.formula.as_ref()) else { return false };

        let cached = self.computed.get(name).copied();
        let is_hidden = cached.unwrap_or_else(|| self.expression(formula));
        self.computed.insert(name.to_owned(), is_hidden);
        is_hidden
    }

    /// Looks at a fact after the first `loaded` sources of the flow.
    fn fact(&self, name: &Name, loaded: usize) -> bool {
        let is_unlisted = !self.readable.attributes.contains(&name.path);
        let mut is_hidden = name.namespace == Namespace::Customer && is_unlisted;

        for (place, source) in self.case.flow.sources.iter().enumerate().take(loaded) {
            let Some(schema) = self.case.catalog.schemas().by_id(&source.schema_id.0) else { continue };
            if schema.body.status != Status::Active || name.namespace.prefix() != Some(source.prefix.as_str()) {
                continue;
            }

            let is_column = schema.body.fields.iter().any(|field| field.name == name.path)
                && (source.fields.is_empty() || source.fields.contains(&name.path));
            is_hidden = match schema.body.entity_type {
                SchemaEntity::Customer => is_hidden || is_unlisted,
                SchemaEntity::Reference if is_column => {
                    self.fact(&source.key_name(), place) || is_hidden && self.value(name).is_null()
                }
                SchemaEntity::Reference => is_hidden,
            };
        }

        is_hidden
    }
}

impl Resolver for Hiding<'_, '_> {
    fn resolve(&mut self, name: &Name) -> Source {
        if self.name(name) { Source::Fact(Slot(0)) } else { Source::Constant(self.value(name)) }
    }
}
