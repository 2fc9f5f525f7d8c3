//! A core's part in loading a data set. The coordinator reads the files and sends steps ([`Load`]); the core puts the records into its shard, and runs
//! the commands.
//!
//! Steps wait in a queue of their own, because a step may depend on a message that arrives after it. The core takes a limited
//! number of bytes of records and commands per turn, so that clients get -LOADING in between. Commands are run by a connection
//! without a socket, whose replies are dropped; further commands stay in the queue until that connection has run the previous
//! ones. The core reports the first record or command that cannot be loaded, and ignores all that follow it.

use crate::core::connection::Stall;
use crate::core::connections::Connections;
use crate::core::counters::Counters;
use crate::core::registry::Registered;
use crate::core::shared::Node;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::core::{Core, compaction, replay_error, search};
use crate::dispatch::clients;
use crate::dispatch::clients::blocked::BlockedClients;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::outlook::{Outlook, SHORT_SLEEP};
use crate::dispatch::queue::WorkQueue;
use crate::dispatch::txn::Transactions;
use crate::dispatch::upkeep::spill::Spiller;
use crate::exchange::ConnectionId;
use crate::exchange::coordinator::{BeginLoad, Fault, Load, LoadReport, LoadTo};
use crate::observe::{log, memory, slabs};
use crossbeam_channel::Sender;
use kvheap::Account;
use kvsearch::Catalog;
use kvsearch::indexes::graphs::SavedGraphs;
use kvshard::codec::ValueLimits;
use kvshard::codec::rdb::file::{Record, Records};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::load::{DecodedKey, LoadFault, LoadRules, RecordDecoder, Taken};
use kvshard::keyspace::walk::Walk;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Approximate bytes of records loaded per turn.
pub(crate) const BYTES_A_TURN: usize = 256 << 10;
/// Approximate growth of the data per turn. Compressed records may take ninety times their bytes.
pub(crate) const GROWTH_A_TURN: i64 = 1 << 20;
/// The bytes that a step of compression counts towards a turn's limit.
const COMPRESSION_STEP_BYTES: usize = 4 << 10;
/// The number of compression steps that run instead of one batch of records.
const COMPRESSION_STEPS: usize = 64;
/// Number of records whose table memory is prefetched together, and the bytes at which such a group ends early.
const GROUP: usize = 32;
const GROUP_BYTES: usize = 8 << 10;

/// Maximum number of skipped empty keys whose names are logged.
const EMPTY_KEYS_NAMED: u64 = 10;

/// This core's part in loading.
#[derive(Default)]
pub(crate) struct Loader {
    begun: Option<LoadState>,
    /// Steps that were received and have not run yet, the oldest first.
    steps: VecDeque<Load>,
    /// The next step had to wait for memory at the last check. No message signals the end of that wait, so the core polls.
    is_held_back: bool,
}

struct LoadState {
    rules: LoadRules,
    to: LoadTo,
    decoder: RecordDecoder,
    /// The walk that compresses the values which were loaded while the memory had room.
    earlier_values: Option<Walk>,
    reports: Sender<LoadReport>,
    faulty: bool,
    /// The slabs of the former data set are to go back to the system once it is freed: other threads cannot use them.
    must_release: bool,
    /// The saved graphs of vector indexes, which are adopted once all keys are loaded.
    graphs: SavedGraphs,
    /// The connection that runs commands, with its generation.
    client: Option<(ConnectionId, u32)>,
}

impl Loader {
    pub(crate) fn push(&mut self, step: Load) {
        self.steps.push_back(step);
    }

    /// The next step, if it can run now, with its bytes of records or commands.
    pub(crate) fn next_step(&mut self, core: &mut Core, queue: &WorkQueue, spiller: &mut Spiller) -> Option<(Load, usize)> {
        self.is_held_back =
            !self.steps.is_empty() && (self.waits_for_memory(&core.view, &core.store) || spiller.holds_writers(&core.view));
        let load = self.steps.front().is_some_and(|load| self.may_load(core, queue, load)).then(|| self.steps.pop_front())??;
        let bytes = match &load {
            Load::Records { batch: bytes, .. } | Load::Commands(bytes) | Load::Graph(bytes) | Load::LongCommand(bytes) => {
                bytes.len()
            }
            Load::Decoded { bytes, .. } => *bytes,
            Load::Compress(_) => COMPRESSION_STEP_BYTES,
            Load::StreamNodes(nodes, _) => nodes.bytes_len(),
            _ => 0,
        };
        Some((load, bytes))
    }

    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        Outlook::UNDER_WAY.when(self.begun.is_some())
            | (Outlook::UNDER_WAY | Outlook::OWN_THREAD).when(!self.steps.is_empty())
            | Outlook::due_in(SHORT_SLEEP).when(self.is_held_back)
    }

    /// Runs a step. If it returns a connection, the caller runs that connection's input, and then calls [`Loader::check_client`].
    pub(crate) fn run(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        blocked: &mut BlockedClients,
        txns: &mut Transactions,
        load: Load,
    ) -> Option<ConnectionId> {
        if self.begun.as_mut().is_some_and(|begun| std::mem::take(&mut begun.must_release)) {
            slabs::release_all();
        }
        if matches!(load, Load::Records { .. } | Load::Decoded { .. }) {
            self.check_tier(&core.view);
            if self.compress_earlier_values(&core.view, &mut core.store) {
                self.steps.push_front(load);
                return None;
            }
        }
        match load {
            Load::Begin(begin) => self.begin_load(core, begin),
            Load::Records { db, batch } => self.load_records(&core.view, &mut core.store, db, &batch),
            Load::Decoded { db, key, bytes } => {
                self.load_decoded(&core.view, &mut core.store, db, key);
                core.view.node().persistence.load.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            }
            Load::SendDecoder(to) => _ = to.send(decoder_of(&core.view, &core.store)),
            Load::Dictionaries(others) => {
                core.store.shard_mut().expect("looked at before every step").dictionaries.adopt(*others)
            }
            Load::Compress(walk) => self.compress(&core.view, &mut core.store, walk),
            Load::StreamNodes(nodes, decoded) => {
                // The send fails only if the coordinator has given up.
                self.begun.iter().for_each(|begun| _ = decoded.send(nodes.decode(&begun.decoder.limits.stream)));
                core.view.node().persistence.load.applied_bytes.fetch_add(nodes.bytes_len() as u64, Ordering::Relaxed);
            }
            Load::Graph(chunk) => {
                // Not data: until the graph is adopted, a full node would evict keys for its copy.
                self.begun.iter_mut().for_each(|begun| Account::Other.within(|| begun.graphs.add(&chunk)));
                core.view.node().persistence.load.applied_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);
            }
            Load::File => self.begin_file(core, mesh, blocked),
            Load::Commands(bytes) => return self.give_commands(core.view.node(), &mut core.connections, bytes),
            Load::LongCommand(bytes) => {
                let index = self.give_commands(core.view.node(), &mut core.connections, bytes)?;
                core.connections[index].link.input.mark_long();
                return Some(index);
            }
            Load::Flush => self.report(LoadReport::Done),
            Load::Drain { done } => drop(done),
            Load::TakeBeside(catalog) => self.take_beside(&core.view, mesh, txns, catalog),
            Load::Catalog(catalog) => core
                .store
                .shard_mut()
                .into_iter()
                .for_each(|shard| search::adopt_loaded(core.view.node(), core.view.id(), shard, &catalog)),
            Load::End { keeps } => {
                self.forget_client(core, mesh, blocked);
                self.end_load(&mut core.store, keeps);
                core.set_loading(false);
                let graphs = self.begun.as_mut().filter(|_| keeps).map(|begun| std::mem::take(&mut begun.graphs));
                search::end_load(core.store.shard_mut().expect("looked at before every step"), graphs.unwrap_or_default());
                self.report(LoadReport::Done);
                self.begun = None;
            }
        }
        None
    }

    fn may_load(&self, core: &mut Core, queue: &WorkQueue, load: &Load) -> bool {
        // The shard may be away for a transaction that began before.
        core.store.shard().is_some()
            && match load {
                // The files to load may need data that the log has not written yet. And a cancelled transaction returns the keys
                // that it was granted from this shard; they must not end up in the loaded data.
                Load::Begin(_) => {
                    queue.has_all_entries()
                        && core.journal.are_changes_appended(&core.view, &mut core.store)
                        && core.journal.log.is_idle(false)
                }
                _ if self.is_held_back => false,
                Load::Records { .. } | Load::Decoded { .. } | Load::StreamNodes(..) => true,
                _ => self.client_is_idle(&core.connections, load),
            }
    }

    /// Whether the former data set, or values that the file has deleted, must be freed first. The memory may have no room for both.
    fn waits_for_memory(&self, view: &CoreView, store: &Store) -> bool {
        self.begun.as_ref().is_some_and(|begun| begun.to != LoadTo::Beside)
            && view.config().maxmemory > 0
            && store.shard().is_some_and(|shard| !shard.trash.is_empty())
    }

    /// Gives up a primary's data set that has no room. The link asks for it again later. The node's own files are loaded whole.
    fn check_tier(&mut self, view: &CoreView) {
        let node = view.node();
        let Some(begun) = self.begun.as_mut().filter(|begun| !begun.faulty && begun.to != LoadTo::Shards) else { return };
        let is_from_primary = || node.replication.facts().upstream.as_ref().is_some_and(|upstream| upstream.transfer.is_some());
        if node.tiering.as_ref().is_some_and(|tiering| tiering.refuses_stream(view.config())) && is_from_primary() {
            begun.faulty = true;
            self.report(LoadReport::Fault(Fault::Record(LoadFault::TierFull)));
        }
    }

    fn begin_load(&mut self, core: &mut Core, begin: BeginLoad) {
        let BeginLoad { rules, to, reports } = begin;
        if to != LoadTo::Beside {
            core.set_loading(true);
        }
        let shard = core.store.shard_mut().expect("looked at before every step");
        match to {
            LoadTo::Shards => {}
            LoadTo::EmptiedShards => _ = shard.flush_all(),
            LoadTo::Beside => shard.begin_beside(),
        }
        let must_release = to == LoadTo::EmptiedShards && core.view.config().maxmemory > 0;
        self.begun = Some(LoadState {
            rules,
            to,
            decoder: decoder_of(&core.view, &core.store),
            earlier_values: None,
            reports,
            faulty: false,
            must_release,
            graphs: SavedGraphs::default(),
            client: None,
        });
    }

    fn end_load(&mut self, store: &mut Store, keeps: bool) {
        let (Some(shard), Some(begun)) = (store.shard_mut(), &self.begun) else { return };
        match begun.to {
            _ if keeps => {}
            LoadTo::Shards | LoadTo::EmptiedShards => _ = shard.flush_all(),
            LoadTo::Beside => shard.discard_beside(),
        }
    }

    /// Replaces the data set with the one that was loaded beside it.
    fn take_beside(&mut self, view: &CoreView, mesh: &mut Mesh, txns: &mut Transactions, catalog: Arc<Catalog>) {
        let Some(reports) = self.begun.as_ref().map(|begun| begun.reports.clone()) else { return };
        txns.with_all_shards(view, mesh, move |core, _, shards| {
            search::adopt_on_all(core.view.node(), shards, &catalog);
            for shard in shards {
                shard.take_beside(core.view.now());
                search::await_graphs(shard);
            }
            // The receiver is gone only if the coordinator is shutting down.
            let _gone = reports.send(LoadReport::Done);
        });
    }

    fn report(&self, report: LoadReport) {
        if let Some(begun) = &self.begun {
            // The send fails only if the coordinator has given up.
            let _gone = begun.reports.send(report);
        }
    }

    fn load_records(&mut self, view: &CoreView, store: &mut Store, db: usize, batch: &[u8]) {
        let Some(begun) = self.begun.as_mut().filter(|begun| !begun.faulty) else { return };
        let shard = store.shard_mut().expect("looked at before every step");
        let progress = &view.node().persistence.load;
        let mut counts = [0; 3];
        let mut records = Records::new(batch);
        let mut group: Vec<Record<'_>> = Vec::with_capacity(GROUP);
        let until_bytes = memory::data_of_this_thread() + GROWTH_A_TURN;
        let result = loop {
            // Prefetch the table memory for a group of keys before inserting the first: the file's order is unrelated to the
            // table's.
            let mut bad = None;
            let group_end = records.rest().len().saturating_sub(GROUP_BYTES);
            while group.len() < GROUP
                && records.rest().len() >= group_end
                && let Some(record) = records.next()
            {
                match record {
                    Ok(record) => {
                        shard.prefetch_load(db, &record);
                        group.push(record);
                    }
                    Err(error) => bad = Some(LoadFault::Record(error)),
                }
            }
            let taken = group.drain(..).try_for_each(|record| {
                let taken = shard.load(db, &record, &begun.decoder, begun.rules, view.now())?;
                counts[taken as usize] += 1;
                if taken == Taken::Empty && progress.empty_skipped.fetch_add(1, Ordering::Relaxed) < EMPTY_KEYS_NAMED {
                    log::notice(&format!(
                        "rdbLoadObject skipping empty key: {}",
                        log::user_data(&String::from_utf8_lossy(&record.key))
                    ));
                }
                Ok(())
            });
            match taken.and(bad.map_or(Ok(()), Err)) {
                Ok(()) if records.rest().is_empty() || memory::data_of_this_thread() >= until_bytes => break Ok(()),
                Ok(()) => {}
                Err(fault) => break Err(fault),
            }
        };
        progress.keys_loaded.fetch_add(counts[Taken::Loaded as usize], Ordering::Relaxed);
        progress.keys_expired.fetch_add(counts[Taken::Expired as usize], Ordering::Relaxed);
        progress.applied_bytes.fetch_add((batch.len() - records.rest().len()) as u64, Ordering::Relaxed);
        if let Err(fault) = result {
            begun.faulty = true;
            self.report(LoadReport::Fault(Fault::Record(fault)));
        } else if !records.rest().is_empty() {
            self.steps.push_front(Load::Records { db, batch: records.rest().to_vec() });
        }
    }

    fn load_decoded(&mut self, view: &CoreView, store: &mut Store, db: usize, key: DecodedKey<'_>) {
        let Some(begun) = self.begun.as_mut().filter(|begun| !begun.faulty) else { return };
        let shard = store.shard_mut().expect("looked at before every step");
        let progress = &view.node().persistence.load;
        let count = match shard.load_decoded(db, key, begun.rules, view.now()) {
            Ok(Taken::Loaded) => &progress.keys_loaded,
            Ok(Taken::Expired) => &progress.keys_expired,
            Ok(Taken::Empty) => &progress.empty_skipped,
            Err(fault) => {
                begun.faulty = true;
                return self.report(LoadReport::Fault(Fault::Record(fault)));
            }
        };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Once a load nears `maxmemory`, compresses the values that are loaded so far; later ones are compressed as they arrive.
    /// Returns true if this call has done some of that work.
    fn compress_earlier_values(&mut self, view: &CoreView, store: &mut Store) -> bool {
        let Some(LoadState { decoder, earlier_values, .. }) = &mut self.begun else { return false };
        let Some(train) = decoder.train else { return false };
        if decoder.plain_room > 0 {
            decoder.plain_room = compaction::plain_room_for_loads(view.config());
            *earlier_values = (decoder.plain_room == 0).then(Walk::default);
        }
        let Some(walk) = earlier_values else { return false };
        let shard = store.shard_mut().expect("looked at before every step");
        if !(0..COMPRESSION_STEPS).all(|_| shard.compress_loaded(walk, train)) {
            *earlier_values = None;
        }
        true
    }

    fn compress(&mut self, view: &CoreView, store: &mut Store, mut walk: Box<Walk>) {
        let shard = store.shard_mut().expect("looked at before every step");
        if compaction::training_for_loads(view.config()).is_some_and(|train| shard.compress_loaded(&mut walk, train)) {
            self.steps.push_front(Load::Compress(walk));
        } else {
            self.report(LoadReport::Done);
        }
    }

    // ---- commands ----

    /// Whether the client that runs commands is ready for this step.
    fn client_is_idle(&self, connections: &Connections, next: &Load) -> bool {
        let Some(connection) = self.loading_client(connections).and_then(|index| connections.get(index)) else { return true };
        let taken = connection.link.input.pending() == 0 && connection.stall == Stall::None;
        // More commands may run while replies from other cores are still in flight.
        taken && (matches!(next, Load::Commands(_)) || !connection.link.output.awaits_replies())
    }

    fn loading_client(&self, connections: &Connections) -> Option<ConnectionId> {
        let (index, generation) = self.begun.as_ref()?.client?;
        connections.get(index).filter(|connection| connection.generation == generation).map(|_| index)
    }

    /// Every file begins as a new client does: in the first database, outside of a transaction.
    fn begin_file(&mut self, core: &mut Core, mesh: &mut Mesh, blocked: &mut BlockedClients) {
        self.forget_client(core, mesh, blocked);
        let client = core.connections.add_internal_client(ClientId::NOBODY, core.view.steady());
        if let Some(begun) = &mut self.begun {
            begun.client = Some(client);
        }
    }

    fn forget_client(&mut self, core: &mut Core, mesh: &mut Mesh, blocked: &mut BlockedClients) {
        if let Some(index) = self.loading_client(&core.connections) {
            clients::connection_ended(core, mesh, blocked, index);
        }
        if let Some(begun) = &mut self.begun {
            begun.client = None;
        }
    }

    fn give_commands(&mut self, node: &Node, connections: &mut Connections, bytes: Vec<u8>) -> Option<ConnectionId> {
        node.persistence.load.applied_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.check_client(connections);
        let index = self.loading_client(connections).filter(|_| self.begun.as_ref().is_some_and(|begun| !begun.faulty))?;
        let link = &mut connections[index].link;
        link.input.replace(bytes);
        Some(index)
    }

    /// Fails the load if the client that runs its commands has ended.
    pub(crate) fn check_client(&mut self, connections: &Connections) {
        let has_ended = self.loading_client(connections).is_none_or(|index| connections[index].link.closing.has_begun());
        if has_ended && self.begun.as_ref().is_some_and(|begun| !begun.faulty) {
            self.refuse_load("a command has ended the client that runs the file".to_owned());
        }
    }

    /// Fails the load if connection `index` runs its file. An error in the primary's stream, which can still be applied while a
    /// data set is loaded beside the present one, says nothing about that data set.
    pub(crate) fn node_command_failed(
        &mut self,
        view: &CoreView,
        connections: &Connections,
        counters: &mut Counters,
        index: ConnectionId,
        command: &Registered,
        reply: &[u8],
    ) {
        if self.loading_client(connections) == Some(index) {
            self.refuse_load(format!("'{}' can't be run", command.spec.name));
        } else {
            replay_error::handle(view, counters, ClientId::PRIMARY, command.spec.name, reply);
        }
    }

    /// Fails the load because a command of an append-only file cannot be run.
    fn refuse_load(&mut self, what: String) {
        if let Some(begun) = &mut self.begun {
            begun.faulty = true;
            self.report(LoadReport::Fault(Fault::Command(what)));
        }
    }
}

fn decoder_of(view: &CoreView, store: &Store) -> RecordDecoder {
    let shard = store.shard().expect("looked at before every step");
    RecordDecoder {
        limits: ValueLimits::new(&shard.settings, shard.hasher.state()),
        train: compaction::training_for_loads(view.config()),
        plain_room: compaction::plain_room_for_loads(view.config()),
    }
}
