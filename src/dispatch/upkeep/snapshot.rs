//! Snapshots as the cores see them: one instant for all shards, then each shard's records in pieces to the coordinator.
//!
//! The cut is made like FLUSHALL, by a transaction that holds all shards, so no other one is half done at that
//! instant. Afterwards each core writes its own shard's records, one slice per turn, while it serves clients. When the
//! coordinator accepts no more pieces, writing pauses but clients continue, unless they change so much that the buffered records
//! would grow without bound.
//!
//! The cut of the last save before shutdown returns the shards to their cores but keeps them claimed: later changes would not be
//! in the file, so none may be acknowledged.

use crate::core::store::Store;
use crate::core::time::CoreTime;
use crate::core::view::CoreView;
use crate::core::{Core, search};
use crate::dispatch::outlook::Outlook;
use crate::exchange::coordinator::{Order, QUEUED_BYTES_MAX, Snapshot};
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Saving;
use crate::exchange::phase::Phase;
use crate::exchange::pieces::{Flow, Piece, PieceSender, Restraint};
use crate::observe::{log, memory};
use crossbeam_channel::bounded;
use kvconfig::Config;
use kvshard::codec::rdb::{Compression, Dialect, Encoding, RDB_VERSION};
use kvshard::keyspace::cut::CutForm;
use kvshard::{Shard, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Entries of the shard's cut written per turn, and bytes of records per piece.
const SLICE_ENTRIES: usize = 256;
const PIECE_BYTES: usize = 64 << 10;
/// See [`CutForm::slice_weight`]: about 0.2 ms of work.
const SLICE_WEIGHT: usize = 1024;
/// Records buffered in all shards together may take 1/`WAITING_PART` of the memory in use, and a quarter of the save's budget. Each
/// shard may buffer at least `WAITING_BYTES_MIN`.
const WAITING_PART: usize = 64;
const WAITING_BYTES_MIN: usize = 256 << 10;
/// Bytes by which changes that cannot be paused may exceed twice a shard's limit. Then they wait for the coordinator.
const WAITING_EXCESS_BYTES: usize = 512 << 10;
/// Polling interval while the coordinator's queue is full.
pub(crate) const COORDINATOR_LOOK: Duration = Duration::from_millis(1);
/// A core that has run no command for so many nanoseconds has no clients for which its cut would have to make way.
const QUIET_NANOS: u64 = 5_000_000;
/// Most bytes that such a core queues for the coordinator: enough to go on encoding while the coordinator syncs the file.
const QUIET_QUEUED_BYTES_MAX: usize = 4 << 20;

#[cfg(test)]
thread_local! {
    /// Lets the small values of a simulated node count as large.
    pub static SIMULATED_SLICE_WEIGHT: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// This core's part of the snapshot under way.
#[derive(Default)]
pub(crate) struct CutStream {
    /// The coordinator's queue is full.
    waits: bool,

    /// There is more to write, but not before this moment of the core's clock, nanoseconds.
    rests_until: Option<u64>,
    /// The core's count of commands at the last slice.
    commands: u64,
    /// The moment from which the core counts as quiet unless that count changes; the core's clock, nanoseconds.
    quiet_from: u64,
}

impl CutStream {
    /// Writes a slice of this shard's cut, if one is in progress and a slice is due; true if there is more to do at once. A core
    /// that is serving commands then pauses the cut for as long as the slice took, for the sake of its clients and other users of
    /// its CPU: a save that used the whole CPU would finish sooner, but clients would wait milliseconds to be scheduled.
    pub(crate) fn advance(&mut self, core: &mut Core) -> bool {
        if !core.store.is_cutting() {
            self.rests_until = None;
            core.watch_waiting_records();
            return false;
        }
        let began = core.view.time.nanos();
        if self.rests_until.is_some_and(|until| began < until) && !core.store.is_cut_full() {
            return false;
        }
        let commands = core.counters.commands_processed;
        if std::mem::replace(&mut self.commands, commands) != commands {
            self.quiet_from = began + QUIET_NANOS;
        }
        let is_quiet = began >= self.quiet_from;
        let more = self.write_slice(&core.view, &mut core.store, is_quiet);
        let ended = core.view.time.nanos();
        self.rests_until = more.then_some(if is_quiet { ended } else { ended + (ended - began) });
        core.watch_waiting_records();
        more && (is_quiet || core.store.is_cut_full())
    }

    #[inline]
    pub(crate) fn outlook(&self, view: &CoreView, store: &Store) -> Outlook {
        let rest = self.rests_until.map(|until| Duration::from_nanos(until.saturating_sub(view.time.nanos())));
        Outlook::due_in_if_any(self.waits.then_some(COORDINATOR_LOOK).or(rest)) | Outlook::OWN_THREAD.when(store.is_cutting())
    }

    fn write_slice(&mut self, view: &CoreView, store: &mut Store, is_quiet: bool) -> bool {
        self.waits = false;
        let Some(shard) = store.shard_mut().filter(|shard| shard.is_cutting()) else { return false };
        let persistence = &view.node().persistence;
        let Some(to_coordinator) = persistence.rdb().pieces.clone().filter(|pieces| !pieces.flow().is_closed()) else {
            // The coordinator has stopped receiving: abandon the rest of the cut.
            shard.give_up_cut();
            let ended = shard.continue_cut(SLICE_ENTRIES, PIECE_BYTES, &mut Vec::new()).ended;
            persistence.cutting_shards.fetch_sub(usize::from(ended), Ordering::Release);
            return !ended;
        };
        // Without writes, the memory that records may take in the shard is free for the queue.
        let spare = if is_quiet { persistence.waiting_bytes_max.load(Ordering::Relaxed).min(QUIET_QUEUED_BYTES_MAX) } else { 0 };
        if to_coordinator.flow().queued_bytes() >= QUEUED_BYTES_MAX.max(spare) {
            self.waits = true;
            return false;
        }
        self.waits = match to_coordinator.flow().restraint() {
            Restraint::None => false,
            Restraint::NoScans { shard } => shard != view.id(),
            Restraint::OnlyRecord { shard: first } => {
                self.waits = first != view.id() || !shard.continue_value();
                return !self.waits;
            }
        };
        let mut records = Vec::new();
        // The graphs come first, while they differ least from the cut.
        let scans = !self.waits && !search::save_graph(shard, &mut records);
        let step = shard.continue_cut(if scans { SLICE_ENTRIES } else { 0 }, PIECE_BYTES, &mut records);
        let ended = step.ended;
        persistence.cutting_shards.fetch_sub(usize::from(ended), Ordering::Release);
        if ended || step.keys > 0 || !records.is_empty() {
            // If the save has just been aborted, the next slice will notice.
            to_coordinator.send(Piece::Records { records, step });
        }
        self.waits &= !ended;
        !ended && !self.waits
    }
}

/// Makes the cut: every shard starts its snapshot, and the coordinator is told what to expect. Returns the number of the
/// [last save](Phase::LastSave) during which the shards stay claimed, if this is one.
pub(crate) fn cut(core: &mut Core, shards: &mut [Box<Shard>], saving: Saving) -> Option<u32> {
    let Core { view, store, journal, .. } = core;
    let persistence = &view.node().persistence;
    let flow = Arc::new(Flow::new(view.config().maxmemory));
    let (sender, pieces) = PieceSender::new(flow.clone());
    let most = ((memory::used() as usize / WAITING_PART).min(flow.budget_bytes() / 4) / shards.len()).max(WAITING_BYTES_MIN);
    let mut form = cut_form(view.config(), &view.time, &shards[0], saving, 2 * most + WAITING_EXCESS_BYTES);
    let Encoding { compression, dialect } = form.encoding;
    let mut databases = vec![(0, 0); shards[0].dbs().len()];
    let without_data = matches!(saving, Saving::Replicas { contents, .. } if contents.without_data);
    let cores = if without_data { 0 } else { shards.len() };
    let format = dialect.version(file_version(&shards[..cores], dialect));
    form.encoding.dialect = dialect.for_data(format);
    for (id, shard) in ShardId::all(cores).zip(shards) {
        for (sum, db) in databases.iter_mut().zip(shard.dbs()) {
            *sum = (sum.0 + db.len() as u64, sum.1 + db.volatile() as u64);
        }
        search::begin_saving(shard, !form.is_for_commands);
        shard.begin_cut(form, sender.outlet(id, persistence.holds.clone()));
    }
    persistence.waiting_bytes_max.store(most, Ordering::Relaxed);
    persistence.cutting_shards.store(cores, Ordering::Release);
    {
        let mut rdb = persistence.rdb();
        rdb.pieces = Some(sender);
        if let Some(running) = &mut rdb.running {
            running.keys = databases.iter().map(|(keys, _)| keys).sum();
        }
    }
    // A cut that was begun on a primary has not paused the stream, and the node may have become a replica since. Without an offset
    // a file needs a full synchronization after a restart, and a snapshot for replicas is made again.
    let is_within_part = view.node().replication.is_within_part.load(Ordering::Acquire);
    let position = ((view.is_feeding() || view.node().replication.is_replica()) && !is_within_part).then(|| {
        let (position, at) = bounded(1);
        let for_replicas = matches!(saving, Saving::Replicas { .. });
        journal.tell_peers(view, store, ToPeers::Cut { for_replicas, position });
        at
    });
    // Resume the primary's stream if it was paused for this cut.
    view.node().replication.release_stream();
    // Use an absolute path: the working directory may change before the file is complete.
    let path = view.config().dir.resolve(view.config().dbfilename.path());
    let changes = view.node().changes();
    let key_delay_us = view.config().rdb_key_save_delay;
    let without_functions = matches!(saving, Saving::Replicas { contents, .. } if contents.without_functions);
    let functions = if without_functions { Arc::default() } else { view.node().functions.get() };
    let catalog = if without_data { Arc::default() } else { view.node().search.catalog.get() };
    let snapshot = Snapshot {
        saving,
        path,
        compression,
        hasher: view.hasher().state().clone(),
        functions,
        catalog,
        key_delay_us,
        pieces,
        flow,
        is_for_commands: form.is_for_commands,
        is_beside_log: persistence.is_appended(),
        cores,
        databases,
        format,
        changes,
        position,
    };
    // If the coordinator is gone, the node is shutting down; the cores will find the queue disconnected.
    let _gone = view.node().to_coordinator.send(Order::Snapshot(Box::new(snapshot)));
    match persistence.phase() {
        Phase::LastSave(number) if matches!(saving, Saving::Shutdown) => Some(number),
        _ => None,
    }
}

fn cut_form(config: &Config, time: &CoreTime, shard: &Shard, saving: Saving, waiting_bytes_max: usize) -> CutForm {
    let is_for_commands = matches!(saving, Saving::Rewrite { .. }) && !config.aof_use_rdb_preamble;
    let compression = if config.rdbcompression != kvconfig::values::RdbCompression::No && !is_for_commands {
        Compression::Lzf
    } else {
        Compression::None
    };
    let dialect = match saving {
        Saving::Replicas { contents, .. } => contents.dialect,
        // The coordinator turns these records into commands.
        _ if is_for_commands => Dialect::Redis86,
        _ => config.dialect(),
    };
    let slice_weight = SLICE_WEIGHT;
    #[cfg(test)]
    let slice_weight = SIMULATED_SLICE_WEIGHT.get().unwrap_or(slice_weight);
    CutForm {
        encoding: Encoding { compression, dialect },
        policy: shard.settings.maxmemory_policy,
        now: time.now(),
        slice_weight,
        is_for_commands,
        waiting_bytes_max,
    }
}

/// The oldest RDB version that supports the forms of all values. Logs the reason if it is newer than Redis 7.0's.
fn file_version(shards: &[Box<Shard>], dialect: Dialect) -> u16 {
    let dbs = shards.iter().flat_map(|shard| shard.dbs().iter().enumerate());
    let Some(((form, key), db)) = dbs.filter_map(|(number, db)| Some((db.newest_form_for(dialect)?, number))).max() else {
        return RDB_VERSION;
    };
    log::notice(&format!("Older servers cannot load this snapshot: {}.", log::user_data(&form.describe(db, key))));
    form.file_version()
}
