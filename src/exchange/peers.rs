//! The messages that cores and the coordinator send to [`Peers`](crate::peers::Peers), and the queue that carries them.

use super::Asker;
use super::durability::{Mark, Until};
use super::uncommitted::WrittenKeys;
use crate::acl::User;
use crate::observe::clock::SteadyMs;
use crate::persistence::position::LogEnd;
use crossbeam_channel::{Receiver, Sender};
use kvcluster::Exported;
use kvconfig::structures::PrimaryAddress;
use kvmachine::Address;
use kvreplication::backlog::Chunk;
use kvreplication::encoded::Encoded;
use kvreplication::failover::Ask;
use kvreplication::history::Position;
use kvreplication::majority::saved::{Found, Saved};
use kvreplication::majority::wire::Message;
use kvreplication::primary::request::{About, SyncRequest};
use kvshard::Effects;
use kvshard::ShardId;
use kvshard::codec::rdb::Dialect;
use kvshard::command::ArgsBuf;
use kvshard::effects::write_command;
use kvshard::family::generic::dump_into;
use kvshard::keyspace::OwnedEntry;
use kvshard::keyspace::slot::SlotId;
use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

/// Messages to [`Peers`](crate::peers::Peers), which handles them in the order of the queue. That is also the order of the replication stream.
pub(crate) enum ToPeers {
    /// A window of the [order](super::order), for the replication stream. This message and all later ones are held until
    /// `until` is over. `ends`: where each core's log ends with it. `awaited`: the window's
    /// last place, if replies wait until the replicas' sockets have it.
    Feed { commands: Vec<Encoded>, written: Vec<WrittenKeys>, ends: Vec<LogEnd>, until: Until, awaited: Option<u64> },
    /// A core's replies wait until a majority has the stream up to this message.
    Barrier(Barrier),
    /// See [`Input::Spilled`](kvreplication::primary::Input::Spilled).
    Spilled { number: u64, result: Result<(), String> },
    /// A log has been synced: recheck the messages that wait for an `until`.
    Durable,
    /// A client has sent PSYNC or SYNC: its connection leaves the core and becomes a replica connection.
    Adopt(Box<ReplicaConnection>),
    /// The shards have fixed the contents of a snapshot: it has the effects of all commands fed before this message, and of none after it.
    Cut {
        /// True if the snapshot is for replicas, false if the node saves it for itself.
        for_replicas: bool,
        /// Receives the snapshot's position in the replication stream; dropped without an answer if there is no stream.
        position: Sender<Position>,
    },
    /// Progress of the snapshot for replicas.
    Snapshot(SnapshotStep),
    /// WAIT or WAITAOF.
    Wait(Wait),
    /// The last core has placed a [`Mark`] in its log, or has synced its log up to the mark.
    Marked,
    /// A client's WAIT or WAITAOF ends before it is satisfied: by its timeout, by CLIENT UNBLOCK, or because the client is gone.
    EndWait {
        /// The command's [`Wait::claimed`], which identifies it.
        claimed: Arc<AtomicBool>,
        /// Whether to reply with the number of replicas that have acknowledged so far. If false, the client needs no reply.
        answers: bool,
    },
    /// A command such as INFO or ROLE needs current figures: publish them in [`Replication`](super::replication::Replication),
    /// then notify the core that runs the command.
    Publish {
        core: ShardId,
        /// The command's index among the core's operations, and its generation.
        gathering_id: (u32, u32),
    },
    /// FAILOVER's pause of this number ([`PendingRequests::pause`](super::replication::PendingRequests::pause)) is in effect: all writes of the shards were fed before
    /// this message.
    WritesPaused(u64),
    /// SHUTDOWN waits until the replicas have acknowledged the whole stream.
    Ending {
        /// Deadline after which the node shuts down anyway.
        until_ms: SteadyMs,
        /// Writes are paused, and all of them were fed before this message.
        is_paused: bool,
    },
    /// SHUTDOWN has failed: notify the clients that wait for it.
    CallOffShutdown,
    /// CLIENT KILL: closes the connections with these client ids.
    Kill(Vec<u64>),
    /// DEBUG CHANGE-REPL-ID.
    ChangeId,
    /// The answer goes to the core's gathering, as with [`ToPeers::Publish`].
    Ask { question: Box<Question>, core: ShardId, gathering_id: (u32, u32) },
    /// MIGRATE. The core's gathering is notified as with [`ToPeers::Publish`] when the outcome is ready.
    Migrate { transfer: Box<Transfer>, core: ShardId, gathering_id: (u32, u32) },
    /// PUBLISH in a cluster: forward the message to the subscribers of other nodes.
    Broadcast { is_shard: bool, channel: Box<[u8]>, message: Box<[u8]> },
    /// One core's answer to [`ToCore::TellSlots`](super::coordinator::ToCore::TellSlots).
    SlotsWithKeys(Vec<SlotId>),
    /// The answer to [`ToCore::DropAllKeys`](super::coordinator::ToCore::DropAllKeys).
    AllKeysDropped,
    /// The slot migrations to this node must fail, for this reason.
    FailImports(&'static str),
    /// A connection has ended on which another node had begun a slot migration to this one.
    ImportClosed(kvshard::keyspace::ClientId),
    /// One core's answer to [`ToCore::Export`](super::coordinator::ToCore::Export).
    Exported(Exported),
    /// A client's request to the Sentinel state machine, when this process runs as a Sentinel.
    AskSentinel {
        request: kvsentinel::SentinelHandler,
        args: ArgsBuf,
        /// The client speaks RESP3.
        resp3: bool,
        asker: Asker,
    },
    /// A client has identified itself as a Sentinel by its connection's name.
    SentinelConnected,
    /// A Sentinel has published a hello message here.
    Hello {
        message: Box<[u8]>,
        /// The local address of the Sentinel's connection.
        own_address: Box<str>,
    },
    /// CONFIG SET has changed the configuration.
    Configured,
    /// CONFIG RESETSTAT.
    ResetCounts,
    /// DEBUG SLEEP.
    Sleep(Duration),
    /// The coordinator has loaded the primary's data set. `Ok`: the database selected in the stream at that position, if the file
    /// names one. `Err`: why loading failed.
    Loaded(Result<Option<u32>, String>),
    /// The shards have executed more of the primary's stream.
    Applied {
        /// Number of additional parts ([`ToCore::Apply`](super::coordinator::ToCore::Apply) messages) executed.
        parts: usize,
        /// The stream offset after the last of these parts.
        end: u64,
    },
    /// All shards have switched to the requested [`Mode`](super::replication::Mode).
    Switched,
    /// At the start of a primary, before its data set is loaded: the data set's position in a replication stream.
    Restore(Box<Resumption>),
    /// At the start of a replica, when its data set is loaded: it may connect to its primary.
    Started {
        /// The data set's position in a replication stream, if its file names one.
        stored: Option<Position>,
    },
    /// Sent instead of [`ToPeers::Started`] on a member of a group.
    Rejoin(Box<(Saved, Found)>),
    /// At the start of a replica: answer if its primary accepts a connection.
    ProbePrimary(Sender<()>),
    /// The node ends.
    Exit,
}

/// The state from which a restarted primary continues its replication stream.
pub(crate) struct Resumption {
    pub position: Position,
    /// The stream's bytes before the position, as far as they are known.
    pub recent: Vec<u8>,
    /// The effects that the files hold after `position`. No replica has received them.
    pub unsent: Effects,
}

impl From<Position> for Resumption {
    fn from(position: Position) -> Resumption {
        Resumption { position, recent: Vec::new(), unsent: Effects::default() }
    }
}

/// A core has replies that wait for a majority; see [`majority`](crate::core::journal::majority).
pub(crate) struct Barrier {
    pub core: ShardId,
    pub ticket: u64,
}

/// REPLCONF MEMBER.
pub(crate) struct MemberRequest {
    pub message: Message,
    /// This node's end of the connection.
    pub local_ip: String,
}

/// A request to which [`Peers`](crate::peers::Peers) replies.
pub(crate) enum Question {
    ReplicaOf {
        /// `None`: NO ONE.
        primary: Option<PrimaryAddress>,
        /// The command stands in a transaction, which may hold shards that the change needs. It is answered before the change.
        in_exec: bool,
    },
    Failover(Ask),
    /// FAILOVER RECOVER.
    Recover {
        local_ip: String,
    },
    Member(MemberRequest),
    /// REPLCONF TIMELINE, with the first moment that is wanted, in Unix seconds.
    Timeline {
        first: i64,
    },
    Cluster(ClusterQuestion),
    Search(super::search::SearchQuestion),
    /// Answered, without a reply, once no change of the node's role is pending.
    Settled,
}

/// A CLUSTER request for the state machine, with the context that the answer may depend on.
pub(crate) struct ClusterQuestion {
    pub request: kvcluster::requests::ClusterHandler,
    pub args: ArgsBuf,
    /// The client speaks RESP3.
    pub resp3: bool,
    pub known: kvcluster::requests::Known,
}

impl ToPeers {
    /// Whether a client or a thread may be waiting for this message to be handled. Other messages may be delayed briefly, so that
    /// several are handled together.
    pub(crate) fn is_urgent(&self) -> bool {
        !matches!(self, ToPeers::Feed { awaited: None, .. } | ToPeers::Broadcast { .. })
    }

    /// Whether a core may handle the message instead of waking the peers thread.
    pub(crate) fn may_be_relayed(&self) -> bool {
        self.is_for_stream() || matches!(self, ToPeers::Durable | ToPeers::Marked | ToPeers::Wait(_) | ToPeers::Applied { .. })
    }

    /// Whether the message only adds commands or a barrier to the stream.
    pub(crate) fn is_for_stream(&self) -> bool {
        matches!(self, ToPeers::Feed { .. } | ToPeers::Barrier(_))
    }
}

/// The arguments of MIGRATE.
pub(crate) struct MovedKeys {
    pub to: Address,
    /// The database on the target node.
    pub db: i64,
    /// The arguments for AUTH; empty: none is sent.
    pub auth: Vec<Vec<u8>>,
    pub keys: ArgsBuf,
    /// COPY: the keys also stay on this node.
    pub copies: bool,
    /// Keys that the other node has are overwritten.
    pub replaces: bool,
    pub timeout_ms: i64,
}

/// Keys that MIGRATE sends to another node.
pub(crate) struct Transfer {
    pub to: Address,
    pub db: i64,
    pub auth: Vec<Vec<u8>>,
    /// The keys' entries, taken out of their shard during the transfer.
    pub entries: Vec<OwnedEntry>,
    /// One RESTORE for each key, as they are sent. `None` until [`Transfer::encode`] is called.
    pub commands: Option<Chunk>,
    /// The command's name: RESTORE, or RESTORE-ASKING.
    pub restore: &'static [u8],
    pub dialect: Dialect,
    /// The command has the option REPLACE.
    pub replaces: bool,
    /// How long an answer may take, milliseconds.
    pub timeout_ms: i64,
    pub outcome: Sender<Moved>,
}

impl Transfer {
    /// Encodes the RESTORE commands into `commands`. `now`: milliseconds since 1970.
    pub(crate) fn encode(&mut self, now: i64) {
        const SHORT_COMMAND_BYTES: usize = 128;
        let mut commands = Vec::with_capacity(self.entries.len() * SHORT_COMMAND_BYTES);
        let (mut digits, mut payload) = (itoa::Buffer::new(), Vec::with_capacity(SHORT_COMMAND_BYTES));
        for entry in &self.entries {
            dump_into(entry.value(), self.dialect, &mut payload);
            let left_ms = digits.format(entry.expiry().map_or(0, |at_ms| (at_ms - now).max(1)));
            let words = [self.restore, entry.key(), left_ms.as_bytes(), &payload, b"REPLACE"];
            write_command(&mut commands, words[..words.len() - usize::from(!self.replaces)].iter().copied());
        }
        self.commands = Some(commands.into());
    }
}

/// The outcome of a [`Transfer`].
pub(crate) struct Moved {
    pub entries: Vec<OwnedEntry>,
    /// For each key, whether the target node has it. Shorter than `entries` if the last keys got no reply.
    pub has_it: Vec<bool>,
    /// The first error, with its code.
    pub error: Option<String>,
}

/// WAIT or WAITAOF: its client is answered when enough replicas have acknowledged all that was fed before this message.
pub(crate) struct Wait {
    pub asker: Asker,
    /// Set once, by the side that ends the wait: `Peers` or the client's core. Only that side may reply.
    pub claimed: Arc<AtomicBool>,
    /// How many replicas are to acknowledge.
    pub replicas: u64,
    /// For WAITAOF, which counts a replica, and possibly this node, once the writes are on its disk. `None`: WAIT.
    pub disks: Option<Disks>,
}

/// What WAITAOF asks of this node's own disk.
pub(crate) struct Disks {
    /// `numlocal` is 1: the node's own append-only file has to be synced.
    pub needs_own: bool,
    /// Placed in all logs after the client's writes; `None`: the node keeps no append-only file.
    pub mark: Option<Arc<Mark>>,
}

/// Progress of a snapshot for replicas.
pub(crate) enum SnapshotStep {
    /// More bytes of a snapshot that goes to the replicas without a file (`repl-diskless-sync`).
    Bytes(Vec<u8>),
    /// More bytes of such a snapshot, which were written to a file because a replica has no room for them.
    Spooled {
        file: Arc<File>,
        range: std::ops::Range<u64>,
    },
    /// Like `Spooled`, but the bytes are in memory, where they count as the replicas' output.
    Buffered(Vec<u8>),
    /// The snapshot is complete. The file is passed open, as its name may belong to a later save by now.
    File {
        file: File,
        bytes: u64,
    },
    /// The snapshot is complete: its last bytes were sent before.
    Whole,
    Failed,
}

/// A client's connection that has left its core to become a replica's.
pub(crate) struct ReplicaConnection {
    pub socket: OwnedFd,
    pub tls: Option<Box<crate::tls::Session>>,
    pub client: PeerConnection,
    /// What the client has told about itself by REPLCONF.
    pub about: About,
    pub request: SyncRequest,
    /// Bytes already read from the socket after the request.
    pub input: Vec<u8>,
}

/// A connection to another node, as CLIENT LIST shows it and CLIENT KILL ends it.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    /// The client id.
    pub id: u64,
    /// Addresses of the other node's end and of this node's: `ip:port`.
    pub peer: String,
    pub local: String,
    /// Set by CLIENT SETNAME; empty: none.
    pub name: Vec<u8>,
    /// The user as which the replica has authenticated.
    pub user: Arc<User>,
    /// The other node is this node's primary; otherwise it is a replica.
    pub is_primary: bool,
    /// When the connection was accepted or made.
    pub created_ms: SteadyMs,
}

impl PeerConnection {
    /// The letter in CLIENT LIST's `flags`.
    pub(crate) fn flag(&self) -> char {
        if self.is_primary { 'M' } else { 'S' }
    }

    /// The line of CLIENT LIST.
    pub(crate) fn line(&self, now: SteadyMs) -> String {
        let PeerConnection { id, peer, local, name, user, is_primary, created_ms } = self;
        let user = String::from_utf8_lossy(&user.name);
        let flags = self.flag();
        let (command, user) = if *is_primary { ("NULL", "(superuser)") } else { ("psync", &*user) };
        let (name, age) = (String::from_utf8_lossy(name), now.0 / 1000 - created_ms.0 / 1000);
        format!(
            "id={id} addr={peer} laddr={local} fd=-1 name={name} age={age} idle=0 flags={flags} db=0 sub=0 psub=0 ssub=0 multi=-1 qbuf=0 \
             qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={command} user={user} redir=-1 \
             resp=2"
        )
    }
}

/// Lets a core do the work of the sleeping peers thread; see [`relay`](crate::peers::relay).
pub(crate) trait Relay: Send + Sync {
    /// Handles the queue on `core`. False: the thread has to wake up.
    fn relay(&self, core: ShardId) -> bool;

    #[cfg(test)]
    fn is_locked(&self) -> bool;
}

/// The queue to the thread that runs [`Peers`](crate::peers::Peers), and the means to wake that thread.
pub(crate) struct Mailbox {
    queue: Sender<ToPeers>,
    /// A byte written here wakes the thread. Set once its executor runs.
    bell: OnceLock<UnixStream>,
    relay: OnceLock<Weak<dyn Relay>>,
    /// The thread sleeps, or is about to: a sender has to write to `bell`.
    asleep: AtomicBool,
    /// The sleeping thread has set a short timer, so only the sender of an urgent message has to write to `bell`.
    rests: AtomicBool,
    /// An urgent message has come since the thread last woke up.
    has_urgent: AtomicBool,
    /// The first core has seen bytes on a link that is [lent](crate::peers::lending) to it.
    has_link_input: AtomicBool,
}

impl Mailbox {
    pub(crate) fn new() -> (Mailbox, Receiver<ToPeers>) {
        let (queue, received) = crossbeam_channel::unbounded();
        (
            Mailbox {
                queue,
                bell: OnceLock::new(),
                relay: OnceLock::new(),
                asleep: AtomicBool::new(false),
                rests: AtomicBool::new(false),
                has_urgent: AtomicBool::new(false),
                has_link_input: AtomicBool::new(false),
            },
            received,
        )
    }

    pub(crate) fn tell(&self, message: ToPeers) {
        let is_urgent = message.is_urgent();
        // The receiver is gone only when the node ends.
        let _gone = self.queue.send(message);
        self.ring(is_urgent);
    }

    /// Like [`Mailbox::tell`], on a core. True: the thread was not woken, and the core has to call [`Mailbox::relay`].
    #[must_use]
    pub(crate) fn queue(&self, message: ToPeers) -> bool {
        if !(message.is_urgent() && message.may_be_relayed()) {
            self.tell(message);
            return false;
        }
        let _gone = self.queue.send(message);
        true
    }

    /// Handles the queue on `core`, or wakes the thread. Do not hold the lock of the order.
    pub(crate) fn relay(&self, core: ShardId) {
        if !self.relay.get().and_then(Weak::upgrade).is_some_and(|peers| peers.relay(core)) {
            self.ring(true);
        }
    }

    /// [`Mailbox::queue`] and [`Mailbox::relay`] in one.
    pub(crate) fn tell_on(&self, core: ShardId, message: ToPeers) {
        if self.queue(message) {
            self.relay(core);
        }
    }

    /// Reads the links that are lent to the first core. Only that core calls this.
    pub(crate) fn read_links(&self) {
        self.has_link_input.store(true, Ordering::Release);
        self.relay(ShardId::FIRST);
    }

    pub(crate) fn take_link_input(&self) -> bool {
        self.has_link_input.load(Ordering::Relaxed) && self.has_link_input.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn set_relay(&self, relay: Weak<dyn Relay>) {
        let _only_one = self.relay.set(relay);
    }

    /// Whether the thread or a core is handling messages. The published offset may then lack commands that have already left the
    /// queue.
    #[cfg(test)]
    pub(crate) fn is_handled(&self) -> bool {
        self.relay.get().and_then(Weak::upgrade).is_some_and(|peers| peers.is_locked())
    }

    pub(crate) fn is_asleep(&self) -> bool {
        self.asleep.load(Ordering::Acquire)
    }

    fn ring(&self, is_urgent: bool) {
        if is_urgent {
            self.has_urgent.store(true, Ordering::Release);
        }
        // Pairs with the fence in `sleep`: either the sleeper sees the message, or this sees that it sleeps.
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Acquire)
            && (is_urgent || !self.rests.load(Ordering::Relaxed))
            && self.asleep.swap(false, Ordering::Relaxed)
            && let Some(mut bell) = self.bell.get()
        {
            let _already_ringing = bell.write(&[0]);
        }
    }

    /// Sets the socket that senders write to; the executor is woken through its other end.
    pub(crate) fn set_bell(&self, bell: UnixStream) {
        let _only_one = self.bell.set(bell);
    }

    /// Called by the executor before it sleeps. `rests`: it sets a timer. False: an urgent message has come. Without a
    /// timer it has to check the queue once more afterwards, as another message may have come just before.
    pub(crate) fn sleep(&self, rests: bool) -> bool {
        self.rests.store(rests, Ordering::Relaxed);
        self.asleep.store(true, Ordering::Release);
        fence(Ordering::SeqCst);
        !self.has_urgent.load(Ordering::Relaxed)
    }

    /// Called by the executor when it has woken up: nobody needs to write to the bell.
    pub(crate) fn awake(&self) {
        self.has_urgent.swap(false, Ordering::AcqRel);
        self.asleep.store(false, Ordering::Relaxed);
    }
}
