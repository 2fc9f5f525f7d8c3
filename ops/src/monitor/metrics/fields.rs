//! Names with values, as INFO, CLUSTER INFO and replies that stand for maps give them.

use crate::client::Value;
use std::collections::BTreeMap;

/// Of two equal names the first counts.
#[derive(Default)]
pub struct Fields<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Fields<'a> {
    /// From lines of `name:value`.
    pub fn of_lines(text: &'a str) -> Fields<'a> {
        Fields(text.rsplit("\r\n").filter_map(|line| line.split_once(':')).collect())
    }

    /// From `name=value,name=value`.
    pub fn of_list(text: &'a str) -> Fields<'a> {
        Fields(text.rsplit(',').filter_map(|part| part.split_once('=')).collect())
    }

    /// From an array of names and values. Leaves out those that are not UTF-8.
    pub fn of_map(reply: &'a Value) -> Fields<'a> {
        let text = |value: &'a Value| std::str::from_utf8(value.bytes()).ok();
        Fields(reply.pairs().filter_map(|(name, value)| text(name).zip(text(value))).collect())
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Empty if there is no such field.
    pub fn text(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or_default()
    }

    pub fn number(&self, name: &str) -> Option<f64> {
        number(self.text(name))
    }

    /// A field's number in a unit that is `divisor` times as large.
    pub fn divided(&self, name: &str, divisor: f64) -> Option<f64> {
        self.number(name).map(|value| value / divisor)
    }

    /// The fields whose names begin with `prefix`, named without it.
    pub fn prefixed(&self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.range(prefix..).map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
    }

    /// Fields like `db0` and `db1`, each with its number.
    pub fn numbered(&self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.prefixed(prefix).filter(|(rest, _)| rest.parse::<u32>().is_ok())
    }
}

/// A number, or a status as 1 or 0.
pub fn number(text: &str) -> Option<f64> {
    match text {
        "ok" | "up" => Some(1.0),
        "err" | "fail" | "down" => Some(0.0),
        _ => text.parse().ok().filter(|value: &f64| value.is_finite()),
    }
}
