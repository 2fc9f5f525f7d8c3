//! CL.THROTTLE, the rate limiter of the module redis-cell: the generic cell rate algorithm (GCRA).
//!
//! Each admitted token adds one *interval* to a *debt*, which the passing time pays off. A request is refused if the debt would
//! exceed `max_burst + 1` intervals. The key holds the time at which the debt is paid (GCRA's theoretical arrival time), in
//! nanoseconds since 1970 as redis-cell stores it, and expires then.

use super::{StringBuffer, delete_as_past, string_bytes};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key, NewValue, Value};
use crate::number::parse_i64;
use crate::reply::Reply;

const MILLISECOND_NS: i64 = 1_000_000;
const SECOND_NS: i64 = 1_000_000_000;

const USAGE: Error =
    Error::Text("Cell error: Store error: Usage: cl.throttle <key> <max_burst> <count per period> <period> [<quantity>]");

pub(crate) static THROTTLE: ShardCommand = Command {
    spec: Spec {
        name: "cl.throttle",
        group: Group::String,
        summary: "Takes tokens from a rate limiter, if it has enough.",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MODULE).with(Flags::FAST),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("max-burst", ArgKind::Integer),
            Arg::new("count", ArgKind::Integer),
            Arg::new("period", ArgKind::Integer),
            Arg::new("quantity", ArgKind::Integer).flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: throttle,
};

fn throttle(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let Throttle { limit, interval_ns, quantity } = Throttle::parse(a)?;
    let (key, now_ns) = (x.key(a.at(1)), x.now.saturating_mul(MILLISECOND_NS));
    let paid_at_ns = match x.get(&key) {
        None => now_ns,
        Some(Value::Integer(number)) => number,
        Some(value) => parse_i64(string_bytes(value, &mut StringBuffer::default())?).ok_or(Error::NotInteger)?,
    };
    // A product of two i64, plus another i64, fits an i128.
    let [tolerance_ns, cost_ns] = [limit, quantity].map(|tokens| i128::from(tokens) * i128::from(interval_ns));
    let old_debt_ns = i128::from(paid_at_ns.saturating_sub(now_ns).max(0));
    let is_limited = old_debt_ns + cost_ns > tolerance_ns;
    let debt_ns = if is_limited { old_debt_ns } else { (old_debt_ns + cost_ns).max(0) };
    if debt_ns == 0 && old_debt_ns > 0 {
        delete_as_past(x, &key);
    } else if debt_ns != old_debt_ns {
        store(x, &key, (i128::from(now_ns) + debt_ns).try_into().map_err(|_| Error::OutOfRange)?);
    }
    r.array(5);
    r.integer(is_limited.into());
    r.integer(limit);
    r.integer(((tolerance_ns - debt_ns).max(0) / i128::from(interval_ns)) as i64);
    r.integer(if is_limited && quantity <= limit { seconds(debt_ns + cost_ns - tolerance_ns) } else { -1 });
    r.integer(seconds(debt_ns));
    Ok(())
}

struct Throttle {
    /// `max_burst + 1`.
    limit: i64,
    /// Positive.
    interval_ns: i64,
    /// A negative quantity returns tokens.
    quantity: i64,
}

impl Throttle {
    fn parse(a: Args<'_>) -> Result<Throttle, Error> {
        if a.len() > 6 {
            return Err(USAGE);
        }
        let (max_burst, count, period) = (integer(a.at(2))?, integer(a.at(3))?, integer(a.at(4))?);
        let quantity = a.get(5).map_or(Ok(1), integer)?;
        let interval_ns = (i128::from(period) * i128::from(SECOND_NS)).checked_div(count.into()).unwrap_or(0);
        match (max_burst.checked_add(1), i64::try_from(interval_ns)) {
            (_, Ok(0)) => Err(Error::Text("Cell error: Store error: Zero rates are not supported")),
            (Some(limit), Ok(interval_ns @ 1..)) => Ok(Throttle { limit, interval_ns, quantity }),
            _ => Err(Error::OutOfRange),
        }
    }
}

/// Unlike Redis, redis-cell takes a plus sign and leading zeros.
fn integer(word: &[u8]) -> Result<i64, Error> {
    let number = str::from_utf8(word).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Error::repeating("Cell error: Store error: Couldn't parse as integer: ", word, ""))
}

fn store(x: &mut Exec<'_>, key: &Key<'_>, paid_at_ns: i64) {
    let at_ms = (paid_at_ns - 1) / MILLISECOND_NS + 1;
    x.store(key, NewValue::Integer(paid_at_ns), Expiry::At(at_ms));
    x.changed(key);
    let (mut value, mut expiry) = (itoa::Buffer::new(), itoa::Buffer::new());
    x.effect(&[b"SET", key.bytes, value.format(paid_at_ns).as_bytes(), b"PXAT", expiry.format(at_ms).as_bytes()]);
}

/// Whole milliseconds, rounded up to seconds. The duration is at most a stored debt, and so fits an i64.
fn seconds(duration_ns: i128) -> i64 {
    (duration_ns as i64 / MILLISECOND_NS + 999) / 1000
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn replies_are_those_of_redis_cell() {
        Session::new().check(&[
            ("CL.THROTTLE k 15 30 60", "*5 :0 :16 :15 :-1 :2"),
            ("CL.THROTTLE k 15 30 60 15", "*5 :0 :16 :0 :-1 :32"),
            ("CL.THROTTLE k 15 30 60", "*5 :1 :16 :0 :2 :32"),
            ("CL.THROTTLE k 15 30 60 16", "*5 :1 :16 :0 :32 :32"),
            ("CL.THROTTLE k 15 30 60 17", "*5 :1 :16 :0 :-1 :32"),
            ("CL.THROTTLE k 15 30 60 0", "*5 :0 :16 :0 :-1 :32"),
            ("CL.THROTTLE k 1 30 60 0", "*5 :1 :2 :0 :28 :32"),
            ("CL.THROTTLE k 15 30 60 -3", "*5 :0 :16 :3 :-1 :26"),
            ("CL.THROTTLE a +1 01 1", "*5 :0 :2 :1 :-1 :1"),
            ("CL.THROTTLE b 0 10000 1", "*5 :0 :1 :0 :-1 :0"),
            ("CL.THROTTLE c 0 10000 10001", "*5 :0 :1 :0 :-1 :1"),
            ("CL.THROTTLE d -1 1 1", "*5 :1 :0 :0 :-1 :0"),
            ("CL.THROTTLE d 1 0 1", "-Cell error: Store error: Zero rates are not supported"),
            ("CL.THROTTLE d x 1 1", "-Cell error: Store error: Couldn't parse as integer: x"),
        ]);
    }

    #[test]
    fn tokens_return_with_time_and_only_changes_are_replicated() {
        let mut s = Session::new();
        s.check(&[("CL.THROTTLE k 1 3 1 0", "*5 :0 :2 :2 :-1 :0"), ("CL.THROTTLE k 1 3 1 2", "*5 :0 :2 :0 :-1 :1")]);
        s.now += 333;
        s.check(&[("CL.THROTTLE k 1 3 1", "*5 :1 :2 :0 :0 :1")]);
        s.now += 1;
        s.check(&[("CL.THROTTLE k 1 3 1", "*5 :0 :2 :0 :-1 :1"), ("CL.THROTTLE k 1 3 1 -9", "*5 :0 :2 :2 :-1 :0")]);
        assert_eq!(
            s.effects(),
            ["SET k 1700000000666666666 PXAT 1700000000667", "SET k 1700000000999999999 PXAT 1700000001000", "DEL k"]
        );
    }

    #[test]
    fn other_values_are_left_alone() {
        let mut s = Session::new();
        s.check(&[
            ("SET k x", "+OK"),
            ("CL.THROTTLE k 1 1 1", "-ERR value is not an integer or out of range"),
            ("LPUSH l x", ":1"),
        ]);
        assert!(s.run("CL.THROTTLE l 1 1 1").starts_with("-WRONGTYPE"));
    }

    #[test]
    fn no_arguments_overflow() {
        let (mut s, edges) = (Session::new(), [i64::MIN, -1, 1, 1_000_000_000, i64::MAX - 1, i64::MAX]);
        for case in 0..edges.len().pow(5) {
            let [stored, burst, count, period, quantity] =
                [0, 1, 2, 3, 4].map(|digit| edges[case / edges.len().pow(digit) % edges.len()]);
            s.run(&format!("SET k {stored}"));
            let reply = s.run(&format!("CL.THROTTLE k {burst} {count} {period} {quantity}"));
            assert!(reply.split(" :").skip(3).all(|number| number.parse::<i64>().unwrap() >= -1), "{reply}");
        }
    }
}
