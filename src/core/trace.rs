//! Reports each step of the shards to the checks of the simulated node (`simulation/oracle.rs`), in the order of the steps.

use super::session::Session;
use kvshard::command::ArgsBuf;
use kvshard::exec::ShardCommand;
use kvshard::keyspace::waiters::Waiter;
use kvshard::keyspace::{ClientId, KeyHasher};
use kvshard::settings::{Names, Removal};
use kvshard::{Args, Shard, ShardId};
use std::cell::{Cell, RefCell};
use std::sync::Arc;

/// A running script, by its client and the clock's reading at its start, which no other script shares. Several scripts of one
/// pipeline may be under way at once, even on one core: one that is suspended on the core's shard, and one on granted keys.
pub(crate) type ScriptId = (ClientId, u64);

/// The entry of [`Event::Turn`]'s `under_way` for scripts of other cores' clients that have become transactions.
pub(crate) const SENT_SCRIPTS: &str = "scripts of other cores' clients";

/// An atomic step of a shard: no client sees a part of it. `now`: milliseconds since 1970.
pub(crate) enum Event<'a> {
    /// `again`: the client has waited for a key, and tries once more.
    Command {
        session: Session,
        command: &'static ShardCommand,
        args: Args<'a>,
        now: i64,
        again: bool,
    },
    /// A transaction is sent to the shards in fragments. Its commands are the steps of `txn_id` from `first_step` on.
    Split {
        txn_id: u64,
        first_step: u32,
        session: Session,
        commands: Vec<ArgsBuf>,
        hasher: &'a KeyHasher,
    },
    /// A shard runs its fragment of a step.
    Fragment {
        txn_id: u64,
        step: u32,
        shard: ShardId,
        now: i64,
    },
    /// All shards have answered. `is_void`: the transactions only read, and will be run again.
    SplitEnds {
        txn_id: u64,
        is_void: bool,
    },
    /// A script starts or resumes running commands, or (`rests`) stops. Events in between belong to the script.
    ScriptTurn {
        script: ScriptId,
        rests: bool,
    },
    /// A script is aborted, to be restarted. `undone`: its changes were rolled back.
    ScriptBreaksOff {
        script: ScriptId,
        undone: bool,
    },
    /// A script has ended.
    Script {
        script: ScriptId,
        session: Session,
        args: Args<'a>,
    },
    /// A core's script has exceeded `busy-reply-threshold`, or (not `is_busy`) that script has ended.
    Busy {
        core: ShardId,
        is_busy: bool,
    },
    /// SCRIPT KILL or FUNCTION KILL has found a script to kill.
    Kill,
    /// A client's command has changed the function libraries.
    Libraries {
        session: Session,
        args: Args<'a>,
    },
    /// The reply of a read is discarded, and the read will run again.
    Discarded {
        client: ClientId,
        args: Args<'a>,
    },
    /// A client's core knows that the client is blocked.
    Blocked(&'a Arc<Waiter>),
    /// A client that has waited for a key is served.
    Served {
        waiter: &'a Waiter,
        keys: &'a [Box<[u8]>],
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
    /// A transaction with watched keys begins, or (`broken`) is aborted because one has changed.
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
    /// A transaction starts or resumes running commands, or (`rests`) stops. While it is suspended, earlier commands of its
    /// client may run.
    BlockTurn {
        client: ClientId,
        rests: bool,
    },
    /// A shard removes a key on its own, during an already reported command or during background upkeep.
    Removed {
        why: Removal,
        db: usize,
        key: &'a [u8],
    },
    /// Like `Removed`, for fields of a hash.
    FieldsRemoved(ExpiredFields),
    /// A core has granted this many entries to the transaction with this ticket; 0: the entries are back.
    Granted {
        core: ShardId,
        ticket: u64,
        entries: usize,
    },
    /// The peers thread adds these commands to the replication stream.
    Streamed(&'a kvreplication::encoded::Encoded),
    /// Whether a replica may get the bytes that are streamed from now on. A new stream lies before the first snapshot's offset
    /// until its cut.
    StreamIsRead(bool),
    /// A turn of a core's loop, with the work that the core has in flight.
    Turn {
        core: ShardId,
        under_way: Vec<&'static str>,
        shard: Option<&'a Shard>,
    },
}

/// Fields that were removed from a hash together, as they had expired.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct ExpiredFields {
    pub db: usize,
    pub key: Box<[u8]>,
    /// Sorted.
    pub names: Vec<Vec<u8>>,
}

impl ExpiredFields {
    pub(crate) fn new(db: usize, key: &[u8], names: Names<'_, '_>) -> Self {
        let mut names: Vec<_> = names.map(<[u8]>::to_vec).collect();
        names.sort_unstable();
        ExpiredFields { db, key: key.into(), names }
    }
}

type Tracer = Box<dyn FnMut(Event<'_>)>;

thread_local! {
    static TRACER: RefCell<Option<Tracer>> = const { RefCell::new(None) };
    static SPLITS: Cell<u64> = const { Cell::new(0) };
    /// Whether the last turn had [`SENT_SCRIPTS`] under way. Also set without a tracer. `None`: no turn since it was taken.
    pub static HAS_SENT_SCRIPTS: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Installs the callback for all events of this thread, or removes it (`None`). Returns the previous callback.
///
/// Without a tracer, a simulated node's keys count as using no memory, so it evicts nothing.
pub(crate) fn set(tracer: Option<Tracer>) -> Option<Tracer> {
    crate::observe::memory::simulated::HAS_KEYS.set(tracer.is_some());
    TRACER.replace(tracer)
}

pub(crate) fn tell(event: Event<'_>) {
    if let Event::Turn { under_way, .. } = &event {
        HAS_SENT_SCRIPTS.set(Some(under_way.contains(&SENT_SCRIPTS)));
    }
    TRACER.with_borrow_mut(|tracer| {
        if let Some(tracer) = tracer {
            tracer(event);
        }
    });
}

/// Reports that a shard runs a command, unless the command comes from a file or a primary.
pub(crate) fn runs(session: Session, command: &'static ShardCommand, args: Args<'_>, now: i64, again: bool) {
    if !session.is_loader {
        tell(Event::Command { session, command, args, now, again });
    }
}

/// Reports a transaction that is sent in fragments, unless it comes from a file or a primary. Returns its id.
pub(crate) fn split<'a>(
    session: Session,
    first_step: usize,
    commands: impl Iterator<Item = Args<'a>>,
    hasher: &KeyHasher,
) -> u64 {
    let txn_id = SPLITS.replace(SPLITS.get() + 1);
    if !session.is_loader {
        let commands = commands.map(|args| args.to_buf()).collect();
        tell(Event::Split { txn_id, first_step: first_step as u32, session, commands, hasher });
    }
    txn_id
}

/// Reports that a client's script or transaction is running until the guard is dropped. Holds the event to report on drop.
pub(crate) struct TurnGuard(Option<Event<'static>>);

impl TurnGuard {
    pub(crate) fn script(script: ScriptId) -> TurnGuard {
        tell(Event::ScriptTurn { script, rests: false });
        TurnGuard(Some(Event::ScriptTurn { script, rests: true }))
    }

    pub(crate) fn block(client: ClientId) -> TurnGuard {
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
pub(crate) fn removed(why: Removal, db: usize, key: &[u8]) {
    tell(Event::Removed { why, db, key });
}

/// For [`Settings::fields_removed`](kvshard::Settings::fields_removed).
pub(crate) fn fields_removed(db: usize, key: &[u8], names: Names<'_, '_>) {
    tell(Event::FieldsRemoved(ExpiredFields::new(db, key, names)));
}
