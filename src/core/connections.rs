//! The connections of one core, by their ids.

use super::connection::Connection;
use crate::exchange::ConnectionId;
use slab::Slab;
use std::ops::{Index, IndexMut};

#[derive(Default)]
pub(crate) struct Connections(Slab<Connection>);

impl Connections {
    pub(crate) fn insert(&mut self, connection: Connection) -> ConnectionId {
        ConnectionId(self.0.insert(connection) as u32)
    }

    /// Panics if there is no such connection.
    pub(crate) fn remove(&mut self, id: ConnectionId) -> Connection {
        self.0.remove(id.0 as usize)
    }

    #[inline]
    pub(crate) fn get(&self, id: ConnectionId) -> Option<&Connection> {
        self.0.get(id.0 as usize)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.0.get_mut(id.0 as usize)
    }

    /// All ids are below this number.
    pub(crate) fn capacity(&self) -> usize {
        self.0.capacity()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.0.iter().map(|(at, connection)| (ConnectionId(at as u32), connection))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (ConnectionId, &mut Connection)> {
        self.0.iter_mut().map(|(at, connection)| (ConnectionId(at as u32), connection))
    }
}

impl Index<ConnectionId> for Connections {
    type Output = Connection;

    #[inline]
    fn index(&self, id: ConnectionId) -> &Connection {
        &self.0[id.0 as usize]
    }
}

impl IndexMut<ConnectionId> for Connections {
    #[inline]
    fn index_mut(&mut self, id: ConnectionId) -> &mut Connection {
        &mut self.0[id.0 as usize]
    }
}
