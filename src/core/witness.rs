//! Tells the checks of the simulated node (`simulation/oracle.rs`) what the shards do, in the order in which they do it.

use super::session::Session;
use kvshard::exec::ShardCommand;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::waiters::Waiter;
use kvshard::settings::{Names, Removal};
use kvshard::{Args, Shard};
use std::cell::RefCell;

/// Something that a shard does at one moment, so that no client sees a part of it. `now`: milliseconds since 1970.
pub enum Event<'a> {
    /// `again`: the client has waited for a key, and tries once more.
    Command {
        session: Session,
        command: &'static ShardCommand,
        args: Args<'a>,
        now: i64,
        again: bool,
    },
    /// A script's commands are run now, or (`rests`) not for a while. What is told meanwhile the script does.
    ScriptTurn {
        client: ClientId,
        rests: bool,
    },
    /// A script is to begin anew. `undone`: with its shard as it was before.
    ScriptBreaksOff {
        client: ClientId,
        undone: bool,
    },
    /// A script has ended.
    Script {
        session: Session,
        args: Args<'a>,
    },
    /// A client that has waited for a key is served.
    Served {
        waiter: &'a Waiter,
        key: &'a [u8],
        now: i64,
    },
    Watched {
        client: ClientId,
        db: usize,
        key: &'a [u8],
        now: i64,
    },
    Unwatched {
        client: ClientId,
    },
    /// A transaction with watched keys begins, or (`broken`) does not.
    Exec {
        client: ClientId,
        broken: bool,
        now: i64,
    },
    /// EXEC begins to run the client's commands, or (`ends`) has run them. On other shards other clients' commands may run in between.
    Block {
        client: ClientId,
        ends: bool,
    },
    /// A transaction's commands are run now, or (`rests`) not for a while. While it rests, earlier commands of its client may run.
    BlockTurn {
        client: ClientId,
        rests: bool,
    },
    /// A shard removes a key by itself: in a command that was told before, or in its upkeep.
    Removed {
        why: Removal,
        db: usize,
        key: &'a [u8],
    },
    /// The same for fields of a hash.
    FieldsRemoved(ExpiredFields),
    /// A core has lent so many entries to the operation with this ticket; 0: they are back.
    Lent {
        core: usize,
        ticket: u64,
        entries: usize,
    },
    /// A turn of a core's loop: what it has under way.
    Turn {
        core: usize,
        under_way: Vec<&'static str>,
        shard: Option<&'a Shard>,
    },
}

/// Fields that were removed from a hash together, as they had expired.
#[derive(PartialEq, Eq, Debug)]
pub struct ExpiredFields {
    pub db: usize,
    pub key: Box<[u8]>,
    /// Sorted.
    pub names: Vec<Vec<u8>>,
}

impl ExpiredFields {
    pub fn new(db: usize, key: &[u8], names: Names<'_, '_>) -> Self {
        let mut names: Vec<_> = names.map(<[u8]>::to_vec).collect();
        names.sort_unstable();
        ExpiredFields { db, key: key.into(), names }
    }
}

type Witness = Box<dyn FnMut(Event<'_>)>;

thread_local! {
    static WITNESS: RefCell<Option<Witness>> = const { RefCell::new(None) };
}

/// Has `witness` called for every event of this thread from now on. `None`: nobody is told. Returns who was told before.
///
/// Whose keys nobody counts uses no memory for them, and evicts nothing.
pub fn set(witness: Option<Witness>) -> Option<Witness> {
    crate::observe::memory::simulated::HAS_KEYS.set(witness.is_some());
    WITNESS.replace(witness)
}

pub fn tell(event: Event<'_>) {
    WITNESS.with_borrow_mut(|witness| {
        if let Some(witness) = witness {
            witness(event);
        }
    });
}

/// Tells that a shard runs a command, unless the command comes from a file or a primary.
pub fn runs(session: Session, command: &'static ShardCommand, args: Args<'_>, now: i64, again: bool) {
    if !session.is_loader {
        tell(Event::Command { session, command, args, now, again });
    }
}

/// Tells that a client's script or transaction runs commands until this is dropped. Holds the event that is told then.
pub struct TurnGuard(Option<Event<'static>>);

impl TurnGuard {
    pub fn script(client: ClientId) -> TurnGuard {
        tell(Event::ScriptTurn { client, rests: false });
        TurnGuard(Some(Event::ScriptTurn { client, rests: true }))
    }

    pub fn block(client: ClientId) -> TurnGuard {
        tell(Event::BlockTurn { client, rests: false });
        TurnGuard(Some(Event::BlockTurn { client, rests: true }))
    }
}

impl Drop for TurnGuard {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(tell);
    }
}

/// For [`Settings::removed`](kvshard::Settings::removed).
pub fn removed(why: Removal, db: usize, key: &[u8]) {
    tell(Event::Removed { why, db, key });
}

/// For [`Settings::fields_removed`](kvshard::Settings::fields_removed).
pub fn fields_removed(db: usize, key: &[u8], names: Names<'_, '_>) {
    tell(Event::FieldsRemoved(ExpiredFields::new(db, key, names)));
}
