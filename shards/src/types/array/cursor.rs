//! The commands that use an array's cursor: ARINSERT, ARRING, ARSEEK, ARNEXT, ARLASTITEMS.
//!
//! An array does not remember that it is a ring. Its elements count as older and older from the cursor down to index 0, and then
//! from the array's end downwards.

use super::images;
use super::read::write_positions;
use super::syntax::{INDEX, KEY, READING, READING_FAST, SETTING, VALUES, parse_cursor, word, write_index};
use super::value::Array;
use super::write::report;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Flags, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_i64;
use crate::reply::Reply;

pub(crate) static ARINSERT: ShardCommand = Command {
    spec: Spec {
        name: "arinsert",
        summary: "Sets elements at an array's cursor and advances it; the array is made if there is none.",
        arity: -3,
        args: &[KEY, VALUES],
        before_image: Some(images::of_insert),
        ..SETTING
    },
    run: arinsert,
};

fn arinsert(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, values) = (x.key(a.at(1)), a.from(2));
    let array = x.extension_or_create(&key, Array::default)?;
    // The cursor of a new array is 0, so a failure leaves no empty key.
    let end = array.cursor.checked_add(values.len() as u64).ok_or(Error::Text("ERR insert index overflow"))?;
    for (index, value) in (array.cursor..end).zip(values.iter()) {
        array.set(index, value);
    }
    array.cursor = end;
    report(x, &key, values.len());
    write_index(end - 1, r);
    Ok(())
}

pub(crate) static ARRING: ShardCommand = Command {
    spec: Spec {
        name: "arring",
        summary: "Adds elements to an array as to a ring of a given size, in which they replace the oldest.",
        complexity: "O(N) in the number of values, plus the number of elements if the size changes",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        args: &[KEY, Arg::new("size", ArgKind::Integer), VALUES],
        before_image: Some(images::of_ring),
        ..SETTING
    },
    run: arring,
};

fn arring(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let size = parse_i64(a.at(2)).ok_or(Error::Text("ERR invalid size"))?;
    let size = u64::try_from(size).ok().filter(|size| *size > 0).ok_or(Error::Text("ERR size must be positive"))?;
    let (key, values) = (x.key(a.at(1)), a.from(3));
    let array = x.extension_or_create(&key, Array::default)?;
    let old = array.needs_resizing(size).then(|| std::mem::replace(array, resized(array, size)));
    for value in values.iter() {
        let index = array.cursor % size;
        array.set(index, value);
        array.cursor = index + 1;
    }
    write_index(array.cursor - 1, r);
    if let Some(old) = old {
        x.discard_extension(old);
    }
    report(x, &key, values.len());
    Ok(())
}

/// The newest elements of a ring, at most `size` and only back to the first empty position, in their order from index 0 on.
fn resized(ring: &Array, size: u64) -> Array {
    let (length, mut resized) = (ring.length(), Array::default());
    let newest = newest_index(ring) % length;
    let is_filled = |index: &u64| ring.get(*index).is_some();
    let backwards = (0..=newest).rev().chain((newest + 1..length).rev());
    if let Some((age, oldest)) = (0..size).zip(backwards.take_while(is_filled)).last() {
        let forwards = ring.range(oldest..=length - 1).chain(ring.range(0..=newest));
        for (index, (_, value)) in (0..=age).zip(forwards) {
            resized.set(index, value);
        }
        resized.cursor = age + 1;
    }
    resized
}

/// The index before the cursor; if the cursor is at 0, the array's last.
fn newest_index(array: &Array) -> u64 {
    array.cursor.checked_sub(1).unwrap_or_else(|| array.length() - 1)
}

pub(crate) static ARSEEK: ShardCommand = Command {
    spec: Spec {
        name: "arseek",
        summary: "Moves an array's cursor.",
        complexity: "O(1)",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        args: &[KEY, INDEX],
        before_image: Some(|before, _| images::of_ranges(before, Vec::new())),
        ..SETTING
    },
    run: arseek,
};

fn arseek(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, cursor) = (x.key(a.at(1)), parse_cursor(a.at(2))?);
    let array = x.extension_mut::<Array>(&key)?;
    r.integer(array.is_some().into());
    if let Some(array) = array {
        array.cursor = cursor;
        report(x, &key, 1);
    }
    Ok(())
}

pub(crate) static ARNEXT: ShardCommand = Command {
    spec: Spec {
        name: "arnext",
        summary: "Returns an array's cursor: the index of the next insertion.",
        arity: 2,
        ..READING_FAST
    },
    run: arnext,
};

fn arnext(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    match x.extension::<Array>(&x.key(a.at(1)))?.map_or(0, |array| array.cursor) {
        u64::MAX => r.null(),
        cursor => write_index(cursor, r),
    }
    Ok(())
}

pub(crate) static ARLASTITEMS: ShardCommand = Command {
    spec: Spec {
        name: "arlastitems",
        summary: "Reads the positions before an array's cursor, which hold the latest insertions.",
        complexity: "O(N) in the count",
        arity: -3,
        args: &[KEY, Arg::new("count", ArgKind::Integer), word("rev", "REV").flags(ArgFlags::OPTIONAL)],
        ..READING
    },
    run: arlastitems,
};

fn arlastitems(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let wanted = parse_i64(a.at(2)).ok_or(Error::Text("ERR invalid COUNT"))?;
    let array = match a.len() {
        _ if wanted <= 0 => None,
        4 if !a.is(3, "rev") => return Err(Error::Syntax),
        3 | 4 => x.extension::<Array>(&x.key(a.at(1)))?,
        _ => return Err(Error::wrong_arity(x.spec.name)),
    };
    let Some(array) = array else {
        r.array(0);
        return Ok(());
    };
    let (count, newest, length) = ((wanted as u64).min(array.count() as u64), newest_index(array), array.length());
    let wrapped = count.saturating_sub(newest + 1);
    let oldest_first =
        (wrapped > 0).then(|| (length - wrapped, length - 1)).into_iter().chain([(newest + 1 - (count - wrapped), newest)]);
    r.array(count as usize);
    if a.is(3, "rev") {
        oldest_first.rev().for_each(|(low, high)| write_positions(array, high, low, r));
    } else {
        oldest_first.for_each(|(low, high)| write_positions(array, low, high, r));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn insertions_follow_the_cursor() {
        Session::new().check(&[
            ("ARSEEK a 5", ":0"),
            ("ARSET a 0 p q r", ":3"),
            ("ARNEXT a", ":0"),
            ("ARINSERT a x y", ":1"),
            ("ARSEEK a 4", ":1"),
            ("ARINSERT a z", ":4"),
            ("ARGETRANGE a 0 4", "*5 $1 x $1 y $1 r $-1 $1 z"),
            ("ARLASTITEMS a 9", "*4 $1 y $1 r $-1 $1 z"),
        ]);
    }

    #[test]
    fn the_cursor_ends_behind_the_last_index() {
        Session::new().check(&[
            ("ARSET a 0 p", ":1"),
            ("ARSEEK a 18446744073709551614", ":1"),
            ("ARINSERT a x y", "-ERR insert index overflow"),
            ("ARINSERT a x", "$20 18446744073709551614"),
            ("ARNEXT a", "$-1"),
            ("ARINSERT a x", "-ERR insert index overflow"),
            ("ARLASTITEMS a 5 REV", "*2 $1 x $-1"),
            ("ARRING a 3 q", ":1"),
            ("ARGETRANGE a 0 2", "*3 $1 x $1 q $-1"),
        ]);
    }

    #[test]
    fn a_ring_keeps_its_newest_elements_when_its_size_changes() {
        Session::new().check(&[
            ("ARRING r 5 a b c d e f g", ":1"),
            ("ARLASTITEMS r 4", "*4 $1 d $1 e $1 f $1 g"),
            ("ARLASTITEMS r 3 REV", "*3 $1 g $1 f $1 e"),
            ("ARRING r 8 h", ":5"),
            ("ARGETRANGE r 0 5", "*6 $1 c $1 d $1 e $1 f $1 g $1 h"),
            ("ARRING r 3 i", ":0"),
            ("ARGETRANGE r 0 3", "*4 $1 i $1 g $1 h $-1"),
            ("ARDEL r 1", ":1"),
            ("ARRING r 9 j", ":2"),
            ("ARGETRANGE r 0 2", "*3 $1 h $1 i $1 j"),
            ("ARRING r 0 x", "-ERR size must be positive"),
            ("ARRING r x x", "-ERR invalid size"),
        ]);
    }
}
