//! Reads a scratch node's snapshot. It has what no command tells: the keys that have expired, and the definitions of indexes.

use crate::Trouble;
use crate::selection::Selection;
use kvsearch::Catalog;
use kvshard::codec::rdb::MODULE_VALUE_TYPE;
use kvshard::codec::rdb::file::{Checksum, Event, FileReader};
use std::collections::VecDeque;
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;

const CHUNK_BYTES: usize = 256 << 10;
/// A batch ends with so many keys, or so many bytes of their names and values.
const BATCH_KEYS: usize = 1000;
const BATCH_BYTES: usize = 4 << 20;

/// Keys of one database.
pub(crate) struct Batch {
    pub database: u32,
    pub keys: Vec<Vec<u8>>,
    bytes: usize,
}

pub(crate) struct Snapshot<'a> {
    file: File,
    /// `None` at the end.
    reader: Option<FileReader>,
    selection: Selection<'a>,
    wants_only_modules: bool,
    /// `None` before the first key.
    database: Option<u32>,
    batches: VecDeque<Batch>,
    catalog: Catalog,
}

impl<'a> Snapshot<'a> {
    pub(crate) fn open(path: &Path, selection: Selection<'a>) -> Result<Snapshot<'a>, Trouble> {
        Ok(Snapshot {
            file: File::open(path).map_err(fault)?,
            reader: Some(FileReader::new(Checksum::Off)),
            selection,
            wants_only_modules: false,
            database: None,
            batches: VecDeque::new(),
            catalog: Catalog::default(),
        })
    }

    /// Leaves out the keys whose types are not those of Redis's modules.
    pub(crate) fn only_modules(self) -> Snapshot<'a> {
        Snapshot { wants_only_modules: true, ..self }
    }

    pub(crate) fn catalog(mut self) -> Result<Catalog, Trouble> {
        while self.database.is_none() && self.read()? {}
        Ok(self.catalog)
    }

    /// The next selected keys. Each comes once.
    pub(crate) fn next_batch(&mut self) -> Result<Option<Batch>, Trouble> {
        while self.batches.len() < 2 && self.read()? {}
        Ok(self.batches.pop_front())
    }

    /// Reads a chunk. False: there is none.
    fn read(&mut self) -> Result<bool, Trouble> {
        let Some(reader) = &mut self.reader else { return Ok(false) };
        let mut chunk = vec![0; CHUNK_BYTES];
        let length = self.file.read(&mut chunk).map_err(fault)?;
        if length == 0 {
            return Err(fault("it ends too early"));
        }
        while let Some(event) = reader.next(&chunk[..length]).map_err(fault)? {
            match event {
                Event::ModuleAux { module, aux } if Catalog::reads_aux(&module) => self.catalog.load_aux(&aux).map_err(fault)?,
                Event::Aux { name, value } if *name == *Catalog::EXTRAS_NAME => _ = self.catalog.load_extras(&value),
                Event::SelectDb(database) => self.database = Some(database as u32),
                Event::Key(record) => {
                    let database = self.database.unwrap_or(0);
                    let has_type = !self.wants_only_modules || record.value_type == MODULE_VALUE_TYPE;
                    if has_type && self.selection.has_database(database) && self.selection.matches(&record.key) {
                        add(&mut self.batches, database, &record.key, record.value.len());
                    }
                }
                Event::End(_) => {
                    self.reader = None;
                    break;
                }
                _ => {}
            }
        }
        Ok(true)
    }
}

fn add(batches: &mut VecDeque<Batch>, database: u32, key: &[u8], value_bytes: usize) {
    let bytes = key.len() + value_bytes;
    match batches.back_mut().filter(|last| last.database == database && last.keys.len() < BATCH_KEYS && last.bytes < BATCH_BYTES)
    {
        Some(last) => {
            last.keys.push(key.to_vec());
            last.bytes += bytes;
        }
        None => batches.push_back(Batch { database, keys: vec![key.to_vec()], bytes }),
    }
}

fn fault(error: impl Display) -> Trouble {
    format!("The snapshot of the loaded data cannot be read: {error}.")
}
