//! A hash of one side's value, which tells whether that side changes. The hashes of two sides cannot be compared.
//!
//! An error is hashed like any reply: the look before has met it already, or the key has changed its type.

use super::node::Command;
use super::subkeys::{FIELDS, MEMBERS, Subkeys};
use super::values::{Look, SLICE_BYTES, Slices, numbers};
use std::hash::{DefaultHasher, Hash, Hasher};

impl Look<'_> {
    pub(crate) async fn digest(&self, side: usize) -> u64 {
        let ask = |command: Command| self.rounds.ask(side, command);
        let mut slices = Slices::of_unknown_size(self.rounds).await;
        let (kind, expiry) = (ask(self.command("TYPE")), ask(self.command("PEXPIRETIME")));
        let (kind, expiry) = (kind.await, expiry.await);
        let content = match kind.bytes() {
            b"string" => self.digest_of_string(side).await,
            b"list" => self.digest_by_index(side, "LRANGE", &[], &mut slices).await,
            b"zset" => self.digest_by_index(side, "ZRANGE", &["WITHSCORES"], &mut slices).await,
            b"set" => self.digest_by_scan(side, &MEMBERS, &mut slices).await,
            b"hash" => self.digest_by_scan(side, &FIELDS, &mut slices).await,
            // Entries cannot change without the counters.
            b"stream" => hash((ask(self.command("XINFO STREAM")).await, ask(self.command("XINFO GROUPS")).await)),
            b"vectorset" => self.digest_of_vector_set(side, &mut slices).await,
            other if (self.extensions.has_name)(other) => {
                // A look that waits for memory while it holds some could wait for ever.
                drop(slices);
                self.digest_of_dump(side, other).await
            }
            _ => 0,
        };
        hash((kind, expiry, content))
    }

    async fn digest_of_string(&self, side: usize) -> u64 {
        let (mut digest, mut start) = (0, 0);
        loop {
            let slice = self.rounds.ask(side, self.command("GETRANGE").with(numbers([start, start + SLICE_BYTES - 1]))).await;
            (digest, start) = (hash((digest, &slice)), start + SLICE_BYTES);
            if slice.bytes().len() < SLICE_BYTES {
                return digest;
            }
        }
    }

    async fn digest_by_index(&self, side: usize, name: &'static str, options: &[&str], slices: &mut Slices<'_>) -> u64 {
        let (mut digest, mut start) = (0, 0);
        loop {
            let count = slices.count;
            let slice = self.rounds.ask(side, self.command(name).with(numbers([start, start + count - 1])).with(options)).await;
            (digest, start) = (slice.items().iter().fold(digest, |digest, item| hash((digest, item))), start + count);
            if slice.items().len() < count * (1 + options.len()) {
                return digest;
            }
            slices.adapt(&[slice]);
        }
    }

    /// A sum, so that the order does not count.
    async fn digest_by_scan(&self, side: usize, kind: &Subkeys, slices: &mut Slices<'_>) -> u64 {
        let (mut digest, mut cursor) = (0u64, "0".to_owned());
        loop {
            let reply = self.rounds.ask(side, self.command(kind.scan).with([&cursor, "COUNT", &slices.count.to_string()])).await;
            let [next, items] = reply.items() else { return hash(reply) };
            let expiries = self.rounds.ask(side, self.field_expiries_command(kind, &kind.names(items.items()))).await;
            for (index, entry) in items.items().chunks(kind.width).enumerate() {
                digest = digest.wrapping_add(hash((entry, expiries.items().get(index))));
            }
            cursor = next.text().into_owned();
            if cursor == "0" {
                return digest;
            }
            slices.adapt(reply.items());
        }
    }
}

pub(crate) fn hash(content: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}
