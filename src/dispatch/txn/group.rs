//! Groups: the transactions that a core's connections begin in one slice take their place in the order together.
//!
//! A core has one open group of each [`GroupKind`]. A transaction joins it, and reserves the place of its reply; its connection
//! does not wait. The groups are closed and posted at the end of the slice, or once they are expected to take one. One that needs all shards stays open
//! while the previous one waits for them.
//!
//! A connection's commands keep their order. While one of its transactions is unanswered, its later commands join a group too, or
//! wait: see [`route`](crate::dispatch::request::route).

use super::block::Block;
use super::operations::Caller;
use super::pieces::Pieces;
use super::split::{self, Command, Split};
use crate::core::connection::{GroupKind, Joined};
use crate::core::registry::Registered;
use crate::core::scripts::Wanted;
use crate::dispatch::Engine;
use crate::dispatch::mesh;
use crate::dispatch::mesh::batch::{Pool, Replies};
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::request::gate;
use crate::exchange::ConnectionId;
use crate::observe::memory::Uncounted;
use kvshard::ShardId;
use kvshard::command::ArgsBuf;
use std::collections::VecDeque;

/// A group is closed when it has so many transactions, or commands of so many bytes.
const MEMBERS_MAX: usize = 512;
const BYTES_MAX: usize = 256 << 10;
/// A group reports its memory in steps of this many bytes, as all cores share that counter.
const UNCOUNTED_STEP: usize = 16 << 10;

/// A core's open groups.
#[derive(Default)]
pub struct Groups {
    /// By [`GroupKind`].
    open: [Option<Open>; GroupKind::ALL.len()],
    /// How many groups of each kind were closed so far.
    closed: [u32; GroupKind::ALL.len()],
    pub spare_splits: Pool<Split>,
    pub spare_shares: Pool<Pieces>,
}

enum Open {
    Split(Box<Split>),
    Members(Box<Members>),
}

/// A transaction in a group that borrows its keys.
pub struct Member {
    pub caller: Caller,
    pub commands: Vec<(&'static Registered, ArgsBuf)>,
    pub is_exec: bool,
    /// The script that the only command names, if that was looked up.
    pub script: Option<Wanted>,
    /// See [`Block::flushes`].
    pub flushes: bool,
}

/// The transactions of a group that borrows its keys, apart from the one that is running.
pub struct Members {
    pub kind: GroupKind,
    pub queue: VecDeque<Member>,
    /// The replies of those that have run, and where those for the current client begin.
    pub replies: Replies,
    pub client_began: usize,
    /// Answers for the blocked clients that they have served, each with the client's core.
    pub served: Vec<(ShardId, Answer)>,
    /// A pause of writes concerns one of them.
    pub may_write: bool,
    /// One of them is from a file or the primary, and must not fail.
    pub has_loader: bool,
    /// See [`Mesh::reserve`](crate::dispatch::mesh::Mesh::reserve).
    pub weight: usize,
    memory: Uncounted,
}

impl Members {
    pub fn new(kind: GroupKind) -> Box<Members> {
        let (queue, replies, served, memory) = Default::default();
        Box::new(Members {
            kind,
            queue,
            replies,
            client_began: 0,
            served,
            may_write: false,
            has_loader: false,
            weight: 0,
            memory,
        })
    }

    pub fn push(&mut self, member: Member) {
        self.may_write |= member.commands.iter().any(|(command, _)| command.flags().any(gate::MAY_WRITE));
        self.has_loader |= member.caller.session.is_loader;
        self.queue.push_back(member);
    }
}

impl Groups {
    /// Whether the group that a connection has joined is still open.
    pub fn is_open(&self, joined: Joined) -> bool {
        self.closed[joined.kind as usize] == joined.group
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.open.iter().all(Option::is_none)
    }

    /// Frees the buffers that an idle core does not need. Call this several times a second.
    pub fn trim(&mut self) {
        self.spare_splits.trim();
        self.spare_shares.trim();
    }
}

impl Engine {
    /// Adds a connection's transaction to the open group of a kind that runs in pieces.
    pub fn join_split<'a>(
        &mut self,
        index: ConnectionId,
        kind: GroupKind,
        is_exec: bool,
        commands: impl Iterator<Item = Command<'a>> + Clone,
    ) {
        let caller = self.join(index, kind);
        let Groups { open, spare_splits, spare_shares, .. } = &mut self.groups;
        let Open::Split(split) = open[kind as usize].get_or_insert_with(|| Open::Split(spare_splits.take())) else {
            unreachable!("this kind runs in pieces")
        };
        let weight = commands.clone().map(|(_, args, _)| mesh::weight(args)).sum();
        self.mesh.count_unposted(commands.clone().count());
        let writes = split::writes(commands.clone().map(|(command, ..)| command));
        let origin = caller.origin.expect("a member has a place");
        split.add((origin, caller.session), (is_exec, writes), commands, (&self.core.scratch.hasher, spare_shares));
        split.weight += weight;
        self.mesh.reserve(weight);
        self.core.counters.mesh.transactions[kind as usize] += 1;
        if split.len() >= MEMBERS_MAX || split.weight >= BYTES_MAX {
            self.close_group(kind);
        }
    }

    /// Adds a connection's transaction to the open group of a kind that borrows its keys.
    pub fn join_members(&mut self, index: ConnectionId, kind: GroupKind, mut member: Member) {
        if self.fills_slice(index, kind) {
            self.close_group(kind);
        }
        member.caller = self.join(index, kind);
        let Open::Members(members) = self.groups.open[kind as usize].get_or_insert_with(|| Open::Members(Members::new(kind)))
        else {
            unreachable!("this kind borrows its keys")
        };
        let weight = member.commands.iter().map(|(_, args)| mesh::weight(args.args())).sum();
        members.push(member);
        members.weight += weight;
        members.memory.set(members.weight & !(UNCOUNTED_STEP - 1));
        self.mesh.reserve(weight);
        self.core.counters.mesh.transactions[kind as usize] += 1;
        if members.queue.len() >= MEMBERS_MAX || members.weight >= BYTES_MAX {
            self.close_group(kind);
        }
    }

    /// Whether the open group of a kind that borrows keys should take no further transaction of this connection. A group holds all
    /// its keys until its last member has run, and other cores' groups may wait for any of them.
    fn fills_slice(&self, index: ConnectionId, kind: GroupKind) -> bool {
        let Some(Open::Members(members)) = &self.groups.open[kind as usize] else { return false };
        let has_joined = |joined: Joined| joined.kind == kind && self.groups.is_open(joined);
        kind != GroupKind::AllShards
            && self.slice.is_filled_by(self.slice.transaction.of(members.queue.len()))
            // A later group could overtake one that is posted again.
            && !(kind.may_retry() && self.core.connections[index].joined.is_some_and(has_joined))
    }

    fn join(&mut self, index: ConnectionId, kind: GroupKind) -> Caller {
        // The connection's earlier transactions must be posted first.
        let earlier = self.core.connections[index].joined.filter(|joined| joined.kind != kind && self.groups.is_open(*joined));
        earlier.into_iter().for_each(|joined| self.close_group(joined.kind));
        let origin = self.reserve_reply(index);
        let connection = &mut self.core.connections[index];
        connection.joined = Some(Joined { place: origin.place, kind, group: self.groups.closed[kind as usize] });
        Caller::member(origin, connection.client.session)
    }

    /// Gives the open groups their place in the order. They leave with the next post.
    #[inline]
    pub fn close_groups(&mut self) {
        for kind in GroupKind::ALL {
            if self.is_due(kind) {
                self.close_group(kind);
            }
        }
    }

    pub fn has_groups_due(&self) -> bool {
        GroupKind::ALL.into_iter().any(|kind| self.is_due(kind))
    }

    /// A group for all shards costs messages to every core. So it goes on growing while this core's previous one waits for them.
    #[inline]
    fn is_due(&self, kind: GroupKind) -> bool {
        self.groups.open[kind as usize].is_some()
            && !(matches!(kind, GroupKind::Survey | GroupKind::AllShards) && self.operations.awaits_shards_for(kind))
    }

    pub fn close_group(&mut self, kind: GroupKind) {
        let Some(open) = self.groups.open[kind as usize].take() else { return };
        self.groups.closed[kind as usize] = self.groups.closed[kind as usize].wrapping_add(1);
        self.core.counters.mesh.groups += 1;
        match open {
            Open::Split(split) => self.post_split(split),
            Open::Members(members) => self.begin_group(members),
        }
    }

    /// Asks the shards for everything that a group's transactions need, if any are left.
    pub fn begin_group(&mut self, mut members: Box<Members>) {
        if members.queue.is_empty() {
            return self.mesh.settle(members.weight);
        }
        let needs = match members.kind {
            GroupKind::AllShards => self.whole_shards(),
            _ => self.needs_of(
                members.queue.iter().flat_map(|member| {
                    member.commands.iter().map(|(command, args)| (member.caller.session.db as usize, *command, args.args()))
                }),
                &[],
            ),
        };
        let mut block = Block::new(Vec::new(), false);
        block.flushes = members.queue.iter().any(|member| member.flushes);
        let caller = block.load(members.queue.pop_front().expect("a group has a member"));
        block.members = Some(members);
        match block.flushes {
            true => self.begin_block_on_all(caller, block, None),
            false => self.begin_for(caller, needs, block, None, None),
        }
    }
}
