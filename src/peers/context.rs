//! The state that all parts of [`Peers`](super::Peers) read, and their queues to the cores.

use super::Asking;
use crate::core::shared::Node;
use crate::exchange::coordinator::{ToCore, ToCores};
use kvconfig::Config;
use kvconfig::structures::PrimaryAddress;
use kvmachine::Address;
use std::sync::Arc;

pub(super) struct Context {
    pub node: Arc<Node>,
    pub to_cores: ToCores,
    pub config: Arc<Config>,
    /// The time of the event that is being handled, milliseconds on the steady clock.
    pub now: i64,
}

impl Context {
    pub(super) fn reply(&self, Asking { core, gathering_id }: Asking, reply: Vec<u8>) {
        self.to_cores.tell(core, ToCore::Published { gathering_id, reply: Some(reply) });
    }

    /// Sets the directive `replicaof`, for CONFIG GET and CONFIG REWRITE.
    pub(super) fn remember(&self, primary: Option<Address>) {
        self.node.set_replicaof(primary.map(|Address { host, port }| PrimaryAddress { host, port }));
        self.to_cores.tell_all(|| ToCore::Configure);
    }

    pub(super) fn configured_primary(&self) -> Option<Address> {
        self.node.current_config().replicaof.clone().map(super::following::address)
    }
}
