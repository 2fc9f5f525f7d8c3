//! Loading the data set: chooses the files, and passes their contents to the cores.
//!
//! One thread reads, validates and splits the input; the cores decode and install it. RDB records go in batches to the inboxes of
//! the cores that own them; commands of an append-only file go to the first core, which runs them like a client's (see [`aof`]).
//! The node answers -LOADING until the load is complete.
//!
//! Loading never guesses: any inconsistency stops the node, with one sentence that says what is wrong and where.
//!
//! Memory: a chunk of the file, a batch for each core, and a window of bytes in flight to the cores, all within the [`buffer_budget`].
//! A longer record is decoded while it is read ([`huge`]); a longer command or transaction is held whole. For the cost of an
//! append-only file's annotations, see [`repair`].

mod aof;
mod edits;
mod huge;
mod ignored;
mod leftovers;
mod preload;
mod rdb;
mod repair;
mod replay;
mod resumption;
mod source;

use super::Coordinator;
use crate::core::shared::Node;
use crate::exchange::Asker;
use crate::exchange::coordinator::{BeginLoad, Fault, Load, LoadReport, LoadTo, ReplicaLoad, ToCore, ToCores};
use crate::exchange::functions::Functions;
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Reload;
use crate::exchange::pieces::buffer_budget;
use crate::observe::clock::{self, Moment};
use crate::observe::log;
use crate::persistence::disk::{FileLayer, directory_of};
use crate::persistence::guard::GuardedDisk;
use crate::persistence::manifest::Manifest;
use crate::wait;
use aof::AofLocation;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use kvconfig::Config;
use kvconfig::preload::Preload;
use kvconfig::structures::os_reason;
use kvreplication::history::StoredPosition;
use kvreplication::majority::saved::{Found, Saved};
use kvsearch::Catalog;
use kvshard::ShardId;
use kvshard::keyspace::load::LoadRules;
use source::Source;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// More bytes in flight to the cores would not make a load faster.
const WINDOW_BYTES_MAX: usize = 4 << 20;
/// How often a wait checks for shutdown.
const LOOK: Duration = Duration::from_millis(20);
/// Polling interval while the window is full; the cores need several milliseconds to drain it.
const WINDOW_LOOK: Duration = Duration::from_micros(200);
/// Per-key delays accumulate to this duration before the thread sleeps.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// Interval between progress messages in the log.
const TELL: Duration = Duration::from_secs(10);

/// The result of loading at startup.
#[derive(Debug, Default)]
pub(crate) struct Loaded {
    /// The files of the append-only directory, also when they were not loaded (`appendonly no`).
    pub manifest: Manifest,
    /// What the start has found in the incremental files.
    pub segments: Vec<crate::persistence::recovery::Contents>,
    pub found: Found,
    /// No position in a replication stream vouches for the append-only files.
    pub may_be_edited: bool,
    /// `None`: the node was in no group.
    pub member: Option<Saved>,
}

/// Why loading failed.
#[derive(Debug)]
pub(crate) enum LoadError {
    /// Shutdown was requested during the load.
    NodeEnds,
    /// An error message for the user.
    Fatal(String),
}

fn fatal<T>(message: String) -> Result<T, LoadError> {
    Err(LoadError::Fatal(message))
}

impl Coordinator {
    /// Loads the data set according to `config`, the startup configuration. `loads` is set if there was something to load at
    /// startup; the cores are then running.
    pub(super) fn load(
        &self,
        disk: &mut GuardedDisk<'_, impl FileLayer>,
        config: &Config,
        loads: bool,
    ) -> Result<Loaded, LoadError> {
        let saved = resumption::claim_directory(disk, &self.node, config)?;
        leftovers::remove(disk, Path::new("."));
        if let Some(preload) = Preload::parse(&config.preload_file) {
            self.preload(disk, config, preload)?;
            let (Preload::Rdb(path) | Preload::Aof(path)) = preload;
            disk.adopt(path);
            // The node's record of its group is about other data.
            return Ok(Loaded { member: resumption::membership(disk, &self.node, saved, false), ..Loaded::default() });
        }
        if config.appendonly {
            let loaded = self.load_append_only(disk, LoadTo::Shards, saved)?;
            disk.adopt(&AofLocation::of(config).manifest);
            ignored::warn(config, &loaded.manifest);
            ignored::settle_snapshot(disk, config, &loaded.manifest);
            return Ok(loaded);
        }
        let manifest = aof::manifest(config)?;
        ignored::warn(config, &manifest);
        let member = resumption::membership(disk, &self.node, saved, loads);
        if !loads {
            return Ok(Loaded { manifest, ..Loaded::default() });
        }
        let began = Moment::now();
        let path = config.dbfilename.path();
        let is_replica = self.node.replication.is_replica();
        let stored = rdb::position_of(path).filter(|_| !rdb::is_edited(config, path));
        // Replicas may resume from the file's position, so every key removal and every later change must be propagated to them.
        let rules = LoadRules { keeps_expired: is_replica || stored.is_some(), ..LoadRules::default() };
        resumption::restore_stream(&self.node, stored.map(Into::into));
        if self.load_rdb(path, rules, LoadTo::Shards)?.is_some() {
            disk.adopt(path);
            self.node.persistence.snapshot_s.store(rdb::created_s(path), Ordering::Relaxed);
            log::notice(&format!("DB loaded from disk: {:.3} seconds", began.elapsed().as_secs_f64()));
        }
        Ok(Loaded { manifest, found: Found { exact: stored, ..Found::default() }, member, ..Loaded::default() })
    }
}

impl Coordinator {
    /// Runs DEBUG RELOAD. Its handler has already restricted the node to the commands allowed while loading.
    pub(super) fn reload(&self, reload: Reload) {
        let config = self.node.current_config();
        // Keep expired keys: the append-only file and replicas hold them until their deletion is propagated.
        let (replication, persistence) = (&self.node.replication, &self.node.persistence);
        let has_followers = replication.mode().feeds || persistence.logging.load(Ordering::Acquire);
        let rules = LoadRules { replaces: reload.replaces, keeps_expired: replication.is_replica() || has_followers };
        let to = if reload.empties { LoadTo::EmptiedShards } else { LoadTo::Shards };
        let loaded = self.load_rdb(config.dbfilename.path(), rules, to);
        match &loaded {
            Ok(Some(_)) => log::warning("DB reloaded by DEBUG RELOAD"),
            Ok(None) | Err(LoadError::NodeEnds) => {}
            Err(LoadError::Fatal(why)) => log::warning(why),
        }
        let failed = b"-ERR Error trying to load the RDB dump, check server logs\r\n";
        self.reopen(reload.asker, if matches!(loaded, Ok(Some(_))) { b"+OK\r\n" } else { failed });
    }

    /// Runs DEBUG LOADAOF; its handler has restricted the node in the same way.
    pub(super) fn reload_append_only(&self, disk: &mut impl FileLayer, asker: Asker) {
        // After a full synchronization or `appendonly yes`, the files hold a former data set until the new base is complete.
        let loaded = match self.node.current_config().appendonly && !self.node.persistence.is_appended() {
            true => Err(LoadError::Fatal("DEBUG LOADAOF is refused: the AOF has no base of this data set yet".to_owned())),
            false => self.load_append_only(disk, LoadTo::EmptiedShards, None),
        };
        match &loaded {
            Ok(_) => log::warning("Append Only File loaded by DEBUG LOADAOF"),
            Err(LoadError::NodeEnds) => {}
            Err(LoadError::Fatal(why)) => log::warning(why),
        }
        let failed = b"-ERR Error trying to load the AOF files, check server logs.\r\n";
        self.reopen(asker, if loaded.is_ok() { b"+OK\r\n" } else { failed });
    }

    /// Replaces the data in memory with the primary's data set. The node is already closed as for a reload, except that reads are
    /// served if the old data is kept until the new set is complete.
    pub(super) fn load_for_replica(&mut self, disk: &mut GuardedDisk<'_, impl FileLayer>, load: ReplicaLoad) {
        let config = self.node.current_config();
        if std::mem::take(&mut self.log_may_be_edited) {
            disk.disown(&AofLocation::of(&config).manifest);
        }
        let rules = LoadRules { keeps_expired: true, ..LoadRules::default() };
        let persistence = &self.node.persistence;
        // The node may have been reopened in the meantime.
        persistence.close_for_another(load.phase());
        let loaded = match load {
            ReplicaLoad::File { path, file } => {
                let target = config.dbfilename.path();
                let placed = put_in_place(disk, &path, &file, target);
                let loaded = placed.and_then(|()| self.load_rdb(target, rules, LoadTo::EmptiedShards));
                if config.rdb_del_sync_files && !config.keeps_data() {
                    log::notice("Removing the RDB file obtained from the master. This replica has persistence disabled");
                    let _gone_already = std::fs::remove_file(target);
                }
                loaded
            }
            ReplicaLoad::Stream { received, total, to, .. } => {
                self.load_stream(Source::stream(received, total.unwrap_or(0)), rules, to).map(Some)
            }
        };
        let loaded = match loaded {
            Ok(Some(stored)) => Ok(stored.stream_db()),
            Ok(None) => Err("the file is gone".to_owned()),
            Err(LoadError::NodeEnds) => Err("the node ends".to_owned()),
            // A replica goes on, and tries again.
            Err(LoadError::Fatal(why)) => Err(why.trim_end_matches(" Exiting.").to_owned()),
        };
        if config.appendonly || persistence.logging.load(Ordering::Acquire) {
            // The existing append-only file is unrelated to this data set, so it must start over. It may still be in use although
            // `appendonly` is off, and that may be on again before the first core notices.
            persistence.is_founded.store(false, Ordering::Release);
            persistence.lacks_base.store(true, Ordering::Release);
            self.stop_appending();
        }
        self.open();
        self.node.replication.tell(ToPeers::Loaded(loaded));
    }

    /// Waits until the logs are off, or shutdown is requested. The former data set's files must not get the new one's commands:
    /// a start before the next base is complete would load a mixture of both.
    fn stop_appending(&self) {
        let (done, stopped) = crossbeam_channel::bounded(0);
        self.to_cores.tell(ShardId::FIRST, ToCore::StopAppending { done });
        while !self.node.shutdown.is_requested() && wait::receive_within(&stopped, LOOK) == Err(RecvTimeoutError::Timeout) {}
    }

    /// Lets clients access the data set again, unless shutdown was requested: the load may then be incomplete.
    fn open(&self) {
        if !self.node.shutdown.is_requested() {
            self.node.persistence.open();
        }
    }

    /// Reopens the node, and sends `reply` to the client.
    pub(super) fn reopen(&self, to: Asker, reply: &[u8]) {
        self.open();
        self.to_cores.tell(to.core, ToCore::Reply { to, reply: reply.to_vec() });
    }
}

/// Renames a data set received from a primary to the node's RDB file. The node reports having this data from then on, so the file
/// and its name must survive a power failure.
fn put_in_place(disk: &mut impl FileLayer, temporary: &Path, file: &File, path: &Path) -> Result<(), LoadError> {
    let directory = directory_of(path);
    let placed = disk.sync(file).and_then(|()| disk.rename(temporary, path)).and_then(|()| disk.sync_directory(directory));
    placed.map_err(|error| {
        let _gone_already = disk.remove(temporary);
        LoadError::Fatal(format!("putting the file in place: {}", os_reason(&error)))
    })
}

/// The state of one load, with the channels to and from the cores.
struct Session<'c> {
    node: &'c Node,
    to_cores: &'c ToCores,
    reports: Receiver<LoadReport>,
    /// Bytes of records and commands sent.
    sent: u64,
    /// Reading pauses while more than this many bytes are in flight to the cores, in total.
    window_bytes: usize,
    /// The memory in use after the cores have last compressed what commands wrote.
    compressed_at_bytes: u64,
    /// Bytes that were read of the files other than the current one.
    before: u64,
    told: Moment,
    delay: Delay,
    /// The replication position, as far as it has been read from the data set.
    stored: StoredPosition,
    /// The function libraries and the definitions of indexes loaded so far, and the destination of the data set.
    functions: Functions,
    catalog: Arc<Catalog>,
    to: LoadTo,
    /// Finds the functions of each library. `None` before the first library.
    lua: Option<kvscript::Interpreter>,
    /// Whether loaded data may replace existing data.
    replaces: bool,
}

/// `key-load-delay`, which tests use to slow down loading.
struct Delay {
    /// Nanoseconds for each key.
    nanos: u64,
    /// Accumulated delay not yet slept.
    due: Duration,
}

impl Delay {
    /// `setting` is microseconds per key or, if negative, keys per microsecond.
    fn new(setting: i32) -> Self {
        let size = u64::from(setting.unsigned_abs());
        let nanos = if setting >= 0 { size * 1000 } else { 1000 / size };
        Delay { nanos, due: Duration::ZERO }
    }
}

impl<'c> Session<'c> {
    /// Tells every core to begin loading. `bytes` is the total size of all files.
    fn begin(coordinator: &'c Coordinator, bytes: u64, rules: LoadRules, to: LoadTo) -> Self {
        let Coordinator { node, to_cores, .. } = coordinator;
        node.persistence.begin_load(clock::wall_ms() / 1000, bytes);
        node.break_off_backup("Another data set was loaded");
        let catalog = node.search.catalog.get();
        let catalog = if to == LoadTo::Shards { catalog } else { Arc::new(catalog.cleared()) };
        let (sender, reports): (Sender<LoadReport>, _) = unbounded();
        let delay = Delay::new(node.current_config().key_load_delay);
        let _layout = node.layout.lock();
        for core in ShardId::all(to_cores.cores()) {
            let begin = BeginLoad { rules, to, reports: sender.clone() };
            to_cores.tell(core, ToCore::Load(Load::Begin(begin)));
        }
        let stored = StoredPosition::default();
        let functions = match to {
            LoadTo::Shards => Functions::clone(&node.functions.get()),
            LoadTo::EmptiedShards | LoadTo::Beside => Functions::default(),
        };
        if to == LoadTo::EmptiedShards {
            node.functions.set(Functions::default());
        }
        let told = Moment::now();
        Session {
            node,
            to_cores,
            reports,
            sent: 0,
            window_bytes: match node.current_config().maxmemory {
                0 => WINDOW_BYTES_MAX,
                _ => WINDOW_BYTES_MAX.min(buffer_budget() / 4),
            },
            compressed_at_bytes: 0,
            before: 0,
            told,
            delay,
            stored,
            functions,
            catalog,
            to,
            lua: None,
            replaces: rules.replaces,
        }
    }

    /// Sends the first core a message that does not count against the window.
    fn tell_first(&self, load: Load) {
        self.to_cores.tell(ShardId::FIRST, ToCore::Load(load));
    }

    /// Sends a message of `bytes` bytes, first waiting for room in the window.
    fn send(&mut self, core: ShardId, load: Load, bytes: usize) -> Result<(), LoadError> {
        let applied = &self.node.persistence.load.applied_bytes;
        while self.sent - applied.load(Ordering::Relaxed) > self.window_bytes as u64 {
            self.look()?;
            wait::sleep(WINDOW_LOOK);
        }
        self.sent += bytes as u64;
        self.to_cores.tell(core, ToCore::Load(load));
        Ok(())
    }

    /// Fails if shutdown was requested or a core has reported a fault.
    fn look(&self) -> Result<(), LoadError> {
        self.look_at_node()?;
        match self.reports.try_recv() {
            Ok(LoadReport::Fault(fault)) => Err(faulty(&fault)),
            _ => Ok(()),
        }
    }

    /// Fails if shutdown was requested. Does not consume a report, as the caller may be waiting for it.
    fn look_at_node(&self) -> Result<(), LoadError> {
        if self.node.shutdown.is_requested() { Err(LoadError::NodeEnds) } else { Ok(()) }
    }

    /// Records the read offset, and logs progress periodically.
    fn read(&mut self, offset: u64) -> Result<(), LoadError> {
        let progress = &self.node.persistence.load;
        let (read, total) = (self.before + offset, progress.total_bytes.load(Ordering::Relaxed));
        progress.read_bytes.store(read, Ordering::Relaxed);
        if self.told.elapsed() >= TELL {
            self.told = Moment::now();
            log::notice(&format!("Loading the data set: {:.2}% done", 100.0 * read as f64 / total.max(1) as f64));
        }
        self.look()
    }

    /// Applies the delay for one key or command, which ends at `offset`.
    #[inline]
    fn delay(&mut self, offset: u64) -> Result<(), LoadError> {
        if self.delay.nanos == 0 {
            return Ok(());
        }
        self.delay.due += Duration::from_nanos(self.delay.nanos);
        if self.delay.due >= DELAY_MIN {
            wait::sleep(std::mem::take(&mut self.delay.due));
            self.read(offset)?;
        }
        Ok(())
    }

    /// Waits until the cores have processed everything sent so far.
    fn flush(&mut self) -> Result<(), LoadError> {
        self.all_answer(|| Load::Flush)
    }

    /// Ends the load, successful or not. `keeps`: whether the partly loaded data stays after an error.
    fn finish<T>(self, read: Result<T, LoadError>, keeps: bool) -> Result<T, LoadError> {
        let ended = match read {
            Ok(found) => self.all_answer(|| Load::End { keeps: true }).map(|()| found),
            Err(error) => {
                if self.drain().is_ok() {
                    self.tell_all(|| Load::End { keeps });
                }
                Err(error)
            }
        };
        ended.inspect_err(|_| self.await_end())
    }

    /// Waits until the commands that were sent have run. A core that has ended the load would take one for a new write, and
    /// append it to the log.
    fn drain(&self) -> Result<(), LoadError> {
        let (done, drained) = unbounded();
        self.tell_first(Load::Drain { done });
        while !matches!(wait::receive_within(&drained, LOOK), Err(RecvTimeoutError::Disconnected)) {
            self.look_at_node()?;
        }
        Ok(())
    }

    /// Waits until all cores have ended a failed load, or shutdown is requested. The node must stay closed until then: a core
    /// that is behind still empties its shard, which would take clients' new writes with it.
    ///
    /// Reports of earlier steps may be unread, so they are not counted. Each core drops its sender when it ends the load.
    fn await_end(&self) {
        while self.look_at_node().is_ok() {
            if matches!(wait::receive_within(&self.reports, LOOK), Err(RecvTimeoutError::Disconnected)) {
                return;
            }
        }
    }

    /// Swaps in the data set that was loaded beside the current one.
    fn take_beside(&self) -> Result<(), LoadError> {
        self.tell_first(Load::TakeBeside(self.catalog.clone()));
        self.await_answers(1)?;
        self.node.functions.set(self.functions.clone());
        Ok(())
    }

    fn tell_all(&self, step: impl Fn() -> Load) {
        self.to_cores.tell_all(|| ToCore::Load(step()));
    }

    fn all_answer(&self, step: impl Fn() -> Load) -> Result<(), LoadError> {
        self.tell_all(step);
        self.await_answers(self.to_cores.cores())
    }

    fn await_answers(&self, mut due: usize) -> Result<(), LoadError> {
        while due > 0 {
            match wait::receive_within(&self.reports, LOOK) {
                Ok(LoadReport::Done) => due -= 1,
                Ok(LoadReport::Fault(fault)) => return Err(faulty(&fault)),
                Err(RecvTimeoutError::Disconnected) => return Err(LoadError::NodeEnds),
                Err(RecvTimeoutError::Timeout) => self.look_at_node()?,
            }
        }
        Ok(())
    }
}

fn faulty(fault: &Fault) -> LoadError {
    LoadError::Fatal(match fault {
        Fault::Record(fault) => format!("Fatal error loading the DB: {fault}. Exiting."),
        Fault::Command(what) => format!("Fatal error loading the append only file: {what}. Exiting."),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::disk::Disk;
    use std::io;

    /// Records the order of syncs and renames.
    #[derive(Default)]
    pub(crate) struct Noting(pub Vec<String>);

    impl FileLayer for Noting {
        fn create(&mut self, path: &Path) -> io::Result<File> {
            Disk.create(path)
        }

        fn write(&mut self, file: &File, bytes: Vec<u8>, offset: u64) -> (Vec<u8>, io::Result<()>) {
            Disk.write(file, bytes, offset)
        }

        fn sync(&mut self, file: &File) -> io::Result<()> {
            self.0.push("sync".to_owned());
            Disk.sync(file)
        }

        fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
            self.0.push("rename".to_owned());
            Disk.rename(from, to)
        }

        fn sync_directory(&mut self, directory: &Path) -> io::Result<()> {
            self.0.push(format!("sync {}", directory.display()));
            Disk.sync_directory(directory)
        }
    }

    /// Without a directory sync, a power failure could restore the old file under the new file's name.
    #[test]
    fn a_received_data_set_is_on_disk_under_its_name() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (temporary, path) = (directory.path().join("temp.rdb"), directory.path().join("dump.rdb"));
        let (mut disk, file) = (Noting::default(), File::create(&temporary).expect("a file"));
        put_in_place(&mut disk, &temporary, &file, &path).expect("it can be moved");
        assert_eq!(disk.0, ["sync".to_owned(), "rename".to_owned(), format!("sync {}", directory.path().display())]);
        assert!(path.exists() && !temporary.exists());
    }

    /// A core that had ended the load would log a replayed command, such as a FLUSHDB, as a new write.
    #[test]
    fn no_core_ends_a_failed_load_while_commands_may_come() {
        let node = crate::simulation::node::bare_node(Default::default(), 1).0;
        let [(to_first, _stuck), (to_second, steps)] = [(); 2].map(|()| unbounded());
        let to_cores = ToCores::new(vec![to_first, to_second], std::sync::Arc::new(|_| {}));
        let coordinator = Coordinator::new(node, unbounded().1, to_cores);
        let session = Session::begin(&coordinator, 0, LoadRules::default(), LoadTo::EmptiedShards);
        coordinator.node.shutdown.request();
        assert!(session.finish::<()>(Err(LoadError::NodeEnds), false).is_err());
        assert!(matches!(steps.try_iter().collect::<Vec<_>>()[..], [ToCore::Load(Load::Begin(_))]));
    }

    /// A core that is behind would empty its shard after clients have written to it.
    #[test]
    fn a_failed_load_ends_when_all_cores_have_ended_it() {
        let node = crate::simulation::node::bare_node(Default::default(), 1).0;
        let (inbox, steps) = unbounded();
        let coordinator = Coordinator::new(node, unbounded().1, ToCores::new(vec![inbox], std::sync::Arc::new(|_| {})));
        let session = Session::begin(&coordinator, 0, LoadRules::default(), LoadTo::EmptiedShards);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let _holds_the_reports = steps.recv();
                assert!(matches!(steps.recv(), Ok(ToCore::Load(Load::Drain { .. }))));
                std::thread::sleep(Duration::from_millis(100));
                let _end = steps.recv();
            });
            assert!(session.finish::<()>(Err(LoadError::Fatal(String::new())), false).is_err() && steps.is_empty());
        });
    }
}
