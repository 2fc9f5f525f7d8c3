//! Groups: the transactions that a core's connections begin in one slice take their place in the order together.
//!
//! A core has one open group of each [`GroupKind`]. A transaction joins it, and reserves the place of its reply; its connection
//! does not wait. The groups are closed and posted at the end of the slice, or once they are expected to take one. One that needs all shards stays open
//! while the previous one waits for them.
//!
//! A connection's commands keep their order. While one of its transactions is unanswered, its later commands join a group too, or
//! wait: see [`route`](super::route).
//!
//! ```text
//! fragments: the work goes to the data                  locks: the data comes to the work
//!
//! origin core               participant                 origin core               participant
//!  `scatter` ─ Fragments ─▶ runs them                     `txn` ──── Acquire ───▶ locks the keys
//!    merges ◀─ Fragments ── replies                         │   ◀──── Grant ───── entries, or the whole shard
//!                                                           runs
//!                                                         commits ── Release ───▶ takes them back
//! ```

mod scatter;
mod stream;

pub(crate) use stream::{DividedRun, Stretch, divide};

use super::mesh::Mesh;
use crate::core::Core;
use crate::core::connection::{GroupKind, Joined};
use crate::core::connections::Connections;
use crate::core::session::Session;
use crate::core::view::CoreView;
use crate::dispatch::mesh;
use crate::dispatch::mesh::batch::{Origin, Pool};
use crate::dispatch::mesh::fragments::Fragments;
use crate::dispatch::mesh::pending::Pending;
use crate::dispatch::mesh::slice::Slice;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::txn::Transactions;
use crate::dispatch::txn::task::{Body, Group};
use crate::exchange::ConnectionId;
use kvshard::Flags;
use scatter::Scatter;

/// A group is closed when it has so many transactions, or commands of so many bytes.
const TRANSACTIONS_MAX: usize = 512;
const BYTES_MAX: usize = 256 << 10;

/// A core's open groups, and those whose fragments are on their shards.
#[derive(Default)]
pub(crate) struct Groups {
    /// By [`GroupKind`].
    open: [Option<Open>; GroupKind::ALL.len()],
    /// How many groups of each kind were closed so far.
    closed: [u32; GroupKind::ALL.len()],
    scattered: Pending<Box<Scatter>>,
    spare_scatters: Pool<Scatter>,
    spare_batches: Pool<Fragments>,
    /// See [`Mesh::delegate`](mesh::Mesh::delegate).
    turn: usize,
}

/// A transaction that runs in fragments.
pub(crate) enum ScatterForm {
    /// One command, in a group of this kind.
    Command(GroupKind),
    /// MULTI/EXEC, with the keys that its client watches and their databases.
    Exec { watched: Vec<(usize, Box<[u8]>)> },
}

enum Open {
    Scatter(Box<Scatter>),
    Locking(Box<Group>),
}

impl Groups {
    /// Adds a connection's transaction to the open group of a kind that runs in fragments.
    pub(crate) fn join_scatter<'a>(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        index: ConnectionId,
        form: ScatterForm,
        commands: impl Iterator<Item = scatter::Command<'a>> + Clone,
    ) {
        let kind = if let ScatterForm::Command(kind) = form { kind } else { GroupKind::Fragments };
        let is_exec = matches!(form, ScatterForm::Exec { .. });
        let (origin, session) = self.join(&core.view, &mut core.connections, mesh, txns, index, kind);
        let Open::Scatter(scatter) = self.open[kind as usize].get_or_insert_with(|| Open::Scatter(self.spare_scatters.take()))
        else {
            unreachable!("this kind runs in fragments")
        };
        let weight = commands.clone().map(|(_, args, _)| mesh::weight(args)).sum();
        mesh.count_unposted(commands.clone().count());
        let writes = commands.clone().any(|(command, ..)| command.flags().has(Flags::WRITE));
        scatter.feeds = core.view.is_feeding();
        scatter.add((origin, session), (is_exec, writes), commands, (core.view.hasher(), &mut self.spare_batches));
        if let ScatterForm::Exec { watched } = form
            && !watched.is_empty()
        {
            scatter.watch(watched);
        }
        scatter.weight += weight;
        mesh.reserve(weight);
        if scatter.len() >= TRANSACTIONS_MAX || scatter.weight >= BYTES_MAX {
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
        let weight = body.commands().map(|(_, args)| mesh::weight(args)).sum();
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
            // A later group could overtake this one.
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
        // The connection's earlier transactions must be posted first.
        let earlier = connections[index].joined.filter(|joined| joined.kind != kind && self.is_open(*joined));
        earlier.into_iter().for_each(|joined| self.close(view, connections, mesh, txns, joined.kind));
        mesh.counters_mut().transactions[kind as usize] += 1;
        let connection = &mut connections[index];
        let origin = mesh.reserve_reply(index, connection);
        connection.joined = Some(Joined { place: origin.place, kind, group: self.closed[kind as usize] });
        (origin, connection.client.session)
    }

    /// Whether the group that a connection has joined is still open.
    pub(crate) fn is_open(&self, joined: Joined) -> bool {
        self.closed[joined.kind as usize] == joined.group
    }

    /// Whether the open group of a kind is to be closed at the end of a slice. A group for all shards costs messages to every core,
    /// so it goes on growing while this core's previous one waits for them.
    #[inline]
    pub(crate) fn is_due(&self, txns: &Transactions, kind: GroupKind) -> bool {
        self.open[kind as usize].is_some()
            && match kind {
                GroupKind::ScatterRead => !self.scattered.iter().any(|scatter| scatter.is_barrier()),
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
        mesh.counters_mut().groups += 1;
        match open {
            Open::Scatter(scatter) => self.post(view, mesh, scatter),
            Open::Locking(group) => txns.begin_group(view, connections, mesh, group),
        }
    }

    #[inline]
    pub(crate) fn outlook(&self, txns: &Transactions) -> Outlook {
        Outlook::UNDER_WAY.when(self.open.iter().any(Option::is_some) || !self.scattered.is_empty())
            | Outlook::DUE_NOW.when(GroupKind::ALL.into_iter().any(|kind| self.is_due(txns, kind)))
    }

    /// Frees the buffers that an idle core does not need. Call this several times a second.
    pub(crate) fn trim(&mut self) {
        self.spare_scatters.trim();
        self.spare_batches.trim();
    }
}
