//! The node as a member of a cluster: its bus connections, nodes.conf, and instructions to the cores.
//!
//! [`Cluster`] decides; this carries out its outputs. The executor's tick drives it, as it drives replication.

use super::Peers;
use super::sentinel::act;
use super::transport::{Ends, Purpose, Transport, ip_of};
use crate::exchange::coordinator::ToCore;
use crate::exchange::peers::ClusterQuestion;
use crate::exchange::phase::Phase;
use crate::exchange::replication::Service;
use crate::observe::{events, log};
use crate::system::process;
use kvcluster::node::CorePorts;
use kvcluster::requests::Question;
use kvcluster::slot_map::SlotMap;
use kvcluster::slots::SlotSet;
use kvcluster::{Cluster, EventKind, Exported, Output, Progress, config_file};
use kvconfig::Config;
use kvconfig::rewrite::replace_file;
use kvconfig::structures::{PrimaryAddress, os_reason};
use kvconfig::values::ClusterSaving;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Reply, ShardId};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The silence reported for a primary that was never heard from, milliseconds.
const NEVER_MS: i64 = i64::MAX / 4;
/// Most earlier versions of nodes.conf that wait for the next tick to be closed. A moving slot makes three.
const REPLACED_MAX: usize = 8;

/// The cluster state machine, and the driver's state that goes with it.
pub(crate) struct Member {
    machine: Cluster,
    file: StateFile,
    /// Progress of telling the state machine that the node's data set is loaded.
    opening: Opening,
    /// The newest map, held back from the cores because it makes this node a primary while the shards still act as a replica.
    early_map: Option<Arc<SlotMap>>,
    /// All keys are to be removed as soon as the node is a primary.
    drops_all: bool,
    /// The cores are removing all keys.
    is_dropping_all: bool,
    /// Slots whose keys are to be removed as soon as the node is a primary.
    early_drops: Vec<SlotId>,
    /// The [disposable](Cluster::disposable) slots that the replicas were last told.
    announced: SlotSet,
}

enum Opening {
    /// The data set is being loaded.
    Loads,
    /// The number of cores that have yet to report which slots contain keys, and the slots reported so far.
    Asks(usize, Vec<SlotId>),
    Done,
}

/// nodes.conf. It is locked as long as the node runs, so that no other node uses it.
struct StateFile {
    path: PathBuf,
    lock: File,
    /// Earlier versions, which are unlinked but still open.
    replaced: Vec<File>,
    /// Why the last save has failed; `None`: it has not.
    failure: Option<String>,
}

impl StateFile {
    /// Opens and locks the file, creating it if needed. The error texts are Redis's.
    fn lock(path: &Path) -> Result<StateFile, String> {
        let shown = path.display();
        let file = File::options().write(true).create(true).truncate(false).open(path);
        let lock = file.map_err(|error| format!("Can't open {shown} in order to acquire a lock: {}", os_reason(&error)))?;
        match process::lock_file(&lock) {
            Ok(true) => Ok(StateFile { path: path.to_owned(), lock, replaced: Vec::new(), failure: None }),
            Ok(false) => Err(format!(
                "Sorry, the cluster configuration file {shown} is already used by a different Redis Cluster node. Please make sure that \
                 different nodes use different cluster configuration files."
            )),
            Err(error) => Err(format!("Impossible to lock {shown}: {}", os_reason(&error))),
        }
    }

    /// Replaces the file atomically. `syncs`: return only when the file is on disk.
    fn replace(&mut self, text: &str, syncs: bool) -> io::Result<()> {
        // The new file is locked before it is renamed, so that no other node can lock it first.
        let new = replace_file(&self.path, text.as_bytes(), syncs, |file| process::lock_file(file).map(drop))?;
        self.replaced.push(std::mem::replace(&mut self.lock, new));
        Ok(())
    }
}

impl Member {
    /// Creates the member from its nodes.conf. `seed` decides its random choices. An error is a sentence that says what is wrong.
    pub(crate) fn configured(
        now: i64,
        seed: u64,
        config: &Config,
        cores: usize,
        core_ports: Option<CorePorts>,
    ) -> Result<Member, String> {
        let file = StateFile::lock(config.cluster_config_file.path())?;
        let shown = file.path.display();
        let text = std::fs::read_to_string(&file.path)
            .map_err(|error| format!("Loading the cluster node config from {shown}: {error}"))?;
        let stored = config_file::read(now, &text).map_err(|why| {
            format!(
                "Unrecoverable error: corrupted cluster config file. {shown}, {why}. Put back a copy of it, or remove it: the node then begins \
                 as a new one, which the others have to meet."
            )
        })?;
        let mut machine = Cluster::new(now, seed, Arc::new(config.clone()), stored);
        machine.set_cores(cores, core_ports);
        Ok(Member {
            machine,
            file,
            opening: Opening::Loads,
            early_map: None,
            drops_all: false,
            is_dropping_all: false,
            early_drops: Vec::new(),
            announced: SlotSet::default(),
        })
    }

    /// The node has loaded a primary's data set.
    pub(crate) fn has_new_data(&mut self) {
        self.machine.forget_disposable();
    }

    /// The primary that the node replicates at startup, if any.
    pub(crate) fn primary(&self) -> Option<PrimaryAddress> {
        self.machine.primary_address().map(|address| PrimaryAddress { host: address.host, port: address.port })
    }

    /// Whether the cores are still dropping the keys that the node had as a replica.
    pub(crate) fn is_changing(&self) -> bool {
        self.is_dropping_all
    }

    pub(crate) fn id(&self) -> String {
        self.machine.own_id().to_string()
    }

    /// `None`: the node is a primary.
    pub(crate) fn primary_id(&self) -> Option<String> {
        self.machine.primary_id().map(|id| id.to_string())
    }

    pub(crate) fn shard(&self) -> String {
        self.machine.shard_id().to_string()
    }

    pub(crate) fn challenges(&self) -> bool {
        self.machine.challenges()
    }

    pub(crate) fn slot_record(&self) -> String {
        self.machine.slot_record()
    }

    pub(crate) fn live_replicas(&self) -> usize {
        self.machine.live_replicas()
    }

    pub(crate) fn map(&mut self) -> Arc<SlotMap> {
        self.machine.new_map()
    }
}

impl<T: Transport> Peers<T> {
    /// Runs `act` on the state machine and carries out its outputs.
    pub(super) fn step_cluster(&mut self, act: impl FnOnce(&mut Cluster, i64)) {
        let progress = self.progress();
        let Some(member) = &mut self.cluster else { return };
        member.machine.progressed(progress);
        act(&mut member.machine, self.now);
        let outputs = member.machine.take_outputs();
        if outputs.iter().any(|output| matches!(output, Output::Map(_) | Output::DropKeys(_))) {
            self.leave_former_shard();
            self.note_slots();
            self.announce_disposable(false);
        }
        outputs.into_iter().for_each(|output| self.perform_for_cluster(output));
        self.step_group();
    }

    /// Tells the replicas, in the stream, if the disposable slots have changed, or `again` for a replica that has just come. Other
    /// servers would not understand it: while one of them follows, the replicas take no slot for disposable.
    pub(super) fn announce_disposable(&mut self, again: bool) {
        if self.is_in_group() {
            return;
        }
        let Some(member) = self.cluster.as_mut().filter(|_| !self.machine.endpoint().is_replica()) else { return };
        let slots = match self.machine.endpoint().primary().has_only_own_kind() {
            true => member.machine.disposable(),
            false => SlotSet::default(),
        };
        if slots == member.announced && (!again || slots.is_empty()) {
            return;
        }
        member.announced = slots.clone();
        self.announce(&["DISPOSABLE"], &slots);
    }

    /// Tells the replicas the node's [claim](Cluster::claim), if its epoch is above `before` and all replicas understand that.
    fn announce_claim(&mut self, before: u64) {
        let Some(member) = self.cluster.as_ref().filter(|_| !self.machine.endpoint().is_replica()) else { return };
        let (epoch, slots) = member.machine.claim();
        if epoch > before && self.machine.endpoint().primary().has_only_own_kind() {
            let id = member.id();
            let slots = slots.clone();
            self.announce(&["CLAIM", &id, &epoch.to_string()], &slots);
        }
    }

    /// Appends CLUSTER SYNCSLOTS to the stream, with these `words` and the ranges of `slots`.
    fn announce(&mut self, words: &[&str], slots: &SlotSet) {
        let ranges: Vec<String> = slots.ranges().into_iter().flat_map(<[u16; 2]>::from).map(|slot| slot.to_string()).collect();
        let words = ["CLUSTER", "SYNCSLOTS"].iter().chain(words).copied().chain(ranges.iter().map(String::as_str));
        self.machine.order_replicas(self.now, &words.map(str::as_bytes).collect::<Vec<_>>(), &mut self.outputs);
        self.perform();
        self.node.replication.publish_offset(&self.machine);
    }

    pub(super) fn import_closed(&mut self, client: ClientId) {
        self.step_cluster(|machine, _| machine.source_has_left(client));
    }

    fn progress(&self) -> Progress {
        let link = self.machine.endpoint().link();
        let silence_s = match link.down_since_s(self.now) {
            _ if !self.machine.endpoint().is_replica() => 0,
            None => link.last_io_s(self.now),
            Some(..0) => NEVER_MS / 1000,
            Some(down_s) => down_s,
        };
        // A replica reports offset 0 until it has its primary's data set.
        let has_no_position =
            self.machine.endpoint().is_replica() && (link.transfer(self.now).is_some() || link.position().is_none());
        Progress {
            offset: if has_no_position { 0 } else { self.machine.place_of_shards().0 },
            silence_ms: silence_s * 1000,
            mandate: self.mandate(),
            leaderless_ms: self.leaderless_ms(),
            has_skipped_writes: link.skipped_writes() > 0,
            is_linked: link.is_up() && !self.machine.is_changing(),
            is_empty: link.position().is_none() && self.node.replication.started_empty.load(Ordering::Acquire),
        }
    }

    pub(super) fn look_at_cluster(&mut self) {
        let Some(member) = &mut self.cluster else { return };
        // A replica does not wait for the serving phase: it loads its primary's data set next, which may take long.
        let is_loaded = match member.machine.is_replica() {
            true => !self.following.is_starting,
            false => self.node.persistence.phase() == Phase::Serving,
        };
        if matches!(member.opening, Opening::Loads) && is_loaded {
            let cores = self.to_cores.cores();
            member.opening = Opening::Asks(cores, Vec::new());
            let _layout = self.node.layout.lock();
            ShardId::all(cores).for_each(|core| self.to_cores.tell(core, ToCore::TellSlots));
        }
        self.step_cluster(Cluster::tick);
        self.close_replaced_files();
        if let (Some(slots), Some(member)) = (&self.node.slots, &self.cluster) {
            slots.connections.store(member.machine.connections() as u64, Ordering::Relaxed);
        }
    }

    /// Handles a core's report of which slots contain keys.
    pub(super) fn slots_with_keys(&mut self, slots: Vec<SlotId>) {
        let Some(Member { opening: Opening::Asks(due, all), .. }) = &mut self.cluster else { return };
        all.extend(slots);
        *due -= 1;
        if *due == 0 {
            let all = std::mem::take(all);
            self.cluster.iter_mut().for_each(|member| member.opening = Opening::Done);
            self.step_cluster(|machine, now| machine.open(now, &all));
        }
    }

    /// Runs a subcommand of CLUSTER, and returns its reply.
    pub(super) fn ask_cluster(&mut self, question: &ClusterQuestion) -> Vec<u8> {
        self.stream_on();
        let ClusterQuestion { request, args, resp3, known } = question;
        let question = Question { args: args.args(), known };
        let mut bytes = Vec::new();
        let epoch = self.cluster.as_ref().map_or(0, |member| member.machine.claim().0);
        self.step_cluster(|machine, now| {
            let mut reply = Reply::new(&mut bytes, *resp3);
            if let Err(error) = machine.ask(now, *request, &question, &mut reply) {
                reply.out.clear();
                reply.error(&error);
            }
        });
        if question.args.is(1, "syncslots") && !self.is_in_group() {
            self.announce_claim(epoch);
        }
        let failure = self.cluster.as_ref().and_then(|member| member.file.failure.as_ref());
        if let Some(why) = failure.filter(|_| question.args.is(1, "saveconfig")) {
            bytes = format!("-ERR error saving the cluster node config: {why}\r\n").into_bytes();
        }
        bytes
    }

    pub(super) fn exported(&mut self, exported: Exported) {
        self.step_cluster(|machine, now| machine.exported(now, exported));
    }

    pub(super) fn broadcast(&mut self, is_shard: bool, channel: &[u8], message: &[u8]) {
        self.step_cluster(|machine, _| machine.publish(is_shard, channel, message));
    }

    pub(super) fn configure_cluster(&mut self) {
        let config = self.config.clone();
        self.step_cluster(|machine, _| machine.configure(config));
    }

    /// Tells the state machine that the write pause it requested is in effect.
    pub(super) fn paused_for_cluster(&mut self) {
        self.step_cluster(Cluster::writes_are_paused);
    }

    /// Called after the shards have changed their role: performs the work that was deferred until then.
    pub(super) fn switched_for_cluster(&mut self) {
        let is_replica = self.node.replication.is_replica();
        let Some(member) = self.cluster.as_mut().filter(|_| !is_replica) else { return };
        if std::mem::take(&mut member.drops_all) {
            member.is_dropping_all = true;
            self.to_cores.tell(ShardId::FIRST, ToCore::DropAllKeys);
        }
        let map = member.early_map.take();
        let slots = std::mem::take(&mut member.early_drops);
        map.into_iter().for_each(|map| self.publish_map(map));
        if !slots.is_empty() {
            self.perform_for_cluster(Output::DropKeys(slots));
        }
    }

    pub(super) fn all_keys_dropped(&mut self) {
        self.cluster.iter_mut().for_each(|member| member.is_dropping_all = false);
        self.switched_for_cluster();
        self.answer_if_settled();
    }

    pub(super) fn fail_imports(&mut self, why: &str) {
        self.step_cluster(|machine, _| machine.give_up_imports(why));
    }

    /// For SHUTDOWN FAILOVER, once the cores have ended: tells a replica to take over. False: there is nothing to wait for.
    pub(super) fn name_successor(&mut self, now: i64) -> bool {
        if !self.node.shutdown.wanted().is_some_and(|options| options.failover) || !self.leads_shard() {
            return false;
        }
        self.now = now;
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
        self.cluster.as_ref().is_some_and(|member| !member.machine.is_replica())
    }

    // ---- outputs ----

    fn perform_for_cluster(&mut self, output: Output) {
        match output {
            Output::Save { syncs } => self.save_cluster(syncs),
            Output::Map(map) => self.publish_map(map),
            Output::Connection(action) => act(&mut self.transport, action, Purpose::Cluster),
            // The node only waits for its successor's election, and has no shards any more.
            Output::Follow(_) if self.node.shutdown.is_requested() => {}
            Output::Follow(to) => self.replica_of(to.map(|to| PrimaryAddress { host: to.host, port: to.port }), None),
            Output::PauseWrites(pauses) => {
                // A PING would move the end of the stream away from the replica that has to catch up with it.
                self.machine.endpoint_mut().primary_mut().holds_pings = pauses;
                match pauses {
                    true => self.pause_writes(),
                    false => self.node.replication.pauses_writes.store(false, Ordering::Release),
                }
            }
            Output::Publish { is_shard, channel, message } => {
                let channel: Arc<[u8]> = channel.into();
                let message: Arc<[u8]> = message.into();
                for (core, figures) in self.node.each_core() {
                    if figures.subscriptions.load(Ordering::SeqCst) > 0 {
                        let channel = channel.clone();
                        let message = message.clone();
                        self.to_cores.tell(core, ToCore::Publish { is_shard, channel, message });
                    }
                }
            }
            Output::Export(core, what) => {
                let cores = ShardId::all(self.to_cores.cores()).filter(|id| core.is_none_or(|core| core == *id));
                let _layout = self.node.layout.lock();
                cores.for_each(|core| self.to_cores.tell(core, ToCore::Export(what.clone())));
            }
            // The rest of the former primary's stream may still bring keys.
            Output::DropKeys(slots) if self.node.replication.is_replica() && self.leads_shard() => {
                self.cluster.iter_mut().for_each(|member| member.early_drops.extend(&slots));
            }
            Output::CloseClient(id) => {
                ShardId::all(self.to_cores.cores()).for_each(|core| self.to_cores.tell(core, ToCore::CloseClient(id)));
            }
            Output::DropKeys(slots) => {
                let slots: Arc<[SlotId]> = slots.into();
                let _layout = self.node.layout.lock();
                ShardId::all(self.to_cores.cores()).for_each(|core| self.to_cores.tell(core, ToCore::DropKeys(slots.clone())));
            }
            Output::DropAllKeys => self.cluster.iter_mut().for_each(|member| member.drops_all = true),
            Output::Event(EventKind::Change, text) => events::note(events::Kind::Change, text),
            Output::Event(EventKind::Trouble, text) => events::note(events::Kind::Trouble, text),
            Output::Event(EventKind::Success, text) => events::note(events::Kind::Success, text),

            Output::Log(level, line) => log::write(level, &line),
        }
    }

    /// Saves nodes.conf. On failure the process exits, like Redis: without the file the node could vote twice, or claim slots
    /// that it has given away. `cluster-config-save-behavior best-effort` accepts that risk.
    fn save_cluster(&mut self, syncs: bool) {
        let Some(member) = &mut self.cluster else { return };
        let had_failed = member.file.failure.take().is_some();
        match member.file.replace(&member.machine.stored(), syncs) {
            Ok(()) if had_failed => log::notice("The cluster config file is up to date again."),
            Ok(()) if member.file.replaced.len() < REPLACED_MAX => {}
            Ok(()) => self.close_replaced_files(),
            Err(error) if self.config.cluster_config_save_behavior == ClusterSaving::BestEffort => {
                let shown = member.file.path.display();
                let why = os_reason(&error);
                if !had_failed {
                    log::warning(&format!(
                        "Can't update cluster config file {shown}: {why}. Going on, and trying again each second."
                    ));
                }
                member.file.failure = Some(why);
                member.machine.save_failed();
            }
            Err(error) => {
                let shown = member.file.path.display();
                let why = os_reason(&error);
                log::warning(&format!("Fatal: can't update cluster config file {shown}: {why}"));
                std::process::exit(1);
            }
        }
    }

    /// Closes earlier versions of nodes.conf on another thread: that frees their blocks, and may wait for the disk.
    fn close_replaced_files(&mut self) {
        let Some(member) = self.cluster.as_mut().filter(|member| !member.file.replaced.is_empty()) else { return };
        let files = std::mem::take(&mut member.file.replaced);
        self.node.worker.discard(files);
    }

    /// Publishes a new map to the cores. A map that makes the node a primary is held back until the shards accept writes, and
    /// have dropped the keys that the node must not keep.
    fn publish_map(&mut self, map: Arc<SlotMap>) {
        let Some((slots, member)) = self.node.slots.as_ref().zip(self.cluster.as_mut()) else { return };
        // A member that has yet to lead shows no data anyway.
        let awaits_role = self.node.replication.is_replica() && self.node.replication.service() == Service::Async;
        if map.is_primary() && (awaits_role || member.drops_all || member.is_dropping_all) {
            member.early_map = Some(map);
        } else {
            member.early_map = None;
            slots.replace(map);
            self.to_cores.wake_all();
        }
    }

    // ---- connections ----

    pub(super) fn is_of_bus(&self, connection: ClientId) -> bool {
        self.cluster.as_ref().is_some_and(|member| member.machine.has_link(connection))
    }

    pub(super) fn bus_connected(&mut self, connection: ClientId, connected: Result<Ends, String>) {
        let ips = connected.ok().map(|ends| (ip_of(&ends.peer), ip_of(&ends.local)));
        self.step_cluster(|machine, now| machine.connected(now, connection, ips));
    }

    pub(super) fn bus_accepted(&mut self, connection: ClientId, ends: &Ends) {
        self.step_cluster(|machine, now| machine.accepted(now, connection, ip_of(&ends.peer), ip_of(&ends.local)));
    }

    pub(super) fn bus_received(&mut self, connection: ClientId, bytes: &[u8]) {
        self.step_cluster(|machine, now| machine.received(now, connection, bytes));
    }

    pub(super) fn bus_sent(&mut self, connection: ClientId, bytes: u64) {
        self.cluster.iter_mut().for_each(|member| member.machine.sent(connection, bytes));
    }

    pub(super) fn bus_closed(&mut self, connection: ClientId) {
        self.step_cluster(|machine, now| machine.closed(now, connection));
    }
}
