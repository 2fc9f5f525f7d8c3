//! Moving an element to another list or to the other end of the same: LMOVE, RPOPLPUSH, and their blocking forms.

use super::{ENDS, end_of, limit, push_event, taken, write_item};
use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Divide, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::blocking::timeout_ms;
use crate::keyspace::waiters::{Awaited, TimeoutReply, Wait};
use crate::keyspace::{Expiry, NewValue, Value};
use crate::reply::Reply;
use crate::undo::{Image, Recorder, reported};
use crate::value::chunk::End;
use crate::value::{List, Object};
use std::iter::once;

pub(super) const MOVE: Spec = Spec {
    group: Group::List,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    acl: AclCategory::LIST,
    keys: &[
        KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE)),
        KeySpec::one(2, KeyAccess::RW.with(KeyAccess::INSERT)),
    ],
    ..Spec::DEFAULT
};

const BLOCKING_MOVE: Spec = Spec { flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::NOSCRIPT).with(Flags::BLOCKING), ..MOVE };

pub(crate) static LMOVE: ShardCommand = Command {
    spec: Spec {
        name: "lmove",
        since: "6.2.0",
        summary: "Moves an element from an end of one list to an end of another.",
        arity: 5,
        args: &[
            Arg::new("source", ArgKind::Key(0)),
            Arg::new("destination", ArgKind::Key(1)),
            Arg::new("wherefrom", ENDS),
            Arg::new("whereto", ENDS),
        ],
        divide: Some(|division, a| {
            if let (Ok(from), Ok(to)) = (end_of(a, 3), end_of(a, 4)) {
                divide_shift(division, a, from, to);
            }
        }),
        before_image: Some(|before, a| image_of_shift(before, a, end_of(a, 3).ok()?, end_of(a, 4).ok()?)),
        ..MOVE
    },
    run: lmove,
};

/// Divides the effect into a pop from the source and a push to the destination. The element is read from the end of the
/// destination to which it was moved.
fn divide_shift(division: &mut dyn Divide, a: Args<'_>, from: End, to: End) {
    let Some(Value::List(list)) = division.held(a.at(2)) else { return };
    let Some(element) = list.get(if to == End::Front { 0 } else { -1 }, |item| item.to_vec()) else { return };
    division.push(&[if from == End::Front { b"LPOP" } else { b"RPOP" }, a.at(1)]);
    division.push(&[if to == End::Front { b"LPUSH" } else { b"RPUSH" }, a.at(2), &element]);
}

fn image_of_shift(before: &mut Recorder<'_>, a: Args<'_>, from: End, to: End) -> Option<Image> {
    match before.key_index() {
        _ if a.at(1) == a.at(2) => reported(before, a),
        1 => before.list_end(from, 1),
        _ => before.list_end(to, 0),
    }
}

fn lmove(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (from, to) = (end_of(a, 3)?, end_of(a, 4)?);
    if !shift(x, a, from, to, r)? {
        r.null();
    }
    Ok(())
}

pub(crate) static RPOPLPUSH: ShardCommand = Command {
    spec: Spec {
        name: "rpoplpush",
        since: "1.2.0",
        summary: "Moves the last element of a list to the front of another.",
        arity: 3,
        args: &[Arg::new("source", ArgKind::Key(0)), Arg::new("destination", ArgKind::Key(1))],
        divide: Some(|division, a| divide_shift(division, a, End::Back, End::Front)),
        deprecated: Some(("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")),
        before_image: Some(|before, a| image_of_shift(before, a, End::Back, End::Front)),
        ..MOVE
    },
    run: rpoplpush,
};

fn rpoplpush(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !shift(x, a, End::Back, End::Front, r)? {
        r.null();
    }
    Ok(())
}

pub(crate) static BLMOVE: ShardCommand = Command {
    spec: Spec {
        name: "blmove",
        since: "6.2.0",
        summary: "Moves an element from an end of one list to an end of another, waiting for one if there is none.",
        arity: 6,
        args: &[
            Arg::new("source", ArgKind::Key(0)),
            Arg::new("destination", ArgKind::Key(1)),
            Arg::new("wherefrom", ENDS),
            Arg::new("whereto", ENDS),
            Arg::new("timeout", ArgKind::Double),
        ],
        before_image: Some(|before, a| image_of_shift(before, a, end_of(a, 3).ok()?, end_of(a, 4).ok()?)),
        ..BLOCKING_MOVE
    },
    run: blmove,
};

fn blmove(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (from, to) = (end_of(a, 3)?, end_of(a, 4)?);
    let timeout_ms = timeout_ms(x, a.at(5))?;
    if shift(x, a, from, to, r)? {
        // When Redis serves a blocked client it writes the ends in lower case, whatever the client sent.
        let word = |end: End| if end == End::Front { &b"left"[..] } else { b"right" };
        let ends = if x.is_served() { [word(from), word(to)] } else { [a.at(3), a.at(4)] };
        x.effect_of(&LMOVE.spec, &[b"LMOVE", a.at(1), a.at(2), ends[0], ends[1]]);
    } else {
        wait(x, Awaited::List, timeout_ms, r);
    }
    Ok(())
}

pub(crate) static BRPOPLPUSH: ShardCommand = Command {
    spec: Spec {
        name: "brpoplpush",
        since: "2.2.0",
        summary: "Moves the last element of a list to the front of another, waiting for one if there is none.",
        arity: 4,
        args: &[
            Arg::new("source", ArgKind::Key(0)),
            Arg::new("destination", ArgKind::Key(1)),
            Arg::new("timeout", ArgKind::Double),
        ],
        history: &[("6.0.0", "The timeout may be a fraction of a second.")],
        deprecated: Some(("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")),
        before_image: Some(|before, a| image_of_shift(before, a, End::Back, End::Front)),
        ..BLOCKING_MOVE
    },
    run: brpoplpush,
};

fn brpoplpush(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let timeout_ms = timeout_ms(x, a.at(3))?;
    if shift(x, a, End::Back, End::Front, r)? {
        x.effect_of(&RPOPLPUSH.spec, &[b"RPOPLPUSH", a.at(1), a.at(2)]);
    } else {
        wait(x, Awaited::List, timeout_ms, r);
    }
    Ok(())
}

/// Blocks the client. If blocking is not allowed the reply is a single null; after a timeout it is a null array, as for BLPOP.
pub(super) fn wait(x: &mut Exec<'_>, awaited: Awaited, timeout_ms: i64, r: &mut Reply<'_>) {
    if x.may_block {
        x.wait(Wait { awaited, timeout_ms, on_timeout: TimeoutReply::NullArray }, r);
    } else {
        r.null();
    }
}

/// Moves an element from the list at `a[1]` to the one at `a[2]` and answers it; false if there is none.
fn shift(x: &mut Exec<'_>, a: Args<'_>, from: End, to: End, r: &mut Reply<'_>) -> Result<bool, Error> {
    let (source, destination, limit) = (x.key(a.at(1)), x.key(a.at(2)), limit(x));
    if x.list_mut(&source)?.is_none() {
        return Ok(false);
    }
    x.list_mut(&destination)?;
    let Some(list) = x.list_mut(&source)? else { return Ok(false) };
    let was_listpack = list.is_listpack();
    let moved_len = list.pop(from, |item| {
        write_item(&mut Reply::new(r.out, r.resp3), item);
        item.len()
    });
    // The element is pushed from the reply's buffer, which ends with the element and CR LF whatever the reply's limit.
    let end = r.out.len() - 2;
    let element = &r.out[end - moved_len.unwrap_or(0)..end];
    let push = |list: &mut List| _ = list.grow(once(element), limit, |list| list.push(to, element, limit));
    match x.list_mut(&destination)? {
        Some(list) => push(list),
        None => {
            let mut list = List::new();
            push(&mut list);
            x.store(&destination, NewValue::Object(Object::List(list)), Expiry::Clear);
        }
    }
    if source.bytes == destination.bytes {
        let rotate_back =
            move |list: &mut List, limit| _ = list.pop(to, |item| item.to_vec()).map(|moved| list.push(from, &moved, limit));
        x.shard.inverses.changed(x.db, source.bytes, || Image::of_list(rotate_back));
    }
    x.changed_by(&destination, 0);
    push_event(x, to, &destination);
    let mut emptied = false;
    if let Some(list) = x.list_mut(&source)? {
        // A list that has moved its only element to itself was empty in between, and has forgotten its encoding.
        if list.is_listpack() && !was_listpack {
            list.set_listpack(false);
        }
        list.after_shrinking(limit);
        emptied = list.is_empty();
    }
    taken(x, from, &source, emptied);
    // Redis 7.0 does not count the element that a client had waited for.
    x.changed_by(&source, u64::from(!x.is_served() || x.has(crate::Change::BlockedRunsAgain)));
    Ok(true)
}
