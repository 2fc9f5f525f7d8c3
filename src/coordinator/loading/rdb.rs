//! Reading an RDB file and dividing its records among their owners.

use super::huge::HugeValues;
use super::source::Source;
use super::{LoadError, Session};
use crate::coordinator::Coordinator;
use crate::core::scripts::interpreter_options;
use crate::exchange::coordinator::{Load, LoadTo};
use crate::exchange::functions::Library;
use crate::observe::{clock, log};
use crate::persistence::digests;
use kvconfig::Config;
use kvconfig::structures::os_reason;
use kvreplication::history::{Position, StoredPosition};
use kvscript::Interpreter;
use kvsearch::Catalog;
use kvsearch::indexes::graphs;
use kvshard::ShardId;
use kvshard::codec::rdb::file::{Cause, Checksum, End, Event, FileError, FileReader, Record, lost_protection};
use kvshard::codec::rdb::module::ModuleAux;
use kvshard::codec::{SKIPS_CHECKSUMS, envelope};
use kvshard::keyspace::load::LoadRules;
use kvshard::keyspace::slot::{Partition, SlotId};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Bytes of records that are sent at once.
const BATCH_BYTES: usize = 64 << 10;

impl Coordinator {
    /// Loads a standalone RDB file, and returns its replication metadata; `None` if the file does not exist.
    pub(super) fn load_rdb(&self, path: &Path, rules: LoadRules, to: LoadTo) -> Result<Option<StoredPosition>, LoadError> {
        let mut source = match Source::open(path) {
            Ok(source) => source,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(fatal(&os_reason(&error))),
        };
        let mut session = Session::begin(self, source.len, rules, to);
        let read = session.read_rdb(&mut source).map(|()| session.stored);
        session.finish(read, true).map(Some)
    }

    /// Loads a data set as it arrives from a primary. Keeps all of it or nothing.
    pub(super) fn load_stream(&self, mut source: Source, rules: LoadRules, to: LoadTo) -> Result<StoredPosition, LoadError> {
        let mut session = Session::begin(self, source.len, rules, to);
        let read = session.read_rdb(&mut source).and_then(|()| session.expect_end(&mut source));
        let taken = read.and_then(|()| if to == LoadTo::Beside { session.take_beside() } else { Ok(()) });
        let stored = taken.map(|()| session.stored);
        session.finish(stored, false)
    }
}

/// Whether a snapshot was changed, and loads only because `rdbchecksum` is off. Its position then says nothing about its data.
pub(super) fn is_edited(config: &Config, path: &Path) -> bool {
    // The load reports a file that cannot be read.
    !config.rdbchecksum && digests::fails_checksum(path).unwrap_or(false)
}

/// Reads the replication position from the fields before the file's first key.
pub(super) fn position_of(path: &Path) -> Option<Position> {
    let mut stored = StoredPosition::default();
    for (name, value) in crate::persistence::rdb_input::header_fields(path) {
        stored.field(&name, &value);
    }
    stored.position()
}

/// When a snapshot was made, in seconds since 1970; 0 if the file does not say.
pub(super) fn created_s(path: &Path) -> i64 {
    let fields = crate::persistence::rdb_input::header_fields(path);
    fields.iter().find(|(name, _)| name == b"ctime").map_or(0, |(_, value)| number(&String::from_utf8_lossy(value)))
}

impl Session<'_> {
    /// Reads an RDB up to its end, and waits until it is installed. What follows in the file is left in the source.
    pub(super) fn read_rdb(&mut self, source: &mut Source) -> Result<(), LoadError> {
        self.await_bytes(source)?;
        if !source.beginning()?.starts_with(envelope::MAGIC) {
            return self.read_records(source);
        }
        log::notice("The RDB is a compressed stream.");
        source.open_envelope();
        self.read_records(source)?;
        // The frame's checksum follows the RDB's end.
        self.expect_end(source)?;
        source.close_envelope();
        Ok(())
    }

    fn read_records(&mut self, source: &mut Source) -> Result<(), LoadError> {
        let config = self.node.current_config();
        let mut reader = FileReader::new(if config.rdbchecksum { Checksum::On } else { Checksum::Off });
        let mut batches = Batches::new(*self.node.layout.lock());
        let mut huge = HugeValues::new(self)?;
        let path = source.path.clone();
        let is_compressed = source.is_in_envelope();
        loop {
            self.await_bytes(source)?;
            let chunk = source.next_up_to(huge.chunk_bytes_max())?;
            if chunk.is_empty() {
                reader.finish().map_err(|error| unreadable(&path, &error))?;
            }
            let mut rest = None;
            while let Some(event) = reader.next(chunk).map_err(|error| unreadable(&path, &error))? {
                if let Event::Key(record) = &event
                    && let Some(what) = record.unsupported()
                {
                    return Err(unreadable(&path, &record.error(0, Cause::Unsupported(what))));
                }
                match event {
                    Event::Key(record) if huge.is_within_stream() => huge.end_stream(self, &record, &path, batches.db)?,
                    Event::Key(record) => {
                        if let Some(core) = batches.add(&record) {
                            self.send_batch(&mut batches, core)?;
                        }
                        self.delay(record.offset)?;
                    }
                    Event::SelectDb(db) if db >= u64::from(config.database_count()) => {
                        return Err(too_many_databases(config.database_count()));
                    }
                    Event::SelectDb(db) if db as usize != batches.db => {
                        self.send_batches(&mut batches)?;
                        batches.db = db as usize;
                    }
                    Event::SelectDb(_) | Event::ResizeDb { .. } => {}
                    Event::Aux { name, value } if *name == *graphs::AUX_NAME => self.send_graph(batches.partition, &value)?,
                    Event::Aux { name, value } if *name == *Catalog::EXTRAS_NAME => self.take_search_extras(&value),
                    Event::Aux { name, value } => self.take_aux(&name, &value),
                    Event::Function(code) => self.take_library(&code)?,
                    Event::ModuleAux { module, aux } => self.take_module_aux(&module, &aux)?,
                    Event::End(end) => {
                        check_end(end, is_compressed)?;
                        rest = Some(reader.rest(chunk).len());
                        break;
                    }
                }
            }
            source.keep(rest.unwrap_or(0));
            self.read(source.used_to())?;
            if rest.is_some() {
                break;
            }
            huge.relieve(self, &mut reader, source, batches.db)?;
        }
        if reader.protected_keys() > 0 {
            log::warning(&lost_protection(reader.protected_keys()));
        }
        huge.finish(self);
        self.send_batches(&mut batches)?;
        self.flush()?;
        self.tell_keys();
        Ok(())
    }

    /// Loads a function library. When loading beside the current data set, libraries take effect only at the swap.
    fn take_library(&mut self, code: &[u8]) -> Result<(), LoadError> {
        let failed = |why: &str| fatal(&format!("a library of functions can't be loaded: {why}"));
        let new = || Interpreter::new(interpreter_options(&self.node.current_config(), usize::MAX / 2), 1);
        let interpreter = self.lua.take().or_else(new).ok_or_else(|| failed("not enough memory"))?;
        let interpreter = self.lua.insert(interpreter);
        let loaded =
            Library::load(code, interpreter, &mut || true).inspect(|library| interpreter.forget_library(&library.digest));
        let added = loaded.and_then(|library| self.functions.add(Arc::new(library), self.replaces));
        added.map_err(|error| failed(&error.text()))?;
        if self.to != LoadTo::Beside {
            self.node.functions.set(self.functions.clone());
        }
        Ok(())
    }

    /// Loads the definitions of indexes. They precede the keys, so the cores index those as they load them.
    fn take_module_aux(&mut self, module: &str, aux: &ModuleAux<'_>) -> Result<(), LoadError> {
        if !Catalog::reads_aux(module) {
            let text = "The RDB file contains AUX module data I can't load: no matching module";
            return Err(LoadError::Fatal(format!(
                "{text} '{module}'. kvcore loads no modules: save the data on a server without this one"
            )));
        }
        Arc::make_mut(&mut self.catalog).load_aux(aux).map_err(|error| fatal(&error.to_string()))?;
        self.publish_catalog();
        Ok(())
    }

    fn take_search_extras(&mut self, value: &[u8]) {
        if !Arc::make_mut(&mut self.catalog).load_extras(value) {
            log::warning("The file's further options of search indexes are damaged, and are ignored.");
        }
        self.publish_catalog();
    }

    fn publish_catalog(&self) {
        if self.to != LoadTo::Beside {
            self.tell_all(|| Load::Catalog(self.catalog.clone()));
        }
    }

    /// Skips the graphs of homes that this node lacks.
    fn send_graph(&mut self, partition: Partition, chunk: &[u8]) -> Result<(), LoadError> {
        let Some(home) = graphs::home_of(chunk).filter(|&home| home < partition.homes().into()) else { return Ok(()) };
        self.send(
            if partition.is_merged() { ShardId::FIRST } else { ShardId::at(home) },
            Load::Graph(chunk.to_vec()),
            chunk.len(),
        )
    }

    pub(super) fn await_bytes(&self, source: &mut Source) -> Result<(), LoadError> {
        while !source.is_ready()? {
            self.look()?;
        }
        Ok(())
    }

    /// Nothing may follow the data set.
    fn expect_end(&self, source: &mut Source) -> Result<(), LoadError> {
        self.await_bytes(source)?;
        if source.next()?.is_empty() { Ok(()) } else { Err(fatal("bytes follow its end")) }
    }

    fn send_batches(&mut self, batches: &mut Batches) -> Result<(), LoadError> {
        ShardId::all(self.to_cores.cores()).try_for_each(|core| self.send_batch(batches, core))
    }

    fn send_batch(&mut self, batches: &mut Batches, core: ShardId) -> Result<(), LoadError> {
        let batch = &mut batches.by_core[core];
        if batch.is_empty() {
            return Ok(());
        }
        let batch = std::mem::replace(batch, Vec::with_capacity(BATCH_BYTES + BATCH_BYTES / 8));
        let bytes = batch.len();
        self.send(core, Load::Records { db: batches.db, batch }, bytes)
    }

    /// Handles an AUX field, and logs it with Redis's wording.
    fn take_aux(&mut self, name: &[u8], value: &[u8]) {
        self.stored.field(name, value);
        let text = String::from_utf8_lossy(value);
        match name {
            [b'%', ..] => log::notice(&format!("RDB '{}': {text}", String::from_utf8_lossy(name))),
            b"redis-ver" => log::notice(&format!("Loading RDB produced by version {text}")),
            b"ctime" => {
                let age_s = clock::wall_ms() / 1000 - number(&text);
                log::notice(&format!("RDB age {} seconds", age_s.max(0)));
            }
            b"used-mem" => {
                let bytes = number(&text);
                log::notice(&format!("RDB memory usage when created {:.2} Mb", bytes as f64 / f64::from(1 << 20)));
                self.node.persistence.load.rdb_used_memory.store(bytes.max(0) as u64, Ordering::Relaxed);
            }
            b"aof-preamble" if number(&text) != 0 => log::notice("RDB has an AOF tail"),
            b"aof-base" if number(&text) != 0 => log::notice("RDB is base AOF"),
            _ => {}
        }
    }

    fn tell_keys(&self) {
        let progress = &self.node.persistence.load;
        let [loaded, expired, empty] =
            [&progress.keys_loaded, &progress.keys_expired, &progress.empty_skipped].map(|figure| figure.load(Ordering::Relaxed));
        let skipped = if empty > 0 { format!(", empty keys skipped: {empty}") } else { String::new() };
        log::notice(&format!("Done loading RDB, keys loaded: {loaded}, keys expired: {expired}{skipped}."));
    }
}

/// Records collected for their owners, all of one database.
struct Batches {
    db: usize,
    by_core: Vec<Vec<u8>>,
    partition: Partition,
}

impl Batches {
    fn new(partition: Partition) -> Self {
        Batches { db: 0, by_core: vec![Vec::new(); usize::from(partition.homes())], partition }
    }

    /// Adds a record. Returns the owning core if its batch is full and must be sent.
    #[inline]
    fn add(&mut self, record: &Record<'_>) -> Option<ShardId> {
        let core = match self.by_core.len() {
            1 => ShardId::FIRST,
            _ => self.partition.shard_of(SlotId::of_key(&record.key)),
        };
        let batch = &mut self.by_core[core];
        record.append_to(batch);
        (batch.len() >= BATCH_BYTES).then_some(core)
    }
}

/// Parses an integer; 0 if the text is not one.
fn number(text: &str) -> i64 {
    text.trim().parse().unwrap_or(0)
}

fn check_end(end: End, is_compressed: bool) -> Result<(), LoadError> {
    match end {
        End::ChecksumRight | End::ChecksumUnknown => {}
        End::ChecksumWrong { .. } if SKIPS_CHECKSUMS.load(Ordering::Relaxed) => {}
        End::ChecksumDisabled if is_compressed => {}
        End::ChecksumDisabled => log::warning("RDB file was saved with checksum disabled: no check performed."),
        End::ChecksumWrong { computed, claimed } => {
            log::warning(&format!("Wrong RDB checksum expected: ({computed:x}) but got ({claimed:x}). Aborting now."));
            return Err(fatal("the RDB file's checksum is wrong: it is not what was written"));
        }
    }
    Ok(())
}

pub(super) fn unreadable(path: &Path, error: &FileError) -> LoadError {
    match &error.cause {
        Cause::Signature | Cause::Version(_) => {
            log::warning(&error.cause.to_string());
            return fatal(&format!("{} is no RDB file that this version reads", path.display()));
        }
        Cause::Unsupported(_) => {}
        _ => log::warning("Short read or OOM loading DB. Unrecoverable error, aborting now."),
    }
    fatal(&format!("{}: {error}; kvcore --check-rdb tells more", path.display()))
}

fn too_many_databases(databases: u32) -> LoadError {
    let text = "FATAL: Data file was created with a Redis server configured to handle more than";
    LoadError::Fatal(format!("{text} {databases} databases. Exiting"))
}

fn fatal(why: &str) -> LoadError {
    LoadError::Fatal(format!("Fatal error loading the DB: {why}. Exiting."))
}
