//! What CLUSTER SETSLOT does with the keys of a slot that moves key by key, before the state machine gets the command.
//!
//! `redis-cli --cluster` moves only database 0. It then gives the slot to the target first, and the source would delete the keys of its
//! other databases when it hears of that. So the target asks the source for such keys, and keeps the slot open while there are any.

use crate::core::Core;
use crate::core::command::{Finish, Gather};
use crate::exchange::peers::Question;
use crate::exchange::search::{SearchQuestion, decode_outcome};
use kvshard::keyspace::slot::SlotId;
use kvshard::{Error, Reply};
use std::sync::Arc;

/// A node's keys in a slot.
#[derive(Clone, Copy)]
pub(super) struct SlotKeys {
    pub in_first_database: usize,
    pub in_other_databases: usize,
}

/// Counts the slot's keys. `then` replies, or returns the next gathering.
pub(super) fn count_keys(
    core: &Core,
    slot: SlotId,
    then: impl FnOnce(SlotKeys, &mut Reply<'_>) -> Result<Option<Gather>, Error> + 'static,
) -> Gather {
    let count = move |core: &mut Core| {
        let mut counts = core.store.shard().into_iter().flat_map(|shard| shard.dbs()).map(|db| db.count_in_slot(slot));
        SlotKeys { in_first_database: counts.next().unwrap_or(0), in_other_databases: counts.sum() }
    };
    let finish: Finish = Box::new(move |_, _, parts, reply| {
        then(*parts.first().and_then(|part| part.downcast_ref()).expect("the slot's core has counted"), reply)
    });
    let counting = Gather::of_parts(Arc::new(move |core| Box::new(count(core))), finish);
    counting.on(vec![core.view.hasher().shard_of(slot)]).requiring_whole_shard()
}

/// For a target that is to take the slot: goes on with `next` unless the source has keys beyond database 0.
pub(super) fn unless_source_has_keys(slot: SlotId, next: Gather) -> Gather {
    let finish: Finish = Box::new(move |_, _, parts, _| {
        let outcome = parts.first().and_then(|part| part.downcast_ref::<Vec<u8>>()).expect("the peers answer each question");
        match decode_outcome(outcome)?.iter().all(|(_, count)| count == b"0") {
            true => Ok(Some(next)),
            false => Err(left_behind("The source", slot)),
        }
    });
    Gather { finish, ..Gather::of_peers(Question::Search(SearchQuestion::CountAtOwner(slot))) }
}

/// For a target that is to close the slot: goes on with `next` unless keys beyond database 0 would be cut off from the others.
/// `redis-cli --cluster fix` closes the slot, and then gives it to the node that has more keys in database 0.
pub(super) fn unless_keys_are_divided(core: &Core, slot: SlotId, next: Gather) -> Gather {
    count_keys(core, slot, move |own, _| match own {
        SlotKeys { in_other_databases: 1.., .. } => Err(left_behind("This node", slot)),
        SlotKeys { in_first_database: 1.., .. } => Ok(Some(unless_source_has_keys(slot, next))),
        _ => Ok(Some(next)),
    })
}

/// For a source that still has the whole slot: notes which links have lost a key, and goes on with `next`. Once keys leave, a missing
/// one may be on the target.
pub(super) fn after_noting_ended_links(core: &Core, slot: SlotId, next: Gather) -> Gather {
    let note = move |core: &mut Core| {
        let Some(shard) = core.store.whole_shard() else { return };
        let exists = |db, key: &[u8]| shard.living(db, key, core.view.now()).is_some();
        for key in shard.dbs().iter().flat_map(|db| db.keys_in_slot(slot, usize::MAX)) {
            let is_gone = |other: &[u8]| !(0..shard.dbs().len()).any(|db| exists(db, &key) && exists(db, other));
            core.view.hasher().links().note_ended(&key, is_gone);
        }
    };
    Gather::all_then(note, |_| next).on(vec![core.view.hasher().shard_of(slot)]).awaiting_all_keys()
}

fn left_behind(node: &str, SlotId(slot): SlotId) -> Error {
    Error::Owned(format!(
        "ERR {node} still has keys of slot {slot} in databases other than 0. Move them with SELECT and MIGRATE first"
    ))
}
