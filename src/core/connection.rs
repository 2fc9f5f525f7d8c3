//! One connection: the link to the peer, the client behind it, and why its next command has to wait.
//!
//! An idle connection costs what this struct costs.

use super::client::{Client, Special};
use super::link::Link;
use super::registry::{Registered, Run};
use super::reorder::Place;
use crate::replication::primary::request::About;
use kvshard::Flags;
use kvshard::keyspace::ClientId;
use std::os::fd::RawFd;

/// Unconsumed input of a connection that is stalled for a short while, bytes, above which no more is received until it goes on.
pub const STALLED_INPUT_MAX: usize = 1 << 20;

/// Output that waits for the reply of an operation or a script, bytes. Each of these in a pipeline would otherwise cost a send, and
/// a transaction two.
const BEFORE_OPERATION_MAX: usize = 2 << 10;

pub struct Connection {
    /// Distinguishes this connection from earlier ones in the same place of the slab.
    pub generation: u32,
    /// Why no further command of this connection may be started now.
    pub stall: Stall,
    pub link: Link,
    pub client: Client,
}

/// Why a connection's next command has to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    None,
    /// An operation over several cores is under way; it resumes the connection.
    Operation,
    /// A blocking command was sent to another core; its answer, or the news that it waits, resumes or blocks.
    AwaitingBlock(Place),
    /// The client is blocked; see [`Client::blocked`].
    Blocked,
    /// CLIENT PAUSE; looked at again when time passes.
    Paused,
    /// Queues to other cores, or this connection's own output, are full; or the next command comes after awaited replies.
    BackPressure,
    /// This core is to go on with it, as soon as nothing is under way here.
    Moving(usize),
}

impl Connection {
    pub fn new(id: ClientId, fd: RawFd, generation: u32, peer: String, local: String, is_unix: bool, now: i64) -> Self {
        let link = Link::new(fd, peer, local, is_unix, now);
        Connection { generation, stall: Stall::None, link, client: Client::new(id) }
    }

    /// Whether more input can be taken now. From a client that may wait for ever it always is, up to the limit on its query buffer: its end
    /// comes behind all that it has sent, and must be heard.
    pub fn wants_input(&self) -> bool {
        let takes_more = matches!(self.stall, Stall::None | Stall::Blocked | Stall::Paused);
        !self.link.input_ended
            && !self.link.closing
            && !matches!(self.stall, Stall::Moving(_))
            && (takes_more || self.link.pending_input() <= STALLED_INPUT_MAX)
    }

    /// Whether another core could go on with it: it has no state that this one, or a shard, keeps for it.
    pub fn may_move(&self) -> bool {
        let (link, client) = (&self.link, &self.client);
        let is_free = !link.closing && !link.input_ended && link.fd >= 0 && !link.is_direct;
        let has_state = client.transaction.is_some() || client.subscriptions.is_some() || client.about.is_some();
        let is_told_of_changes = client.tracking.is_some() || client.hears_for_others;
        is_free && !has_state && !is_told_of_changes && client.special == Special::default()
    }

    /// The client is, or may soon be, blocked: replies before its own need not wait for that one.
    fn may_wait_long(&self) -> bool {
        matches!(self.stall, Stall::Blocked | Stall::AwaitingBlock(_))
    }

    /// The client's last command is a script that has not answered yet.
    pub(super) fn awaits_script(&self) -> bool {
        matches!(self.stall, Stall::Operation | Stall::AwaitingBlock(_))
            && self.client.last_command.is_some_and(Registered::is_script)
    }

    /// The client's last command is EXEC or one on keys, and runs as an operation. Redis, too, would send nothing before it has ended.
    fn awaits_keys(&self) -> bool {
        let ends_soon = |command: &Registered| match command.run {
            Run::Shard(_) => !command.flags().has(Flags::BLOCKING),
            _ => command.flags().has(Flags::RUNS_QUEUE),
        };
        self.stall == Stall::Operation && self.client.last_command.is_some_and(ends_soon)
    }

    /// Whether the output is to wait for replies of other cores, to leave with them in one send.
    pub fn holds_output(&mut self) -> bool {
        let awaits_long = self.may_wait_long();
        let has_more_soon = self.awaits_keys() || (self.awaits_script() && self.link.pending_input() > 0);
        let is_little = self.link.out.len() < BEFORE_OPERATION_MAX;
        self.link.waits_for_replies(awaits_long) || (has_more_soon && is_little && !self.link.closing)
    }

    /// Appends an out-of-band message to the output. It waits for the replies that are due before it: it would overtake, say, the confirmation
    /// of the subscription it comes from. But it does not wait until a blocked client is served.
    pub(super) fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let blocked = match self.stall {
            Stall::AwaitingBlock(place) => Some(place),
            Stall::Blocked => self.client.blocked.as_ref().and_then(|blocked| blocked.place),
            _ => None,
        };
        let (reorder, out) = (&mut self.link.reorder, &mut self.link.out);
        if reorder.is_empty() {
            write(out);
        } else if let Some(place) = blocked {
            write(reorder.message_before(place, out));
        } else {
            let start = reorder.held().len();
            write(reorder.held());
            reorder.held_reply(start);
        }
    }

    /// Bytes held for this client, roughly.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.link.heap_bytes() + self.client.heap_bytes()
    }

    /// What the client has said of itself as a replica: of one that has said nothing, its address.
    pub fn about_mut(&mut self) -> &mut About {
        let ip = self.link.peer_ip();
        self.client.about.get_or_insert_with(|| Box::new(About { peer_ip: ip.to_owned(), ..About::default() }))
    }
}
