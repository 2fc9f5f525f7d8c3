//! Inputs and outputs of [`Primary`](super::Primary), the primary's side of replication.

use super::ReplicaId;
use super::request::{About, Contents, SyncRequest};
use crate::backlog::Chunk;
use crate::history::Offset;
use kvmachine::Level;
use kvshard::codec::rdb::Dialect;
use std::ops::Range;

/// The directives that the primary's side needs, under their configuration names.
#[derive(Clone, Debug)]
pub struct Config {
    pub repl_diskless_sync: bool,
    pub repl_diskless_sync_delay_s: u32,
    pub repl_diskless_sync_max_replicas: u32,
    pub repl_backlog_size: u64,
    pub repl_backlog_ttl_s: u64,
    pub repl_timeout_s: u32,
    pub repl_ping_replica_period_s: u32,
    /// `client-output-buffer-limit replica`.
    pub hard_bytes: u64,
    pub soft_bytes: u64,
    pub soft_s: u64,
    /// The stream for replicas that are far behind is written to a file, where it does not count against any memory limit.
    pub spills: bool,
    /// There are save points (`save`): a snapshot on disk is finished even if no replica waits for it any more.
    pub has_save_points: bool,
    /// `rdb-dialect`.
    pub dialect: Dialect,
    /// `dialect` also applies to Redis replicas, whose handshake only hints at their version.
    pub names_redis_dialect: bool,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            repl_diskless_sync: true,
            repl_diskless_sync_delay_s: 5,
            repl_diskless_sync_max_replicas: 0,
            repl_backlog_size: 1 << 20,
            repl_backlog_ttl_s: 3600,
            repl_timeout_s: 60,
            repl_ping_replica_period_s: 10,
            hard_bytes: 256 << 20,
            soft_bytes: 64 << 20,
            soft_s: 60,
            spills: false,
            has_save_points: false,
            dialect: Dialect::Redis,
            names_redis_dialect: false,
        }
    }
}

/// The node's own link to a primary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Upstream {
    /// There is none: the node is a primary.
    None,
    /// The link is down.
    Down,
    Connected,
}

/// A save under way that is not for replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OtherSave {
    None,
    /// To the RDB file.
    Rdb,
    /// The append-only file is rewritten.
    Rewrite,
}

/// An event. Events for a replica that is not attached, or no longer attached, are ignored.
#[derive(Debug)]
pub enum Input<'a> {
    /// The stream's memory budget. The stream may grow by `room` bytes, or must shrink if that is negative. It may always use
    /// `bytes_min`.
    Memory {
        room: i64,
        bytes_min: u64,
    },
    /// A client has sent SYNC or PSYNC, and has had all replies to earlier commands.
    Sync {
        replica: ReplicaId,
        about: About,
        request: SyncRequest,
    },
    Received {
        replica: ReplicaId,
        bytes: &'a [u8],
    },
    /// `bytes` more bytes of the replica's pending [`Output`] were written to its connection.
    Sent {
        replica: ReplicaId,
        bytes: u64,
    },
    Closed {
        replica: ReplicaId,
    },
    OtherSave(OtherSave),
    /// The cut of the requested snapshot was made: the snapshot has the data as of this offset.
    SnapshotBegun {
        at: Offset,
    },
    /// More bytes of a streamed snapshot. They count against no limit, so the caller must send them only while
    /// [`Primary::wants_chunk`](super::Primary::wants_chunk) holds.
    SnapshotChunk(Vec<u8>),
    /// More bytes of a streamed snapshot, whether the replicas have room or not. They are in this range of a file.
    SnapshotSpooled(Range<u64>),
    /// Like `SnapshotSpooled`, but the bytes are in memory, where they count against `client-output-buffer-limit replica`.
    SnapshotBuffered(Vec<u8>),
    /// The snapshot is complete.
    SnapshotDone {
        /// The length of its file; 0 if it was streamed.
        file_bytes: u64,
    },
    SnapshotFailed,
    /// The write of an [`Output::Spill`] has ended.
    Spilled {
        number: u64,
        result: Result<(), &'a str>,
    },
    /// Time has passed. To be given several times a second.
    Tick,
}

/// An action for the caller, which must carry out the outputs in their order.
#[derive(Debug)]
pub enum Output {
    /// Send these bytes to a replica, after all earlier output for it.
    Send {
        to: ReplicaId,
        bytes: Chunk,
    },
    /// Send a part of the last snapshot's file. [`Input::Sent`] is to count its bytes as well. The file has to be opened now, as a later
    /// snapshot may replace it.
    SendFile {
        to: ReplicaId,
        range: Range<u64>,
    },
    /// Write a part of the stream at byte `at` of the file with this number, which is created by its first write.
    /// [`Input::Spilled`] is to follow.
    Spill {
        number: u64,
        at: u64,
        chunks: Vec<Chunk>,
    },
    /// Like [`Output::SendFile`], but from the latest file that [`Output::Spill`] has written.
    SendSpilled {
        to: ReplicaId,
        range: Range<u64>,
    },
    /// A client's SYNC or PSYNC is refused with this reply, and its connection is to be closed.
    Refuse {
        to: ReplicaId,
        reply: String,
    },
    /// Close a replica's connection. [`Primary`](super::Primary) has dropped the replica already.
    Close {
        replica: ReplicaId,
        how: Close,
    },
    /// Begin a snapshot. [`Input::SnapshotBegun`] is to follow when its contents are fixed, or [`Input::SnapshotFailed`].
    BeginSnapshot {
        target: Target,
        contents: Contents,
    },
    /// No replica waits for the snapshot any more: give it up. [`Input::SnapshotFailed`] is to follow.
    GiveUpSnapshot,
    /// Whether to feed the shards' commands into the stream from here on: true while there is a backlog.
    Feed(bool),
    Log(Level, String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Close {
    Now,
    /// After all pending output has been sent.
    AfterOutput,
    /// As `Now`, and log that the replica has exceeded `client-output-buffer-limit replica`.
    OverLimit,
}

/// Where a snapshot for replicas goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// To a file, which is then sent.
    Disk,
    /// Directly to the replicas' connections (`repl-diskless-sync`).
    Sockets,
}

/// Counts of INFO since the node's start, or since CONFIG RESETSTAT.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Counts {
    pub sync_full: u64,
    pub sync_partial_ok: u64,
    pub sync_partial_err: u64,
}
