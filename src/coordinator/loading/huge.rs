//! Loading the values whose records are too long to hold.
//!
//! This thread decodes such a value while it reads the record, and sends the entry to the key's core. A core could not do that, as a
//! decoder cannot stop within a value to wait for the disk or the primary. The nodes of a stream are independent of each other, so all
//! cores decode those, and this thread only what follows them.

use super::rdb::unreadable;
use super::source::Source;
use super::{LoadError, Session};
use crate::core::compaction::plain_room_for_loads;
use crate::exchange::coordinator::Load;
use crossbeam_channel::{Receiver, bounded};
use kvheap::Account;
use kvshard::ShardId;
use kvshard::codec::rdb::CodecError;
use kvshard::codec::rdb::file::{Cause, FileError, FileReader, Record};
use kvshard::keyspace::dictionaries::Dictionaries;
use kvshard::keyspace::load::{DecodedKey, RecordDecoder};
use kvshard::keyspace::slot::SlotId;
use kvshard::value::stream::Log;
use std::path::Path;

/// Bytes of a huge stream that a core gets at once, at least.
const STREAM_PART_BYTES: usize = 64 << 10;

/// The state of the huge values of one RDB.
pub(super) struct HugeValues {
    /// A value is huge once so many of its bytes are buffered.
    bytes_min: usize,
    decoder: RecordDecoder,
    dictionaries: Box<Dictionaries>,
    /// Receivers for the decoded parts of the huge stream being read, in order.
    stream: Vec<Receiver<Result<Log, CodecError>>>,
}

impl HugeValues {
    pub(crate) fn new(session: &mut Session<'_>) -> Result<Self, LoadError> {
        let (sender, receiver) = bounded(1);
        session.tell_first(Load::SendDecoder(sender));
        // The cores answer when they have freed the former data set.
        session.flush()?;
        let decoder = receiver.try_recv().expect("the cores are through");
        let bytes_min = session.window_bytes / 2;
        #[cfg(test)]
        let bytes_min = crate::exchange::pieces::SIMULATED_BUFFER_BYTES.get().unwrap_or(bytes_min);
        Ok(HugeValues { bytes_min, decoder, dictionaries: Box::default(), stream: Vec::new() })
    }

    /// The most bytes that the reader should get between two calls of [`HugeValues::relieve`].
    pub(crate) fn chunk_bytes_max(&self) -> usize {
        self.bytes_min
    }

    /// Whether the next record is what is left of a huge stream.
    pub(crate) fn is_within_stream(&self) -> bool {
        !self.stream.is_empty()
    }

    /// Call between chunks. If the reader has buffered much of a value of database `db`, loads that part, or all of the value.
    pub(crate) fn relieve(
        &mut self,
        session: &mut Session<'_>,
        reader: &mut FileReader,
        source: &mut Source,
        db: usize,
    ) -> Result<(), LoadError> {
        if let Some(nodes) = reader.take_stream_nodes(if self.is_within_stream() { STREAM_PART_BYTES } else { self.bytes_min }) {
            let (decoded, awaited) = bounded(1);
            let bytes = nodes.bytes_len();
            self.stream.push(awaited);
            return session.send(
                ShardId::at(self.stream.len() % session.to_cores.cores()),
                Load::StreamNodes(nodes, decoded),
                bytes,
            );
        }
        if !reader.has_long_record(self.bytes_min) {
            return Ok(());
        }
        if self.is_within_stream() {
            session.flush()?;
        }
        self.decoder.plain_room = plain_room_for_loads(&session.node.current_config());
        let mut read = Ok(());
        let decoded = reader.finish_record(&mut |chunk| read = read_chunk(session, source, chunk), |record| self.decode(record));
        read?;
        let (key, unused) = decoded.map_err(|error| unreadable(&source.path, &error))?;
        source.keep(unused);
        send(session, db, key)?;
        session.delay(source.used_to())
    }

    /// Sends a huge stream to its owner: the parts that the cores have decoded, and the record with the remainder.
    pub(crate) fn end_stream(
        &mut self,
        session: &mut Session<'_>,
        record: &Record<'_>,
        path: &Path,
        db: usize,
    ) -> Result<(), LoadError> {
        session.flush()?;
        send(session, db, self.decode(record).map_err(|error| unreadable(path, &error))?)
    }

    pub(crate) fn finish(self, session: &Session<'_>) {
        session.tell_first(Load::Dictionaries(self.dictionaries));
    }

    fn decode(&mut self, record: &Record<'_>) -> Result<DecodedKey<'static>, FileError> {
        let earlier: Result<_, _> = self.stream.drain(..).map(|part| part.try_recv().expect("the cores are through")).collect();
        let earlier = earlier.map_err(|error| record.error(0, Cause::Value(error)))?;
        let entry = self.decoder.decode(record, earlier, &mut self.dictionaries, &mut Default::default())?;
        Ok(DecodedKey { key: record.key.to_vec().into(), access: record.access, entry })
    }
}

fn read_chunk(session: &mut Session<'_>, source: &mut Source, chunk: &mut Vec<u8>) -> Result<(), LoadError> {
    let _account = Account::Saves.enter();
    session.read(source.used_to())?;
    session.await_bytes(source)?;
    chunk.extend_from_slice(source.next()?);
    Ok(())
}

fn send(session: &mut Session<'_>, db: usize, key: DecodedKey<'static>) -> Result<(), LoadError> {
    let owner = session.node.layout.lock().shard_of(SlotId::of_key(&key.key));
    let bytes = key.entry.as_ref().map_or(0, |entry| entry.value().heap_bytes());
    session.send(owner, Load::Decoded { db, key, bytes }, bytes)
}
