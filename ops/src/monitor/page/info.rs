//! The reply of INFO, and lines of `name=value` pairs. A field that is missing reads as empty or 0.

use std::collections::BTreeMap;

pub struct Info(BTreeMap<String, String>);

/// Pairs such as `keys=1,expires=0`, or a line of CLIENT LIST.
#[derive(Clone, Copy)]
pub struct Pairs<'a> {
    pub line: &'a str,
    pub separator: char,
}

impl Info {
    pub fn parse(text: &str) -> Info {
        Info(text.lines().filter_map(|line| line.split_once(':')).map(|(name, value)| (name.into(), value.into())).collect())
    }

    pub fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> f64 {
        number(self.text(name))
    }

    pub fn is(&self, name: &str) -> bool {
        self.text(name) == "1"
    }

    pub fn pairs(&self, name: &str) -> Pairs<'_> {
        Pairs { line: self.text(name), separator: ',' }
    }

    /// The fields whose names begin with `prefix`, each with the rest of its name.
    pub fn family<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, Pairs<'a>)> {
        self.0.iter().filter_map(move |(name, line)| Some((name.strip_prefix(prefix)?, Pairs { line, separator: ',' })))
    }

    /// Fields such as `core0` and `core1`, in the order of their numbers.
    pub fn numbered<'a>(&'a self, prefix: &'a str) -> Vec<(usize, Pairs<'a>)> {
        let mut fields: Vec<_> = self.family(prefix).filter_map(|(rest, pairs)| Some((rest.parse().ok()?, pairs))).collect();
        fields.sort_by_key(|(number, _)| *number);
        fields
    }
}

impl<'a> Pairs<'a> {
    pub fn text(self, name: &str) -> &'a str {
        self.line.split(self.separator).find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    pub fn number(self, name: &str) -> f64 {
        number(self.text(name))
    }
}

pub fn number(text: &str) -> f64 {
    text.parse().ok().filter(|number: &f64| number.is_finite()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_fields_are_in_order_and_without_their_namesakes() {
        let info = Info::parse("# Replication\r\nslave10:ip=::1,lag=3\r\nslave2:ip=b,lag=inf\r\nslave_priority:100\r\n");
        let read: Vec<_> = info.numbered("slave").iter().map(|(n, pairs)| (*n, pairs.text("ip"), pairs.number("lag"))).collect();
        assert_eq!(read, [(2, "b", 0.0), (10, "::1", 3.0)]);
    }
}
