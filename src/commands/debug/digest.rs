//! DEBUG DIGEST and DIGEST-VALUE: equal data, equal digest, whatever the order of members, the encoding, or the number of shards.
//!
//! It is redis-server's digest, so that a data set can be compared between the two:
//!
//! ```text
//! xor(d, bytes)   d ^= SHA1(bytes)                     order does not matter
//! mix(d, bytes)   d = SHA1(d ^ SHA1(bytes))            order matters
//!
//! value           mix(type number), then
//!                 string: mix(bytes)       list: mix of each element
//!                 stream: mix of each entry's id (1.2), names and values
//!                 set: xor of each member  hash, sorted set: xor of a digest mixed from field and value (score as text)
//!                                          and, if a hash's field expires, xor("!!hexpire!!")
//!                 extension type: the steps of its `DataType::digest`
//!                 xor("!!expire!!") if the key expires
//! key             mix(key), then its value's steps
//! data set        for each database with keys: mix(its number), then xor of each key's digest
//! ```

use super::sums::Sums;
use super::{fetching, on_shards};
use crate::core::Core;
use crate::core::command::{Action, Call};
use kvshard::Version;
use kvshard::keyspace::Value;
use kvshard::number::write_digested;
use kvshard::value::item::Item;
use kvshard::value::stream::StreamId;
use kvshard::{Args, Error, Reply, Shard};
use sha1::{Digest as _, Sha1};
use std::ops::ControlFlow;

const BYTES: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Digest([u8; BYTES]);

impl Digest {
    fn xor(&mut self, bytes: &[u8]) {
        let hash: [u8; BYTES] = Sha1::digest(bytes).into();
        self.0.iter_mut().zip(hash).for_each(|(mine, byte)| *mine ^= byte);
    }

    fn mix(&mut self, bytes: &[u8]) {
        self.xor(bytes);
        self.0 = Sha1::digest(self.0).into();
    }

    fn mix_item(&mut self, item: Item<'_>) {
        item.with_bytes(|bytes| self.mix(bytes));
    }

    /// Combines this digest with that of another shard.
    fn join(&mut self, other: Digest) {
        self.0.iter_mut().zip(other.0).for_each(|(mine, byte)| *mine ^= byte);
    }

    fn hex(self) -> String {
        hex::encode(self.0)
    }
}

impl kvshard::types::Digest for Digest {
    fn mix(&mut self, bytes: &[u8]) {
        Digest::mix(self, bytes);
    }

    fn xor(&mut self, bytes: &[u8]) {
        Digest::xor(self, bytes);
    }

    fn xor_mixed(&mut self, parts: &[&[u8]]) {
        let mut mixed = Digest::default();
        parts.iter().for_each(|part| mixed.mix(part));
        self.xor(&mixed.0);
    }
}

/// Types by redis-server's numbers.
const STRING: u32 = 0;
const LIST: u32 = 1;
const SET: u32 = 2;
const SORTED_SET: u32 = 3;
const HASH: u32 = 4;
const STREAM: u32 = 6;

pub(super) fn add_value(digest: &mut Digest, value: Value<'_>, expires: bool, version: Version) {
    let kind = match value {
        Value::Integer(_) | Value::Short(_) | Value::Long(_) | Value::Compressed(_) => STRING,
        Value::List(_) => LIST,
        Value::Set(_) => SET,
        Value::SortedSet(_) => SORTED_SET,
        Value::Hash(_) => HASH,
        Value::Stream(_) => STREAM,
        Value::Extension(value) => value.identity().digest_number,
        Value::Stored(stored) => stored.was_not_fetched(),
    };
    digest.mix(&kind.to_be_bytes());
    match value {
        Value::Integer(number) => digest.mix(number.to_string().as_bytes()),
        Value::Short(bytes) => digest.mix(bytes),
        Value::Long(bytes) => digest.mix(bytes),
        Value::Compressed(string) => digest.mix(&string.to_vec()),
        Value::List(list) => list.iter().for_each(|item| digest.mix_item(item)),
        Value::Set(set) => set.for_each(&mut |member| {
            member.with_bytes(|bytes| digest.xor(bytes));
            if set.expiry_of(member).is_some() {
                member.with_bytes(|bytes| digest.xor(&[bytes, b"!!sexpire!!"].concat()));
            }
        }),
        Value::SortedSet(zset) => zset.iter().for_each(|(member, score)| {
            let mut pair = Digest::default();
            pair.mix_item(member);
            let mut digits = Vec::new();
            write_digested(&mut digits, score, version);
            pair.mix(&digits);
            digest.xor(&pair.0);
        }),
        Value::Hash(hash) => hash.for_each(&mut |field, value| {
            let mut pair = Digest::default();
            pair.mix_item(field);
            pair.mix_item(value);
            if hash.is_timed() && field.with_bytes(|field| hash.time_of(field)).flatten().is_some() {
                pair.xor(b"!!hexpire!!");
            }
            digest.xor(&pair.0);
        }),
        Value::Stream(stream) => stream.log.range(StreamId::MIN, StreamId::MAX).for_each(|entry| {
            digest.mix(format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
            entry.fields().for_each(|(name, value)| [name, value].into_iter().for_each(|item| digest.mix_item(item)));
        }),
        Value::Extension(value) => value.digest(digest),
        Value::Stored(stored) => stored.was_not_fetched(),
    }
    if expires {
        digest.xor(b"!!expire!!");
    }
}

/// For each database, the xor of its keys' digests.
fn of_shard(shard: &Shard) -> Sums {
    let mut sums = Sums::new(shard.dbs().len(), |sum, digest| sum.xor(&digest.0), shard.settings.version);
    for (number, db) in shard.dbs().iter().enumerate() {
        db.for_each(|key, value, expiry| {
            let mut digest = Digest::default();
            digest.mix(key);
            sums.add(number, digest, value, expiry.is_some());
        });
    }
    sums
}

/// For each key, the digest of its value.
fn of_values(shard: &Shard, db: usize, keys: Args<'_>) -> Sums {
    let mut sums = Sums::new(keys.len(), Digest::join, shard.settings.version);
    let db = &shard.dbs()[db];
    for (position, name) in keys.iter().enumerate() {
        let key = shard.hasher.key(name);
        if let Some(value) = db.value(&key) {
            sums.add(position, Digest::default(), value, db.expiry(&key).flatten().is_some());
        }
    }
    sums
}

/// What DEBUG DIGEST-VALUE says of a value that does not expire.
#[cfg(test)]
pub(crate) fn of_value(value: Value<'_>) -> [u8; BYTES] {
    let mut digest = Digest::default();
    add_value(&mut digest, value, false, Version::BASE);
    digest.0
}

fn joined(parts: &[Vec<Option<Digest>>]) -> Digest {
    let mut whole = Digest::default();
    for db in 0..parts.first().map_or(0, Vec::len) {
        if parts.iter().all(|part| part[db].is_none()) {
            continue;
        }
        whole.mix(&(db as u32).to_be_bytes());
        parts.iter().filter_map(|part| part[db]).for_each(|sum| whole.join(sum));
    }
    whole
}

/// Lets each core complete the sums that `begin` makes of its shard.
fn on_sums(
    c: &Call<'_>,
    begin: impl Fn(&Shard) -> Sums + Send + Sync + 'static,
    answer: impl FnOnce(&[Vec<Option<Digest>>], &mut Reply<'_>) + 'static,
) -> Result<Action, Error> {
    let slice = move |core: &mut Core, sums: &mut Option<Sums>| {
        let sums = sums.get_or_insert_with(|| begin(core.store.shard().expect("the job waits for the shard")));
        Ok(sums.fetch_more(core)?.map_or_else(|| ControlFlow::Break(sums.take()), ControlFlow::Continue))
    };
    let gather = fetching::gather(c.core.view.node().cores, slice, |parts, r| {
        answer(&parts, r);
        Ok(())
    });
    on_shards(c, gather)
}

pub(crate) fn of_all(c: &mut Call<'_>, _args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    on_sums(c, of_shard, |parts, r| r.simple(&joined(parts).hex()))
}

/// Zeros for a key that does not exist.
pub(crate) fn of_keys(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let (db, keys) = (c.client().db(), args.to_buf());
    let len = args.len();
    let begin = move |shard: &Shard| of_values(shard, db, keys.args());
    on_sums(c, begin, move |parts, r| {
        r.array(len);
        (0..len).for_each(|key| r.simple(&parts.iter().find_map(|part| part[key]).unwrap_or_default().hex()));
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_have_redis_s_digest() {
        // Asked of redis-server 7.0.15: SET a hello; DEBUG DIGEST-VALUE a.
        let mut digest = Digest::default();
        add_value(&mut digest, Value::Short(b"hello"), false, Version::BASE);
        assert_eq!(digest.hex(), "36b23a1456b2dce2c3ed252c456761301dba8060");
    }

    #[test]
    fn shards_join_to_one_data_set() {
        let (mut a, mut b) = (Digest::default(), Digest::default());
        a.xor(b"one");
        b.xor(b"two");
        let mut both = a;
        both.join(b);
        let split = [vec![None, Some(a)], vec![None, Some(b)]];
        assert_eq!(joined(&split), joined(&[vec![None, Some(both)]]));
        assert_eq!(joined(&[vec![None; 16]]), Digest::default());
    }
}
