//! The replies and transfers that wait for a majority, and the REPLICAOF commands that wait for the group to give the node its
//! role.

use super::Majority;
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::{Barrier, Transfer};
use crate::exchange::replication::NO_MAJORITY;
use crate::exchange::uncommitted::WrittenKeys;
use crate::peers::context::Context;
use crate::peers::transport::Transport;
use crate::peers::{Asking, Peers};
use kvreplication::majority::group::CHALLENGE_MS;
use kvreplication::majority::tenure::Tenure;
use std::sync::Arc;

const UNDECIDED: &[u8] = b"-TRYAGAIN The shard has lost its majority before the change was committed\r\n";

pub(in crate::peers) enum Waiter {
    Core(Barrier),
    /// The reply to a command that has changed the shard's slots.
    Reply(Asking, Vec<u8>),
    /// The keys of a MIGRATE.
    Transfer(Box<Transfer>, Asking),
    /// Keys with uncommitted writes. Reads of them need a barrier until this waiter is dropped.
    Keys(Vec<WrittenKeys>),
}

/// A REPLICAOF that is not answered yet.
pub(super) struct RoleOrder {
    asking: Asking,
    /// The command is REPLICAOF NO ONE.
    leads: bool,
    until_ms: i64,
}

impl Majority {
    pub(in crate::peers) fn await_majority(&mut self, waiter: Waiter) {
        self.consensus.await_majority(waiter);
    }

    /// Answers REPLICAOF once the node has its role.
    pub(in crate::peers) fn await_role(&mut self, context: &Context, asking: Asking, leads: bool) {
        self.orders.push(RoleOrder { asking, leads, until_ms: context.node.steady_ms() + CHALLENGE_MS });
    }
}

impl<T: Transport> Peers<T> {
    /// Call this when all fed commands are in the stream. `has_grown`: some of them have not been sent yet.
    pub(in crate::peers) fn place_barriers(&mut self, has_grown: bool) {
        if self.majority.consensus.group().is_some() {
            let offset = self.machine.endpoint().offset();
            let begin_round = || self.machine.begin_round(self.context.now, &mut self.outputs);
            self.majority.consensus.place_barriers(self.context.node.steady_ms(), offset, has_grown, begin_round);
            self.perform();
        }
    }

    /// Call this before the cores learn of a change of the shard's slots. Later replies wait until it is committed.
    pub(in crate::peers) fn note_slots(&mut self) {
        let Some(cluster) = self.cluster.as_ref().filter(|_| self.majority.is_in_group()) else { return };
        let slots: Arc<str> = cluster.slot_record().into();
        if self.majority.consensus.are_new_slots(&slots) {
            self.stream_on();
            self.majority.consensus.change_slots(slots, self.machine.endpoint().offset());
            self.majority.publish_service(&self.context);
        }
    }

    pub(super) fn release_waiters(&mut self, tenure: Tenure, waiters: Vec<Waiter>) {
        let mut last_tickets: Vec<Barrier> = Vec::new();
        for waiter in waiters {
            match waiter {
                // A core's last ticket stands for its earlier ones.
                Waiter::Core(barrier) => {
                    last_tickets.retain(|earlier| earlier.core != barrier.core);
                    last_tickets.push(barrier);
                }
                Waiter::Reply(asking, reply) => self.context.reply(asking, reply),
                Waiter::Transfer(transfer, asking) => self.begin_transfer(*transfer, asking),
                Waiter::Keys(keys) => drop(keys),
            }
        }
        for Barrier { core, ticket } in last_tickets {
            self.context.to_cores.tell(core, ToCore::Committed { ticket, tenure });
        }
    }

    /// Gives up all replies of a tenure.
    pub(super) fn abandon(&mut self, tenure: Tenure, waiters: Vec<Waiter>) {
        self.context.to_cores.tell_all(|| ToCore::TenureEnds(tenure));
        for waiter in waiters {
            match waiter {
                Waiter::Reply(asking, _) => self.context.reply(asking, UNDECIDED.into()),
                Waiter::Transfer(transfer, asking) => self.refuse_transfer(*transfer, asking, NO_MAJORITY),
                Waiter::Core(_) | Waiter::Keys(_) => self.release_waiters(Tenure(tenure.0 + 1), vec![waiter]),
            }
        }
        self.migrations.give_up_all();
        self.perform_for_migrations();
    }

    pub(super) fn answer_orders(&mut self) {
        for order in std::mem::take(&mut self.majority.orders) {
            let has_role = if order.leads { self.majority.serves() } else { self.machine.endpoint().is_replica() };
            let is_done = has_role || !self.majority.is_in_group();
            if is_done || self.context.node.steady_ms() >= order.until_ms {
                self.publish();
                self.context
                    .reply(order.asking, if is_done { "+OK\r\n".to_owned() } else { format!("-{NO_MAJORITY}\r\n") }.into_bytes());
            } else {
                self.majority.orders.push(order);
            }
        }
    }
}
