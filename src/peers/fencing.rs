//! The node as its Sentinels see it (`sentinel-fencing`): the connections of [`Holder`], and the lease for the cores.

use super::context::Context;
use super::sentinel;
use super::transport::{Purpose, Transport};
use crate::core::shared::Node;
use crate::observe::{events, log};
use kvreplication::replicator::Replicator;
use kvsentinel::lease::{Holder, Lease};
use kvshard::keyspace::ClientId;

pub(super) struct Fencing {
    /// Obtains this node's lease from its Sentinels (`sentinel-fencing`).
    holder: Holder,
    /// Whether writes were refused for lack of a lease at the last check. Used to log only the changes.
    is_fenced: bool,
}

impl Fencing {
    pub(super) fn new(node: &Node) -> Fencing {
        Fencing { holder: Holder::new(node.process.run_id().to_owned()), is_fenced: true }
    }

    pub(super) fn connected(
        &mut self,
        context: &Context,
        transport: &mut impl Transport,
        machine: &Replicator,
        connection: ClientId,
    ) {
        self.holder.connected(context.node.steady_ms(), connection);
        self.perform(context, transport, machine);
    }

    pub(super) fn received(
        &mut self,
        context: &Context,
        transport: &mut impl Transport,
        machine: &Replicator,
        connection: ClientId,
        bytes: &[u8],
    ) {
        self.holder.received(context.node.steady_ms(), connection, bytes);
        self.perform(context, transport, machine);
    }

    pub(super) fn closed(&mut self, connection: ClientId) {
        self.holder.closed(connection);
    }

    /// Takes a Sentinel's hello.
    pub(super) fn hear(&mut self, context: &Context, message: &[u8], own_address: &str) {
        self.holder.hear(context.node.steady_ms(), message, own_address);
    }

    /// Asks the Sentinels for a lease, if fencing is on and the node is a primary.
    pub(super) fn tick(&mut self, context: &Context, transport: &mut impl Transport, machine: &Replicator) {
        let node = context.node.clone();
        let asks = context.config.sentinel_fencing && !machine.endpoint().is_replica();
        let new_id = || node.clients.new_id();
        self.holder.tick(node.steady_ms(), asks, &context.config.sentinel_fencing_auth, new_id);
        self.perform(context, transport, machine);
    }

    fn perform(&mut self, context: &Context, transport: &mut impl Transport, machine: &Replicator) {
        self.holder.take_actions().into_iter().for_each(|action| sentinel::act(transport, action, Purpose::Replication));
        if !context.config.sentinel_fencing {
            return context.node.replication.set_lease(Lease::unknown(&context.config));
        }
        let now = context.node.steady_ms();
        let lease = self.holder.lease(now);
        context.node.replication.set_lease(lease);
        let is_fenced = lease.until_ms < now;
        let sentinels = lease.sentinels;
        if std::mem::replace(&mut self.is_fenced, is_fenced) != is_fenced && !machine.endpoint().is_replica() {
            let text = match is_fenced {
                true => format!("Writes are refused: only {sentinels} Sentinels confirm that this node is the master."),
                false => format!("Writes are accepted: {sentinels} Sentinels confirm that this node is the master."),
            };
            log::warning(&text);
            events::note(if is_fenced { events::Kind::Trouble } else { events::Kind::Success }, text);
        }
    }
}
