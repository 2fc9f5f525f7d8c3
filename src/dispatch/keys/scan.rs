//! SCAN over the shards of a node.
//!
//! A cursor has the number of a shard in the bits above that shard's own cursor, and a call runs on the shard that has those keys. Only the
//! first call (cursor 0) goes to all shards: on Redis it returns all keys of a database that has no more than COUNT, and
//! applications rely on that. If the pattern fixes the slot, all calls go to that slot's shard.

use kvshard::family::generic::{ScanOptions, Scanned};
use kvshard::keyspace::KeyHasher;
use kvshard::number::parse_u64;
use kvshard::{Args, Reply, ShardId};

/// Whether a SCAN is the first call of an iteration.
pub(crate) fn begins(args: Args<'_>) -> bool {
    parse_u64(args.at(1)) == Some(0)
}

/// The shard of all keys that a SCAN's pattern can match. `None`: they may be on several shards.
pub(crate) fn only_shard(args: Args<'_>, hasher: &KeyHasher) -> Option<ShardId> {
    Some(hasher.shard_of(ScanOptions::parse(args, 2, Scanned::Keys).ok()?.only_slot()?))
}

/// The shard that a cursor belongs to.
pub(crate) fn cursor_shard(cursor: &[u8], hasher: &KeyHasher) -> Option<ShardId> {
    let shard = (parse_u64(cursor)? >> hasher.cursor_bits()) as usize;
    (shard < usize::from(hasher.shards())).then_some(ShardId::at(shard))
}

/// The node's cursor for the one that `shard` has returned. It moves on to the next shard, and ends after the last.
fn node_cursor(cursor: u64, shard: ShardId, hasher: &KeyHasher) -> u64 {
    match cursor {
        0 if shard.0 + 1 < hasher.shards() => u64::from(shard.0 + 1) << hasher.cursor_bits(),
        0 => 0,
        cursor => u64::from(shard.0) << hasher.cursor_bits() | cursor,
    }
}

/// Splits the first line off a reply; the line comes without its CRLF.
fn first_line(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = memchr::memmem::find(reply, b"\r\n")?;
    Some((&reply[..end], &reply[end + 2..]))
}

/// The cursor of a shard's reply, and the array of keys that follows it. `None`: the reply is an error, or was discarded.
fn split_reply(reply: &[u8]) -> Option<(u64, &[u8])> {
    let (_length, rest) = first_line(reply.strip_prefix(b"*2\r\n$")?)?;
    let (cursor, keys) = first_line(rest)?;
    Some((parse_u64(cursor)?, keys))
}

/// Writes a reply's beginning, up to the array of keys.
fn write_cursor(out: &mut Vec<u8>, cursor: u64) {
    let mut reply = Reply::new(out, false);
    reply.array(2);
    reply.bulk(cursor.to_string().as_bytes());
}

/// Replaces the cursor in the reply of `shard`, which begins at `start`, with the node's.
pub(crate) fn rewrite_cursor(args: Args<'_>, out: &mut Vec<u8>, start: usize, shard: ShardId, hasher: &KeyHasher) {
    let Some((cursor, keys)) = split_reply(&out[start..]) else { return };
    if cursor == 0 && only_shard(args, hasher).is_some() {
        return;
    }
    let end = out.len() - keys.len();
    let mut head = Vec::new();
    write_cursor(&mut head, node_cursor(cursor, shard, hasher));
    out.splice(start..end, head);
}

fn count(args: Args<'_>) -> usize {
    ScanOptions::parse(args, 2, Scanned::Keys).map_or(0, |options| options.count)
}

/// Whether the first call can include a shard that has so many `keys` in the database.
pub(crate) fn is_in_first_call(args: Args<'_>, shard: ShardId, keys: usize) -> bool {
    shard == ShardId::FIRST || keys <= count(args)
}

/// Writes the reply to the first call. It takes shard after shard, until one is unfinished or more than COUNT keys were examined.
/// `parts`: each shard's reply, and its number of keys.
pub(crate) fn merge_first_call<'a>(
    args: Args<'_>,
    parts: impl Iterator<Item = (&'a [u8], usize)>,
    hasher: &KeyHasher,
    reply: &mut Reply<'_>,
) {
    let wanted = count(args);
    let mut examined = 0;
    let mut next = 0;
    let mut found = 0;
    let mut lists = Vec::new();
    for (shard, (part, keys)) in
        ShardId::all(hasher.shards().into()).zip(parts).take_while(|(shard, (_, keys))| is_in_first_call(args, *shard, *keys))
    {
        let Some((cursor, array)) = split_reply(part) else { return reply.encoded(part) };
        let (header, elements) = first_line(array).expect("the keys follow the cursor");
        found += parse_u64(&header[1..]).expect("an array begins with its length");
        lists.push(elements);
        examined += keys;
        next = node_cursor(cursor, shard, hasher);
        if cursor != 0 || examined > wanted {
            break;
        }
    }
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(found as usize);
    lists.into_iter().for_each(|elements| reply.encoded(elements));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_walks_from_shard_to_shard() {
        let hasher = KeyHasher::new([1, 2, 3, 4], 2);
        let rewritten = |reply: &str, shard| {
            let mut out = reply.as_bytes().to_vec();
            rewrite_cursor(kvshard::command::ArgsBuf::from_slices(&[b"scan", b"1"]).args(), &mut out, 0, ShardId(shard), &hasher);
            String::from_utf8(out).unwrap()
        };
        let second = (1u64 << 45).to_string();
        assert_eq!(rewritten("*2\r\n$1\r\n0\r\n*0\r\n", 0), format!("*2\r\n${}\r\n{second}\r\n*0\r\n", second.len()));
        assert_eq!(rewritten("*2\r\n$1\r\n0\r\n*0\r\n", 1), "*2\r\n$1\r\n0\r\n*0\r\n");
        assert_eq!(rewritten("*2\r\n$2\r\n77\r\n*0\r\n", 0), "*2\r\n$2\r\n77\r\n*0\r\n");
        assert_eq!(rewritten("-ERR invalid cursor\r\n", 0), "-ERR invalid cursor\r\n");
        assert_eq!(cursor_shard(second.as_bytes(), &hasher), Some(ShardId(1)));
        assert_eq!(cursor_shard(b"99999999999999999", &hasher), None);
    }
}
