//! Loading the data set: what to load, and the way from the files to the cores.
//!
//! One thread reads, checks and cuts; the cores decode and install. Records of an RDB go to their owners in batches, through the
//! cores' inboxes; commands of an append-only file go to the first core, which runs them as a client's (see [`aof`]).
//! Until all of it is done the node answers -LOADING.
//!
//! Refuses to guess: whatever is not as it should be ends the node, with one sentence that says what and where.
//!
//! Memory: a chunk of the file, a batch for each core, and [`WINDOW_BYTES`] on the way to the cores, or one record or command if
//! that is larger. What annotations of an append-only file cost is said in [`mend`].

mod aof;
mod leftovers;
mod mend;
mod rdb;
mod source;

use super::Coordinator;
use crate::config::Config;
use crate::config::structures::os_reason;
use crate::core::shared::Node;
use crate::exchange::Asker;
use crate::exchange::coordinator::{BeginLoad, Fault, Load, LoadReport, LoadTo, ReplicaLoad, ToCore, ToCores};
use crate::exchange::functions::Functions;
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::Reload;
use crate::exchange::replication::Mode;
use crate::observe::clock::{self, Moment};
use crate::observe::{log, memory};
use crate::persistence::disk::FileLayer;
use crate::persistence::manifest::Manifest;
use crate::persistence::spanning::OperationId;
use crate::replication::history::{Standing, StoredStanding};
use crate::wait;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use kvshard::keyspace::load::LoadRules;
use source::Source;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes on their way to the cores, all together, above which reading waits.
const WINDOW_BYTES: u64 = 4 << 20;
/// How often a wait looks whether the node ends.
const LOOK: Duration = Duration::from_millis(20);
/// How often a full window is looked at: the cores need several milliseconds for what is in it.
const WINDOW_LOOK: Duration = Duration::from_micros(200);
/// Delays of single keys are added up to this.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// How often the log tells how far loading has come.
const TELL: Duration = Duration::from_secs(10);

/// What the start has found on disk and brought into memory.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The files of the append-only directory, also when they were not loaded (`appendonly no`).
    pub manifest: Manifest,
    /// The first id that no operation over several segments has.
    pub next_operation: OperationId,
    /// Where the data set stands in a replication stream, if it says so.
    pub stored: Option<Standing>,
}

/// Why there is no data set.
#[derive(Debug)]
pub enum LoadError {
    /// Somebody wants the node to end before it has begun.
    NodeEnds,
    /// A sentence for the user.
    Fatal(String),
}

impl Coordinator {
    /// Loads what `config` says: the configuration with which the node was started. `loads`: there was a file then, and the cores are running.
    pub(super) fn load(&self, disk: &mut impl FileLayer, config: &Config, loads: bool) -> Result<Loaded, LoadError> {
        leftovers::remove(disk, Path::new("."));
        if config.appendonly {
            return self.load_append_only(disk, LoadTo::Shards);
        }
        let manifest = aof::manifest(config)?;
        if !loads {
            return Ok(Loaded { manifest, ..Loaded::default() });
        }
        let began = Moment::now();
        let path = config.dbfilename.path();
        let (is_replica, stored) = (self.node.replication.is_replica(), rdb::standing_of(path));
        // Replicas may go on from where the file stands: they are to hear of every key that is gone, and of every change from now on.
        let rules = LoadRules { keeps_expired: is_replica || stored.is_some(), ..LoadRules::default() };
        if let Some(stored) = stored
            && !is_replica
        {
            // Before anything is loaded: of the first key that expires replicas are to hear.
            self.node.replication.set_mode(Mode { feeds: true, is_replica: false });
            self.node.replication.tell(ToPeers::Restore(stored));
        }
        if self.load_rdb(path, rules, LoadTo::Shards)?.is_some() {
            log::notice(&format!("DB loaded from disk: {:.3} seconds", began.elapsed().as_secs_f64()));
        }
        Ok(Loaded { manifest, next_operation: OperationId::default(), stored })
    }
}

impl Coordinator {
    /// DEBUG RELOAD, whose handler has closed the node to all commands but those of a node that loads.
    pub(super) fn reload(&self, reload: Reload) {
        let config = self.node.current_config();
        // The append-only file and replicas have these keys until they are told that they are gone.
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

    /// DEBUG LOADAOF, likewise.
    pub(super) fn reload_append_only(&self, disk: &mut impl FileLayer, asker: Asker) {
        let loaded = self.load_append_only(disk, LoadTo::EmptiedShards);
        match &loaded {
            Ok(_) => log::warning("Append Only File loaded by DEBUG LOADAOF"),
            Err(LoadError::NodeEnds) => {}
            Err(LoadError::Fatal(why)) => log::warning(why),
        }
        let failed = b"-ERR Error trying to load the AOF files, check server logs.\r\n";
        self.reopen(asker, if loaded.is_ok() { b"+OK\r\n" } else { failed });
    }

    /// The data set of the primary, in place of what is in memory. The node was closed as for a reload, but for reading where that is
    /// kept until the other is whole.
    pub(super) fn load_for_replica(&self, disk: &mut impl FileLayer, load: ReplicaLoad) {
        let config = self.node.current_config();
        let rules = LoadRules { keeps_expired: true, ..LoadRules::default() };
        let persistence = &self.node.persistence;
        // Something else may have opened it since.
        persistence.close_for_another(load.phase());
        let loaded = match load {
            ReplicaLoad::File { path, file } => {
                let place = config.dbfilename.path();
                let placed = put_in_place(disk, &path, &file, place);
                let loaded = placed.and_then(|()| self.load_rdb(place, rules, LoadTo::EmptiedShards));
                if config.rdb_del_sync_files && !config.keeps_data() {
                    log::notice("Removing the RDB file obtained from the master. This replica has persistence disabled");
                    let _gone_already = std::fs::remove_file(place);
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
            Err(LoadError::Fatal(why)) => Err(why),
        };
        if config.appendonly {
            // What was appended so far has nothing to do with this data: the file begins anew.
            persistence.is_founded.store(false, Ordering::Release);
            persistence.aof().begins_anew = true;
        }
        self.open();
        self.node.replication.tell(ToPeers::Loaded(loaded));
    }

    /// Lets clients at the data set again; not at the part of one whose load the node's end has cut off.
    fn open(&self) {
        if !self.node.shutdown.is_requested() {
            self.node.persistence.open();
        }
    }

    /// Opens the node again, and answers.
    pub(super) fn reopen(&self, to: Asker, reply: &[u8]) {
        self.open();
        self.to_cores.tell(to.core, ToCore::Reply { to, reply: reply.to_vec() });
    }
}

/// A data set that has come from a primary becomes the node's RDB file. From then on the node says that it has it, so the file has to be
/// there after a power failure too, under its name.
fn put_in_place(disk: &mut impl FileLayer, temporary: &Path, file: &File, path: &Path) -> Result<(), LoadError> {
    let directory = path.parent().filter(|path| !path.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let placed = disk.sync(file).and_then(|()| disk.rename(temporary, path)).and_then(|()| disk.sync_directory(directory));
    placed.map_err(|error| {
        let _gone_already = disk.remove(temporary);
        LoadError::Fatal(format!("putting the file in place: {}", os_reason(&error)))
    })
}

/// One load: the way to the cores, and what they say.
struct Session<'c> {
    node: &'c Node,
    to_cores: &'c ToCores,
    reports: Receiver<LoadReport>,
    /// Bytes of records and commands sent.
    sent: u64,
    /// Bytes of the files before the one that is read.
    before: u64,
    told: Moment,
    delay: Delay,
    /// Where the data set stands in a replication stream, as far as it has said so.
    stored: StoredStanding,
    /// Libraries of functions so far, and where the data set goes.
    functions: Functions,
    to: LoadTo,
    /// What is there may be replaced.
    replaces: bool,
}

/// `key-load-delay`, by which tests make loading last.
struct Delay {
    /// Nanoseconds for each key.
    nanos: u64,
    /// What has not been waited yet.
    due: Duration,
}

impl Delay {
    /// From microseconds for each key or, below zero, keys for each microsecond.
    fn new(setting: i32) -> Self {
        let size = u64::from(setting.unsigned_abs());
        let nanos = if setting >= 0 { size * 1000 } else { 1000 / size };
        Delay { nanos, due: Duration::ZERO }
    }
}

impl<'c> Session<'c> {
    /// Has every core begin. `bytes`: of all files together.
    fn begin(coordinator: &'c Coordinator, bytes: u64, rules: LoadRules, to: LoadTo) -> Self {
        let Coordinator { node, to_cores, .. } = coordinator;
        node.persistence.begin_load(clock::wall_ms() / 1000, bytes);
        let (sender, reports): (Sender<LoadReport>, _) = unbounded();
        let delay = Delay::new(node.current_config().key_load_delay);
        for core in 0..to_cores.cores() {
            let begin = BeginLoad { rules, to, reports: sender.clone() };
            to_cores.tell(core, ToCore::Load(Load::Begin(begin)));
        }
        let stored = StoredStanding::default();
        let functions = match to {
            LoadTo::Shards => Functions::clone(&node.functions.get()),
            LoadTo::EmptiedShards | LoadTo::Beside => Functions::default(),
        };
        if to == LoadTo::EmptiedShards {
            node.functions.set(Functions::default());
        }
        let told = Moment::now();
        Session { node, to_cores, reports, sent: 0, before: 0, told, delay, stored, functions, to, replaces: rules.replaces }
    }

    /// Sends the first core something of no size.
    fn tell_first(&self, load: Load) {
        self.to_cores.tell(0, ToCore::Load(load));
    }

    /// Sends something of so many bytes, when there is room on the way.
    fn send(&mut self, core: usize, load: Load, bytes: usize) -> Result<(), LoadError> {
        let applied = &self.node.persistence.load.applied_bytes;
        while self.sent - applied.load(Ordering::Relaxed) > WINDOW_BYTES {
            self.look()?;
            wait::sleep(WINDOW_LOOK);
        }
        self.sent += bytes as u64;
        self.to_cores.tell(core, ToCore::Load(load));
        Ok(())
    }

    /// Whether anything forbids to go on.
    fn look(&self) -> Result<(), LoadError> {
        self.look_at_node()?;
        match self.reports.try_recv() {
            Ok(LoadReport::Fault(fault)) => Err(faulty(&fault)),
            _ => Ok(()),
        }
    }

    /// Whether the node is still to begin. Takes no report: one that somebody waits for would be lost.
    fn look_at_node(&self) -> Result<(), LoadError> {
        if self.node.shutdown.is_requested() { Err(LoadError::NodeEnds) } else { Ok(()) }
    }

    /// Notes how far the file is read, and tells it from time to time.
    fn read(&mut self, offset: u64) -> Result<(), LoadError> {
        memory::reclaim();
        let progress = &self.node.persistence.load;
        let (read, total) = (self.before + offset, progress.total_bytes.load(Ordering::Relaxed));
        progress.read_bytes.store(read, Ordering::Relaxed);
        if self.told.elapsed() >= TELL {
            self.told = Moment::now();
            log::notice(&format!("Loading the data set: {:.2}% done", 100.0 * read as f64 / total.max(1) as f64));
        }
        self.look()
    }

    /// A key or command more, which ends at this offset.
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

    /// Waits until the cores are through with all that was sent.
    fn flush(&mut self) -> Result<(), LoadError> {
        self.all_answer(|| Load::Flush)
    }

    /// The data set is whole, or nothing more of it comes. `keeps`: then what was loaded stays where it is.
    fn finish<T>(self, read: Result<T, LoadError>, keeps: bool) -> Result<T, LoadError> {
        match read {
            Ok(found) => self.all_answer(|| Load::End { keeps: true }).map(|()| found),
            Err(error) => {
                self.tell_all(|| Load::End { keeps });
                Err(error)
            }
        }
    }

    /// What was loaded beside the data set takes its place.
    fn take_beside(&self) -> Result<(), LoadError> {
        self.tell_first(Load::TakeBeside);
        self.await_answers(1)?;
        self.node.functions.set(self.functions.clone());
        Ok(())
    }

    fn tell_all(&self, step: impl Fn() -> Load) {
        (0..self.to_cores.cores()).for_each(|core| self.to_cores.tell(core, ToCore::Load(step())));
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

    /// Notes what has to be on disk, and when.
    #[derive(Default)]
    pub struct Noting(pub Vec<String>);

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

    /// The directory was not synced: after a power failure the old file could be there again under the name of the new one.
    #[test]
    fn a_received_data_set_is_on_disk_under_its_name() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (temporary, path) = (directory.path().join("temp.rdb"), directory.path().join("dump.rdb"));
        let (mut disk, file) = (Noting::default(), File::create(&temporary).expect("a file"));
        put_in_place(&mut disk, &temporary, &file, &path).expect("it can be moved");
        assert_eq!(disk.0, ["sync".to_owned(), "rename".to_owned(), format!("sync {}", directory.path().display())]);
        assert!(path.exists() && !temporary.exists());
    }
}
