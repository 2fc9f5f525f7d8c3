//! Tells a block that a crash has lost from one that somebody has removed by hand.
//!
//! A crash takes a file's tail, so a lost block can be restored at the file's end. A block that was taken out of the middle would
//! then run after later commands on its keys, and destroy what these have written.

use super::LoadError;
use super::aof::Subject;
use super::fatal;
use crate::core::registry::Registry;
use crate::persistence::aof_reader::{AofItem, AofReader, Command};
use crate::persistence::legacy::Completion;
use hashbrown::HashMap;
use kvshard::command::key_uses;

fn keys_of<'a>(command: &Command<'a>, registry: &Registry) -> Vec<&'a [u8]> {
    let mut uses = Vec::new();
    let _not_loaded_later = registry.find_written(command.args).map(|found| key_uses(found.spec, command.args, &mut uses));
    uses.iter().map(|used| command.args.at(used.index)).collect()
}

/// Refuses the `completions` of a file if its first `bytes` bytes change their keys after their operations had locked them.
pub(super) fn check_order(
    registry: &Registry,
    subject: &Subject<'_>,
    bytes: u64,
    completions: &[&Completion],
) -> Result<(), LoadError> {
    let mut locked: HashMap<Vec<u8>, &Completion> = HashMap::new();
    for completion in completions.iter().filter(|completion| (1..bytes).contains(&completion.seen_bytes)) {
        let mut reader = AofReader::new();
        reader.feed(&completion.commands);
        while let Ok(AofItem::Command(command)) = reader.next() {
            keys_of(&command, registry).into_iter().for_each(|key| _ = locked.entry(key.to_vec()).or_insert(completion));
        }
    }
    let Some(from) = locked.values().map(|completion| completion.seen_bytes).min() else { return Ok(()) };
    let (mut source, mut reader) = (subject.open()?, AofReader::new());
    source.limit(bytes);
    loop {
        let chunk = source.next()?;
        if chunk.is_empty() {
            return Ok(());
        }
        reader.feed(chunk);
        while let Ok(AofItem::Command(command)) = reader.next() {
            let keys = if command.offset < from { Vec::new() } else { keys_of(&command, registry) };
            let mut overtaken = keys.into_iter().filter_map(|key| locked.get(key));
            if let Some(completion) = overtaken.find(|completion| command.offset >= completion.seen_bytes) {
                let (path, id, offset) = (subject.path.display(), completion.operation.0, command.offset);
                return fatal(format!(
                    "The append only file {path} lacks its block of operation {id}, but changes the same keys later, at offset {offset}: \
                     it seems to be edited. Put the block back and remove only commands from it, or remove the blocks with \
                     '#KV:{id}:' from the other files too"
                ));
            }
        }
    }
}
