//! Names with values, as INFO, CLUSTER INFO, CLIENT LIST and replies that stand for maps give them.

use crate::client::Value;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::borrow::Cow;

/// The bytes of a user's name that [`encode_name`] encodes.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'@').remove(b'/');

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
        // Where lines end with CR LF, a lone LF is part of a name that a user has chosen.
        let end = if text.contains("\r\n") { "\r\n" } else { "\n" };
        Fields::new(text.split(end).filter_map(|line| line.split_once(':')))
    }

    /// From `name=value,name=value`.
    pub(crate) fn of_list(text: &'a str) -> Fields<'a> {
        Fields::new(text.split(',').filter_map(|part| part.split_once('=')))
    }

    /// From `name=value name=value`, a line of CLIENT LIST.
    pub(crate) fn of_words(text: &'a str) -> Fields<'a> {
        Fields::new(text.split(' ').filter_map(|part| part.split_once('=')))
    }

    /// From an array of names and values. Leaves out those that are not UTF-8.
    pub(crate) fn of_map(reply: &'a Value) -> Fields<'a> {
        let text = |value: &'a Value| std::str::from_utf8(value.bytes()).ok();
        Fields::new(reply.pairs().filter_map(|(name, value)| text(name).zip(text(value))))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Empty if there is no such field.
    pub fn text(&self, name: &str) -> &'a str {
        self.find(name).unwrap_or_default()
    }

    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        number(self.text(name))
    }

    /// A field's number, or 0 if it has none.
    pub(crate) fn amount(&self, name: &str) -> f64 {
        self.number(name).unwrap_or_default()
    }

    pub fn is(&self, name: &str) -> bool {
        self.text(name) == "1"
    }

    /// The parts of a field such as `db0:keys=1,expires=0`.
    pub(crate) fn list(&self, name: &str) -> Fields<'a> {
        Fields::of_list(self.text(name))
    }

    /// A field's number in a unit that is `divisor` times as large.
    pub(crate) fn divided(&self, name: &str, divisor: f64) -> Option<f64> {
        self.number(name).map(|value| value / divisor)
    }

    /// The fields whose names begin with `prefix`, named without it.
    pub(crate) fn prefixed(&self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.beginning_at(prefix).iter().map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
    }

    /// Fields like `db0` and `db1`, each with its number, in the order of the numbers.
    pub(crate) fn numbered(&self, prefix: &'a str) -> Vec<(u32, &'a str)> {
        let mut fields: Vec<_> = self.prefixed(prefix).filter_map(|(rest, value)| Some((rest.parse().ok()?, value))).collect();
        fields.sort_by_key(|(number, _)| *number);
        fields
    }

    /// The [numbered](Fields::numbered) fields, each divided into its parts.
    pub fn lists(&self, prefix: &'a str) -> impl Iterator<Item = (u32, Fields<'a>)> + use<'a> {
        self.numbered(prefix).into_iter().map(|(number, parts)| (number, Fields::of_list(parts)))
    }

    /// The lines of INFO's section `userstats`, each with its user's name. A name that is not UTF-8 stays encoded.
    pub(crate) fn users(&self) -> impl Iterator<Item = (Cow<'a, str>, Fields<'a>)> {
        let decoded = |name: &'a str| percent_decode_str(name).decode_utf8().unwrap_or(name.into());
        self.prefixed("userstat_").map(move |(name, parts)| (decoded(name), Fields::of_list(parts)))
    }

    fn find(&self, name: &str) -> Option<&'a str> {
        self.beginning_at(name).first().filter(|(found, _)| *found == name).map(|(_, value)| *value)
    }

    fn beginning_at(&self, name: &str) -> &[(&'a str, &'a str)] {
        &self.0[self.0.partition_point(|(other, _)| *other < name)..]
    }
}

/// A user's name as INFO and the log show it: percent-encoded, so that it cannot end a field or a line.
pub fn encode_name(name: &[u8]) -> String {
    percent_encode(name, ENCODED).to_string()
}

/// A number, or a status as 1 or 0.
pub(crate) fn number(text: &str) -> Option<f64> {
    match text {
        "ok" | "up" => Some(1.0),
        "err" | "fail" | "down" => Some(0.0),
        _ => text.parse().ok().filter(|value: &f64| value.is_finite()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_fields_are_in_order_and_without_their_namesakes() {
        let info = Fields::of_lines("# Replication\r\nslave10:ip=::1,lag=3\r\nslave2:ip=b,lag=inf\r\nslave_priority:100\r\n");
        let read: Vec<_> = info.lists("slave").map(|(number, parts)| (number, parts.text("ip"), parts.number("lag"))).collect();
        assert_eq!(read, [(2, "b", None), (10, "::1", Some(3.0))]);
    }

    #[test]
    fn a_line_feed_in_a_value_begins_no_field() {
        assert!(!Fields::of_lines("master0:name=a\nloading:1\r\n").is("loading"));
        assert!(Fields::of_lines("role:master\nloading:1\n").is("loading"));
    }
}
