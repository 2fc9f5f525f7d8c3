//! The before-images of the commands that change an array.

use super::syntax::{parse_index, parse_indexes};
use super::value::{Array, INDEX_MAX};
use crate::command::Args;
use crate::number::parse_i64;
use crate::undo::{Image, Recorder};
use crate::value::item::Item;
use std::ops::RangeInclusive;

pub(crate) fn of_set(before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
    of_ranges(before, vec![run(parse_index(a.at(2)).ok()?, a.from(3))])
}

pub(crate) fn of_insert(before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
    of_ranges(before, vec![run(before.extension::<Array>()?.cursor, a.from(2))])
}

pub(crate) fn of_indexes<'a>(before: &mut Recorder<'_>, indexes: impl Iterator<Item = &'a [u8]>) -> Option<Image> {
    of_ranges(before, parse_indexes(indexes).ok()?.into_iter().map(|index| index..=index).collect())
}

pub(crate) fn of_delete_ranges(before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
    let ends = parse_indexes(a.from(2).iter()).ok()?;
    of_ranges(before, ends.as_chunks().0.iter().map(|&[from, to]| from.min(to)..=from.max(to)).collect())
}

pub(crate) fn of_ring(before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
    let size = u64::try_from(parse_i64(a.at(2))?).ok()?;
    let array = before.extension::<Array>()?;
    let first = array.cursor.checked_rem(size)?;
    let all = 0..=INDEX_MAX;
    of_ranges(before, if array.needs_resizing(size) { vec![all] } else { vec![run(first, a.from(3)), run(0, a.from(3))] })
}

/// The elements of these ranges, and the cursor.
pub(crate) fn of_ranges(before: &mut Recorder<'_>, ranges: Vec<RangeInclusive<u64>>) -> Option<Image> {
    let array = before.extension::<Array>()?;
    let cursor = array.cursor;
    before.spend(size_of_val(&ranges[..]))?;
    let elements = ranges.iter().flat_map(|range| array.range(range.clone()));
    let elements: Vec<_> =
        elements.map(|(index, value)| Some((index, before.copy(Item::Bytes(value))?))).collect::<Option<_>>()?;
    Some(Image::of_extension(0, move |array: &mut Array| {
        ranges.into_iter().for_each(|range| _ = array.remove(range));
        elements.iter().for_each(|(index, value)| _ = array.set(*index, value));
        array.cursor = cursor;
    }))
}

/// At least the indexes that `values` get from `start` on.
fn run(start: u64, values: Args<'_>) -> RangeInclusive<u64> {
    start.min(INDEX_MAX)..=start.saturating_add(values.len() as u64).min(INDEX_MAX)
}
