//! Lenient reading of JSON. The SDKs send many fields that Proffer has no use for, and a refusal would break the page.

use std::sync::Arc;

use proffer_cluster::catalog::view::TenantView;
use proffer_engine::snapshot::logic::facts::NULL;
use proffer_engine::value::Value;

use crate::limits::NAME_BYTES_MAX;
use crate::wire::field::{is_placeholder, is_short};

/// JSON accessors that treat a value of the wrong type as missing.
pub(super) trait Lenient {
    /// Returns the field `name`, or null.
    fn at(&self, name: &str) -> &Value;

    /// Returns the items of a list. Any other value has no items.
    fn items(&self) -> &[Value];

    /// Returns the value as an id, if it is a non-empty string or a whole number.
    fn as_id(&self) -> Option<Arc<str>>;

    /// Returns the value as a person's id, like [`Lenient::as_id`]; `None` for a placeholder such as `undefined`.
    fn as_person_id(&self) -> Option<Arc<str>> {
        self.as_id().filter(|id| !is_placeholder(id))
    }

    /// Returns the value as a whole number, even if it is written as a string.
    fn as_whole(&self) -> Option<u32>;
}

impl Lenient for Value {
    fn at(&self, name: &str) -> &Value {
        self.as_map().and_then(|members| members.get(name)).unwrap_or(&NULL)
    }

    fn items(&self) -> &[Value] {
        self.as_list().unwrap_or_default()
    }

    fn as_id(&self) -> Option<Arc<str>> {
        match self {
            Value::Text(text) if !text.is_empty() => Some(Arc::clone(text)),
            // Larger numbers have lost digits, so two people could share one.
            Value::Number(number) if number.fract() == 0.0 && number.abs() < 2f64.powi(53) => {
                Some(number.to_string().into())
            }
            _ => None,
        }
    }

    fn as_whole(&self) -> Option<u32> {
        self.as_id()?.parse().ok()
    }
}

/// Returns `context.*` of a decision. Nested fields get names with dots, such as `xdm.web.webPageDetails.URL`.
///
/// Only values that the catalog reads or logs, and that fit the size limits are kept, so no other visitor data is stored.
pub(super) fn context<'a>(
    view: &TenantView,
    named: impl IntoIterator<Item = (&'a str, &'a Value)>,
) -> Vec<(Arc<str>, Value)> {
    let mut facts = Vec::new();
    add_facts(view, &mut String::with_capacity(NAME_BYTES_MAX), &mut named.into_iter(), &mut facts);
    facts
}

fn add_facts<'a>(
    view: &TenantView,
    path: &mut String,
    named: &mut dyn Iterator<Item = (&'a str, &'a Value)>,
    facts: &mut Vec<(Arc<str>, Value)>,
) {
    let parent = path.len();
    for (name, value) in named.filter(|(name, value)| parent + name.len() <= NAME_BYTES_MAX && !value.is_null()) {
        path.push_str(name);
        let is_logged = |name: &String| name.strip_prefix("context.") == Some(path);
        if (view.snapshot.reads_context(path) || view.catalog.settings().logged_attributes.iter().any(is_logged))
            && is_short(value)
        {
            facts.push((Arc::from(path.as_str()), value.clone()));
        }
        if value.as_map().is_some() {
            path.push('.');
            add_facts(view, path, &mut members(value), facts);
        }
        path.truncate(parent);
    }
}

/// Returns the fields of an object. Any other value has no fields.
pub(super) fn members(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_map().into_iter().flatten().map(|(name, value)| (&**name, value))
}

/// Escapes `<` in JSON text, because some pages insert every response body as HTML, whatever its content type.
pub(super) fn without_markup(json: &str) -> String {
    json.replace('<', "\\u003c")
}
