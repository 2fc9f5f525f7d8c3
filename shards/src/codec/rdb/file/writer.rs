//! Writing an RDB file into a buffer, which the caller may empty at any time.

use super::super::module::ModuleAux;
use super::super::{
    Compression, Dialect, Encoding, encode_value, module_field, value_type, write_length, write_library, write_string,
};
use super::{Checksum, MAGIC, VALKEY_MAGIC, opcode};
use crate::codec::crc64::crc64;
use crate::keyspace::Value;

/// The data for the beginning of a file.
#[derive(Clone, Copy, Debug)]
pub struct Preamble<'a> {
    pub redis_version: &'a str,
    /// The version of the format: the oldest that has the types of all values, see [`Db::newest_form`](crate::keyspace::Db::newest_form).
    pub format: u16,
    /// Seconds since 1970.
    pub created_s: u64,
    pub used_memory_bytes: u64,
    /// Whether it is the base of an append-only file.
    pub aof_base: bool,
    /// The replication id and offset to which the data belongs; `None` if there are none.
    pub replication: Option<Replication<'a>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Replication<'a> {
    /// The database selected at this point of the stream; -1 if none is.
    pub stream_db: i64,
    pub id: &'a str,
    pub offset: u64,
}

/// The access clock of a key, in the form of RDB files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    IdleSeconds(u64),
    /// The logarithmic counter of LFU.
    Frequency(u8),
}

/// Appends one key with its value, expiry and access clock. Needs no writer, so that several cores can encode at the same time;
/// [`FileWriter::records`] then adds the result to the file.
pub fn encode_record(
    key: &[u8],
    value: Value<'_>,
    expiry_ms: Option<i64>,
    access: Option<Access>,
    encoding: impl Into<Encoding>,
    out: &mut Vec<u8>,
) {
    let encoding = encoding.into();
    begin_record(key, value_type(value, encoding.dialect), expiry_ms, access, encoding.compression, out);
    encode_value(value, encoding, out);
}

/// Appends all of a record but its value.
pub fn begin_record(
    key: &[u8],
    value_type: u8,
    expiry_ms: Option<i64>,
    access: Option<Access>,
    compression: Compression,
    out: &mut Vec<u8>,
) {
    attributes(expiry_ms, access, out);
    out.push(value_type);
    write_string(key, compression, out);
}

/// Appends a module's auxiliary data, for [`FileWriter::records`].
pub fn encode_module_aux(aux: &ModuleAux<'_>, out: &mut Vec<u8>) {
    out.push(opcode::MODULE_AUX);
    for number in [aux.id, module_field::UNSIGNED, aux.when] {
        write_length(number, out);
    }
    out.extend_from_slice(&aux.fields);
    write_length(module_field::END, out);
}

/// Appends an auxiliary field. It may stand between any two records, and servers skip a name that they do not know.
pub fn encode_aux(name: &[u8], value: &[u8], compression: Compression, out: &mut Vec<u8>) {
    out.push(opcode::AUX);
    write_string(name, compression, out);
    write_string(value, compression, out);
}

/// Appends the opcode that selects the database of the following records.
pub fn select_db(db: u64, out: &mut Vec<u8>) {
    out.push(opcode::SELECT_DB);
    write_length(db, out);
}

/// Appends a key's expiry and access clock, which come before its type.
pub(super) fn attributes(expiry_ms: Option<i64>, access: Option<Access>, out: &mut Vec<u8>) {
    if let Some(at_ms) = expiry_ms {
        out.push(opcode::EXPIRY_MS);
        out.extend_from_slice(&at_ms.to_le_bytes());
    }
    match access {
        Some(Access::IdleSeconds(seconds)) => {
            out.push(opcode::IDLE);
            write_length(seconds, out);
        }
        Some(Access::Frequency(frequency)) => out.extend_from_slice(&[opcode::FREQUENCY, frequency]),
        None => {}
    }
}

/// Writes a file and computes its checksum. Every method appends to `out`, which may be emptied between calls.
pub struct FileWriter {
    checksum: Checksum,
    compression: Compression,
    crc: u64,
    written: u64,
}

impl FileWriter {
    pub fn new(checksum: Checksum, compression: Compression) -> Self {
        FileWriter { checksum, compression, crc: 0, written: 0 }
    }

    /// Bytes of the file so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Magic, version and auxiliary fields, in Redis's order.
    pub fn header(&mut self, about: &Preamble<'_>, out: &mut Vec<u8>) {
        self.append(out, |out, compression| {
            match Dialect::of_version(about.format) {
                Dialect::Redis | Dialect::Redis86 | Dialect::Redis88 => {
                    out.extend([&MAGIC[..], format!("{:04}", about.format).as_bytes()].concat())
                }
                Dialect::Valkey | Dialect::Valkey90 => {
                    out.extend([&VALKEY_MAGIC[..], format!("{:03}", about.format).as_bytes()].concat())
                }
            }
            let mut aux = |name: &str, value: &str| encode_aux(name.as_bytes(), value.as_bytes(), compression, out);
            aux("redis-ver", about.redis_version);
            aux("redis-bits", &usize::BITS.to_string());
            aux("ctime", &about.created_s.to_string());
            aux("used-mem", &about.used_memory_bytes.to_string());
            if let Some(replication) = &about.replication {
                aux("repl-stream-db", &replication.stream_db.to_string());
                aux("repl-id", replication.id);
                aux("repl-offset", &replication.offset.to_string());
            }
            aux("aof-base", if about.aof_base { "1" } else { "0" });
        });
    }

    /// A further field of the header.
    pub fn aux(&mut self, name: &[u8], value: &[u8], out: &mut Vec<u8>) {
        self.append(out, |out, compression| encode_aux(name, value, compression, out));
    }

    /// A library of functions; these stand before the keys.
    pub fn library(&mut self, code: &[u8], out: &mut Vec<u8>) {
        self.append(out, |out, compression| write_library(code, compression, out));
    }

    pub fn select_db(&mut self, db: u64, out: &mut Vec<u8>) {
        self.append(out, |out, _| select_db(db, out));
    }

    /// How many keys the selected database has, and how many of them expire.
    pub fn resize_db(&mut self, keys: u64, expiring: u64, out: &mut Vec<u8>) {
        self.append(out, |out, _| {
            out.push(opcode::RESIZE_DB);
            write_length(keys, out);
            write_length(expiring, out);
        });
    }

    pub fn record(&mut self, key: &[u8], value: Value<'_>, expiry_ms: Option<i64>, access: Option<Access>, out: &mut Vec<u8>) {
        self.append(out, |out, compression| encode_record(key, value, expiry_ms, access, compression, out));
    }

    /// Records that [`encode_record`] made.
    pub fn records(&mut self, records: &[u8], out: &mut Vec<u8>) {
        self.append(out, |out, _| out.extend_from_slice(records));
    }

    /// The last bytes of the file.
    pub fn end(mut self, out: &mut Vec<u8>) {
        self.append(out, |out, _| out.push(opcode::END));
        // 0 if the checksum is not computed, which readers recognize.
        out.extend_from_slice(&self.crc.to_le_bytes());
    }

    fn append(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>, Compression)) {
        let from = out.len();
        write(out, self.compression);
        self.written += (out.len() - from) as u64;
        if self.checksum == Checksum::On {
            self.crc = crc64(self.crc, &out[from..]);
        }
    }
}
