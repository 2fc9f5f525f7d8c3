//! Names with values, as INFO, CLUSTER INFO and replies that stand for maps give them.

use crate::client::Value;

/// Sorted by name. A name can repeat: INFO shows different error codes alike if they are not UTF-8.
#[derive(Default)]
pub struct Fields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Fields<'a> {
    fn new(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Fields<'a> {
        let mut fields: Vec<_> = fields.collect();
        fields.sort_by_key(|(name, _)| *name);
        Fields(fields)
    }

    /// From lines of `name:value`.
    pub fn of_lines(text: &'a str) -> Fields<'a> {
        Fields::new(text.split("\r\n").filter_map(|line| line.split_once(':')))
    }

    /// From `name=value,name=value`.
    pub fn of_list(text: &'a str) -> Fields<'a> {
        Fields::new(text.split(',').filter_map(|part| part.split_once('=')))
    }

    /// From an array of names and values. Leaves out those that are not UTF-8.
    pub fn of_map(reply: &'a Value) -> Fields<'a> {
        let text = |value: &'a Value| std::str::from_utf8(value.bytes()).ok();
        Fields::new(reply.pairs().filter_map(|(name, value)| text(name).zip(text(value))))
    }

    pub fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Empty if there is no such field.
    pub fn text(&self, name: &str) -> &'a str {
        self.find(name).unwrap_or_default()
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
        self.beginning_at(prefix).iter().map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
    }

    /// Fields like `db0` and `db1`, each with its number.
    pub fn numbered(&self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.prefixed(prefix).filter(|(rest, _)| rest.parse::<u32>().is_ok())
    }

    fn find(&self, name: &str) -> Option<&'a str> {
        self.beginning_at(name).first().filter(|(found, _)| *found == name).map(|(_, value)| *value)
    }

    fn beginning_at(&self, name: &str) -> &[(&'a str, &'a str)] {
        &self.0[self.0.partition_point(|(other, _)| *other < name)..]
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
