//! Expressions in bodies: computed fields and rule conditions.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::refusal::shown;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::validate::common::metric;
use crate::collections::CollectByInsert;
use crate::expr::{self, Ast, Name, Namespace, NodeKind, Type};
use crate::fields::fault::Faults;
use crate::fields::record::Record;
use crate::limits;
use crate::model::category::{CustomField, CustomFieldType, OutputType};
use crate::model::creative::template::PROMOTION_CODE;
use crate::model::flow::scoring::{FACTOR_NAMES, MODEL_PREFIX};
use crate::model::offer::Offer;
use crate::value::Value;

/// Checks a category's formulas: syntax, types, field names and cycles. `faults` must point at the list of fields.
pub(crate) fn check_fields(tenant: &TenantCatalog, fields: &[CustomField], faults: &mut Faults) {
    let types: BTreeMap<&str, Type> =
        fields.iter().map(|field| (field.name.as_str(), type_of(field))).collect_by_insert();
    let known = |name: &Name| match name.namespace {
        Namespace::Offer if is_built_in(&name.path) => Type::Any,
        Namespace::Bare | Namespace::Offer => types.get(name.path.as_str()).copied().unwrap_or(Type::Any),
        _ => Type::Any,
    };

    let lookups = Lookups::new(tenant);
    let mut reads: Reads<'_> = BTreeMap::new();
    faults.each(fields, |field, faults| {
        let is_computed = field.field_type == CustomFieldType::Computed;
        let Some(formula) = field.formula.as_ref().filter(|text| is_computed && !text.trim().is_empty()) else {
            return;
        };
        faults.within("formula", |faults| {
            let Some((ast, result_type)) = read(formula, &known, faults) else { return };
            let wanted = field.output_type.map_or(Type::Any, output);
            if !result_type.fits(wanted) {
                faults.add(format!(
                    "returns a {result_type}, but outputType requires a {wanted}; change the formula or outputType"
                ));
            }

            for name in ast.names() {
                if name.to_string().as_str() == PROMOTION_CODE
                    && !faults.allows_stale()
                    && !lookups.is_loaded("promotion")
                {
                    faults.add("cannot read promotion.code; write {{promotion.code}} in the creative instead");
                }

                let unknown = name.namespace == Namespace::Bare && !types.contains_key(name.path.as_str());
                if unknown {
                    faults.add(format!(
                        "the category has no custom field {:?}; check the spelling, or add the field to the category",
                        name.path
                    ));
                }
            }
            metric::check_read(tenant, &ast, faults);

            let custom = fields_read(&ast).filter(|name| !is_built_in_of(name)).map(|name| name.path.clone());
            reads.insert(&field.name, custom.collect());
        });
    });

    let mut refuse = |name: &str, reason: String| {
        let place = fields.iter().position(|field| field.name == name).unwrap_or(0);
        faults.within(&place.to_string(), |faults| faults.add_at("formula", reason));
    };
    match order(&reads) {
        Err(cycle) => refuse(
            &cycle[0],
            format!("computed fields depend on each other: {}; remove one of these references", cycle.join(" -> ")),
        ),
        Ok(order) => {
            let max = limits::COMPUTED_DEPTH_MAX;
            if let Some((name, depth)) = depths(&reads, &order).into_iter().find(|(_, depth)| *depth > max) {
                refuse(
                    name,
                    format!(
                        "depends on a chain of {} computed fields, but the limit is {}; \
                         combine some of their formulas",
                        depth - 1,
                        max - 1
                    ),
                );
            }
        }
    }
}

/// The names that each computed field reads.
type Reads<'f> = BTreeMap<&'f str, BTreeSet<String>>;

/// Returns the depth of each computed field, counted in computed fields and including itself. `order` lists each field
/// after all fields that it reads.
fn depths<'f>(reads: &Reads<'f>, order: &[&'f str]) -> BTreeMap<&'f str, usize> {
    let mut depths = BTreeMap::new();
    for name in order {
        let below = reads[name].iter().filter_map(|read| depths.get(read.as_str())).max();
        let depth = 1 + below.copied().unwrap_or(0);
        depths.insert(*name, depth);
    }
    depths
}

/// Checks an expression that is used as a condition. Its result must be a boolean.
pub(crate) fn check_condition(tenant: &TenantCatalog, member: &str, source: &str, faults: &mut Faults) {
    check_expression(tenant, member, source, (&[Type::Bool], "a boolean"), &[], faults);
}

/// Checks an expression whose result may have any type.
pub(crate) fn check_value(tenant: &TenantCatalog, member: &str, source: &str, faults: &mut Faults) {
    check_expression(tenant, member, source, (&[Type::Any], "a value"), &[], faults);
}

/// Checks the expression of a placeholder. `fields` name the custom fields of the creative's offer. O(source · log n).
pub(crate) fn check_placeholder(lookups: &Lookups<'_>, source: &str, fields: &BTreeSet<&str>, faults: &mut Faults) {
    let mut found = Faults::allowing_stale(faults.allows_stale());
    let is_strict = !faults.allows_stale();
    if let Some((ast, _)) = read(source, &|_: &Name| Type::Any, &mut found) {
        for name @ Name { namespace, path } in ast.names() {
            match namespace {
                Namespace::Bare | Namespace::Offer
                    if is_strict && !is_built_in_of(name) && !fields.contains(path.as_str()) =>
                {
                    found.add(format!(
                        "the offer's category has no custom field {path:?}; \
                         add the field, or write customer.{path} for a customer's attribute"
                    ));
                }
                Namespace::Other(prefix)
                    if (is_strict || namespace.prefix() == Some(MODEL_PREFIX)) && !lookups.is_loaded(prefix) =>
                {
                    found.add(format!(
                        "unknown prefix {prefix:?}; \
                         use customer, offer, attributes, context, metric, or a prefix that a published flow loads"
                    ));
                }
                _ => {}
            }
        }
        metric::check_read(lookups.tenant, &ast, &mut found);
    }
    for fault in found.into_vec() {
        faults.add(format!("in {{{{{}}}}}: {}", shown(source), fault.message));
    }
}

/// Checks a scoring formula. Its result must be a number.
pub(crate) fn check_number(tenant: &TenantCatalog, member: &str, source: &str, faults: &mut Faults) {
    check_expression(tenant, member, source, (&[Type::Number], "a number"), &FACTOR_NAMES, faults);
}

/// Checks the expression of a model's feature. Its result must be a number or a boolean.
/// If the feature has `bins`, text is allowed too.
pub(crate) fn check_feature(tenant: &TenantCatalog, member: &str, source: &str, bins: bool, faults: &mut Faults) {
    let wanted: Wanted = match bins {
        true => (&[Type::Number, Type::Bool, Type::Text], "a number, boolean or string"),
        false => (&[Type::Number, Type::Bool], "a number or boolean"),
    };
    check_expression(tenant, member, source, wanted, &[], faults);
}

/// The types that an expression may yield, and their description for an error message.
type Wanted = (&'static [Type], &'static str);

/// Checks the syntax, the result type and the names of an expression. The bare names in `words` are allowed.
fn check_expression(
    tenant: &TenantCatalog,
    member: &str,
    source: &str,
    wanted: Wanted,
    words: &[&str],
    faults: &mut Faults,
) {
    faults.within(member, |faults| {
        let Some((ast, result_type)) = read(source, &|_: &Name| Type::Any, faults) else { return };
        let (types, description) = wanted;
        if !types.iter().any(|wanted| result_type.fits(*wanted)) {
            faults.add(format!("must return {description}, but returns a {result_type}"));
        }
        check_names(tenant, &ast, words, faults);
    });
}

/// Returns true if an expression reads an offer field, or a metric grouped by offer or category, so that its result
/// can differ between offers. Returns false for an expression that does not parse.
pub(crate) fn is_of_offer(tenant: &TenantCatalog, source: &str) -> bool {
    let Ok(ast) = expr::parse(source) else { return false };
    ast.names().any(|name| match name.namespace {
        Namespace::Bare | Namespace::Offer => true,
        Namespace::Metric => metric::is_by_candidate(tenant, &name.path),
        Namespace::Customer | Namespace::Attributes | Namespace::Context | Namespace::Other(_) => false,
    })
}

/// Checks the condition of a branch, which is evaluated once per request, independent of offers.
pub(crate) fn check_branch(tenant: &TenantCatalog, member: &str, source: &str, faults: &mut Faults) {
    check_condition(tenant, member, source, faults);
    let Ok(ast) = expr::parse(source) else { return };
    if let Some(name) = fields_read(&ast).next() {
        let name = name.to_string();
        faults.add_at(
            member,
            format!(
                "cannot read the offer field {name:?}, because a branch is chosen once for all offers; \
                 use a filter node instead"
            ),
        );
    }
    let mut metrics = ast.names().filter(|name| name.namespace == Namespace::Metric);
    if let Some(name) = metrics.find(|name| metric::is_by_candidate(tenant, &name.path)) {
        let reason = format!(
            "cannot read {:?}, which differs from offer to offer, because a branch is chosen once for all offers; \
             use a filter node instead",
            name.to_string()
        );
        faults.add_at(member, reason);
    }
}

/// Returns true if an expression is a single literal that equals one of `values`.
pub(crate) fn is_literal(source: &str, values: &[Value]) -> bool {
    let Ok(ast) = expr::parse(source) else { return false };
    matches!(&ast.node(ast.root()).kind, NodeKind::Literal(value) if values.contains(value))
}

/// Returns the names that an expression reads; none if it does not parse.
pub(crate) fn names_read(source: &str) -> Vec<String> {
    expr::parse(source).map(|ast| ast.names().map(Name::to_string).collect()).unwrap_or_default()
}

/// Checks that reading `names` keeps the tenant's rules and formulas within their limits on distinct names.
pub(crate) fn check_reads(tenant: &TenantCatalog, names: &BTreeSet<String>, faults: &mut Faults) {
    let max = limits::NAMES_READ_MAX;
    if !names.is_empty() && tenant.index.reads_with(names) > max {
        faults.add(format!(
            "the tenant's rules and formulas would read more than {max} different attributes and fields; \
             delete unused rules or formulas"
        ));
    } else {
        tenant.check_columns(tenant.index.new_fields(names), faults);
    }
}

/// Refuses names of unknown offer fields and metrics, which would always be null. Names in `words` are allowed.
fn check_names(tenant: &TenantCatalog, ast: &Ast, words: &[&str], faults: &mut Faults) {
    // Only a score formula has words.
    if words.is_empty() && ast.names().any(|name| name.namespace.prefix() == Some(MODEL_PREFIX)) {
        faults.add("cannot read a model; move the model to the formula of a score node");
    }
    for name in fields_read(ast).filter(|name| !words.contains(&name.to_string().as_str())) {
        if faults.allows_stale() || tenant.index.kinds_of_field(&name.path).next().is_some() {
            continue;
        }
        if !is_built_in(&name.path) && name.path != "category" {
            faults.add(format!(
                "no offer has a field {:?}; check the spelling, or add it to a category as a custom field",
                name.path
            ));
        } else if name.namespace == Namespace::Bare {
            faults.add(format!(
                "no custom field is named {0:?}; write offer.{0} for the offer's built-in field",
                name.path
            ));
        }
    }
    metric::check_read(tenant, ast, faults);
}

fn fields_read(ast: &Ast) -> impl Iterator<Item = &Name> {
    ast.names().filter(|name| matches!(name.namespace, Namespace::Bare | Namespace::Offer))
}

/// Returns true if `name` is a built-in offer field. After `offer.`, it hides a custom field of the same name.
fn is_built_in(name: &str) -> bool {
    name == "id" || Offer::MEMBERS.contains(&name)
}

fn is_built_in_of(name: &Name) -> bool {
    name.namespace == Namespace::Offer && is_built_in(&name.path)
}

fn read(source: &str, types: &dyn Fn(&Name) -> Type, faults: &mut Faults) -> Option<(Ast, Type)> {
    let ast = expr::parse(source).map_err(|error| faults.add(error.to_string())).ok()?;
    let result_type =
        expr::check(&ast, types).map_err(|errors| errors.iter().for_each(|error| faults.add(error.to_string())));
    Some((ast, result_type.ok()?))
}

fn output(output: OutputType) -> Type {
    match output {
        OutputType::Number => Type::Number,
        OutputType::Text => Type::Text,
    }
}

fn type_of(field: &CustomField) -> Type {
    match field.field_type {
        CustomFieldType::Number => Type::Number,
        CustomFieldType::Text | CustomFieldType::Select | CustomFieldType::Date => Type::Text,
        CustomFieldType::Boolean => Type::Bool,
        CustomFieldType::Computed => field.output_type.map_or(Type::Any, output),
    }
}

/// Sorts computed fields so that each comes after the fields that it reads.
///
/// # Errors
/// Returns the field names along the first cycle found. The first name is repeated at the end.
fn order<'f>(reads: &Reads<'f>) -> Result<Vec<&'f str>, Vec<String>> {
    let mut order = Vec::new();
    let mut done = BTreeSet::new();
    for start in reads.keys() {
        if done.contains(start) {
            continue;
        }

        // Depth first, without recursion: the path from `start`, each with those of its reads that are still to look at.
        let mut path = vec![(*start, reads[start].iter())];
        while let Some((name, open)) = path.last_mut() {
            let name = *name;
            let Some(target) = open.next() else {
                done.insert(name);
                order.push(name);
                path.pop();
                continue;
            };

            if let Some(begin) = path.iter().position(|(on_path, _)| on_path == target) {
                let cycle = path[begin..].iter().map(|(name, _)| (*name).to_owned());
                return Err(cycle.chain([target.clone()]).collect());
            }
            if let Some((target, below)) =
                reads.get_key_value(target.as_str()).filter(|(name, _)| !done.contains(*name))
            {
                path.push((*target, below.iter()));
            }
        }
    }

    Ok(order)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::record::Field as _;
    use crate::value::Value;

    #[test]
    fn a_cycle_is_named_from_where_it_begins() {
        let reads = |pairs: &[(&'static str, &[&str])]| -> Reads<'static> {
            pairs.iter().map(|(name, reads)| (*name, reads.iter().map(|name| (*name).to_owned()).collect())).collect()
        };
        let cycle = |pairs| order(&reads(pairs)).err().map(|names| names.join(" "));
        assert_eq!(cycle(&[("a", &["b", "x"]), ("b", &["x"])]), None);
        assert_eq!(cycle(&[("a", &["b"]), ("b", &["c"]), ("c", &["b"])]), Some("b c b".to_owned()));
        assert_eq!(cycle(&[("a", &["a"])]), Some("a a".to_owned()));
    }

    #[test]
    fn a_built_in_field_is_not_the_custom_one_of_its_name() {
        let field = |name: &str, formula: &str| CustomField {
            formula: Some(formula.to_owned()),
            output_type: Some(OutputType::Number),
            ..custom_field(name)
        };
        let faults_of = |fields: &[CustomField]| {
            let mut faults = Faults::new();
            check_fields(&TenantCatalog::default(), fields, &mut faults);
            faults.into_vec().len()
        };
        assert_eq!(faults_of(&[field("priority", "offer.priority * 2")]), 0);
        assert_eq!(faults_of(&[field("priority", "priority * 2")]), 1);
    }

    fn custom_field(name: &str) -> CustomField {
        let value = Value::map([("name", Value::text(name)), ("type", Value::text("computed"))]);
        CustomField::read(&value, &mut Faults::new()).expect("name and type are all a field needs")
    }

    #[test]
    fn depth_counts_the_longest_way_down() {
        let reads = BTreeMap::from([
            ("a", BTreeSet::from(["b".to_owned(), "c".to_owned()])),
            ("b", BTreeSet::from(["c".to_owned()])),
            ("c", BTreeSet::from(["plain".to_owned()])),
        ]);
        let order = order(&reads).expect("there is no cycle");
        assert_eq!(order, ["c", "b", "a"]);
        assert_eq!(depths(&reads, &order), BTreeMap::from([("a", 3), ("b", 2), ("c", 1)]));
    }
}
