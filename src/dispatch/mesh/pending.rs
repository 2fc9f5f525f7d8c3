//! Work that waits for answers, the ids by which the answers find it, and the client that it serves.

use super::replies::Origin;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::counters::Counters;
use crate::core::session::Session;
use crate::core::timing::Profiler;
use crate::core::view::CoreView;
use crate::exchange::ConnectionId;
use crate::observe::slowlog::SlowEntry;
use kvshard::ShardId;
use slab::Slab;

/// Identifies work in a [`Pending`] table of a core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PendingId {
    pub core: ShardId,
    pub index: u32,
    pub generation: u32,
}

/// A core's work of one kind that waits for answers. An id is not used again.
pub(crate) struct Pending<T> {
    /// Each piece of work with its generation. `None`: the work is taken out for a while, and its id stays reserved.
    slots: Slab<(u32, Option<T>)>,
    next_generation: u32,
}

impl<T> Default for Pending<T> {
    fn default() -> Self {
        Pending { slots: Slab::new(), next_generation: 0 }
    }
}

impl<T> Pending<T> {
    pub(crate) fn add(&mut self, core: ShardId, work: T) -> PendingId {
        let id = self.reserve(core);
        self.put(id, work);
        id
    }

    /// An id for work that [`Pending::put`] adds later.
    pub(crate) fn reserve(&mut self, core: ShardId) -> PendingId {
        let generation = self.next_generation;
        self.next_generation = generation.wrapping_add(1);
        PendingId { core, index: self.slots.insert((generation, None)) as u32, generation }
    }

    pub(crate) fn put(&mut self, id: PendingId, work: T) {
        *self.slot(id).expect("the id is in use") = Some(work);
    }

    pub(crate) fn get(&mut self, id: PendingId) -> Option<&mut T> {
        self.slot(id)?.as_mut()
    }

    /// Takes work out, until it is put back or its id is removed.
    pub(crate) fn take(&mut self, id: PendingId) -> Option<T> {
        self.slot(id)?.take()
    }

    pub(crate) fn remove(&mut self, id: PendingId) -> Option<T> {
        self.slot(id)?;
        self.slots.remove(id.index as usize).1
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|(_, (_, work))| work.as_ref())
    }

    /// The ids of the work that `fits`. `core`: the one that has this table.
    pub(crate) fn ids(&self, core: ShardId, fits: impl Fn(&T) -> bool) -> Vec<PendingId> {
        let fitting = self.slots.iter().filter(|(_, (_, work))| work.as_ref().is_some_and(&fits));
        fitting.map(|(index, &(generation, _))| PendingId { core, index: index as u32, generation }).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    fn slot(&mut self, id: PendingId) -> Option<&mut Option<T>> {
        self.slots.get_mut(id.index as usize).filter(|(generation, _)| *generation == id.generation).map(|(_, work)| work)
    }
}

/// The connection that pending work serves, and the client state that it needs. `session` applies to the next command.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    pub index: ConnectionId,
    pub generation: u32,
    pub session: Session,
    /// The destination of the reply, for a transaction in a group and for a script that was sent to its shard. `None`: the
    /// connection waits for the reply.
    pub origin: Option<Origin>,
}

impl Caller {
    pub(crate) fn of(connections: &Connections, index: ConnectionId) -> Caller {
        let connection = &connections[index];
        Caller { index, generation: connection.generation, session: connection.client.session, origin: None }
    }

    /// Returns the caller for a connection, and stalls the connection until that caller is answered.
    pub(crate) fn waiting(connections: &mut Connections, index: ConnectionId) -> Caller {
        connections[index].stall = Stall::Pending;
        Caller::of(connections, index)
    }

    /// A caller whose connection cannot be accessed here, because its script was sent to its shard.
    pub(crate) fn elsewhere(origin: Origin, session: Session) -> Caller {
        Caller { index: ConnectionId(u32::MAX), generation: u32::MAX, session, origin: Some(origin) }
    }

    /// A caller on this core that has reserved a sequence number for its reply.
    pub(crate) fn placed(origin: Origin, session: Session) -> Caller {
        Caller { index: origin.index, generation: origin.generation, session, origin: Some(origin) }
    }

    /// The caller's connection, if that is on this core and still there.
    pub(crate) fn connection(self, connections: &Connections) -> Option<&Connection> {
        connections.get(self.index).filter(|connection| connection.generation == self.generation)
    }

    pub(crate) fn is_alive(self, connections: &Connections) -> bool {
        self.connection(connections).is_some()
    }

    /// Adds entries about the caller's commands to the slow log.
    #[inline]
    pub(crate) fn keep_slow(
        self,
        connections: &Connections,
        profiler: &mut Profiler,
        entries: impl IntoIterator<Item = SlowEntry>,
    ) {
        entries
            .into_iter()
            .for_each(|entry| profiler.keep_slow(connections, entry, self.is_alive(connections).then_some(self.index)));
    }

    /// Disconnects the caller after a reply has exceeded its output limit, unless it has turned replies off.
    #[cold]
    pub(crate) fn close_for_output(self, view: &CoreView, connections: &mut Connections, counters: &mut Counters) {
        if self.connection(connections).is_some_and(|connection| connection.client.shows_reply()) {
            connections.close_for_output(view, counters, self.index);
        }
    }
}
