//! The executor's way to [`Peers`], which it shares with the cores: each step takes the lock, and carries out the calls in the [`Outbox`].

use super::Peers;
use super::outbox::Outbox;
use super::relay::SharedPeers;
use super::sockets::Sockets;
use super::transport::{Ends, Owner};
use super::wire::Wire;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use kvshard::keyspace::ClientId;
use std::sync::Arc;

pub(super) struct PeersDriver {
    pub shared: Arc<SharedPeers<Outbox>>,
    pub sockets: Sockets,
}

impl PeersDriver {
    pub(super) fn step<R>(&mut self, act: impl FnOnce(&mut Peers<Outbox>) -> R) -> R {
        let mut peers = self.shared.lock();
        let result = act(&mut peers);
        while let failed = peers.transport.pass_on(&mut self.sockets)
            && !failed.is_empty()
        {
            log::warning("No descriptor is left for a replica's connection");
            for connection in failed {
                peers.transport.give_up(connection);
                peers.closed(SteadyMs::now().0, connection, "Too many open files");
            }
        }
        result
    }
}

impl Owner for PeersDriver {
    fn connected(&mut self, now: i64, connection: ClientId, connected: Result<Ends, String>) {
        self.step(|peers| {
            if connected.is_err() {
                peers.transport.give_up(connection);
            }
            peers.connected(now, connection, connected);
        });
    }

    fn accepted(&mut self, now: i64, connection: ClientId, ends: &Ends) {
        self.step(|peers| peers.accepted(now, connection, ends));
    }

    fn opened(&mut self, connection: ClientId, wire: &Arc<Wire>) {
        self.step(|peers| peers.transport.note_opened(connection, wire));
    }

    fn take_reading(&mut self, connection: ClientId) -> bool {
        self.step(|peers| peers.lend(connection))
    }

    fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.step(|peers| peers.received(now, connection, bytes));
    }

    fn sent(&mut self, now: i64, connection: ClientId, bytes: u64) {
        self.step(|peers| {
            peers.transport.note_sent(connection, bytes);
            peers.sent(now, connection, bytes);
        });
    }

    fn closed(&mut self, now: i64, connection: ClientId, why: &str) {
        self.step(|peers| {
            peers.transport.give_up(connection);
            peers.closed(now, connection, why);
        });
    }

    fn wants_bytes(&self, connection: ClientId) -> bool {
        self.shared.lock().wants_bytes(connection)
    }
}
