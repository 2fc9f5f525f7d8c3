//! The node as a member of a cluster: the state machine, its nodes.conf, and its instructions to the cores.

use super::context::Context;
use crate::exchange::coordinator::ToCore;
use crate::exchange::phase::Phase;
use crate::observe::{events, log};
use crate::system::process;
use kvcluster::node::{CorePorts, NodeId};
use kvcluster::slot_map::SlotMap;
use kvcluster::slots::SlotSet;
use kvcluster::{Cluster, EventKind, Output, Progress, config_file};
use kvconfig::Config;
use kvconfig::rewrite::replace_file;
use kvconfig::structures::{PrimaryAddress, os_reason};
use kvconfig::values::ClusterSaving;
use kvreplication::majority::service::Service;
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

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
    /// The same for the [open](Cluster::open_slots) slots.
    announced_open: BTreeMap<SlotId, (&'static str, NodeId)>,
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
            announced_open: BTreeMap::new(),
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

    pub(super) fn configure(&mut self, config: Arc<Config>) {
        self.machine.configure(config);
    }

    pub(super) fn set_wall_offset(&mut self, offset_ms: i64) {
        self.machine.set_wall_offset(offset_ms);
    }

    pub(super) fn machine(&self) -> &Cluster {
        &self.machine
    }

    /// Runs `act` on the state machine, and returns its outputs.
    pub(super) fn step(&mut self, progress: Progress, act: impl FnOnce(&mut Cluster)) -> Vec<Output> {
        self.machine.progressed(progress);
        act(&mut self.machine);
        self.machine.take_outputs()
    }

    pub(super) fn sent(&mut self, connection: ClientId, bytes: u64) {
        self.machine.sent(connection, bytes);
    }

    /// Why nodes.conf is out of date, if it is.
    pub(super) fn save_failure(&self) -> Option<&str> {
        self.file.failure.as_deref()
    }

    /// The disposable slots, if the replicas have to hear of them. `is_understood`: all replicas know what they are.
    pub(super) fn disposable_news(&mut self, is_understood: bool, again: bool) -> Option<SlotSet> {
        let slots = if is_understood { self.machine.disposable() } else { SlotSet::default() };
        if slots == self.announced && (!again || slots.is_empty()) {
            return None;
        }
        self.announced = slots.clone();
        Some(slots)
    }

    /// The arguments of each CLUSTER SETSLOT that the replicas have to hear.
    pub(super) fn open_slot_news(&mut self, is_understood: bool, again: bool) -> Vec<String> {
        let open = if is_understood { self.machine.open_slots() } else { BTreeMap::new() };
        let mut news = Vec::new();
        for slot in self.announced_open.keys().filter(|slot| !open.contains_key(slot)) {
            let end = self.machine.owner_id(*slot).map_or("STABLE".to_owned(), |owner| format!("NODE {owner}"));
            news.push(format!("{} {end}", slot.0));
        }
        for (slot, (way, node)) in open.iter().filter(|(slot, state)| again || self.announced_open.get(slot) != Some(state)) {
            news.push(format!("{} {way} {node}", slot.0));
        }
        self.announced_open = open;
        news
    }

    /// Asks the cores which slots contain keys, once the data set is loaded.
    pub(super) fn ask_for_slots(&mut self, context: &Context, is_starting: bool) {
        // A replica does not wait for the serving phase: it loads its primary's data set next, which may take long.
        let is_loaded = match self.machine.is_replica() {
            true => !is_starting,
            false => context.node.persistence.phase() == Phase::Serving,
        };
        if matches!(self.opening, Opening::Loads) && is_loaded {
            let cores = context.to_cores.cores();
            self.opening = Opening::Asks(cores, Vec::new());
            let _layout = context.node.layout.lock();
            context.to_cores.tell_all(|| ToCore::TellSlots);
        }
    }

    /// Takes one core's answer. Returns all such slots after the last.
    pub(super) fn note_slots_with_keys(&mut self, slots: Vec<SlotId>) -> Option<Vec<SlotId>> {
        let Opening::Asks(due, all) = &mut self.opening else { return None };
        all.extend(slots);
        *due -= 1;
        let all = (*due == 0).then(|| std::mem::take(all))?;
        self.opening = Opening::Done;
        Some(all)
    }

    pub(super) fn end_tick(&mut self, context: &Context) {
        self.close_replaced_files(context);
        if let Some(slots) = &context.node.slots {
            slots.connections.store(self.machine.connections() as u64, Ordering::Relaxed);
            slots.link_bytes.store(self.machine.link_bytes(), Ordering::Relaxed);
            slots.export_bytes.store(self.machine.export_bytes(), Ordering::Relaxed);
        }
    }

    pub(super) fn all_keys_dropped(&mut self, context: &Context) {
        self.is_dropping_all = false;
        self.switched(context);
    }

    /// Carries out an output for the cores, the file or the log.
    pub(super) fn perform(&mut self, context: &Context, output: Output) {
        match output {
            Output::Save { syncs } => self.save(context, syncs),
            Output::Map(map) => self.publish_map(context, map),

            Output::Connection(_) | Output::Follow(_) | Output::PauseWrites(_) | Output::CheckRequester(_) => {
                unreachable!("the caller carries these out")
            }
            Output::Publish { is_shard, channel, message } => {
                let channel: Arc<[u8]> = channel.into();
                let message: Arc<[u8]> = message.into();
                for (core, figures) in context.node.each_core() {
                    if figures.subscriptions.load(Ordering::SeqCst) > 0 {
                        let channel = channel.clone();
                        let message = message.clone();
                        context.to_cores.tell(core, ToCore::Publish { is_shard, channel, message });
                    }
                }
            }
            Output::Export(core, what) => {
                let cores = ShardId::all(context.to_cores.cores()).filter(|id| core.is_none_or(|core| core == *id));
                let _layout = context.node.layout.lock();
                cores.for_each(|core| context.to_cores.tell(core, ToCore::Export(what.clone())));
            }
            // The rest of the former primary's stream may still bring keys.
            Output::DropKeys(slots) if context.node.replication.is_replica() && !self.machine.is_replica() => {
                self.early_drops.extend(&slots);
            }
            Output::CloseClient(id) => {
                context.to_cores.tell_all(|| ToCore::CloseClient(id));
            }
            Output::DropKeys(slots) => {
                let slots: Arc<[SlotId]> = slots.into();
                let _layout = context.node.layout.lock();
                ShardId::all(context.to_cores.cores())
                    .for_each(|core| context.to_cores.tell(core, ToCore::DropKeys(slots.clone())));
            }
            Output::DropAllKeys => self.drops_all = true,
            Output::Event(EventKind::Change, text) => events::note(events::Kind::Change, text),
            Output::Event(EventKind::Trouble, text) => events::note(events::Kind::Trouble, text),
            Output::Event(EventKind::Success, text) => events::note(events::Kind::Success, text),

            Output::Log(level, line) => log::write(level, &line),
        }
    }

    /// Called after the shards have changed their role: performs the work that was deferred until then.
    pub(super) fn switched(&mut self, context: &Context) {
        if context.node.replication.is_replica() {
            return;
        }
        if std::mem::take(&mut self.drops_all) {
            self.is_dropping_all = true;
            context.to_cores.tell(ShardId::FIRST, ToCore::DropAllKeys);
        }
        let map = self.early_map.take();
        let slots = std::mem::take(&mut self.early_drops);
        map.into_iter().for_each(|map| self.publish_map(context, map));
        if !slots.is_empty() {
            self.perform(context, Output::DropKeys(slots));
        }
    }

    /// Saves nodes.conf. On failure the process exits, like Redis: without the file the node could vote twice, or claim slots
    /// that it has given away. `cluster-config-save-behavior best-effort` accepts that risk.
    fn save(&mut self, context: &Context, syncs: bool) {
        let had_failed = self.file.failure.take().is_some();
        match self.file.replace(&self.machine.stored(), syncs) {
            Ok(()) if had_failed => log::notice("The cluster config file is up to date again."),
            Ok(()) if self.file.replaced.len() < REPLACED_MAX => {}
            Ok(()) => self.close_replaced_files(context),
            Err(error) if context.config.cluster_config_save_behavior == ClusterSaving::BestEffort => {
                let shown = self.file.path.display();
                let why = os_reason(&error);
                if !had_failed {
                    log::warning(&format!(
                        "Can't update cluster config file {shown}: {why}. Going on, and trying again each second."
                    ));
                }
                self.file.failure = Some(why);
                self.machine.save_failed();
            }
            Err(error) => {
                let shown = self.file.path.display();
                let why = os_reason(&error);
                log::warning(&format!("Fatal: can't update cluster config file {shown}: {why}"));
                std::process::exit(1);
            }
        }
    }

    /// Closes earlier versions of nodes.conf on another thread: that frees their blocks, and may wait for the disk.
    fn close_replaced_files(&mut self, context: &Context) {
        if !self.file.replaced.is_empty() {
            context.node.worker.discard(std::mem::take(&mut self.file.replaced));
        }
    }

    /// Publishes a new map to the cores. A map that makes the node a primary is held back until the shards accept writes, and
    /// have dropped the keys that the node must not keep.
    fn publish_map(&mut self, context: &Context, map: Arc<SlotMap>) {
        let Some(slots) = &context.node.slots else { return };
        // A member that has yet to lead shows no data anyway.
        let awaits_role = context.node.replication.is_replica() && context.node.replication.service() == Service::Async;
        if map.is_primary() && (awaits_role || self.drops_all || self.is_dropping_all) {
            self.early_map = Some(map);
        } else {
            self.early_map = None;
            slots.replace(map);
            context.to_cores.wake_all();
        }
    }
}
