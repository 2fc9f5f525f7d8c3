//! Groups: transactions that a core's connections begin in one slice, and that may lose their position in the order, are posted
//! together.
//!
//! A core has one open group of each [`GroupKind`]. A transaction joins it, and reserves the sequence number of its reply; its
//! connection does not wait. The groups are closed and posted at the end of the slice, or once their work is expected to take a
//! whole slice. A group that needs all shards stays open while the previous one waits for them.
//!
//! A connection's commands keep their order. While one of its transactions is unanswered, its later commands join a group too, or
//! wait: see [`route`](super::route).
//!
//! Reads of whole databases go to the shards as a [round](mesh::round) of their own. For the other kinds the data comes to the work:
//!
//! ```text
//! origin core               participant
//!   `txn` ──── Acquire ───▶ locks the keys
//!     │   ◀──── Grant ───── entries, or the whole shard
//!     runs
//!   commits ── Release ───▶ takes them back
//! ```

mod stream;

pub(crate) use stream::{DividedRun, Stretch, divide};

use super::mesh::Mesh;
use crate::core::Core;
use crate::core::connection::{GroupKind, Joined};
use crate::core::connections::Connections;
use crate::core::session::Session;
use crate::core::view::CoreView;
use crate::dispatch::mesh;
use crate::dispatch::mesh::batch::StepRun;
use crate::dispatch::mesh::replies::Origin;
use crate::dispatch::mesh::round::{Command, Round, ScatterForm};
use crate::dispatch::mesh::slice::Slice;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::txn::Transactions;
use crate::dispatch::txn::task::{Body, Group};
use crate::exchange::ConnectionId;

/// A group is closed when it has this many transactions, or commands of this many bytes.
const TRANSACTIONS_MAX: usize = 512;
const BYTES_MAX: usize = 256 << 10;

/// A core's open groups.
#[derive(Default)]
pub(crate) struct Groups {
    /// The open group of each [`GroupKind`], if there is one.
    open: [Option<Open>; GroupKind::ALL.len()],
    /// How many groups of each kind were closed so far.
    closed: [u32; GroupKind::ALL.len()],
}

enum Open {
    Reads(Box<Round>),
    Locking(Box<Group>),
}

impl Groups {
    /// Adds a connection's command to the open group of those that read whole databases.
    pub(crate) fn join_reads(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        index: ConnectionId,
        command: Command<'_>,
    ) {
        let kind = GroupKind::ScatterRead;
        let (origin, session) = self.join(&core.view, &mut core.connections, mesh, txns, index, kind);
        let Open::Reads(round) = self.open[kind as usize].get_or_insert_with(|| Open::Reads(mesh.spare_round())) else {
            unreachable!("this kind runs in fragments")
        };
        let is_silent = core.connections[index].link.output.reorder.drops_youngest();
        let run = StepRun::new(origin, session, false, is_silent);
        mesh.send_txn(&core.view, Some(round), run, ScatterForm::Command, [command].into_iter());
        if round.len() >= TRANSACTIONS_MAX || round.weight() >= BYTES_MAX {
            self.close(&core.view, &core.connections, mesh, txns, kind);
        }
    }

    /// Adds a connection's transaction to the open group of a kind that locks its keys.
    pub(crate) fn join_locking(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        slice: &Slice,
        txns: &mut Transactions,
        kind: GroupKind,
        mut body: Body,
    ) {
        core.bind(body.caller.index);
        core.note_spanning(body.commands.first().filter(|_| !body.is_exec()).map(|(command, _)| *command), 1);
        if self.fills_slice(&core.connections, slice, body.caller.index, kind) {
            self.close(&core.view, &core.connections, mesh, txns, kind);
        }
        body.caller.origin = Some(self.join(&core.view, &mut core.connections, mesh, txns, body.caller.index, kind).0);
        let Open::Locking(group) = self.open[kind as usize].get_or_insert_with(|| Open::Locking(Group::new(kind))) else {
            unreachable!("this kind locks its keys")
        };
        let weight = body.commands().map(|(_, args)| mesh::round::weight(args)).sum();
        group.push(body, weight);
        mesh.reserve(weight);
        if group.len() >= TRANSACTIONS_MAX || group.weight >= BYTES_MAX {
            self.close(&core.view, &core.connections, mesh, txns, kind);
        }
    }

    /// Whether the open group of a kind that locks keys should take no further transaction of this connection. A group holds all
    /// its keys until its last transaction has run, and other cores' groups may wait for any of them.
    fn fills_slice(&self, connections: &Connections, slice: &Slice, index: ConnectionId, kind: GroupKind) -> bool {
        let Some(Open::Locking(group)) = &self.open[kind as usize] else { return false };
        let has_joined = |joined: Joined| joined.kind == kind && self.is_open(joined);
        kind != GroupKind::AllShards
            && slice.is_filled_by(slice.transaction.of(group.len()))
            // A connection that has joined this group must stay in it, because a later group could overtake this one.
&& !connections[index].joined.is_some_and(has_joined)
    }

    fn join(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        index: ConnectionId,
        kind: GroupKind,
    ) -> (Origin, Session) {
        self.close_earlier(view, connections, mesh, txns, index, kind);
        mesh.counters_mut().transactions[kind as usize] += 1;
        let connection = &mut connections[index];
        let origin = mesh.reserve_reply(index, connection);
        connection.joined = Some(Joined { seq: origin.seq, kind, group: self.closed[kind as usize] });
        (origin, connection.client.session)
    }

    /// Closes the group that a connection has joined, unless it is of this kind: its earlier transactions must be posted first.
    fn close_earlier(
        &mut self,
        view: &CoreView,
        connections: &Connections,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        index: ConnectionId,
        kind: GroupKind,
    ) {
        if let Some(earlier) = connections[index].joined.filter(|joined| joined.kind != kind && self.is_open(*joined)) {
            self.close(view, connections, mesh, txns, earlier.kind);
        }
    }

    /// Whether the group that a connection has joined is still open.
    pub(crate) fn is_open(&self, joined: Joined) -> bool {
        self.closed[joined.kind as usize] == joined.group
    }

    /// Whether the open group of a kind is to be closed at the end of a slice. A group for all shards costs messages to every core,
    /// so it goes on growing while this core's previous one waits for them.
    #[inline]
    pub(crate) fn is_due(&self, mesh: &Mesh, txns: &Transactions, kind: GroupKind) -> bool {
        self.open[kind as usize].is_some()
            && match kind {
                GroupKind::ScatterRead => !mesh.awaits_barrier(),
                GroupKind::AllShards => !txns.awaits_all_shards(),
                GroupKind::Fragments | GroupKind::Keys | GroupKind::Scripts => true,
            }
    }

    /// Gives the open group of a kind its place in the order. It leaves with the next post.
    pub(crate) fn close(
        &mut self,
        view: &CoreView,
        connections: &Connections,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        kind: GroupKind,
    ) {
        let Some(open) = self.open[kind as usize].take() else { return };
        self.closed[kind as usize] = self.closed[kind as usize].wrapping_add(1);
        match open {
            Open::Reads(round) => mesh.request_round(round),
            Open::Locking(group) => {
                mesh.counters_mut().groups += 1;
                txns.begin_group(view, connections, mesh, group);
            }
        }
    }

    #[inline]
    pub(crate) fn outlook(&self, mesh: &Mesh, txns: &Transactions) -> Outlook {
        Outlook::UNDER_WAY.when(self.open.iter().any(Option::is_some))
            | Outlook::DUE_NOW.when(GroupKind::ALL.into_iter().any(|kind| self.is_due(mesh, txns, kind)))
    }
}
