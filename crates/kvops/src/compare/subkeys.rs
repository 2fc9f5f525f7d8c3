//! One look at a hash or set: its live fields, their values and their expiries. Here a set's members count as fields.
//!
//! A server removes an expired field some time later: a replica when its primary says so, a paused server after the pause. Until
//! then HLEN or SCARD counts the field, and TYPE and EXISTS find a key that has no others. So a length is only an upper bound here.

use super::digest::hash;
use super::node::Command;
use super::report::NAMES;
use super::values::{Found, Look, Slices, Smallest, difference, exactly, malformed, numbers};
use crate::client::Value;
use crate::terminal::quoted;
use std::collections::HashSet;

/// Most fields of A that are remembered in order to count each once. A scan may return a field twice.
const COUNTED_MAX: usize = 50_000;
/// What HPEXPIRETIME or SPEXPIRETIME says of a field that is absent or has expired.
const GONE: Value = Value::Integer(-2);
/// What SMISMEMBER says of a member. It stands for the member's value.
const IS_MEMBER: Value = Value::Integer(1);

/// How the fields of a type are read.
pub(crate) struct Subkeys {
    noun: &'static str,
    length: &'static str,
    pub scan: &'static str,
    /// Items for each field in a reply to `scan`.
    pub width: usize,
    lookup: &'static str,
    /// What `lookup` says of a field that is absent.
    absent: Value,
    expiries: &'static str,
    keyword: &'static str,
}

pub(crate) static FIELDS: Subkeys = Subkeys {
    noun: "field",
    length: "HLEN",
    scan: "HSCAN",
    width: 2,
    lookup: "HMGET",
    absent: Value::Nil,
    expiries: "HPEXPIRETIME",
    keyword: "FIELDS",
};

pub(crate) static MEMBERS: Subkeys = Subkeys {
    noun: "member",
    length: "SCARD",
    scan: "SSCAN",
    width: 1,
    lookup: "SMISMEMBER",
    absent: Value::Integer(0),
    expiries: "SPEXPIRETIME",
    keyword: "MEMBERS",
};

impl Subkeys {
    /// By a reply to TYPE.
    pub(crate) fn of_type(name: &[u8]) -> Option<&'static Subkeys> {
        match name {
            b"hash" => Some(&FIELDS),
            b"set" => Some(&MEMBERS),
            _ => None,
        }
    }

    /// The fields among the items of a reply to a scan.
    pub(crate) fn names<'v>(&self, entries: &'v [Value]) -> Vec<&'v [u8]> {
        entries.chunks_exact(self.width).map(|entry| entry[0].bytes()).collect()
    }
}

impl Look<'_> {
    pub(crate) async fn subkeys(&self, kind: &Subkeys) -> Found {
        let estimate = self.estimate();
        let lengths = self.both(self.command(kind.length)).await?.map(|length| length.text().parse::<usize>());
        let [Ok(of_a), Ok(of_b)] = lengths else { return Err(malformed(kind.length)) };
        let (mut slices, mut smallest) = (self.plan(of_a.max(of_b), estimate.await).await, Smallest::default());
        // If B has so many of A's fields, it has no others.
        if self.check_fields_of(kind, 0, &mut slices, &mut smallest).await? != of_b {
            self.check_fields_of(kind, 1, &mut slices, &mut smallest).await?;
        }
        smallest.result()
    }

    /// Looks each field of one side up on the other. Returns a lower bound for the number of fields that both have.
    async fn check_fields_of(
        &self,
        kind: &Subkeys,
        side: usize,
        slices: &mut Slices<'_>,
        smallest: &mut Smallest,
    ) -> Found<usize> {
        let (other, mut cursor, mut shared) = (1 - side, Some(0), HashSet::new());
        while let Some(entries) = self.scan(side, kind.scan, &mut cursor, slices).await? {
            let fields = kind.names(&entries);
            let values = self.one(other, self.command(kind.lookup).with(&fields));
            let (of_a, of_b) = (self.field_expiries(kind, 0, &fields), self.field_expiries(kind, 1, &fields));
            let (values, expiries) = (values.await?, [of_a.await?, of_b.await?]);
            for (index, (field, found)) in fields.iter().zip(exactly(&values, fields.len())?).enumerate() {
                let expiries = expiries.each_ref().map(|expiries| &expiries[index]);
                let value = |of: usize| match of == side {
                    _ if *expiries[of] == GONE => &Value::Nil,
                    true if kind.width == 1 => &IS_MEMBER,
                    true => &entries[2 * index + 1],
                    false if *found == kind.absent => &Value::Nil,
                    false => found,
                };
                let values = [value(0), value(1)];
                if !values.contains(&&Value::Nil) && shared.len() < COUNTED_MAX {
                    shared.insert(hash(field));
                }
                self.same_field(kind, field, values, expiries).unwrap_or_else(|finding| smallest.offer(field, finding));
            }
        }
        Ok(shared.len())
    }

    /// A value is nil on a side that lacks the field.
    fn same_field(&self, kind: &Subkeys, field: &[u8], values: [&Value; 2], expiries: [&Value; 2]) -> Found {
        let how = match values {
            [Value::Nil, Value::Nil] => return Ok(()),
            [_, Value::Nil] => format!("is only in {}", NAMES[0]),
            [Value::Nil, _] => format!("is only in {}", NAMES[1]),
            [a, b] if a != b => "differs".to_owned(),
            _ => return self.same_expiry(|| format!("the expiry of {} {}", kind.noun, quoted(field)), expiries),
        };
        Err(difference(format!("{} {} {how}", kind.noun, quoted(field)), field, &values))
    }

    /// False: all fields have expired, so the key counts as absent.
    pub(crate) async fn has_live_field(&self, kind: &Subkeys, side: usize) -> Found<bool> {
        let (mut slices, mut cursor) = (Slices::of_unknown_size(self.rounds).await, Some(0));
        while let Some(entries) = self.scan(side, kind.scan, &mut cursor, &mut slices).await? {
            if self.field_expiries(kind, side, &kind.names(&entries)).await?.iter().any(|expiry| *expiry != GONE) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Queues the question for each field's expiry. A server that lacks the command has no fields that expire.
    fn field_expiries(&self, kind: &Subkeys, side: usize, fields: &[&[u8]]) -> impl Future<Output = Found<Vec<Value>>> {
        let (count, reply) = (fields.len(), self.rounds.ask(side, self.field_expiries_command(kind, fields)));
        let name = kind.expiries;
        async move {
            match reply.await {
                reply if reply.is_unknown_command() => Ok(vec![Value::Integer(-1); count]),
                reply => exactly(&self.checked(side, name, reply)?, count).map(<[Value]>::to_vec),
            }
        }
    }

    pub(crate) fn field_expiries_command(&self, kind: &Subkeys, fields: &[&[u8]]) -> Command {
        self.command(kind.expiries).with([kind.keyword]).with(numbers([fields.len()])).with(fields)
    }
}
