//! The conditions on labels: `l=v`, `l=(v,w)`, `l=` for a missing label, and each of these with `!=`.

use kvshard::types::time_series::Labels;
use kvshard::types::time_series::syntax::refusal;
use kvshard::{Args, Error};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// By default, every series with a label passes.
#[derive(Default)]
pub(super) struct LabelFilter(Vec<Condition>);

struct Condition {
    name: Box<[u8]>,
    /// `None`: any.
    values: Option<BTreeSet<Box<[u8]>>>,
    /// Whether a series has to have such a label, or to lack it.
    is_required: bool,
}

/// What the index knows of a label.
pub(super) fn term([name, value]: [&[u8]; 2]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(name))
}

impl LabelFilter {
    pub(super) fn parse(args: Args<'_>) -> Result<LabelFilter, Error> {
        let filter = LabelFilter(
            args.iter().map(Condition::parse).collect::<Option<_>>().ok_or_else(|| refusal("failed parsing labels"))?,
        );
        if filter.required_terms().next().is_none() { Err(refusal("please provide at least one matcher")) } else { Ok(filter) }
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// A series that passes has a term of each of these lists.
    pub(super) fn required_terms(&self) -> impl Iterator<Item = impl Iterator<Item = u64>> {
        let required = self.0.iter().filter(|condition| condition.is_required);
        required.filter_map(|Condition { name, values, .. }| Some(values.as_ref()?.iter().map(move |value| term([name, value]))))
    }

    pub(super) fn passes(&self, labels: &Labels) -> bool {
        self.0.iter().all(|condition| {
            let is_meant = |[name, value]: [&[u8]; 2]| {
                *name == *condition.name && condition.values.as_ref().is_none_or(|values| values.contains(value))
            };
            labels.iter().any(is_meant) == condition.is_required
        })
    }
}

impl Condition {
    fn parse(word: &[u8]) -> Option<Condition> {
        let (name, rest) = word.split_at(word.iter().position(|&byte| byte == b'=')?);
        let values: Option<BTreeSet<Box<[u8]>>> = match rest.strip_prefix(b"==").unwrap_or(&rest[1..]) {
            [] => None,
            b"()" => Some(BTreeSet::new()),
            [b'(', list @ ..] => {
                let values = list.strip_suffix(b")")?.split(|&byte| byte == b',');
                Some(values.map(|value| (!value.is_empty()).then(|| value.into())).collect::<Option<_>>()?)
            }
            value => Some([value.into()].into()),
        };
        Some(Condition {
            is_required: name.ends_with(b"!") != values.is_some(),
            name: name.strip_suffix(b"!").unwrap_or(name).into(),
            values,
        })
    }
}
