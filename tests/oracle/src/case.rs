//! Everything one decision looks at: facts by name, segments, fields of offers, values of expressions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use super::creatives::{CreativeRow, creatives_by_offer};
use super::flow::Flow;
use super::metrics::metric_value;
use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::request::Request;
use proffer_engine::expr::compare::fold_case;
use proffer_engine::expr::{self, Environment, Name, Namespace, Resolver, Source};
use proffer_engine::fields::record::{Field, Record};
use proffer_engine::keys::{CategoryKey, CustomerId, OfferKey, Slot as FactSlot, SubCategoryKey};
use proffer_engine::learn::Tallies;
use proffer_engine::model::category::{CustomField, CustomFieldType, OutputType};
use proffer_engine::model::flow::scoring::FACTOR_NAMES;
use proffer_engine::model::offer::{Offer, OfferKind};
use proffer_engine::model::schema::SchemaEntity;
use proffer_engine::model::{Entity, Status};
use proffer_engine::primitives::score::LargestValues;
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::view::{EscrowView, Instant};
use proffer_engine::profile::store::symbols::Symbols;
use proffer_engine::time::{CalendarFrame, Timestamp};
use proffer_engine::value::Value;

pub(super) type OfferRow = Entity<OfferKey, Offer>;

/// The inputs of one decision.
pub(super) struct Case<'a> {
    pub(super) catalog: &'a TenantCatalog,
    pub(super) calendar: Calendar,
    pub(super) profile: &'a Profile,
    pub(super) escrow: &'a dyn EscrowView,
    /// The tallies of all shards together.
    pub(super) tallies: &'a Tallies,
    pub(super) request: &'a Request,
    /// On the customer's calendar.
    pub(super) at: Instant,
    pub(super) tenant_frame: CalendarFrame,
    /// The seed of random draws.
    pub(super) seed: u64,
    pub(super) flow: Flow,
    pub(super) largest_values: LargestValues,
    /// The creatives of each offer, by the offer's id.
    pub(super) creatives: BTreeMap<String, Vec<CreativeRow>>,
    /// With their case folded.
    segments: BTreeSet<String>,
    /// `customer.x`, `attributes.x`, `context.x` and what enrich nodes name, by full name.
    facts: BTreeMap<String, Value>,
    /// Computed fields by offer and name: fields that build on each other would else be computed again and again.
    computed: RefCell<BTreeMap<(OfferKey, String), Value>>,
}

/// Returns the profile without the attributes, columns and segments that the request may not read.
fn visible_part(profile: &Profile, symbols: &Symbols, request: &Request) -> Profile {
    let mut visible = profile.clone();
    let Some(readable) = &request.readable else { return visible };
    for named in std::iter::once(&mut visible.attributes).chain(visible.rows.iter_mut().map(|(_, row)| row)) {
        *named = named
            .unpacked(&symbols.words)
            .filter(|(name, _)| readable.attributes.contains(&symbols.name(*name).to_string()))
            .collect();
    }
    let is_listed = |name: &str| readable.segments.iter().any(|listed| fold_case(listed) == fold_case(name));
    visible.segments = profile.segments.iter().copied().filter(|segment| is_listed(symbols.name(*segment))).collect();
    visible
}

fn largest_values(catalog: &TenantCatalog) -> LargestValues {
    let mut largest = LargestValues::default();
    for offer in catalog.offers().iter() {
        if offer.body.kind == OfferKind::General && offer.body.status == Status::Active {
            largest.include(offer.body.margin, offer.body.revenue_value);
        }
    }
    largest
}

impl<'a> Case<'a> {
    #[expect(clippy::too_many_arguments, reason = "what a decision reads")]
    pub(super) fn new(
        catalog: &'a TenantCatalog,
        profile: &'a Profile,
        symbols: &Symbols,
        escrow: &'a dyn EscrowView,
        tallies: &'a Tallies,
        request: &'a Request,
        at: Instant,
        seed: u64,
    ) -> Self {
        let calendar = Calendar::of(catalog.settings());
        let flow = Flow::choose(catalog, request);
        let visible = &visible_part(profile, symbols, request);
        let mut segments: BTreeSet<String> =
            visible.segments.iter().map(|symbol| fold_case(symbols.name(*symbol)).into_owned()).collect();
        segments.extend(request.segments.iter().map(|segment| fold_case(segment).into_owned()));
        let values = profile
            .attributes
            .unpacked(&symbols.words)
            .chain(profile.rows.iter().flat_map(|(_, row)| row.unpacked(&symbols.words)));
        let mut zones =
            values.filter(|(name, _)| Some(symbols.name(*name).to_string()) == catalog.settings().zone_attribute());
        let own = zones.find_map(|(_, zone)| Calendar::new(zone.as_text()?, catalog.settings().week_start).ok());
        let tenant_frame = at.frame;
        let at = Instant { frame: own.map_or(at.frame, |own| own.frame(at.now)), ..at };
        let mut case = Case {
            catalog,
            calendar,
            tenant_frame,
            profile,
            escrow,
            tallies,
            request,
            at,
            seed,
            facts: facts(catalog, visible, symbols, request, &flow),
            flow,
            largest_values: largest_values(catalog),
            creatives: creatives_by_offer(catalog),
            segments,
            computed: RefCell::default(),
        };

        // Branches are chosen by what is loaded on every way.
        let is_hidden = Cell::new(false);
        let chosen = case.flow.choose_branches(catalog, &|when| {
            is_hidden.set(is_hidden.get() || case.hides_branch(when));
            case.evaluate_for_everybody(when) == Value::Bool(true)
        });
        if is_hidden.get() {
            case.flow.is_active = false;
        } else if let Some(chosen) = chosen {
            case.facts = facts(catalog, visible, symbols, request, &chosen);
            case.flow = chosen;
        }

        case
    }

    /// The same case on the same way through its flow, for a customer with the `empty` profile.
    pub(super) fn of_stranger<'b>(&self, empty: &'b Profile) -> Case<'b>
    where
        'a: 'b,
    {
        Case {
            profile: empty,
            calendar: self.calendar.clone(),
            flow: self.flow.clone(),
            creatives: self.creatives.clone(),
            segments: self.request.segments.iter().map(|segment| fold_case(segment).into_owned()).collect(),
            facts: facts(self.catalog, empty, &Symbols::default(), self.request, &self.flow),
            computed: RefCell::default(),
            ..*self
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.at.now
    }

    pub(super) fn bucketing_id(&self) -> &CustomerId {
        self.profile.bucketing_id().unwrap_or(&self.request.customer)
    }

    pub(super) fn is_in_all(&self, segments: &[String]) -> bool {
        segments.iter().all(|segment| self.is_in_segment(segment))
    }

    pub(super) fn is_in_segment(&self, segment: &str) -> bool {
        self.segments.contains(&*fold_case(segment))
    }

    pub(super) fn category_of(&self, offer: &Offer) -> Option<CategoryKey> {
        self.catalog.categories().key_of(&offer.category_id.as_ref()?.0)
    }

    pub(super) fn sub_category_of(&self, offer: &Offer) -> Option<SubCategoryKey> {
        self.catalog.sub_categories().key_of(&offer.sub_category_id.as_ref()?.0)
    }

    /// Returns the value of `name` for `offer`.
    pub(super) fn value(&self, name: &Name, offer: &OfferRow) -> Value {
        match name.namespace {
            Namespace::Bare => self.custom_field(&name.path, offer),
            Namespace::Offer => self.offer_field(&name.path, offer),
            Namespace::Customer | Namespace::Attributes | Namespace::Context | Namespace::Other(_) => {
                self.facts.get(&name.to_string()).cloned().unwrap_or_default()
            }
            Namespace::Metric => {
                let candidate = (offer.key, self.category_of(&offer.body));
                metric_value(self.catalog, self.profile, self.request, &self.at, &name.path, Some(candidate))
            }
        }
    }

    /// A built-in field of the offer, else a custom one.
    fn offer_field(&self, name: &str, offer: &OfferRow) -> Value {
        if name == "id" {
            return Value::text(&offer.id);
        }
        if name == "category" {
            let category = self.category_of(&offer.body).and_then(|category| self.catalog.categories().get(category));
            return category.map_or(Value::Null, |category| Value::text(&category.body.name));
        }
        if Offer::MEMBERS.contains(&name) {
            let written = offer.body.write();
            return written.as_map().and_then(|members| members.get(name)).cloned().unwrap_or_default();
        }
        self.custom_field(name, offer)
    }

    fn custom_field(&self, name: &str, offer: &OfferRow) -> Value {
        let computed = self.custom_fields(offer).iter().find(|field| is_computed(field) && field.name == name);
        match computed {
            Some(field) => self.compute(field, offer),
            None => offer.body.custom_fields.get(name).cloned().unwrap_or_default(),
        }
    }

    /// The schema that the offer's category gives its offers.
    pub(super) fn custom_fields(&self, offer: &OfferRow) -> &[CustomField] {
        let category = self.category_of(&offer.body).and_then(|category| self.catalog.categories().get(category));
        category.map_or(&[], |category| &category.body.custom_fields)
    }

    /// The value of a computed field; null if it is not of the declared type.
    pub(super) fn compute(&self, field: &CustomField, offer: &OfferRow) -> Value {
        let place = (offer.key, field.name.clone());
        let known = self.computed.borrow().get(&place).cloned();
        if let Some(known) = known {
            return known;
        }
        let value = field.formula.as_ref().map_or(Value::Null, |formula| self.evaluate(formula, offer));
        let value = match (field.output_type, &value) {
            (None, _) | (Some(OutputType::Number), Value::Number(_)) | (Some(OutputType::Text), Value::Text(_)) => {
                value
            }
            (Some(OutputType::Number | OutputType::Text), _) => Value::Null,
        };
        self.computed.borrow_mut().insert(place, value.clone());
        value
    }

    /// The value of a formula that scores `offer`: bare names of factors stand for them.
    pub(super) fn evaluate_score(&self, text: &str, offer: &OfferRow, factors: [f64; 5]) -> Value {
        struct Factored<'c, 'a>(Substitution<'c, 'a>, [f64; 5]);
        impl Resolver for Factored<'_, '_> {
            fn resolve(&mut self, name: &Name) -> Source {
                if name.namespace.prefix() == Some("model") {
                    return Source::Constant(
                        self.0.case.formula_value(&name.path, self.0.offer).map_or(Value::Null, Value::Number),
                    );
                }
                let place = FACTOR_NAMES.iter().position(|factor| name.to_string() == *factor);
                place.map_or_else(|| self.0.resolve(name), |place| Source::Constant(Value::Number(self.1[place])))
            }
        }
        let Ok(ast) = expr::parse(text) else { return Value::Null };
        let program = expr::compile(&ast, &mut Factored(Substitution { case: self, offer }, factors));
        program.eval(&Nowhere { now: self.now(), calendar: &self.calendar })
    }

    /// The value of an expression about no offer.
    pub(super) fn evaluate_for_everybody(&self, text: &str) -> Value {
        evaluate_for_all(text, &|name| self.value_for_everybody(name), self.now(), &self.calendar)
    }

    /// Returns the value of `name` without an offer.
    pub(super) fn value_for_everybody(&self, name: &Name) -> Value {
        match name.namespace {
            Namespace::Metric => metric_value(self.catalog, self.profile, self.request, &self.at, &name.path, None),
            Namespace::Bare
            | Namespace::Offer
            | Namespace::Customer
            | Namespace::Attributes
            | Namespace::Context
            | Namespace::Other(_) => self.facts.get(&name.to_string()).cloned().unwrap_or_default(),
        }
    }

    /// The value of an expression about `offer`. Names are replaced by what they stand for before anything is computed.
    pub(super) fn evaluate(&self, text: &str, offer: &OfferRow) -> Value {
        let Ok(ast) = expr::parse(text) else { return Value::Null };
        let program = expr::compile(&ast, &mut Substitution { case: self, offer });
        program.eval(&Nowhere { now: self.now(), calendar: &self.calendar })
    }
}

pub(super) fn is_computed(field: &CustomField) -> bool {
    field.field_type == CustomFieldType::Computed
}

struct Substitution<'c, 'a> {
    case: &'c Case<'a>,
    offer: &'c OfferRow,
}

impl Resolver for Substitution<'_, '_> {
    fn resolve(&mut self, name: &Name) -> Source {
        Source::Constant(self.case.value(name, self.offer))
    }
}

/// The value of an expression about no offer.
fn evaluate_for_all(text: &str, known: &dyn Fn(&Name) -> Value, now: Timestamp, calendar: &Calendar) -> Value {
    struct Known<'f>(&'f dyn Fn(&Name) -> Value);
    impl Resolver for Known<'_> {
        fn resolve(&mut self, name: &Name) -> Source {
            Source::Constant((self.0)(name))
        }
    }
    let Ok(ast) = expr::parse(text) else { return Value::Null };
    expr::compile(&ast, &mut Known(known)).eval(&Nowhere { now, calendar })
}

/// Knows the time and nothing else.
pub(super) struct Nowhere<'a> {
    pub(super) calendar: &'a Calendar,
    pub(super) now: Timestamp,
}

impl Environment for Nowhere<'_> {
    fn fact(&self, _: FactSlot) -> &Value {
        &Value::Null
    }

    fn offer(&self, _: u16) -> Value {
        Value::Null
    }

    fn now(&self) -> Timestamp {
        self.now
    }

    fn calendar(&self) -> &Calendar {
        self.calendar
    }
}

/// All facts: the request's, and attributes of the profile, overlaid by rows in source order.
fn facts(
    catalog: &TenantCatalog,
    profile: &Profile,
    symbols: &Symbols,
    request: &Request,
    flow: &Flow,
) -> BTreeMap<String, Value> {
    let mut facts = BTreeMap::new();
    let channel = request.channel.and_then(|channel| catalog.channels().get(channel));
    if let Some(channel) = channel {
        facts.insert("attributes.channel".to_owned(), Value::text(&channel.body.name));
    }
    for (prefix, named) in [("attributes", &request.attributes), ("context", &request.context)] {
        for (name, value) in named {
            facts.insert(format!("{prefix}.{name}"), value.clone());
        }
    }
    for (symbol, value) in profile.attributes.unpacked(&symbols.words) {
        facts.insert(format!("customer.{}", symbols.name(symbol)), value);
    }
    for source in &flow.sources {
        let schema = catalog.schemas().by_id(&source.schema_id.0);
        let Some(schema) = schema.filter(|schema| schema.body.status == Status::Active) else { continue };
        let columns: Vec<(String, Value)> = match schema.body.entity_type {
            SchemaEntity::Customer => {
                let row = profile.row(schema.key).into_iter().flat_map(|row| row.unpacked(&symbols.words));
                row.map(|(symbol, value)| (symbols.name(symbol).to_string(), value)).collect()
            }
            SchemaEntity::Reference => {
                let Some(Value::Text(name)) = facts.get(&source.key_name().to_string()) else { continue };
                let rows = catalog.reference_rows(schema.key).into_iter().flat_map(|table| table.iter());
                let unique = schema.body.fields.iter().position(|field| field.is_unique);
                let mut named =
                    rows.filter(|row| unique.map(|unique| &row[unique]) == Some(&Value::Text(name.clone())));
                let Some(row) = named.next() else { continue };
                schema.body.fields.iter().map(|field| field.name.clone()).zip(row.iter().cloned()).collect()
            }
        };
        for (column, value) in columns {
            if source.fields.is_empty() || source.fields.contains(&column) {
                facts.insert(format!("{}.{column}", source.prefix), value);
            }
        }
    }
    facts
}
