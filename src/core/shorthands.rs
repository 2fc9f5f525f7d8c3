//! For callers that have the whole core: the frequent methods of its parts that take several other parts.

use super::Core;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use kvshard::Reply;

impl Core {
    #[inline]
    pub(crate) fn seal(&mut self) {
        self.journal.seal(&self.view, &mut self.store)
    }

    #[inline]
    pub(crate) fn tell_peers(&mut self, message: ToPeers) {
        self.journal.tell_peers(&self.view, &mut self.store, message)
    }

    #[inline]
    pub(crate) fn reply_with(&mut self, index: ConnectionId, write: impl FnOnce(&mut Reply<'_>)) {
        self.connections.reply_with(&self.view, &mut self.counters, index, write)
    }

    #[inline]
    pub(crate) fn close_for_output(&mut self, index: ConnectionId) {
        self.connections.close_for_output(&self.view, &mut self.counters, index)
    }

    #[inline]
    pub(crate) fn bind(&mut self, index: ConnectionId) {
        self.connections.bind(&self.view, index)
    }

    #[inline]
    pub(crate) fn set_monitor(&mut self, index: ConnectionId, on: bool) {
        self.subscribers.set_monitor(&self.view, &mut self.connections, index, on)
    }
}
