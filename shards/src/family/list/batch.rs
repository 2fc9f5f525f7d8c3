//! Moving several elements from one list to another: LMOVEM and BLMOVEM.
//!
//! The effect is a pop and pushes. Every server knows these, and each has one key, so it needs no dividing among shards.

use super::shift::{MOVE, wait};
use super::{ENDS, end_of, limit, number_from, push_event, taken};
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Flags, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::blocking::timeout_ms;
use crate::keyspace::waiters::Awaited;
use crate::keyspace::{Expiry, NewValue};
use crate::reply::Reply;
use crate::undo::{Image, Recorder, reported};
use crate::value::chunk::End;
use crate::value::list::ListLimit;
use crate::value::{List, Object};

/// Most elements in one push of an effect.
const PUSHED_MAX: usize = 1024;
/// The positions at which the options begin.
const OPTIONS_AT: usize = 5;
const BLOCKING_OPTIONS_AT: usize = 6;

const HOW_MANY: Arg = Arg::new(
    "how-many",
    ArgKind::Block(&[
        Arg::new(
            "selector",
            ArgKind::OneOf(&[
                Arg::new("count", ArgKind::Integer).token("COUNT"),
                Arg::new("exactly", ArgKind::Integer).token("EXACTLY"),
            ]),
        ),
        Arg::new(
            "ordering",
            ArgKind::OneOf(&[
                Arg::new("obo", ArgKind::PureToken).token("OBO"),
                Arg::new("bulk", ArgKind::PureToken).token("BULK"),
            ]),
        ),
    ]),
)
.flags(ArgFlags::OPTIONAL);

const BATCH: Spec = Spec { since: "8.10.0", complexity: "O(N) for N elements moved", ..MOVE };

pub(crate) static LMOVEM: ShardCommand = Command {
    spec: Spec {
        name: "lmovem",
        summary: "Moves several elements from an end of one list to an end of another.",
        arity: -5,
        args: &[
            Arg::new("source", ArgKind::Key(0)),
            Arg::new("destination", ArgKind::Key(1)),
            Arg::new("wherefrom", ENDS),
            Arg::new("whereto", ENDS),
            HOW_MANY,
        ],
        before_image: Some(|before, a| Batch::parse(a, OPTIONS_AT).ok()?.image(before, a)),
        ..BATCH
    },
    run: lmovem,
};

fn lmovem(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !Batch::parse(a, OPTIONS_AT)?.run(x, a, r)? {
        r.null();
    }
    Ok(())
}

pub(crate) static BLMOVEM: ShardCommand = Command {
    spec: Spec {
        name: "blmovem",
        summary: "Moves several elements from an end of one list to an end of another, waiting for them if there are too few.",
        arity: -6,
        flags: MOVE.flags.with(Flags::BLOCKING),
        args: &[
            Arg::new("source", ArgKind::Key(0)),
            Arg::new("destination", ArgKind::Key(1)),
            Arg::new("wherefrom", ENDS),
            Arg::new("whereto", ENDS),
            Arg::new("timeout", ArgKind::Double),
            HOW_MANY,
        ],
        before_image: Some(|before, a| Batch::parse(a, BLOCKING_OPTIONS_AT).ok()?.image(before, a)),
        ..BATCH
    },
    run: blmovem,
};

fn blmovem(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let batch = Batch::parse(a, BLOCKING_OPTIONS_AT)?;
    let timeout_ms = timeout_ms(x, a.at(5))?;
    if !batch.run(x, a, r)? {
        wait(x, if batch.least > 1 { Awaited::LongerList } else { Awaited::List }, timeout_ms, r);
    }
    Ok(())
}

/// The length of the source from which a client is served that is blocked with these arguments of BLMOVEM.
pub(crate) fn awaited_len(a: Args<'_>) -> usize {
    Batch::parse(a, BLOCKING_OPTIONS_AT).map_or(1, |batch| batch.least)
}

/// The elements that a command is to move.
#[derive(Clone, Copy)]
struct Batch {
    from: End,
    to: End,
    least: usize,
    most: usize,
    /// Whether their order in the destination is the reverse of that in the source.
    reverses: bool,
}

impl Batch {
    fn parse(a: Args<'_>, options_at: usize) -> Result<Batch, Error> {
        let single = Batch { from: end_of(a, 3)?, to: end_of(a, 4)?, least: 1, most: 1, reverses: false };
        let options = a.from(options_at);
        if options.is_empty() {
            return Ok(single);
        }
        let is_exact = options.is(0, "exactly");
        if options.len() != 3 || !(is_exact || options.is(0, "count")) {
            return Err(Error::Syntax);
        }
        let most = number_from(1, options.at(1), "ERR count should be greater than 0")?;
        let is_one_by_one = options.is(2, "obo");
        if !(is_one_by_one || options.is(2, "bulk")) {
            return Err(Error::Syntax);
        }
        Ok(Batch { least: if is_exact { most } else { 1 }, most, reverses: is_one_by_one && single.from == single.to, ..single })
    }

    fn image(self, before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
        match before.key_index() {
            _ if a.at(1) == a.at(2) => reported(before, a),
            1 => before.list_end(self.from, self.most),
            _ => before.list_end(self.to, 0),
        }
    }

    /// Moves the elements from the list at `a[1]` to the one at `a[2]` and answers them; false if there are too few.
    fn run(self, x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> Result<bool, Error> {
        let source = x.key(a.at(1));
        let destination = x.key(a.at(2));
        let limit = limit(x);
        if x.list_mut(&source)?.is_none_or(|list| list.len() < self.least) {
            return Ok(false);
        }
        x.list_mut(&destination)?;
        let Some(list) = x.list_mut(&source)? else { return Ok(false) };
        let elements = self.pop(list);
        list.after_shrinking(limit);
        let took_all = list.is_empty();
        match x.list_mut(&destination)? {
            Some(list) => self.push(list, &elements, limit),
            None => {
                let mut list = List::new();
                self.push(&mut list, &elements, limit);
                x.store(&destination, NewValue::Object(Object::List(list)), Expiry::Clear);
            }
        }
        let is_one_list = source.bytes == destination.bytes;
        if is_one_list {
            let back = Batch { from: self.to, to: self.from, most: elements.len(), ..self };
            let move_back = move |list: &mut List, limit| {
                let elements = back.pop(list);
                back.push(list, &elements, limit);
            };
            x.shard.inverses.changed(x.db, source.bytes, || Image::of_list(move_back));
        }
        r.array(elements.len());
        elements.iter().for_each(|element| r.bulk(element));
        x.changed_by(&destination, 0);
        push_event(x, self.to, &destination);
        taken(x, self.from, &source, took_all && !is_one_list);
        x.changed_by(&source, elements.len() as u64);
        if took_all && is_one_list {
            // A pop that empties the list would take its expiry too.
            push_effects(x, destination.bytes, if self.from == End::Front { End::Back } else { End::Front }, &elements);
            pop_effect(x, source.bytes, self.from, elements.len());
        } else {
            pop_effect(x, source.bytes, self.from, elements.len());
            push_effects(x, destination.bytes, self.to, &elements);
        }
        Ok(true)
    }

    /// Removes the elements, and returns them in the destination's order.
    fn pop(self, list: &mut List) -> Vec<Vec<u8>> {
        let mut elements: Vec<_> = std::iter::from_fn(|| list.pop(self.from, |item| item.to_vec())).take(self.most).collect();
        if (self.from == End::Back) != self.reverses {
            elements.reverse();
        }
        elements
    }

    fn push(self, list: &mut List, elements: &[Vec<u8>], limit: ListLimit) {
        list.grow(elements.iter().map(Vec::as_slice), limit, |list| {
            for element in in_push_order(self.to, elements) {
                list.push(self.to, element, limit);
            }
        });
    }
}

/// The order in which `elements` must be pushed to `end` to keep their order.
fn in_push_order(end: End, elements: &[Vec<u8>]) -> impl Iterator<Item = &[u8]> {
    (0..elements.len()).map(move |at| &elements[if end == End::Back { at } else { elements.len() - 1 - at }][..])
}

fn pop_effect(x: &mut Exec<'_>, key: &[u8], end: End, count: usize) {
    x.effect(&[if end == End::Front { b"LPOP" } else { b"RPOP" }, key, itoa::Buffer::new().format(count).as_bytes()]);
}

fn push_effects(x: &mut Exec<'_>, key: &[u8], end: End, elements: &[Vec<u8>]) {
    if !x.wants_effects() {
        return;
    }
    let name: &[u8] = if end == End::Front { b"LPUSH" } else { b"RPUSH" };
    let pushed: Vec<&[u8]> = in_push_order(end, elements).collect();
    pushed.chunks(PUSHED_MAX).for_each(|chunk| x.effect(&[&[name, key], chunk].concat()));
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    /// A reply of one-letter elements.
    fn array(letters: &str) -> String {
        letters.chars().fold(format!("*{}", letters.len()), |reply, letter| format!("{reply} $1 {letter}"))
    }

    #[test]
    fn the_reply_and_the_effects_have_the_destinations_order() {
        for (destination, request, moved, source_after, destination_after) in [
            ("m", "LEFT RIGHT", "a", "bcd", "xya"),
            ("m", "LEFT LEFT COUNT 3 OBO", "cba", "d", "cbaxy"),
            ("m", "LEFT LEFT COUNT 3 BULK", "abc", "d", "abcxy"),
            ("m", "LEFT RIGHT COUNT 3 OBO", "abc", "d", "xyabc"),
            ("m", "LEFT RIGHT COUNT 9 BULK", "abcd", "", "xyabcd"),
            ("m", "RIGHT LEFT EXACTLY 2 OBO", "cd", "ab", "cdxy"),
            ("m", "RIGHT LEFT EXACTLY 2 BULK", "cd", "ab", "cdxy"),
            ("m", "RIGHT RIGHT EXACTLY 2 OBO", "dc", "ab", "xydc"),
            ("m", "RIGHT RIGHT EXACTLY 2 BULK", "cd", "ab", "xycd"),
            ("new", "LEFT LEFT EXACTLY 4 OBO", "dcba", "", "dcba"),
            ("l", "LEFT LEFT COUNT 2 OBO", "ba", "bacd", "bacd"),
            ("l", "LEFT LEFT COUNT 2 BULK", "ab", "abcd", "abcd"),
            ("l", "RIGHT LEFT COUNT 3 BULK", "bcd", "bcda", "bcda"),
            ("l", "LEFT LEFT COUNT 9 OBO", "dcba", "dcba", "dcba"),
            ("l", "RIGHT RIGHT COUNT 9 OBO", "dcba", "dcba", "dcba"),
            ("l", "LEFT RIGHT COUNT 9 OBO", "abcd", "abcd", "abcd"),
        ] {
            let [mut primary, mut replica] = [Session::new(), Session::new()];
            for s in [&mut primary, &mut replica] {
                s.check(&[("RPUSH l a b c d", ":4"), ("RPUSH m x y", ":2"), ("EXPIRE l 9", ":1")]);
                s.effects();
            }
            primary.check(&[(&format!("LMOVEM l {destination} {request}"), &array(moved))]);
            primary.effects().iter().for_each(|line| _ = replica.run(line));
            for s in [&mut primary, &mut replica] {
                s.check(&[
                    ("LRANGE l 0 -1", &array(source_after)),
                    (&format!("LRANGE {destination} 0 -1"), &array(destination_after)),
                    ("TTL l", if source_after.is_empty() { ":-2" } else { ":9" }),
                ]);
            }
        }
    }

    #[test]
    fn a_refused_or_short_move_changes_nothing() {
        Session::new().check(&[
            ("RPUSH l a b", ":2"),
            ("SET s 1", "+OK"),
            ("LMOVEM none s LEFT LEFT COUNT 2 BULK", "$-1"),
            ("LMOVEM l m LEFT LEFT EXACTLY 3 BULK", "$-1"),
            ("LMOVEM l s LEFT LEFT", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("LMOVEM l m LEFT LEFT COUNT 0 BULK", "-ERR count should be greater than 0"),
            ("LMOVEM l m LEFT LEFT COUNT 2", "-ERR syntax error"),
            ("LMOVEM l m LEFT LEFT COUNT 2 ANY", "-ERR syntax error"),
            ("LMOVEM l m LEFT LEFT SOME 2 OBO", "-ERR syntax error"),
            ("BLMOVEM l m LEFT LEFT -1", "-ERR timeout is negative"),
            ("LLEN l", ":2"),
            ("EXISTS m", ":0"),
        ]);
    }

    #[test]
    fn a_client_that_waits_for_more_elements_lets_others_pass() {
        let mut s = Session::new();
        s.block(2, "BLMOVEM l m LEFT RIGHT 0 EXACTLY 3 BULK");
        s.block(3, "BLMOVEM l m LEFT RIGHT 0 COUNT 9 BULK");
        s.run("RPUSH l a b");
        assert_eq!(s.serve(), [format!("3: {}", array("ab"))]);
        s.run("RPUSH l c e");
        assert!(s.serve().is_empty());
        s.run("LINSERT l AFTER c d");
        assert_eq!(s.serve(), [format!("2: {}", array("cde"))]);
    }

    #[test]
    fn a_long_push_is_several_effects() {
        let mut s = Session::new();
        s.run(&format!("RPUSH l {}b", "a ".repeat(super::PUSHED_MAX)));
        s.effects();
        s.run("LMOVEM l m LEFT RIGHT COUNT 9999 BULK");
        assert_eq!(s.effects()[2..], ["RPUSH m b"]);
    }
}
