//! Messages between the cores and the coordinator.
//!
//! Orders go to the coordinator through one queue per node. Each core has its own inbox for the responses, and is woken when one
//! arrives. These queues are the control plane: nothing on the path of a command uses them. Senders never block on an inbox:
//! loading limits its bytes in flight, and there is at most one other message per waiting client.

use super::Asker;
use super::backup::BackupOrder;
use super::durability::{Mark, Segment};
use super::functions::Functions;
use super::persistence::{Reload, Saving};
use super::phase::Phase;
use super::pieces::{Flow, Piece};
use crate::persistence::checkpoint::Checkpoint;
use crate::wait;
use crossbeam_channel::{Receiver, Sender};
use kvcluster::Export;
use kvreplication::history::Position;
use kvreplication::majority::tenure::Tenure;
use kvsearch::Catalog;
use kvshard::ShardId;
use kvshard::codec::rdb::{CodecError, Compression, StreamNodes};
use kvshard::keyspace::dictionaries::Dictionaries;
use kvshard::keyspace::load::{DecodedKey, LoadFault, LoadRules, RecordDecoder};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::walk::Walk;
use kvshard::value::stream::Log;
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

/// Limit on the bytes of snapshot pieces queued for the coordinator, from all cores together. At the limit, no core goes on
/// with its scan.
pub(crate) const QUEUED_BYTES_MAX: usize = 256 << 10;

/// A request to the coordinator.
pub(crate) enum Order {
    Snapshot(Box<Snapshot>),
    /// FLUSHALL has run with save points: write an RDB file without keys. `changes`: the node's count of changes then.
    SaveEmpty {
        changes: u64,
    },
    /// Reload the append-only file while the node runs.
    ReloadAppendOnly(Asker),
    /// Load the existing RDB file while the node runs.
    Reload(Reload),
    /// Load the primary's data set, replacing the data in memory.
    LoadForReplica(ReplicaLoad),
    /// Open one new segment per core and send them all to the requesting `core`. `why`: the reason, for the server log.
    OpenSegments {
        core: ShardId,
        turning_on: bool,
        why: &'static str,
    },
    /// A [temporary log](super::persistence::AofStatus::is_temporary) has been switched off: remove its segments.
    RemoveTemporaryLog,
    Backup(BackupOrder),
    /// SHUTDOWN ABORT: tell the clients waiting in SHUTDOWN that it was aborted.
    CallOffShutdown,
    /// The node is shutting down: no more orders follow.
    Exit,
}

/// Where the data set of the primary is.
pub(crate) enum ReplicaLoad {
    /// Fully received, in a temporary file that becomes the node's RDB file before it is loaded.
    File { path: PathBuf, file: File },
    /// Still being received. `total`: its length in bytes, if known. `shows_old`: with [`LoadTo::Beside`], clients may read the
    /// old data during the load.
    Stream { received: Receiver<Received>, total: Option<u64>, to: LoadTo, shows_old: bool },
}

impl ReplicaLoad {
    /// The node's phase during this load.
    pub(crate) fn phase(&self) -> Phase {
        match *self {
            ReplicaLoad::Stream { to: LoadTo::Beside, shows_old, .. } => Phase::LoadingBeside { shows_old },
            ReplicaLoad::Stream { .. } | ReplicaLoad::File { .. } => Phase::Loading,
        }
    }
}

/// An item of a data set that is being received. If the transfer is aborted, the channel closes without [`Received::Whole`].
pub(crate) enum Received {
    Bytes(Vec<u8>),
    Whole,
}

/// An order, sent after a cut, to write the cores' records to an RDB file.
pub(crate) struct Snapshot {
    pub saving: Saving,
    /// The file to replace once the snapshot is complete. Not used for the base of an append-only file, which the coordinator
    /// names.
    pub path: PathBuf,
    pub compression: Compression,
    /// For the collections that are decoded from the tier.
    pub hasher: ahash::RandomState,
    /// The libraries of functions, unless they are not wanted.
    pub functions: Arc<Functions>,
    /// The definitions of indexes, unless the data is not wanted.
    pub catalog: Arc<Catalog>,
    /// Microseconds to wait after each key; negative: one microsecond after every so many keys.
    pub key_delay_us: i32,
    /// The cores' records. Each core marks its last piece as such.
    pub pieces: Receiver<Piece>,
    pub flow: Arc<Flow>,
    /// The cut is for a base of commands (`aof-use-rdb-preamble no`).
    pub is_for_commands: bool,
    /// The append-only files hold all of the snapshot's data, so a start that ignores the file loses nothing.
    pub is_beside_log: bool,
    /// Number of cores that send pieces.
    pub cores: usize,
    /// For each database, the number of keys and of keys with an expiry at the cut.
    pub databases: Vec<(u64, u64)>,
    /// The version of the RDB format that the records need.
    pub format: u16,
    /// Changes counted up to the cut.
    pub changes: u64,
    /// Delivers the cut's position in the replication stream, if there is a stream.
    pub position: Option<Receiver<Position>>,
}

impl Snapshot {
    /// The cut's position in the replication stream. The peers executor, which knows it, answers immediately.
    pub(crate) fn position(&self) -> Option<Position> {
        wait::receive(self.position.as_ref()?).ok()
    }
}

/// A message to a core.
pub(crate) enum ToCore {
    /// The reply for a client whose connection is stalled waiting for it.
    Reply { to: Asker, reply: Vec<u8> },
    /// Log changes to this segment from here on. Sent before any client is served. See
    /// [`Log::begin`](crate::core::log::Log::begin).
    Append {
        segment: Box<Segment>,
        digest: u64,
        earlier: Option<crate::persistence::digests::DigestSum>,
        last_number: u64,
        done: Sender<()>,
    },
    /// Switch all logs off, then drop `done`. For the first core, which switches them on again with a new base.
    StopAppending { done: Sender<()> },
    /// The result of [`Order::OpenSegments`]. `None`: that has failed.
    Segments(Option<Vec<Segment>>),
    /// The data set is being loaded.
    Load(Load),
    /// Complete commands of the primary's stream, the database before them and the stream offset after them. For the first core.
    Apply { bytes: Vec<u8>, db: u32, end: u64 },
    /// Place a mark in the logs between the parts of the primary's stream so far and the next one. For the first core.
    Mark(Arc<Mark>, Option<Checkpoint>),
    /// Place a mark at the end of this core's log.
    MarkEnd(Arc<Mark>),
    /// For the first core: read the [lent](crate::peers::lending) links now, and whenever this descriptor becomes readable.
    ReadLinks(Option<Arc<std::os::fd::OwnedFd>>),
    /// Like [`ToCore::MarkEnd`] with a checkpoint, if the cores have fed the stream exactly `feeds` times.
    MarkIfQuiet { mark: Arc<Mark>, checkpoint: Checkpoint, feeds: u64 },
    /// A majority has confirmed the replies up to this ticket. Those of this tenure may be sent; those of another tenure never
    /// may.
    Committed { ticket: u64, tenure: Tenure },
    /// The node has begun to lead. The replies of commands that are already under way wait for a majority too.
    TenureBegins(Tenure),
    /// Close the clients whose replies were not committed.
    TenureEnds(Tenure),
    /// Another member has become the primary.
    CloseSubscribers,
    /// The primary's stream ends here, possibly inside a MULTI block. For the first core.
    ForgetStream,
    /// The replication state has been published for this gathering; see
    /// [`ToPeers::Publish`](crate::exchange::peers::ToPeers::Publish). `reply`: the answer to
    /// [`ToPeers::Ask`](crate::exchange::peers::ToPeers::Ask).
    Published { gathering_id: (u32, u32), reply: Option<Vec<u8>> },
    /// The worker has completed a job of this core.
    Offloaded,
    /// Report which slots contain keys.
    TellSlots,
    /// Remove the keys of these slots, because another node owns them.
    DropKeys(Arc<[SlotId]>),
    /// Remove all keys of the node, because CLUSTER RESET has made a replica a primary. For the first core.
    DropAllKeys,
    /// Close this client's connection, if the core has it.
    CloseClient(kvshard::keyspace::ClientId),
    /// Start, continue or stop exporting the keys of slots that migrate to another node.
    Export(Export),
    /// A client's connection that the thread of `metrics-port` has made for a request between these addresses.
    Connect { socket: OwnedFd, peer: SocketAddr, local: SocketAddr },
    /// Tell the thread of `metrics-port` what the gate would do with a read and a write. The channel has room for the answer.
    Probe { answer: async_channel::Sender<kvops::monitor::Admission> },
    /// The configuration was changed by the node itself, not by a client.
    Configure,
    /// A message for a channel's subscribers: a Sentinel event, or a message published on another node of the cluster.
    Publish { is_shard: bool, channel: Arc<[u8]>, message: Arc<[u8]> },
}

/// Steps of loading. A core executes them in order.
pub(crate) enum Load {
    /// From now on this core only loads.
    Begin(BeginLoad),
    /// Records of this core's keys in one database.
    Records { db: usize, batch: Vec<u8> },
    /// A key of this core whose huge value the coordinator has decoded, and the memory that it takes.
    Decoded { db: usize, key: DecodedKey<'static>, bytes: usize },
    /// Send a decoder with the shard's settings, for such values.
    SendDecoder(Sender<RecordDecoder>),
    /// The dictionaries with which the coordinator has compressed such values.
    Dictionaries(Box<Dictionaries>),
    /// Compress the values that commands have written, from this point of a walk on. Answered like [`Load::Flush`].
    Compress(Box<Walk>),
    /// A part of a huge stream, for any core to decode.
    StreamNodes(StreamNodes, Sender<Result<Log, CodecError>>),
    /// Starts a new file of commands, or commands that belong to no file. For the first core only, as is [`Load::Commands`].
    File,
    /// Whole commands, as in an append-only file.
    Commands(Vec<u8>),
    /// One command with a long argument, in an allocation that a string may keep as its value.
    LongCommand(Vec<u8>),
    /// Answer once all earlier steps are done.
    Flush,
    /// Drop `done` once all earlier commands have run, also on other cores. For the first core.
    Drain { done: Sender<()> },
    /// Replace the data set with the one loaded beside it, atomically on all shards. For the first core, which answers
    /// afterwards.
    TakeBeside(Arc<Catalog>),
    /// Index the keys that follow by these definitions.
    Catalog(Arc<Catalog>),
    /// A chunk of a saved graph, for one of this core's homes.
    Graph(Vec<u8>),
    /// Loading is over. If `keeps` is false, the loaded data is discarded. Answered like [`Load::Flush`].
    End { keeps: bool },
}

pub(crate) struct BeginLoad {
    pub rules: LoadRules,
    pub to: LoadTo,
    pub reports: Sender<LoadReport>,
}

/// Where records go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoadTo {
    Shards,
    /// The shards are emptied first.
    EmptiedShards,
    /// See [`Shard::beside`](kvshard::Shard::beside).
    Beside,
}

/// What a core tells the coordinator while it loads.
pub(crate) enum LoadReport {
    /// The core has taken a step that asks for an answer, and all steps before it: [`Load::Flush`], [`Load::Compress`],
    /// [`Load::TakeBeside`] or [`Load::End`].
    Done,
    /// The core cannot load a record or run a command. It ignores all records and commands that follow.
    Fault(Fault),
}

pub(crate) enum Fault {
    Record(LoadFault),
    /// A command could not be run.
    Command(String),
}

/// The handles by which other threads send messages to the cores and wake them.
#[derive(Clone)]
pub(crate) struct ToCores {
    inboxes: Vec<Sender<ToCore>>,
    /// Wakes a core.
    wake: Arc<dyn Fn(ShardId) + Send + Sync>,
    /// The core that is using this. It looks into its inbox before it sleeps, so its messages need no wake.
    on_core: Option<ShardId>,
}

impl ToCores {
    pub(crate) fn new(inboxes: Vec<Sender<ToCore>>, wake: Arc<dyn Fn(ShardId) + Send + Sync>) -> Self {
        ToCores { inboxes, wake, on_core: None }
    }

    pub(crate) fn set_on_core(&mut self, core: Option<ShardId>) {
        self.on_core = core;
    }

    pub(crate) fn is_on_core(&self) -> bool {
        self.on_core.is_some()
    }

    pub(crate) fn wake(&self, core: ShardId) {
        (self.wake)(core);
    }

    pub(crate) fn wake_all(&self) {
        ShardId::all(self.cores()).for_each(&*self.wake);
    }

    pub(crate) fn cores(&self) -> usize {
        self.inboxes.len()
    }

    /// Sends a message to a core and wakes it. Never waits. A core that has ended ignores it.
    pub(crate) fn tell(&self, core: ShardId, message: ToCore) {
        let _ended = self.inboxes[core].send(message);
        if self.on_core != Some(core) {
            self.wake(core);
        }
    }

    /// Like [`ToCores::tell`], for every core.
    pub(crate) fn tell_all(&self, message: impl Fn() -> ToCore) {
        for core in ShardId::all(self.cores()) {
            self.tell(core, message());
        }
    }
}
