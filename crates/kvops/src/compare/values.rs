//! One look at one key: its type, value and expiry on both sides, up to the first difference.
//!
//! Values are read in slices. A finding names locations (a member, a field, an index), but never quotes a string or a field's
//! value. While a key does not change, each look at it has the same finding: that is how `walk` tells a difference from a change.

use super::Trouble;
use super::digest::hash;
use super::dumps::Extensions;
use super::hyperloglog;
use super::node::Command;
use super::report::NAMES;
use super::rounds::{Reservation, Rounds};
use super::subkeys::{FIELDS, MEMBERS, Subkeys};
use crate::client::Value;
use crate::terminal::{printable, quoted};
use std::hash::Hash;
use std::time::Instant;

/// So much of a string is read before its length is known.
const HEAD_BYTES: usize = 2 << 10;
/// The size at which a slice aims. One element is always read whole.
pub(crate) const SLICE_BYTES: usize = 256 << 10;
/// Most elements of the first slice, whose size rests on the server's estimate, and of any slice.
const SLICE_ELEMENTS_FIRST: usize = 32;
const SLICE_ELEMENTS_MAX: usize = 512;

/// How errors begin if a key has gone or changed since its type was read.
const OF_CHANGED_KEYS: [&str; 4] = ["WRONGTYPE", "NOGROUP", "ERR no such key", "ERR not found"];

/// Why a key does not count as the same.
pub(crate) enum Finding {
    Difference {
        text: String,
        /// A hash of the location of the difference, and of what both sides have there.
        fingerprint: u64,
    },
    /// Both sides have it with a type that cannot be read.
    Unreadable(String),
    Trouble(Trouble),
}

pub(crate) type Found<T = ()> = Result<T, Finding>;

pub(crate) struct Look<'a> {
    pub rounds: &'a Rounds,
    pub key: &'a [u8],
    pub tolerance_ms: u32,
    pub extensions: Extensions,
}

/// How many elements to ask for next.
pub(crate) struct Slices<'a> {
    pub count: usize,
    _reservation: Reservation<'a>,
}

/// Of the differences in a set or a hash, the one with the smallest member: the order of a scan may vary between looks.
#[derive(Default)]
pub(crate) struct Smallest(Option<(Vec<u8>, Finding)>);

impl<'a> Look<'a> {
    pub(crate) async fn compare(&self) -> Found {
        let (types, expiries) = (self.both(self.command("TYPE")), self.both(self.command("PEXPIRETIME")));
        let (mut types, expiries) = (types.await?, expiries.await?);
        if self.same_outside(&types, &expiries).is_err() {
            for (side, kind) in types.iter_mut().enumerate() {
                if let Some(subkeys) = Subkeys::of_type(kind.bytes())
                    && !self.has_live_field(subkeys, side).await?
                {
                    *kind = Value::Bytes(b"none".into());
                }
            }
            self.same_outside(&types, &expiries)?;
        }
        match types[0].bytes() {
            b"none" => Ok(()),
            b"string" => self.string().await,
            b"list" => self.list().await,
            b"set" => self.subkeys(&MEMBERS).await,
            b"zset" => self.sorted_set().await,
            b"hash" => self.subkeys(&FIELDS).await,
            b"stream" => self.stream().await,
            b"vectorset" => self.vector_set().await,
            other if (self.extensions.has_name)(other) => self.dumps(other).await,
            other => Err(Finding::Unreadable(format!("values of the type {} cannot be compared", printable(other)))),
        }
    }

    /// Compares the replies to TYPE and PEXPIRETIME.
    fn same_outside(&self, types: &[Value; 2], expiries: &[Value; 2]) -> Found {
        match types.each_ref().map(Value::bytes) {
            [b"none", b"none"] => return Ok(()),
            [kind, b"none"] => return Err(difference(format!("only in A ({})", printable(kind)), "type", types)),
            [b"none", kind] => return Err(difference(format!("only in B ({})", printable(kind)), "type", types)),
            _ => same("the type", types.each_ref())?,
        }
        self.same_expiry(|| "the expiry".to_owned(), expiries.each_ref())
    }

    async fn string(&self) -> Found {
        let range = |start: usize, bytes: usize| self.command("GETRANGE").with(numbers([start, start + bytes - 1]));
        let heads = self.both(range(0, HEAD_BYTES)).await?;
        if matches!(&heads[0], Value::Bytes(head) if head.len() < HEAD_BYTES) && heads[0] == heads[1] {
            return Ok(());
        }
        if heads.iter().all(|head| head.bytes().starts_with(hyperloglog::MAGIC)) {
            let _reservation = self.rounds.reserve(hyperloglog::BYTES_MAX).await;
            let [a, b] = self.both(range(0, hyperloglog::BYTES_MAX + 1)).await?;
            if hyperloglog::are_same(a.bytes(), b.bytes()) {
                return Ok(());
            }
        }
        let lengths = self.both(self.command("STRLEN")).await?;
        let length = same_length(lengths.clone()).map_err(|finding| match finding {
            // A counter changes without changing its length.
            Finding::Difference { text, .. } => difference(text, "length", &[0, 1].map(|side| (&lengths[side], &heads[side]))),
            other => other,
        })?;
        same_bytes(0, &heads)?;
        let _reservation = self.rounds.reserve(length.min(SLICE_BYTES)).await;
        for start in (HEAD_BYTES..length).step_by(SLICE_BYTES) {
            same_bytes(start, &self.both(range(start, SLICE_BYTES)).await?)?;
        }
        Ok(())
    }

    async fn list(&self) -> Found {
        self.by_index("LRANGE", &[], |index, [a, b]| {
            if a == b { Ok(()) } else { Err(difference(format!("element {index} differs"), index, &[a, b])) }
        })
        .await
    }

    /// All makes order a sorted set alike, but they print scores differently.
    async fn sorted_set(&self) -> Found {
        self.by_index("ZRANGE", &["WITHSCORES"], |rank, [a, b]| {
            let score = |entry: &[Value]| entry[1].text().parse::<f64>().ok();
            if a[0] == b[0] && score(a).is_some() && score(a) == score(b) {
                return Ok(());
            }
            let shown = |entry: &[Value]| format!("{} with score {}", quoted(entry[0].bytes()), printable(entry[1].bytes()));
            Err(difference(format!("rank {rank} is {} in A, {} in B", shown(a), shown(b)), rank, &[a, b]))
        })
        .await
    }

    /// Reads a list or a sorted set. Each option adds an item to an element's part of the reply.
    async fn by_index(&self, name: &'static str, options: &[&str], check: impl Fn(usize, [&[Value]; 2]) -> Found) -> Found {
        let (length, mut slices) = self.measure(if name == "LRANGE" { "LLEN" } else { "ZCARD" }).await?;
        let (mut start, width) = (0, 1 + options.len());
        while start < length {
            let count = slices.count.min(length - start);
            let replies = self.both(self.command(name).with(numbers([start, start + count - 1])).with(options)).await?;
            let [a, b] = [exactly(&replies[0], count * width)?, exactly(&replies[1], count * width)?];
            a.chunks(width).zip(b.chunks(width)).zip(start..).try_for_each(|((a, b), index)| check(index, [a, b]))?;
            start += count;
            slices.adapt(&replies);
        }
        Ok(())
    }

    /// The next items of one side's set or hash, at least one. `None`, also in `cursor`: the scan has ended.
    pub(crate) async fn scan(
        &self,
        side: usize,
        name: &'static str,
        cursor: &mut Option<u64>,
        slices: &mut Slices<'_>,
    ) -> Found<Option<Vec<Value>>> {
        while let Some(at) = *cursor {
            let reply =
                self.one(side, self.command(name).with([at.to_string(), "COUNT".into(), slices.count.to_string()])).await?;
            let [next, items @ Value::Array(_)] = reply.items() else { return Err(malformed(name)) };
            *cursor = Some(next.text().parse().map_err(|_| malformed(name))?).filter(|next| *next != 0);
            if !items.items().is_empty() {
                slices.adapt(reply.items());
                return Ok(Some(items.items().to_vec()));
            }
        }
        Ok(None)
    }

    /// The number of elements, which `name` tells and which must be the same on both sides, and the plan for reading them.
    pub(crate) async fn measure(&self, name: &'static str) -> Found<(usize, Slices<'a>)> {
        let estimate = self.estimate();
        let length = same_length(self.both(self.command(name)).await?)?;
        Ok((length, self.plan(length, estimate.await).await))
    }

    /// Queues the question for the value's size, bytes. `None`: both servers refuse MEMORY, as hosted ones may.
    pub(crate) fn estimate(&self) -> impl Future<Output = Option<usize>> {
        let [a, b] = [0, 1].map(|side| self.rounds.ask(side, self.command("MEMORY USAGE")));
        async { [a.await, b.await].iter().filter_map(|reply| reply.text().parse().ok()).max() }
    }

    /// The slices for a value of `length` elements. Without an estimate they begin with one element.
    pub(crate) async fn plan(&self, length: usize, estimate: Option<usize>) -> Slices<'a> {
        let element_bytes = estimate.map_or(SLICE_BYTES, |bytes| bytes / length.max(1)).max(1);
        let reservation = self.rounds.reserve(estimate.unwrap_or(SLICE_BYTES).min(SLICE_BYTES).max(element_bytes)).await;
        Slices { count: (SLICE_BYTES / element_bytes).clamp(1, SLICE_ELEMENTS_FIRST), _reservation: reservation }
    }

    /// The replies are milliseconds since 1970, -1 for no expiry, or -2 for what is gone.
    pub(crate) fn same_expiry(&self, location: impl Fn() -> String, replies: [&Value; 2]) -> Found {
        let [&Value::Integer(a), &Value::Integer(b)] = replies else { return Err(malformed("PEXPIRETIME")) };
        if a == b || (a >= 0 && b >= 0 && a.abs_diff(b) <= self.tolerance_ms.into()) {
            return Ok(());
        }
        let shown = |expiry: i64| if expiry < 0 { "none".to_owned() } else { expiry.to_string() };
        let apart = if a.min(b) < 0 { String::new() } else { format!(" ({} ms apart)", a.abs_diff(b)) };
        Err(difference(format!("{} is {} in A, {} in B{apart}", location(), shown(a), shown(b)), location(), &[a, b]))
    }

    pub(crate) fn command(&self, name: &'static str) -> Command {
        Command::new(name, self.key)
    }

    /// Queues a command for both sides.
    pub(crate) fn both(&self, command: Command) -> impl Future<Output = Found<[Value; 2]>> {
        let (a, b) = (self.one(0, command.clone()), self.one(1, command));
        async { Ok([a.await?, b.await?]) }
    }

    pub(crate) fn one(&self, side: usize, command: Command) -> impl Future<Output = Found<Value>> {
        let (name, reply) = (command.name, self.rounds.ask(side, command));
        async move { self.checked(side, name, reply.await) }
    }

    pub(crate) fn checked(&self, side: usize, name: &str, reply: Value) -> Found<Value> {
        match reply {
            Value::Error(error) if OF_CHANGED_KEYS.iter().any(|code| error.starts_with(code)) => Err(changed()),
            Value::Error(error) => {
                Err(Finding::Trouble(format!("{}: {name} {}: {}", NAMES[side], quoted(self.key), printable(&error))))
            }
            reply => Ok(reply),
        }
    }
}

impl<'a> Slices<'a> {
    pub(crate) async fn of_unknown_size(rounds: &'a Rounds) -> Slices<'a> {
        Slices { count: 1, _reservation: rounds.reserve(SLICE_BYTES).await }
    }

    /// Sizes the next slice by the replies for the last one.
    pub(crate) fn adapt(&mut self, replies: &[Value]) {
        fn bytes(value: &Value) -> usize {
            size_of::<Value>() + value.bytes().len() + value.items().iter().map(bytes).sum::<usize>()
        }
        let largest = replies.iter().map(bytes).max().unwrap_or(1);
        self.count = (self.count * SLICE_BYTES / largest).clamp(1, SLICE_ELEMENTS_MAX.min(self.count * 2));
    }
}

impl Smallest {
    pub(crate) fn offer(&mut self, member: &[u8], finding: Finding) {
        if self.0.as_ref().is_none_or(|(smallest, _)| member < &smallest[..]) {
            self.0 = Some((member.to_vec(), finding));
        }
    }

    pub(crate) fn result(self) -> Found {
        self.0.map_or(Ok(()), |(_, finding)| Err(finding))
    }
}

/// `contents` is what each side has at `location`.
pub(crate) fn difference(text: String, location: impl Hash, contents: &[impl Hash; 2]) -> Finding {
    Finding::Difference { text, fingerprint: hash((location, contents)) }
}

/// For numbers and names, which may be shown.
pub(crate) fn same(location: &str, [a, b]: [&Value; 2]) -> Found {
    let shown = |value: &Value| if let Value::Integer(number) = value { number.to_string() } else { printable(value.bytes()) };
    if a == b {
        Ok(())
    } else {
        Err(difference(format!("{location} is {} in A, {} in B", shown(a), shown(b)), location, &[a, b]))
    }
}

fn same_length(replies: [Value; 2]) -> Found<usize> {
    same("the length", replies.each_ref())?;
    replies[0].text().parse().map_err(|_| malformed("a command for a length"))
}

/// The slices of two strings that begin at `start`.
fn same_bytes(start: usize, slices: &[Value; 2]) -> Found {
    let [Value::Bytes(a), Value::Bytes(b)] = slices else { return Err(malformed("GETRANGE")) };
    if a == b {
        return Ok(());
    }
    let offset = start + a.iter().zip(b).take_while(|(a, b)| a == b).count();
    Err(difference(format!("the strings differ from byte {offset}"), start, slices))
}

/// The items of a reply, which has so many unless the key has changed.
pub(crate) fn exactly(reply: &Value, count: usize) -> Found<&[Value]> {
    Some(reply.items()).filter(|items| items.len() == count).ok_or_else(changed)
}

/// No two of these findings are alike, so a key that is caught changing at each look does not pass for one that stands still.
fn changed() -> Finding {
    difference("it changed while it was read".to_owned(), Instant::now(), &[(); 2])
}

pub(crate) fn malformed(name: &str) -> Finding {
    Finding::Trouble(format!("a reply to {name} is malformed"))
}

pub(crate) fn numbers<const N: usize>(numbers: [usize; N]) -> [String; N] {
    numbers.map(|number| number.to_string())
}
