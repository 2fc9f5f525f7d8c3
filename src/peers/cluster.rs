//! The steps of the cluster's [`Member`], and what they mean for replication.
//!
//! [`Cluster`] decides; this carries out its outputs. The executor's tick drives it, as it drives replication.

use super::Peers;
use super::member::Member;
use super::sentinel::act;
use super::transport::{Purpose, Transport};
use crate::exchange::peers::ClusterQuestion;
use crate::observe::log;
use kvcluster::requests::Question;
use kvcluster::slots::SlotSet;
use kvcluster::{Cluster, Output, Progress};
use kvconfig::structures::PrimaryAddress;
use kvshard::Reply;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use std::sync::atomic::Ordering;

/// The silence reported for a primary that was never heard from, milliseconds.
const NEVER_MS: i64 = i64::MAX / 4;
impl<T: Transport> Peers<T> {
    /// Runs `act` on the state machine and carries out its outputs.
    pub(super) fn step_cluster(&mut self, act: impl FnOnce(&mut Cluster, i64)) {
        let progress = self.progress();
        let Some(member) = &mut self.cluster else { return };
        let (epoch, _) = member.machine().claim();
        let outputs = member.step(progress, |machine| act(machine, self.context.now));
        let changes_slots = outputs.iter().any(|output| matches!(output, Output::Map(_) | Output::DropKeys(_)));
        if changes_slots {
            self.leave_former_shard();
            self.note_slots();
        }
        let mut outputs = outputs.into_iter().peekable();
        if let Some(save) = outputs.next_if(|output| matches!(output, Output::Save { .. })) {
            self.perform_for_cluster(save);
        }
        if changes_slots {
            // A replica that heard only that slots are no longer disposable would keep their keys, without owning the slots.
            self.announce_claim(epoch);
            self.announce_moves(false);
        }
        for output in outputs {
            self.perform_for_cluster(output);
        }
        self.advance_search();
    }

    pub(super) fn advance_search(&mut self) {
        if let Some(member) = &self.cluster {
            self.search.advance(&self.context, member.machine(), &mut self.transport, self.migrations.is_sending());
        }
        if let Some((request, distrust)) = self.search.take_checked_request() {
            self.step_cluster(|machine, now| machine.answer_slot_request(now, request, distrust));
        }
    }

    /// Tells the replicas, in the stream, if the disposable or the open slots have changed, or `again` for a replica that has just
    /// come. Other servers would not understand it: while one of them follows, the replicas know of no such slot.
    pub(super) fn announce_moves(&mut self, again: bool) {
        if self.majority.is_in_group() {
            return;
        }
        let Some(member) = self.cluster.as_mut().filter(|_| !self.machine.endpoint().is_replica()) else { return };
        let is_understood = self.machine.endpoint().primary().has_only_own_kind();
        let open = member.open_slot_news(is_understood, again);
        if let Some(slots) = member.disposable_news(is_understood, again) {
            self.announce(&["DISPOSABLE"], &slots);
        }
        for args in open {
            self.append_to_stream(["CLUSTER", "SETSLOT"].into_iter().chain(args.split(' ')));
        }
    }

    /// Tells the replicas the node's [claim](Cluster::claim), if its epoch is above `before` and all replicas understand that.
    fn announce_claim(&mut self, before: u64) {
        let Some(member) = self.cluster.as_ref().filter(|_| !self.machine.endpoint().is_replica()) else { return };
        let (epoch, slots) = member.machine().claim();
        if epoch > before && !self.majority.is_in_group() && self.machine.endpoint().primary().has_only_own_kind() {
            let id = member.id();
            let slots = slots.clone();
            self.announce(&["CLAIM", &id, &epoch.to_string()], &slots);
        }
    }

    /// Appends CLUSTER SYNCSLOTS to the stream, with these `words` and the ranges of `slots`.
    fn announce(&mut self, words: &[&str], slots: &SlotSet) {
        let ranges: Vec<String> = slots.ranges().into_iter().flat_map(<[u16; 2]>::from).map(|slot| slot.to_string()).collect();
        self.append_to_stream(["CLUSTER", "SYNCSLOTS"].iter().chain(words).copied().chain(ranges.iter().map(String::as_str)));
    }

    fn append_to_stream<'a>(&mut self, words: impl Iterator<Item = &'a str>) {
        self.machine.order_replicas(self.context.now, &words.map(str::as_bytes).collect::<Vec<_>>(), &mut self.outputs);
        self.perform();
        self.context.node.replication.publish_offset(&self.machine);
    }

    fn progress(&self) -> Progress {
        let link = self.machine.endpoint().link();
        let silence_s = match link.down_since_s(self.context.now) {
            _ if !self.machine.endpoint().is_replica() => 0,
            None => link.last_io_s(self.context.now),
            Some(..0) => NEVER_MS / 1000,
            Some(down_s) => down_s,
        };
        // A replica reports offset 0 until it has its primary's data set.
        let has_no_position =
            self.machine.endpoint().is_replica() && (link.transfer(self.context.now).is_some() || link.position().is_none());
        Progress {
            offset: if has_no_position { 0 } else { self.machine.offset_of_shards().0 },
            silence_ms: silence_s * 1000,
            mandate: self.majority.mandate(),
            holds_slots: self.search.delays_moves(),
            leaderless_ms: self.majority.leaderless_ms(),
            has_skipped_writes: link.skipped_writes() > 0,
            is_linked: link.is_up() && !self.machine.is_changing(),
            is_empty: link.position().is_none() && self.context.node.replication.started_empty.load(Ordering::Acquire),
        }
    }

    pub(super) fn look_at_cluster(&mut self) {
        let Some(member) = &mut self.cluster else { return };
        member.ask_for_slots(&self.context, self.following.is_starting());
        let advert = self.search.tick(&self.context, member.machine());
        self.step_cluster(|machine, now| {
            machine.advertise(advert);
            machine.tick(now);
        });
        self.cluster.iter_mut().for_each(|member| member.end_tick(&self.context));
    }

    /// Handles a core's report of which slots contain keys.
    pub(super) fn slots_with_keys(&mut self, slots: Vec<SlotId>) {
        if let Some(all) = self.cluster.as_mut().and_then(|member| member.note_slots_with_keys(slots)) {
            self.step_cluster(|machine, now| machine.open(now, &all));
        }
    }

    /// Runs a subcommand of CLUSTER, and returns its reply.
    pub(super) fn ask_cluster(&mut self, question: &ClusterQuestion) -> Vec<u8> {
        self.stream_on();
        let ClusterQuestion { request, args, resp3, known } = question;
        let question = Question { args: args.args(), known };
        let mut bytes = Vec::new();
        self.step_cluster(|machine, now| {
            let mut reply = Reply::new(&mut bytes, *resp3);
            if let Err(error) = machine.ask(now, *request, &question, &mut reply) {
                reply.out.clear();
                reply.error(&error);
            }
        });
        let failure = self.cluster.as_ref().and_then(Member::save_failure);
        if let Some(why) = failure.filter(|_| question.args.is(1, "saveconfig")) {
            bytes = format!("-ERR error saving the cluster node config: {why}\r\n").into_bytes();
        }
        bytes
    }

    pub(super) fn all_keys_dropped(&mut self) {
        self.cluster.iter_mut().for_each(|member| member.all_keys_dropped(&self.context));
        self.answer_if_settled();
    }

    /// For SHUTDOWN FAILOVER, once the cores have ended: tells a replica to take over. False: there is nothing to wait for.
    pub(super) fn name_successor(&mut self, now: i64) -> bool {
        if !self.context.node.shutdown.wanted().is_some_and(|options| options.failover) || !self.leads_shard() {
            return false;
        }
        self.context.now = now;
        self.stream_on();
        let successor = self.machine.endpoint().primary().successor(self.machine.written()).map(str::to_owned);
        match &successor {
            Ok(id) => {
                log::notice(&format!("Asking replica {id} to take over before exiting."));
                let order: [&[u8]; 5] = [b"CLUSTER", b"FAILOVER", b"FORCE", b"REPLICAID", id.as_bytes()];
                self.machine.order_replicas(now, &order, &mut self.outputs);
                self.perform();
            }
            Err(why) => log::warning(&format!("Exiting without a failover: {why}.")),
        }
        successor.is_ok()
    }

    /// Whether the node is a primary in a cluster.
    pub(super) fn leads_shard(&self) -> bool {
        self.cluster.as_ref().is_some_and(|member| !member.machine().is_replica())
    }

    fn perform_for_cluster(&mut self, output: Output) {
        match output {
            Output::Connection(action) => act(&mut self.transport, action, Purpose::Cluster),
            // The node only waits for its successor's election, and has no shards any more.
            Output::Follow(_) if self.context.node.shutdown.is_requested() => {}
            Output::Follow(to) => self.replica_of(to.map(|to| PrimaryAddress { host: to.host, port: to.port }), None),
            Output::CheckRequester(request) => {
                if let Some(member) = &self.cluster {
                    self.search.check_requester(&self.context, member.machine(), *request);
                }
            }
            Output::PauseWrites(pauses) => {
                // A PING would move the end of the stream away from the replica that has to catch up with it.
                self.machine.endpoint_mut().primary_mut().holds_pings = pauses;
                match pauses {
                    true => self.following.pause_writes(&self.context),
                    false => self.context.node.replication.pauses_writes.store(false, Ordering::Release),
                }
            }
            output => {
                if let Some(member) = &mut self.cluster {
                    member.perform(&self.context, output);
                }
            }
        }
    }

    pub(super) fn is_of_bus(&self, connection: ClientId) -> bool {
        self.cluster.as_ref().is_some_and(|member| member.machine().has_link(connection))
    }
}
