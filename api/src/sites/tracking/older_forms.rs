//! Translates the older forms of shop events, which Segment still accepts, to those of its current specification.

use std::sync::Arc;

use proffer_engine::model::shop_event::letters;
use proffer_engine::value::Value;

use crate::sites::json::{Lenient, members};

/// The current names of the properties that Proffer reads in a shop event or in one of its products.
const NAMES: [&str; 14] = [
    "order_id",
    "refund_id",
    "promotion_id",
    "product_id",
    "sku",
    "coupon",
    "creative",
    "currency",
    "total",
    "revenue",
    "value",
    "price",
    "quantity",
    "products",
];

/// Gives the properties of a shop event and of its products their current names. A bare `id` stands for `id_name`.
/// The older names stay too, because a metric may read them.
pub(super) fn upgrade(message: &mut Value, id_name: &str) {
    let mut properties = with_current_names(message.at("properties"), id_name);
    if let Some(products) = properties.at("products").as_list() {
        let products = products.iter().map(|product| with_current_names(product, "product_id")).collect();
        set(&mut properties, "products", Value::List(products));
    }
    set(message, "properties", properties);
}

fn with_current_names(object: &Value, id_name: &str) -> Value {
    let find =
        |name: &str| members(object).find(|(given, value)| !value.is_missing() && letters(given).eq(letters(name)));

    let mut current = object.clone();
    for name in NAMES.into_iter().filter(|name| object.at(name).is_missing()) {
        let older = find(name).or_else(|| if name == id_name { find("id") } else { None });
        if let Some((_, value)) = older {
            set(&mut current, name, value.clone());
        }
    }
    current
}

fn set(object: &mut Value, name: &str, value: Value) {
    if let Value::Map(fields) = object {
        Arc::make_mut(fields).insert(name.into(), value);
    }
}
