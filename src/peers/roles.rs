//! Changes of the node's role, and the steps of its link to a primary. [`Replicator`](kvreplication::replicator::Replicator) decides.

use super::following::{ReplicaOf, address, directives};
use super::transport::{Ends, Transport};
use super::{Asking, Peers};
use crate::acl::User;
use crate::exchange::peers::PeerConnection;
use crate::exchange::peers::Resumption;
use crate::observe::clock::SteadyMs;
use kvcluster::Cluster;
use kvconfig::structures::PrimaryAddress;
use kvmachine::Address;
use kvreplication::encoded::Encoded;
use kvreplication::failover::Ask;
use kvreplication::history::Position;
use kvreplication::link::{Input, Output};
use kvreplication::replicator::ALREADY_CONNECTED;
use kvshard::keyspace::ClientId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl<T: Transport> Peers<T> {
    /// The node starts as a primary and is about to load a data set, which ends at this position of a history.
    pub(super) fn restore(&mut self, Resumption { position, recent, unsent }: Resumption) {
        self.context.node.replication.has_unclaimed_backlog.store(true, Ordering::Relaxed);
        self.machine.restore_as_primary(self.context.now, position, &mut self.outputs);
        self.machine.endpoint_mut().primary_mut().restore_backlog(&recent);
        if let Some(unsent) = Encoded::groups(&unsent) {
            self.machine.feed(unsent);
            self.stream_on();
        }
        self.settle();
    }

    /// The node has started as a replica and has loaded its data set.
    pub(super) fn started(&mut self, stored: Option<Position>) {
        self.following.note_started();
        if let Some(primary) = self.context.config.replicaof.clone() {
            self.machine.start_as_replica(self.context.now, address(primary), stored, &mut self.outputs);
        }
        self.settle();
    }

    /// Changes the role on the group's behalf. False: there is nothing to change, or that is refused for now.
    pub(super) fn change_role(&mut self, primary: Option<Address>) -> bool {
        let is_due = self.machine.is_changing() || self.machine.endpoint().link().primary() != primary.as_ref();
        let is_ordered = is_due && self.machine.replica_of(self.context.now, primary, &mut self.outputs).is_ok();
        if is_ordered {
            self.following.add_order(None);
        }
        self.perform();
        is_ordered
    }

    pub(super) fn replica_of(&mut self, primary: Option<PrimaryAddress>, asker: Option<Asking>) {
        if self.designate(primary.clone().map(address)) {
            asker.into_iter().for_each(|asker| self.majority.await_role(&self.context, asker, primary.is_none()));
            return self.settle();
        }
        if let (Err(error), Some(asker)) = (self.order_replica_of(primary, asker), asker) {
            self.context.reply(asker, error);
        }
    }

    /// Answers a REPLICAOF before it takes effect. INFO and CONFIG REWRITE, which Sentinel sends in the same transaction, have the
    /// new primary at once.
    pub(super) fn replica_of_in_exec(&mut self, primary: Option<PrimaryAddress>, asker: Asking) {
        if self.designate(primary.clone().map(address)) {
            self.settle();
            return self.context.reply(asker, b"+OK\r\n".to_vec());
        }
        let is_same = !self.following.has_orders()
            && primary.clone().is_some_and(|primary| self.machine.endpoint().link().primary() == Some(&address(primary)));
        let reply = self.order_replica_of(primary.clone(), None).map(|()| {
            self.context.node.set_replicaof(primary);
            if is_same { ALREADY_CONNECTED } else { "+OK\r\n" }.into()
        });
        self.context.reply(asker, reply.unwrap_or_else(|error| error));
    }

    /// Passes a REPLICAOF to the state machine. An error is the reply for the client.
    fn order_replica_of(&mut self, primary: Option<PrimaryAddress>, asker: Option<Asking>) -> Result<(), Vec<u8>> {
        let ordered = self.machine.replica_of(self.context.now, primary.clone().map(address), &mut self.outputs);
        if ordered.is_ok() {
            self.following.add_order(Some(ReplicaOf { primary, asker }));
        }
        self.settle();
        ordered.map_err(|text| format!("-ERR {text}\r\n").into_bytes())
    }

    /// The oldest REPLICAOF has taken effect.
    pub(super) fn replica_of_done(&mut self, reply: &str) {
        if let Some(order) = self.following.end_order(self.machine.endpoint().link()) {
            // First, so that a client that has the answer finds the new role in INFO.
            self.publish();
            order.asker.into_iter().for_each(|asker| self.context.reply(asker, reply.into()));
        }
    }

    /// FAILOVER.
    pub(super) fn fail_over(&mut self, ask: Ask, asker: Asking) {
        self.stream_on();
        let answer = self.machine.fail_over(self.context.now, ask, &mut self.outputs);
        self.settle();
        self.context.reply(asker, answer.map_or_else(|text| format!("-ERR {text}\r\n").into_bytes(), |()| b"+OK\r\n".to_vec()));
    }

    /// Called when the write pause with this number is in effect.
    pub(super) fn writes_paused(&mut self, number: u64) {
        self.stream_on();
        // A different number belongs to an earlier FAILOVER, which has been aborted.
        if self.following.is_latest_pause(number) {
            self.machine.endpoint_mut().writes_are_paused();
            self.step_cluster(Cluster::writes_are_paused);
        }
    }

    /// All shards have taken the mode that was ordered.
    pub(super) fn switched(&mut self) {
        self.stream_on();
        self.machine.switched(self.context.now, self.context.node.replication.mode(), &mut self.outputs);
        self.step_confirmation();
        // The commands in `awaiting_role` also wait for the cluster's new slot map, so `settle` must not answer them yet.
        let awaiting_role = std::mem::take(&mut self.awaiting_role);
        self.settle();
        self.cluster.iter_mut().for_each(|member| member.switched(&self.context));
        self.awaiting_role = awaiting_role;
        self.answer_if_settled();
    }

    pub(super) fn perform_for_link(&mut self, output: Output) {
        super::events::of_link(&output, self.machine.endpoint().link().primary());
        let downloaded = match output {
            Output::LoadBegins { bytes, to, is_same_history } => {
                self.download.begin(&self.context, self.disk.as_mut(), bytes, to, is_same_history)
            }
            Output::LoadBytes(bytes) => self.download.append(self.disk.as_mut(), bytes),
            Output::LoadEnds => {
                let keeps_data = self.following.keeps_data(&self.context.node) && !self.majority.is_in_group();
                self.download.end(&self.context, self.disk.as_mut(), keeps_data)
            }
            Output::LoadAborted => return self.download.abort(self.disk.as_mut()),
            output => return self.following.perform(&self.context, &mut self.transport, &mut self.connections, output),
        };
        if let Err(why) = downloaded {
            self.download.abort(self.disk.as_mut());
            self.machine.load_failed(self.context.now, why, &mut self.outputs);
        }
    }

    pub(super) fn step_link(&mut self, input: Input<'_>) {
        self.machine.step_link(self.context.now, input, &mut self.outputs);
        self.settle();
    }

    pub(super) fn primary_connected(&mut self, connection: ClientId, connected: Result<Ends, String>) {
        match connected {
            Ok(Ends { peer, local }) => {
                let about = PeerConnection {
                    id: connection.0,
                    peer,
                    local,
                    name: Vec::new(),
                    user: User::unlimited().clone(),
                    is_primary: true,
                    created_ms: SteadyMs(self.context.now),
                };
                self.connections.insert(connection, Arc::new(about));
                self.machine.endpoint_mut().link_mut().config =
                    directives(&self.context.node, &self.following, self.cluster.as_ref());
                self.step_link(Input::Connected);
            }
            Err(why) => {
                self.following.note_closed();
                self.step_link(Input::ConnectFailed(why));
            }
        }
    }

    pub(super) fn primary_closed(&mut self, why: &str) {
        self.following.note_closed();
        self.step_link(Input::Closed(why.to_owned()));
    }

    pub(super) fn loaded(&mut self, result: Result<Option<u32>, String>) {
        if result.is_ok() {
            self.context.node.replication.has_gap.store(false, Ordering::Release);
            let _of_the_old_data = self.context.node.replication.take_skipped_writes();
            self.cluster.iter_mut().for_each(|member| member.has_new_data());
        }
        self.machine.loaded(self.context.now, result, &mut self.outputs);
        self.settle();
    }
}
