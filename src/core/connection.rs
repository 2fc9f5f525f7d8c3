//! One connection: the link to the peer, the client behind it, and why its next command has to wait.
//!
//! An idle connection takes no memory beyond this struct.

use super::client::{Client, Special};
use super::counters::Counters;
use super::io_queue::SocketId;
use super::link::Link;
use super::registry::{Registered, Run};
use super::reorder::ReplySeq;
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use kvcluster::client_address::{Family, Reach};
use kvheap::Account;
use kvreplication::primary::request::About;
use kvshard::keyspace::ClientId;
use kvshard::{Flags, ShardId};
use std::os::fd::RawFd;

/// A briefly stalled connection stops receiving while it has more unconsumed input than this, bytes.
pub(crate) const STALLED_INPUT_MAX: usize = 1 << 20;

/// Output smaller than this waits for the reply of a transaction or a script, bytes. Otherwise each of these in a pipeline would
/// cost a send, and a transaction two.
const BEFORE_OPERATION_MAX: usize = 2 << 10;

pub(crate) struct Connection {
    /// Distinguishes this connection from earlier ones that had the same index in the slab.
    pub generation: u32,
    /// Why no further command of this connection may be started now.
    pub stall: Stall,
    /// The connection's latest transaction in a group. That transaction may have been answered since.
    pub joined: Option<Joined>,
    pub link: Link,
    pub client: Client,
}

/// How the transactions of a group run. Each kind can run those of the kinds before it, except that
/// only `AllShards` can run those of `ScatterRead`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum GroupKind {
    /// Each shard runs its fragments in place. They travel in the core's round, which no connection has to wait for.
    Fragments,
    /// Like `Fragments`, for commands that read whole databases.
    ScatterRead,
    /// The origin core locks the keys.
    Keys,
    /// Like `Keys`, for scripts, which may turn out to need more keys.
    Scripts,
    /// The origin core locks all shards.
    AllShards,
}

impl GroupKind {
    pub(crate) const ALL: [GroupKind; 5] = [Self::Fragments, Self::ScatterRead, Self::Keys, Self::Scripts, Self::AllShards];

    /// Whether a group of this kind can run the transactions of another.
    pub(crate) fn includes(self, other: GroupKind) -> bool {
        self == other || self == Self::AllShards || (other < self && ![self, other].contains(&Self::ScatterRead))
    }

    /// Whether such a group may lose its position in the order, and be posted again.
    pub(crate) fn may_retry(self) -> bool {
        !matches!(self, Self::Fragments | Self::Keys)
    }
}

/// A transaction's membership in a group.
#[derive(Clone, Copy)]
pub(crate) struct Joined {
    /// The sequence number of the transaction's reply.
    pub seq: ReplySeq,
    pub kind: GroupKind,
    /// The number of the group among its core's groups of that kind.
    pub group: u32,
}

/// Why a connection's next command has to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stall {
    None,
    /// A transaction or a gathering is under way. Its end resumes the connection.
    Pending,
    /// A blocking command, a script or a command on all keys was sent to another core or parked. Its reply resumes the
    /// connection, unless the client turns out to be blocked.
    AwaitingBlock(ReplySeq),
    /// The client is blocked; see [`Client::blocked`].
    Blocked,
    /// CLIENT PAUSE; rechecked as time passes.
    Paused,
    /// Queues to other cores, or this connection's own output, are full; or the next command comes after awaited replies.
    BackPressure,
    /// The connection moves to the given core as soon as it has nothing in flight here.
    Moving(ShardId),
}

impl Connection {
    pub(crate) fn new(
        id: ClientId,
        fd: RawFd,
        generation: u32,
        peer: String,
        local: String,
        is_unix: bool,
        now: SteadyMs,
    ) -> Self {
        let mut client = Client::new(id);
        client.session.reach = Reach { family: Family::of(&local), has_tls: false };
        let link = Link::new(fd, peer, local, is_unix, now);
        Connection { generation, stall: Stall::None, joined: None, link, client }
    }

    #[inline]
    pub(super) fn socket_id(&self, index: ConnectionId) -> SocketId {
        SocketId { fd: self.link.socket.fd(), index, generation: self.generation }
    }

    /// Whether the connection can receive more input now. A client that may wait indefinitely always can, up to its query buffer
    /// limit: otherwise its EOF, which follows all its input, would go unnoticed.
    pub(crate) fn wants_input(&self) -> bool {
        let takes_more = matches!(self.stall, Stall::None | Stall::Blocked | Stall::Paused);
        self.link.input.is_open()
            && !self.link.closing.has_begun()
            && !matches!(self.stall, Stall::Moving(_))
            && (takes_more || self.link.input.pending() <= STALLED_INPUT_MAX)
    }

    /// Called when output has been taken for a send. Replies to writes are owed only as long as any reply is still to come.
    #[inline]
    pub(super) fn note_sending(&mut self, now: SteadyMs) {
        let link = &mut self.link;
        link.note_interaction(now);
        if link.obligations.any() {
            let is_running = matches!(self.stall, Stall::Pending | Stall::AwaitingBlock(_) | Stall::Blocked);
            link.obligations.settle(&link.output, self.stall != Stall::None, is_running);
        }
    }

    /// Counts a send of `bytes` for the connection, its user and the core.
    #[inline]
    pub(super) fn count_sent(&mut self, counters: &mut Counters, bytes: usize) {
        counters.users.of(self.client.session.user).bytes_out += self.link.output.count_sent(bytes as u64);
        counters.net_output_bytes += bytes as u64;
        counters.writes_processed += 1;
    }

    /// Forgets [`Connection::joined`] if that transaction has been answered.
    #[inline]
    pub(crate) fn forget_answered(&mut self) {
        self.joined.take_if(|joined| self.link.output.reorder.has_passed(joined.seq));
    }

    /// Whether the connection can move to another core: neither this core nor a shard keeps state for it.
    pub(crate) fn may_move(&self) -> bool {
        let link = &self.link;
        let client = &self.client;
        let is_free = !link.closing.has_begun()
            && !link.input.has_ended()
            && link.socket.fd() >= 0
            && !link.placement.is_direct()
            && !link.is_handshaking();
        let has_state =
            client.transaction.is_some() || client.subscriptions.is_some() || client.about.is_some() || client.session.imports;
        let is_told_of_changes = client.tracking.is_some() || client.hears_for_others;
        is_free && !has_state && !is_told_of_changes && client.special.0 & (Special::MONITOR | Special::LOADER) == 0
    }

    /// Whether the client is, or may soon be, blocked. Earlier replies then need not wait for the blocking command's reply.
    fn may_wait_long(&self) -> bool {
        matches!(self.stall, Stall::Blocked | Stall::AwaitingBlock(_))
    }

    /// The client's last command is a script that has not answered yet.
    pub(super) fn awaits_script(&self) -> bool {
        matches!(self.stall, Stall::Pending | Stall::AwaitingBlock(_))
            && self.client.last_command.is_some_and(Registered::is_script)
    }

    /// Whether the client's last command is EXEC or a key command that is running as a transaction. Redis would also send nothing
    /// before such a command ends.
    fn awaits_keys(&self) -> bool {
        let ends_soon = |command: &Registered| match command.run {
            Run::Shard(_) => !command.flags().has(Flags::BLOCKING),
            _ => command.flags().has(Flags::RUNS_QUEUE),
        };
        self.stall == Stall::Pending && self.client.last_command.is_some_and(ends_soon)
    }

    /// Whether the rest of the turn is likely to add to the output: messages, or the reply to a request that has arrived in part.
    pub(super) fn expects_more_output(&self) -> bool {
        let listens = self.client.is_subscribed() || self.client.special.has(Special::MONITOR);
        listens || (self.stall == Stall::None && self.link.input.pending() > 0)
    }

    /// Whether the output is to wait for replies of other cores, to leave with them in one send.
    pub(super) fn holds_output(&mut self) -> bool {
        let awaits_long = self.may_wait_long() || self.link.closing.has_begun();
        let has_more_soon = self.awaits_keys() || (self.awaits_script() && self.link.input.pending() > 0);
        let is_little = self.link.output.sendable() < BEFORE_OPERATION_MAX;
        self.link.output.waits_for_replies(awaits_long) || (has_more_soon && is_little && !self.link.closing.has_begun())
    }

    /// Appends an out-of-band message to the output. The message waits for earlier replies, or it could overtake, say, the
    /// confirmation of its own subscription. It does not wait for the reply of a blocking command.
    pub(super) fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let _account = Account::Clients.enter();
        let blocked = match self.stall {
            Stall::AwaitingBlock(seq) => Some(seq),
            Stall::Blocked => self.client.blocked.as_ref().and_then(|blocked| blocked.seq),
            _ => None,
        };
        match blocked {
            Some(seq) => self.link.output.write_before(seq, write),
            None => self.link.output.write(write),
        }
    }

    /// Bytes held for this client, roughly.
    pub(crate) fn memory(&self) -> usize {
        size_of::<Self>() + self.link.heap_bytes() + self.client.heap_bytes()
    }

    /// The client's replica details (REPLCONF), created with only its address on first use.
    pub(crate) fn about_mut(&mut self) -> &mut About {
        let ip = self.link.socket.peer_ip();
        self.client.about.get_or_insert_with(|| Box::new(About { peer_ip: ip.to_owned(), ..About::default() }))
    }
}
