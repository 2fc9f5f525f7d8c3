//! The node as its Sentinels see it (`sentinel-fencing`): the connections of [`Holder`](kvsentinel::lease::Holder), and the lease for the cores.

use super::transport::Purpose;
use super::transport::Transport;
use super::{Peers, sentinel};
use crate::observe::{events, log};
use kvsentinel::lease::Lease;

impl<T: Transport> Peers<T> {
    /// Asks the Sentinels for a lease, if fencing is on and the node is a primary.
    pub(super) fn look_at_lease(&mut self) {
        let node = self.node.clone();
        let asks = self.config.sentinel_fencing && !self.machine.endpoint().is_replica();
        let new_id = || node.new_client_id();
        self.holder.tick(node.steady_ms(), asks, &self.config.sentinel_fencing_auth, new_id);
        self.perform_for_lease();
    }

    pub(super) fn perform_for_lease(&mut self) {
        self.holder
            .take_actions()
            .into_iter()
            .for_each(|action| sentinel::act(&mut self.transport, action, Purpose::Replication));
        if !self.config.sentinel_fencing {
            return self.node.replication.set_lease(Lease::unknown(&self.config));
        }
        let now = self.node.steady_ms();
        let lease = self.holder.lease(now);
        self.node.replication.set_lease(lease);
        let is_fenced = lease.until_ms < now;
        let sentinels = lease.sentinels;
        if std::mem::replace(&mut self.is_fenced, is_fenced) != is_fenced && !self.machine.endpoint().is_replica() {
            let text = match is_fenced {
                true => format!("Writes are refused: only {sentinels} Sentinels confirm that this node is the master."),
                false => format!("Writes are accepted: {sentinels} Sentinels confirm that this node is the master."),
            };
            log::warning(&text);
            events::note(if is_fenced { events::Kind::Trouble } else { events::Kind::Success }, text);
        }
    }
}
