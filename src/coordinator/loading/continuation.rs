//! Whether a core may go on appending to the segment that it had before the start.
//!
//! A set's segments are loaded one after the other. If one has a command for the keys of an earlier one, that would be replayed after the
//! new commands on these keys. redis-server appends such commands to the last segment, and a node with other `core-ports` has divided the
//! keys in another way. The check reads the files again, so a start makes it only if the disk has no room for new segments.

use super::source::Source;
use crate::core::registry::Registry;
use crate::persistence::aof_reader::{AofItem, AofReader};
use crate::persistence::recovery::Survey;
use kvshard::ShardId;
use kvshard::command::key_uses;
use kvshard::keyspace::slot::{Partition, SlotId};
use std::path::Path;

/// Whether the core of `shard` has written all commands of this segment, and still has their keys. `None`: the segment is unreadable.
pub(crate) fn is_only_of(shard: ShardId, path: &Path, partition: Partition, registry: &Registry) -> Option<bool> {
    let mut source = Source::open(path).ok()?;
    let mut reader = AofReader::new().with_annotations();
    let mut survey = Survey::of_unknown_segment();
    let mut uses = Vec::new();
    loop {
        match reader.next().ok()? {
            AofItem::Command(command) => {
                survey.command(&command).ok()?;
                uses.clear();
                key_uses(registry.find_written(command.args)?.spec, command.args, &mut uses).ok()?;
                if uses.iter().any(|used| partition.shard_of(SlotId::of_key(command.args.at(used.index))) != shard) {
                    return Some(false);
                }
            }
            AofItem::Annotation(annotation) => survey.annotation(&annotation).ok()?,
            AofItem::Preamble => return Some(false),
            AofItem::NeedMore => match source.next().ok()? {
                [] => return Some(!survey.finish(source.len).brackets.has_foreign_commands()),
                chunk => reader.feed(chunk),
            },
        }
    }
}
