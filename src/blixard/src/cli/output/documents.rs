//! The formats that follow from the fields of a result.

use serde::Serialize;
use serde_json::Value;

pub(super) fn json(value: &impl Serialize) -> String {
    // Cannot fail: all keys are text.
    serde_json::to_string_pretty(value).unwrap_or_default() + "\n"
}

pub(super) fn yaml(value: &impl Serialize) -> String {
    serde_saphyr::to_string(value).unwrap_or_default()
}

/// A TOML document is a table, so a list gets the key `results`.
pub(super) fn toml(value: &impl Serialize) -> String {
    match serde_json::to_value(value).ok().and_then(without_nulls) {
        Some(toml::Value::Table(table)) => table.to_string(),
        other => toml::Table::from_iter(other.map(|list| ("results".to_owned(), list))).to_string(),
    }
}

fn without_nulls(value: Value) -> Option<toml::Value> {
    Some(match value {
        Value::Null => return None,
        Value::Array(list) => toml::Value::Array(list.into_iter().filter_map(without_nulls).collect()),
        Value::Object(fields) => toml::Value::Table(
            fields.into_iter().filter_map(|(key, value)| Some((key, without_nulls(value)?))).collect(),
        ),
        // TOML has no numbers above 63 bits.
        other => toml::Value::try_from(&other).unwrap_or_else(|_| other.to_string().into()),
    })
}

/// A line with the name of the result, or of each thing that it lists.
pub(super) fn names(value: &impl Serialize) -> String {
    names_in(&serde_json::to_value(value).unwrap_or_default())
}

fn names_in(value: &Value) -> String {
    match value {
        Value::Array(list) => list.iter().filter(|item| item.is_object()).map(names_in).collect(),
        Value::Object(fields) => match ["name", "vm", "node"].into_iter().find_map(|key| fields.get(key)) {
            Some(name) => names_in(name),
            None => fields.values().filter(|field| field.is_array()).map(names_in).collect(),
        },
        Value::String(name) => format!("{name}\n"),
        Value::Number(id) => format!("{id}\n"),
        Value::Null | Value::Bool(_) => String::new(),
    }
}
