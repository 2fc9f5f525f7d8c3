//! Drives [`Migrations`](super::migration::Migrations). A group's leader sends keys only once a majority has confirmed their values, and
//! knows that they are [being copied](kvcluster::copies).

use super::majority::Waiter;
use super::transport::{Purpose, Transport};
use super::{Asking, Peers, sentinel};
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::Transfer;
use kvcluster::copies::KeyId;
use kvmachine::Action;
use kvshard::keyspace::ClientId;

impl<T: Transport> Peers<T> {
    pub(super) fn take_transfer(&mut self, transfer: Box<Transfer>, asking: Asking) {
        if !self.majority.is_in_group() {
            return self.begin_transfer(*transfer, asking);
        }
        let keys: Vec<KeyId> = transfer.entries.iter().map(|entry| KeyId::of(entry.key())).collect();
        let mut fits = true;
        self.step_cluster(|cluster, _| fits = cluster.begin_copies(&keys));
        if !fits {
            self.refuse_transfer(*transfer, asking, "ERR Too many keys at once for replication-commit majority");
        } else if self.majority.serves() {
            self.majority.await_majority(Waiter::Transfer(transfer, asking));
        } else {
            self.refuse_transfer(*transfer, asking, crate::exchange::replication::NO_MAJORITY);
        }
    }

    pub(super) fn begin_transfer(&mut self, transfer: Transfer, asking: Asking) {
        self.migrations
            .begin(self.context.now, transfer, (asking.core, asking.gathering_id), || self.context.node.clients.new_id());
        self.perform_for_migrations();
    }

    pub(super) fn refuse_transfer(&mut self, transfer: Transfer, asking: Asking, why: &str) {
        self.migrations.refuse(transfer, (asking.core, asking.gathering_id), why);
        self.perform_for_migrations();
    }

    pub(super) fn perform_for_migrations(&mut self) {
        self.advance_search();
        let (actions, done) = self.migrations.take();
        self.migrations.count_in(&self.context.node.process.migrate_sockets);
        for action in actions {
            match action {
                // A key that arrived after the end of a partition could replace a newer value.
                Action::Close(connection) if self.majority.is_in_group() => self.transport.reset(connection),
                action => sentinel::act(&mut self.transport, action, Purpose::Cluster),
            }
        }
        for done in done {
            if self.majority.is_in_group() {
                self.step_cluster(|cluster, _| cluster.end_copies(&done.keys, done.have_moved));
            }
            let (core, gathering_id) = done.asker;
            self.context.to_cores.tell(core, ToCore::Published { gathering_id, reply: None });
        }
    }

    pub(super) fn migration_closed(&mut self, connection: ClientId) {
        self.migrations.closed(self.context.now, connection, || self.context.node.clients.new_id());
        self.perform_for_migrations();
    }
}
