//! Logging a RENAME or COPY of a large value between shards without writing the value.
//!
//! Segments are replayed one after the other, so a command in one segment cannot name a key of another, and such a command is
//! logged as the commands that build the new key. For a large value that would take as long as building it did. The transaction
//! then begins new segments instead, as SWAPDB does: at their beginning every earlier write is loaded, and the command can stand as
//! it was sent. That costs a few syncs and a moment with all shards, whatever the size.

use crate::core::registry::Registered;
use crate::core::view::CoreView;
use crate::dispatch::keys;
use kvshard::keyspace::Value;
use kvshard::keyspace::slot::SlotId;
use kvshard::types::time_series::Series;
use kvshard::{Args, ShardId};

/// The [`Value::weight`] from which writing a value takes longer than creating segments. Light in tests, so that the simulated node
/// has such values.
const WEIGHT_MIN: usize = if cfg!(test) { 4 } else { 16 << 10 };
/// With so many sets of segments, values are written again. The log then grows, until a rewrite replaces the files.
const SETS_MAX: usize = 64;

/// Whether a command is about to move a large value to another shard's segment. `value_of` finds a key's value.
/// A time series does not count: while it waited for segments, its command could come to link keys that it has not announced.
pub(crate) fn is_large<'v>(
    view: &CoreView,
    command: &Registered,
    args: Args<'_>,
    value_of: impl FnOnce(&[u8]) -> Option<Value<'v>>,
) -> bool {
    let shard_of = |at| -> ShardId { view.hasher().shard_of(SlotId::of_key(args.at(at))) };
    keys::may_move(command)
        && view.has_segments()
        && shard_of(1) != shard_of(2)
        && value_of(args.at(1)).is_some_and(|value| value.weight() >= WEIGHT_MIN && Series::of(value).is_none())
        && view.node().persistence.aof().settled.files < SETS_MAX * view.node().cores
}
