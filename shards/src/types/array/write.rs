//! Writing by index: ARSET, ARMSET, ARDEL, ARDELRANGE.

use super::IDENTITY;
use super::images;
use super::syntax::{END, INDEX, KEY, SETTING, START, VALUE, VALUES, parse_index, parse_indexes};
use super::value::Array;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Flags, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::reply::Reply;
use std::ops::RangeInclusive;

pub(crate) static ARSET: ShardCommand = Command {
    spec: Spec {
        name: "arset",
        summary: "Sets consecutive elements of an array, which is made if there is none.",
        arity: -4,
        args: &[KEY, INDEX, VALUES],
        before_image: Some(images::of_set),
        ..SETTING
    },
    run: arset,
};

fn arset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (start, values) = (parse_index(a.at(2))?, a.from(3));
    let end = start.checked_add(values.len() as u64).ok_or(Error::Text("ERR array index overflow"))?;
    set(x, a.at(1), (start..end).zip(values.iter()), r)
}

pub(crate) static ARMSET: ShardCommand = Command {
    spec: Spec {
        name: "armset",
        summary: "Sets elements at any indexes of an array, which is made if there is none.",
        arity: -4,
        args: &[KEY, Arg::new("data", ArgKind::Block(&[INDEX, VALUE])).flags(ArgFlags::MULTIPLE)],
        before_image: Some(|before, a| images::of_indexes(before, a.from(2).iter().step_by(2))),
        ..SETTING
    },
    run: armset,
};

fn armset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !a.len().is_multiple_of(2) {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let indexes = parse_indexes(a.from(2).iter().step_by(2))?;
    set(x, a.at(1), indexes.into_iter().zip(a.from(3).iter().step_by(2)), r)
}

/// Sets elements, and replies how many of them are new.
fn set<'a>(x: &mut Exec<'_>, name: &[u8], elements: impl Iterator<Item = (u64, &'a [u8])>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(name);
    let array = x.extension_or_create(&key, Array::default)?;
    let (mut written, mut added) = (0, 0);
    for (index, value) in elements {
        added += i64::from(array.set(index, value));
        written += 1;
    }
    report(x, &key, written);
    r.integer(added);
    Ok(())
}

/// Reports changed elements. The keyspace event has the command's name.
pub(crate) fn report(x: &mut Exec<'_>, key: &Key<'_>, changes: usize) {
    x.changed_by(key, changes as u64);
    x.event(IDENTITY.event_class, x.spec.name, key);
}

const DELETING: Spec = Spec { keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE))], ..SETTING };

pub(crate) static ARDEL: ShardCommand = Command {
    spec: Spec {
        name: "ardel",
        summary: "Removes elements from an array, and the array with its last element.",
        complexity: "O(N) in the number of indexes",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        args: &[KEY, INDEX.flags(ArgFlags::MULTIPLE)],
        before_image: Some(|before, a| images::of_indexes(before, a.from(2).iter())),
        ..DELETING
    },
    run: ardel,
};

fn ardel(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let indexes = parse_indexes(a.from(2).iter())?;
    remove(x, a.at(1), indexes.into_iter().map(|index| index..=index), r)
}

pub(crate) static ARDELRANGE: ShardCommand = Command {
    spec: Spec {
        name: "ardelrange",
        summary: "Removes the elements in ranges of an array, and the array with its last element.",
        complexity: "O(N) in the number of ranges and of elements removed",
        arity: -4,
        flags: Flags::WRITE,
        args: &[KEY, Arg::new("range", ArgKind::Block(&[START, END])).flags(ArgFlags::MULTIPLE)],
        before_image: Some(images::of_delete_ranges),
        ..DELETING
    },
    run: ardelrange,
};

fn ardelrange(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !a.len().is_multiple_of(2) {
        return Err(Error::wrong_arity(x.spec.name));
    }
    let ends = parse_indexes(a.from(2).iter())?;
    remove(x, a.at(1), ends.as_chunks().0.iter().map(|&[from, to]| from.min(to)..=from.max(to)), r)
}

/// Removes the elements of ranges, and replies their number.
fn remove(x: &mut Exec<'_>, name: &[u8], ranges: impl Iterator<Item = RangeInclusive<u64>>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(name);
    let (removed, left) = match x.extension_mut::<Array>(&key)? {
        Some(array) => (ranges.map(|range| array.remove(range)).sum(), array.count()),
        None => (0, 0),
    };
    if removed > 0 {
        x.event(IDENTITY.event_class, x.spec.name, &key);
        if left == 0 {
            x.delete_emptied(&key);
        }
        x.changed_by(&key, removed as u64);
    }
    r.integer(removed as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn setting_counts_new_elements() {
        Session::new().check(&[
            ("ARSET a 1 x y", ":2"),
            ("ARSET a 2 \"\" z", ":1"),
            ("ARMSET a 0 p 0 q 1 r", ":1"),
            ("ARGETRANGE a 0 3", "*4 $1 q $1 r $0  $1 z"),
        ]);
    }

    #[test]
    fn a_refused_command_changes_nothing() {
        Session::new().check(&[
            ("ARSET a 18446744073709551614 x y", "-ERR array index overflow"),
            ("ARMSET a 0 x -1 y", "-ERR invalid array index"),
            ("ARMSET a 0 x 1", "-ERR wrong number of arguments for 'armset' command"),
            ("EXISTS a", ":0"),
            ("ARSET a 0 x", ":1"),
            ("ARDEL a 0 x", "-ERR invalid array index"),
            ("ARDELRANGE a 0 1 2", "-ERR wrong number of arguments for 'ardelrange' command"),
            ("ARCOUNT a", ":1"),
        ]);
    }

    #[test]
    fn the_key_goes_with_its_last_element() {
        let mut s = Session::new();
        s.check(&[("ARMSET a 0 a 1 b 2 c 1000000000000 d", ":4"), ("ARDEL a 1 1 7", ":1"), ("ARDEL a 1", ":0")]);
        s.check(&[("ARDELRANGE a 18446744073709551614 2 2 5", ":2"), ("ARLEN a", ":1"), ("ARDEL a 0", ":1"), ("EXISTS a", ":0")]);
        assert_eq!(s.effects()[1..], ["ARDEL a 1 1 7", "ARDELRANGE a 18446744073709551614 2 2 5", "ARDEL a 0"]);
    }
}
