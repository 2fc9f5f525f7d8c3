//! Inputs and outputs of [`Link`](super::Link), the replica's side of replication.

use super::Trust;
use crate::history::{Offset, Position, ReplId};
use crate::majority::member::Ack;
use kvmachine::{Address, Level};

/// The directives that a link needs, by their names.
#[derive(Clone, Debug, Default)]
pub struct Config {
    pub masterauth: Option<Vec<u8>>,
    pub masteruser: Option<Vec<u8>>,
    /// `replica-announce-port`, or else the port that this node listens on. The primary shows it in INFO.
    pub port: u16,
    pub replica_announce_ip: Option<String>,
    /// The node's id in its cluster, by which the primary can name it as its successor.
    pub cluster_node_id: Option<String>,
    /// The id that the primary has in the cluster. `None`: there is no cluster, and any server at the address is the primary.
    pub primary_node_id: Option<String>,
    /// The node keeps its data if the primary has restarted without any (`replica-refuse-empty-master`).
    pub keeps_data: bool,
    /// `replication-commit majority`.
    pub is_member: bool,
    /// `replication-group`; may be empty.
    pub group: Vec<u8>,
    /// The codecs that the node offers to read (`repl-compression`), as capabilities of REPLCONF.
    pub codecs: &'static [&'static str],
    pub repl_timeout_s: u32,
    pub load_to: LoadTo,
}

/// How a data set from the primary is loaded: `repl-diskless-load`, where `on-empty-db` is resolved already.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LoadTo {
    /// It is received into a file, which is then loaded.
    #[default]
    Disk,
    /// The shards are emptied, and load it while it is being received.
    Memory,
    /// The shards load it while it is being received, and keep their old data until it is complete.
    Beside,
}

/// An event. No events follow for a connection after [`Output::Close`], or for a data set after [`Output::LoadAborted`].
#[derive(Debug)]
pub enum Input<'a> {
    /// REPLICAOF host port.
    ReplicaOf {
        primary: Address,
        /// The position of the node's data: in its own history as a primary, or as its RDB file names it at the start.
        position: Option<Position>,
    },
    /// REPLICAOF NO ONE. Not before the shards have executed every command that was fetched.
    NoOne,
    /// The node's FAILOVER is aborted. The link has brought no data, so the node is the primary of its own history again.
    FailoverAborted,
    Connected,
    /// Connecting failed, with the system's error text.
    ConnectFailed(String),
    /// The connection was closed by the other side, or by an error: the text for the log.
    Closed(String),
    Received(&'a [u8]),
    /// The data set is loaded.
    LoadFinished {
        /// `repl-stream-db` of its RDB file.
        db: Option<u32>,
    },
    LoadFailed(String),
    /// The shards have executed the stream up to this offset.
    Applied(Offset),
    /// The number of further commands of the stream that have failed on the shards.
    Skipped(u64),
    /// The stream is on this node's disk up to this offset; `None`: there is no append-only file.
    OnDisk(Option<Offset>),
    /// From now on the link accepts data only from the source that this names.
    Restrict(Trust),
    /// Send this acknowledgement to the group's leader, unless the leader has it already.
    Vouch(Ack),
    /// Time has passed. To be given several times a second.
    Tick,
}

/// An action for the caller, which must carry out the outputs in their order.
#[derive(Debug)]
pub enum Output {
    Connect(Address),
    Send(Vec<u8>),
    Close,
    /// The primary begins to send a data set.
    LoadBegins {
        /// Its length; `None`: not known in advance.
        bytes: Option<u64>,
        to: LoadTo,
        /// The data that the shards have is an earlier state of the same history, so clients may read it meanwhile ([`LoadTo::Beside`]).
        is_same_history: bool,
    },
    LoadBytes(Vec<u8>),
    /// The data set was received completely. [`LoadTo::Disk`]: the file is to be loaded now.
    LoadEnds,
    /// The rest of the data set will not come: what was received is to be discarded.
    LoadAborted,
    /// The commands fetched since the last MULTI are not to be executed, as their EXEC was not received.
    DropBlock,
    /// The other node has become the primary ([`Link::hand_over`](super::Link::hand_over)), or the reason why not, for the log.
    /// After an error the link is to be ended with [`Input::FailoverAborted`].
    FailoverAnswered(Result<(), &'static str>),
    /// The node's own history changes, before any later output is carried out.
    History(HistoryChange),
    Log(Level, String),
}

/// A change of the node's own history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HistoryChange {
    /// The node's data is about to be replaced: no replica can continue from it.
    Drop,
    /// The node has loaded the primary's data set, which has this id and offset.
    Adopt {
        id: ReplId,
        offset: Offset,
    },
    /// The node has loaded the data set of a primary that has named no id (SYNC): it takes one of its own.
    AdoptUnnamed,
    /// The primary was promoted: its history continues under this id from the node's offset on.
    ContinueAs(ReplId),
    /// The stream continues from the node's offset.
    LinkUp,
    LinkDown,
    /// The node's data has begun to lack writes of the history.
    Diverge,
    /// The node becomes a primary.
    Promote,
    /// The node goes on as the primary that it was, and keeps its id and its replicas.
    Resume,
}
