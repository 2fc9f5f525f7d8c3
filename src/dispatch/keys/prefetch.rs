//! Fetches the memory of several commands' keys ahead, so that their cache misses overlap. This has no effect on any reply.
//!
//! Each stage is a tight loop: a prefetch that misses the TLB stalls the processor, and only its neighbours overlap with it.

use super::KeyHint;
use crate::core::registry::Registered;
use kvshard::Args;
use kvshard::keyspace::{Db, Key};
use smallvec::SmallVec;

/// The table's chunks, and then the entries. The keys need no names.
#[inline]
pub(crate) fn entries<'a>(keys: impl Iterator<Item = (&'a Db, Key<'a>)> + Clone) {
    for (db, key) in keys.clone() {
        db.prefetch(&key);
    }
    for (db, key) in keys {
        db.prefetch_entry(&key);
    }
}

/// The fields and members of large values that commands name. Call it after [`entries`].
#[inline]
pub(crate) fn members<'a>(commands: impl Iterator<Item = (&'a Db, &'a Registered, Args<'a>, KeyHint)>) {
    let mut members = SmallVec::<_, 64>::new();
    for (db, command, args, key) in commands {
        let key = key.key(args);
        if let Some(hash) = args.get(command.spec.member_at).and_then(|member| db.prefetch_member(&key, member)) {
            members.push((db, key, hash));
        }
    }
    for (db, key, hash) in &members {
        db.prefetch_member_block(key, *hash);
    }
}
