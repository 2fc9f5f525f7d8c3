//! ARINFO: an array's sizes, and the figures of Redis's layout.
//!
//! Redis divides the indexes into slices of equal span, which are sparse or dense, and finds them through a directory of one or
//! two levels. Arrays here have no such parts. Clients expect the fields, so they show the layout that Redis, with its default
//! settings, gives to the same elements when it loads them.

use super::syntax::{KEY, READING, word, write_index};
use super::value::{Array, INDEX_MAX};
use crate::command::{ArgFlags, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;

/// The indexes of a slice.
const SLICE_SPAN: u64 = 4096;
/// The indexes of a directory with one level, and of each entry in the upper one of two levels.
const BLOCK_SPAN: u64 = 2048 * SLICE_SPAN;
/// Most elements of a sparse slice.
const SPARSE_MAX: u64 = 10;
/// The least capacity of a sparse slice, and of the upper level of a directory.
const CAPACITY_MIN: u64 = 4;

pub(crate) static ARINFO: ShardCommand = Command {
    spec: Spec {
        name: "arinfo",
        summary: "Describes an array.",
        complexity: "O(N) in the number of slices; with FULL, in the number of elements",
        arity: -2,
        args: &[KEY, word("full", "FULL").flags(ArgFlags::OPTIONAL)],
        ..READING
    },
    run: arinfo,
};

fn arinfo(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let is_full = a.len() == 3 && a.is(2, "full");
    if a.len() > 2 && !is_full {
        return Err(Error::Syntax);
    }
    let array = x.extension::<Array>(&x.key(a.at(1)))?.ok_or(Error::NoSuchKey)?;
    let blocks = if array.length() > BLOCK_SPAN { occupied(array, BLOCK_SPAN).count() as u64 } else { 0 };
    let directory = if blocks > 0 { blocks.max(CAPACITY_MIN) } else { array.length().div_ceil(SLICE_SPAN) };
    let sizes = [
        ("count", array.count() as u64),
        ("len", array.length()),
        ("next-insert-index", if array.cursor > INDEX_MAX { 0 } else { array.cursor }),
        ("slices", occupied(array, SLICE_SPAN).count() as u64),
        ("directory-size", directory.next_power_of_two()),
        ("super-dir-entries", blocks),
        ("slice-size", SLICE_SPAN),
    ];
    r.map(sizes.len() + if is_full { 5 } else { 0 });
    for (name, size) in sizes {
        r.bulk(name.as_bytes());
        write_index(size, r);
    }
    if is_full {
        write_slices(array, r);
    }
    Ok(())
}

/// Divides the indexes into parts of `span`, a power of two, and returns the first index with an element of each part that has one.
fn occupied(array: &Array, span: u64) -> impl Iterator<Item = u64> {
    let first_from = |from: u64| array.range(from..=u64::MAX).next().map(|(index, _)| index);
    std::iter::successors(first_from(0), move |index| first_from((index | (span - 1)).checked_add(1)?))
}

/// Sums over the slices of one kind.
#[derive(Default)]
struct Totals {
    slices: u64,
    capacity: u64,
    elements: u64,
}

fn write_slices(array: &Array, r: &mut Reply<'_>) {
    let (mut dense, mut sparse) = (Totals::default(), Totals::default());
    for first in occupied(array, SLICE_SPAN) {
        let slice = array.range(first..=first | (SLICE_SPAN - 1));
        let (elements, last) = slice.fold((0u64, first), |(elements, _), (index, _)| (elements + 1, index));
        let (totals, capacity) = match elements {
            ..=SPARSE_MAX => (&mut sparse, elements.next_power_of_two().clamp(CAPACITY_MIN, SPARSE_MAX)),
            _ => (&mut dense, (last - first + 1).next_power_of_two()),
        };
        totals.slices += 1;
        totals.capacity += capacity;
        totals.elements += elements;
    }
    r.integer_entry("dense-slices", dense.slices as i64);
    r.integer_entry("sparse-slices", sparse.slices as i64);
    for (name, sum, count) in [
        ("avg-dense-size", dense.capacity, dense.slices),
        ("avg-dense-fill", dense.elements, dense.capacity),
        ("avg-sparse-size", sparse.capacity, sparse.slices),
    ] {
        r.bulk(name.as_bytes());
        r.double(sum as f64 / count.max(1) as f64);
    }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    /// The values of the reply, without their names.
    fn figures(s: &mut Session, line: &str) -> String {
        s.run(line).split(' ').filter(|word| word.starts_with([':', ',', '('])).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_layout_is_that_of_redis() {
        let mut s = Session::new();
        s.resp3 = true;
        s.check(&[("ARINFO a", "-ERR no such key"), ("ARINFO a FULL FULL", "-ERR syntax error")]);
        s.check(&[("ARINSERT a 0 1 2 3 4 5 6 7 8 9 10", ":10"), ("ARSET a 409600 x", ":1")]);
        assert_eq!(figures(&mut s, "ARINFO a"), ":12 :409601 :11 :2 :128 :0 :4096");
        s.check(&[("ARSET a 18446744073709551614 x", ":1")]);
        assert_eq!(figures(&mut s, "ARINFO a FULL"), ":13 (18446744073709551615 :11 :3 :4 :2 :4096 :1 :2 ,16 ,0.6875 ,4");
    }
}
