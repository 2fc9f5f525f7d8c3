//! The contents of a snapshot file: an RDB, or commands that recreate the data (the base of an append-only file with
//! `aof-use-rdb-preamble no`).

use crate::exchange::coordinator::Snapshot;
use crate::exchange::functions::Functions;
use crate::exchange::persistence::Saving;
use crate::observe::{clock, memory};
use crate::persistence::rdb_input::BESIDE_LOG;
use ahash::RandomState;
use kvconfig::REDIS_VERSION;
use kvsearch::Catalog;
use kvshard::Settings;
use kvshard::codec::commands::write_value;
use kvshard::codec::rdb::file::{Checksum, Event, FileError, FileReader, FileWriter, Preamble, Replication};
use kvshard::codec::rdb::{Dialect, ValueLimits};
use kvshard::effects::{select, write_command};

/// Turns the cores' records into bytes of the file.
pub(crate) enum Body {
    Rdb(FileWriter),
    Commands(Box<Commands>),
}

/// Records as commands.
pub(crate) struct Commands {
    limits: ValueLimits,
    /// The header of a file in the dialect of the records.
    header: String,
    /// The database that the commands so far have selected.
    selected: Option<usize>,
}

impl Body {
    /// An RDB, whose header goes to `out`.
    pub(crate) fn rdb(checksum: Checksum, aof_base: bool, snapshot: &Snapshot, out: &mut Vec<u8>) -> Body {
        let mut writer = FileWriter::new(checksum, snapshot.compression);
        let position = snapshot.position();
        let preamble = Preamble {
            redis_version: REDIS_VERSION,
            format: snapshot.format,
            created_s: (clock::wall_ms() / 1000) as u64,
            used_memory_bytes: memory::used(),
            aof_base,
            replication: position.as_ref().map(|position| Replication {
                stream_db: position.db.into(),
                id: position.id.as_str(),
                offset: position.offset.0,
            }),
        };
        writer.header(&preamble, out);
        if snapshot.is_beside_log && !aof_base && !matches!(snapshot.saving, Saving::Replicas { streamed: true, .. }) {
            writer.aux(BESIDE_LOG, b"1", out);
        }
        writer.records(&snapshot.catalog.encode_aux(), out);
        snapshot.functions.libraries().for_each(|library| writer.library(&library.code, out));
        for (db, &(keys, expiring)) in snapshot.databases.iter().enumerate().filter(|(_, (keys, _))| *keys > 0) {
            writer.select_db(db as u64, out);
            writer.resize_db(keys, expiring, out);
        }
        Body::Rdb(writer)
    }

    /// Commands, of which the first go to `out`. `format`: the RDB version that the records need.
    pub(crate) fn commands(functions: &Functions, catalog: &Catalog, format: u16, out: &mut Vec<u8>) -> Body {
        // Versions alone would keep a server without search from loading the file.
        catalog
            .rewrite()
            .iter()
            .filter(|_| catalog.has_definitions())
            .for_each(|command| write_command(out, command.args().iter()));
        for library in functions.libraries() {
            write_command(out, [&b"FUNCTION"[..], b"LOAD", &library.code].into_iter());
        }
        // The values are only decoded to be written out again, so their encodings do not matter.
        let limits = ValueLimits::new(&Settings::default(), &RandomState::new());
        let header =
            if Dialect::of_version(format).is_valkey() { format!("VALKEY{format:03}") } else { format!("REDIS{format:04}") };
        Body::Commands(Box::new(Commands { limits, header, selected: None }))
    }

    /// Appends the records of one piece.
    pub(crate) fn records(&mut self, records: &[u8], out: &mut Vec<u8>) {
        match self {
            Body::Rdb(writer) => writer.records(records, out),
            Body::Commands(commands) => commands.records(records, out).expect("the cores write records that can be read"),
        }
    }

    /// Appends a part of a long record, which has the file's form already.
    pub(crate) fn part(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        match self {
            Body::Rdb(writer) => writer.records(bytes, out),
            Body::Commands(commands) => {
                commands.selected = None;
                out.extend_from_slice(bytes);
            }
        }
    }

    pub(crate) fn end(self, out: &mut Vec<u8>) {
        match self {
            Body::Rdb(writer) => writer.end(out),
            Body::Commands(_) => {}
        }
    }
}

impl Commands {
    fn records(&mut self, records: &[u8], out: &mut Vec<u8>) -> Result<(), FileError> {
        let mut reader = FileReader::new(Checksum::Off);
        let nothing_yet = reader.next(self.header.as_bytes())?;
        debug_assert!(nothing_yet.is_none(), "a header is no event");
        let mut db = 0;
        while let Some(event) = reader.next(records)? {
            match event {
                Event::SelectDb(number) => db = number as usize,
                Event::Key(record) => {
                    select(db, &mut self.selected, out);
                    let entry = record.entry(&self.limits)?;
                    write_value(&record.key, entry.value(), record.expiry_ms, out, &mut |_| {});
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::codec::rdb::Compression;
    use kvshard::codec::rdb::file::{encode_record, select_db};
    use kvshard::keyspace::Value;

    #[test]
    fn records_become_the_commands_that_make_their_keys() {
        let mut piece = Vec::new();
        select_db(3, &mut piece);
        encode_record(b"a", Value::Integer(5), Some(1_900_000_000_000), None, Compression::None, &mut piece);
        encode_record(b"b", Value::Short(b"text"), None, None, Compression::None, &mut piece);
        let mut other = Vec::new();
        select_db(0, &mut other);
        encode_record(b"c", Value::Integer(1), None, None, Compression::None, &mut other);
        let mut out = Vec::new();
        let mut body = Body::commands(&Functions::default(), &Catalog::default(), kvshard::codec::rdb::RDB_VERSION, &mut out);
        [&piece, &piece, &other].into_iter().for_each(|piece| body.records(piece, &mut out));
        body.end(&mut out);
        let text = String::from_utf8(out).unwrap().replace("\r\n", " ");
        let keys = "*3 $3 SET $1 a $1 5 *3 $9 PEXPIREAT $1 a $13 1900000000000 *3 $3 SET $1 b $4 text ";
        assert_eq!(text, format!("*2 $6 SELECT $1 3 {keys}{keys}*2 $6 SELECT $1 0 *3 $3 SET $1 c $1 1 "));
    }
}
