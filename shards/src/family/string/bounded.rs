//! INCREX: an increment within bounds that also sets the key's expiry.

use super::{GivenExpiry, delete_as_past};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key, NewValue, ValueMut};
use crate::number::{LongDouble, parse_i64};
use crate::reply::Reply;
use crate::settings::NotifyFlags;

pub(crate) static INCREX: ShardCommand = Command {
    spec: Spec {
        name: "increx",
        group: Group::String,
        since: "8.8.0",
        summary: "Adds to a number within bounds, and sets when it expires.",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new(
                "increment",
                ArgKind::OneOf(&[
                    Arg::new("float", ArgKind::Double).token("BYFLOAT"),
                    Arg::new("integer", ArgKind::Integer).token("BYINT"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            Arg::new("saturate", ArgKind::PureToken).token("SATURATE").flags(ArgFlags::OPTIONAL),
            Arg::new("lowerbound", ArgKind::String).token("LBOUND").flags(ArgFlags::OPTIONAL),
            Arg::new("upperbound", ArgKind::String).token("UBOUND").flags(ArgFlags::OPTIONAL),
            super::get::EXPIRATION,
            Arg::new("enx", ArgKind::PureToken).token("ENX").flags(ArgFlags::OPTIONAL),
            Arg::new(
                "condition",
                ArgKind::OneOf(&[Arg::new("nx", ArgKind::PureToken).token("NX"), Arg::new("xx", ArgKind::PureToken).token("XX")]),
            )
            .flags(ArgFlags::OPTIONAL),
        ],
        ..Spec::DEFAULT
    },
    run: increx,
};

#[derive(Default)]
struct Options<'a> {
    increment: Option<&'a [u8]>,
    is_float: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    expiry: Option<GivenExpiry<'a>>,
    persists: bool,
    /// ENX: an expiry that the key has stays.
    keeps_expiry: bool,
    /// Valkey's XX or NX: whether the key must exist.
    must_exist: Option<bool>,
}

impl<'a> Options<'a> {
    fn parse(a: Args<'a>) -> Result<Self, Error> {
        let (mut options, mut at) = (Options::default(), 2);
        while at < a.len() {
            let (value, has_expiry) = (a.get(at + 1), options.expiry.is_some() || options.persists);
            let take =
                |option: &mut Option<&'a [u8]>| value.filter(|_| option.is_none()).map(|value| *option = Some(value)).map(|()| 2);
            let set = |flag: &mut bool| (!std::mem::replace(flag, true)).then_some(1);
            let taken = if a.is(at, "byint") || a.is(at, "byfloat") {
                options.is_float = a.is(at, "byfloat");
                value.map_or(Ok(()), if options.is_float { check_increment::<LongDouble> } else { check_increment::<i64> })?;
                take(&mut options.increment)
            } else if a.is(at, "lbound") {
                take(&mut options.lower)
            } else if a.is(at, "ubound") {
                take(&mut options.upper)
            } else if a.is(at, "saturate") {
                set(&mut options.saturates)
            } else if a.is(at, "nx") || a.is(at, "xx") {
                (options.must_exist.replace(a.is(at, "xx")) != Some(a.is(at, "nx"))).then_some(1)
            } else if a.is(at, "enx") && !options.persists {
                set(&mut options.keeps_expiry)
            } else if a.is(at, "persist") && !has_expiry && !options.keeps_expiry {
                set(&mut options.persists)
            } else {
                options.expiry = GivenExpiry::parse(a, at, None).filter(|_| !has_expiry);
                options.expiry.map(|_| 2)
            };
            at += taken.ok_or(Error::Syntax)?;
        }
        Ok(options)
    }
}

/// An integer or a float.
trait Number: Copy + From<i64> {
    const RANGE: fn() -> (Self, Self);
    const EVENT: &'static str;
    /// Completes "value is not", and the error for an applied increment that is out of range.
    const KIND: &'static str;
    const TOO_LARGE: &'static str;

    fn parse(text: &[u8]) -> Option<Self>;
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn is_less(self, other: Self) -> bool;
    fn is_finite(self) -> bool;
    fn text(self) -> Vec<u8>;
    fn reply(self, r: &mut Reply<'_>);
}

impl Number for i64 {
    const RANGE: fn() -> (i64, i64) = || (i64::MIN, i64::MAX);
    const EVENT: &'static str = "incrby";
    const KIND: &'static str = "an integer or out of range";
    const TOO_LARGE: &'static str = "ERR applied increment would overflow";

    fn parse(text: &[u8]) -> Option<i64> {
        parse_i64(text)
    }
    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }
    fn minus(self, other: i64) -> Option<i64> {
        self.checked_sub(other)
    }
    fn is_less(self, other: i64) -> bool {
        self < other
    }
    fn is_finite(self) -> bool {
        true
    }
    fn text(self) -> Vec<u8> {
        self.to_string().into_bytes()
    }
    fn reply(self, r: &mut Reply<'_>) {
        r.integer(self);
    }
}

impl Number for LongDouble {
    const RANGE: fn() -> (LongDouble, LongDouble) = || (-LongDouble::MAX, LongDouble::MAX);
    const EVENT: &'static str = "incrbyfloat";
    const KIND: &'static str = "a valid float";
    const TOO_LARGE: &'static str = "ERR applied increment would be Infinity";

    fn parse(text: &[u8]) -> Option<LongDouble> {
        LongDouble::parse(text)
    }
    fn plus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(other)
    }
    fn minus(self, other: LongDouble) -> Option<LongDouble> {
        self.checked_add(-other)
    }
    fn is_less(self, other: LongDouble) -> bool {
        LongDouble::is_less(self, other)
    }
    fn is_finite(self) -> bool {
        !self.is_infinite()
    }
    fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.write(&mut text);
        text
    }
    fn reply(self, r: &mut Reply<'_>) {
        r.double_text(&self.text());
    }
}

fn parse<N: Number>(name: &str, text: &[u8]) -> Result<N, Error> {
    N::parse(text).ok_or_else(|| Error::Owned(format!("ERR {name} is not {}", N::KIND)))
}

fn check_increment<N: Number>(text: &[u8]) -> CommandResult {
    if parse::<N>("Increment", text)?.is_finite() { Ok(()) } else { Err(Error::Text("ERR BYFLOAT increment cannot be Infinity")) }
}

fn increx(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(a)?;
    if options.is_float { increment::<LongDouble>(x, a, &options, r) } else { increment::<i64>(x, a, &options, r) }
}

fn increment<N: Number>(x: &mut Exec<'_>, a: Args<'_>, options: &Options<'_>, r: &mut Reply<'_>) -> CommandResult {
    let parse = parse::<N>;
    let by = options.increment.map_or(Ok(N::from(1)), |text| parse("Increment", text))?;
    let lower = options.lower.map_or(Ok(N::RANGE().0), |text| parse("LBOUND", text))?;
    let upper = options.upper.map_or(Ok(N::RANGE().1), |text| parse("UBOUND", text))?;
    if upper.is_less(lower) {
        return Err(Error::Text("ERR LBOUND can't be greater than UBOUND"));
    }
    let at_ms = options.expiry.map(|expiry| expiry.at_ms(x)).transpose()?;
    if options.keeps_expiry && at_ms.is_none() {
        return Err(Error::Text("ERR ENX flag requires an expiration"));
    }
    let key = x.key(a.at(1));
    let found = x.get_mut(&key);
    let is_allowed = options.must_exist.is_none_or(|must_exist| must_exist == found.is_some());
    let old = match found {
        None => N::from(0),
        Some(ValueMut::Integer(number)) => N::from(number.get()),
        Some(ValueMut::Short(bytes)) => parse("value", bytes)?,
        Some(ValueMut::Long(bytes)) => parse("value", bytes)?,
        Some(ValueMut::Compressed(string)) => parse("value", &string.to_vec())?,
        Some(_) => return Err(Error::WrongType),
    };
    if !old.is_finite() {
        return Err(Error::Text("ERR value cannot be Infinity"));
    }
    let sum = old.plus(by);
    let is_low = sum.map_or(by.is_less(N::from(0)), |sum| sum.is_less(lower));
    let new =
        sum.filter(|sum| !is_low && !upper.is_less(*sum)).or(options.saturates.then_some(if is_low { lower } else { upper }));
    let new = new.filter(|_| is_allowed);
    let applied = new.map_or(Some(N::from(0)), |new| new.minus(old)).ok_or(Error::Text(N::TOO_LARGE))?;
    r.array(2);
    new.unwrap_or(old).reply(r);
    applied.reply(r);
    new.into_iter().for_each(|new| store(x, &key, new, at_ms, options));
    Ok(())
}

fn store<N: Number>(x: &mut Exec<'_>, key: &Key<'_>, number: N, at_ms: Option<i64>, options: &Options<'_>) {
    let (text, has_expiry) = (number.text(), x.expiry(key).flatten().is_some());
    let at_ms = at_ms.filter(|_| !(options.keeps_expiry && has_expiry));
    if at_ms.is_some_and(|at_ms| x.is_past(at_ms)) {
        return delete_as_past(x, key);
    }
    let value = parse_i64(&text).filter(|_| !options.is_float).map_or(NewValue::Bytes(&text), NewValue::Integer);
    x.store(key, value, at_ms.map_or(if options.persists { Expiry::Clear } else { Expiry::Keep }, Expiry::At));
    x.changed(key);
    x.event(NotifyFlags::STRING, N::EVENT, key);
    match at_ms {
        Some(at_ms) => {
            x.event(NotifyFlags::GENERIC, "expire", key);
            x.effect(&[b"SET", key.bytes, &text, b"PXAT", itoa::Buffer::new().format(at_ms).as_bytes()]);
        }
        None if options.persists && has_expiry => {
            x.event(NotifyFlags::GENERIC, "persist", key);
            x.effect(&[b"SET", key.bytes, &text]);
        }
        None => x.effect(&[b"SET", key.bytes, &text, b"KEEPTTL"]),
    }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn a_failed_condition_changes_nothing() {
        let mut s = Session::new();
        s.check(&[
            ("INCREX n XX", "*2 :0 :0"),
            ("INCREX n NX BYINT 5", "*2 :5 :5"),
            ("INCREX n NX EX 9 UBOUND 2 SATURATE", "*2 :5 :0"),
            ("INCREX n XX", "*2 :6 :1"),
            ("INCREX n NX XX", "-ERR syntax error"),
        ]);
        assert_eq!(s.effects(), ["SET n 5 KEEPTTL", "SET n 6 KEEPTTL"]);
    }

    #[test]
    fn an_increment_beyond_a_bound_is_refused_or_cut() {
        let mut s = Session::new();
        s.check(&[
            ("INCREX n BYINT 6 PX 100", "*2 :6 :6"),
            ("INCREX n BYINT 5 UBOUND 8 PX 500", "*2 :6 :0"),
            ("INCREX n BYINT 5 UBOUND 8 SATURATE PX 500 ENX", "*2 :8 :2"),
            ("INCREX n BYFLOAT -9.5 LBOUND -0.25 SATURATE PERSIST", "*2 $5 -0.25 $5 -8.25"),
            ("INCREX n", "-ERR value is not an integer or out of range"),
            ("INCREX m UBOUND 0", "*2 :0 :0"),
            ("EXISTS m", ":0"),
        ]);
        assert_eq!(s.effects(), ["SET n 6 PXAT 1700000000100", "SET n 8 KEEPTTL", "SET n -0.25"]);
    }
}
