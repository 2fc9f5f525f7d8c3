//! Everything that the reader reports for a file. It must not depend on how the file was cut into chunks.
//!
//! Used by the unit tests and by the fuzz target, which includes it beside `crate::codec`.

use crate::codec::rdb::file::{Checksum, End, Event, FileError, FileReader, Record, Records};
use crate::codec::rdb::{Compression, ValueLimits, dump_payload, encode_value, value_type};

/// The result of reading a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// A line for each event.
    pub events: Vec<String>,
    pub end: Option<End>,
    pub error: Option<FileError>,
    /// Bytes behind the end.
    pub rest: usize,
}

/// Feeds `file` cut at the ascending offsets `cuts`.
pub(crate) fn judge(file: &[u8], cuts: impl IntoIterator<Item = usize>, limits: &ValueLimits) -> Verdict {
    let mut cuts = cuts.into_iter().peekable();
    if cuts.peek().is_none() {
        assert!(
            streamed(file, 5, limits) == streamed(file, usize::MAX, limits),
            "a record is the same when it is decoded while it is read"
        );
    }
    let mut verdict = Verdict::default();
    let mut reader = FileReader::new(Checksum::On);
    let mut fed = 0;
    for arrived in cuts.chain([file.len()]) {
        let chunk = &file[fed..arrived];
        fed = arrived;
        loop {
            let before = reader.offset();
            match reader.next(chunk) {
                Ok(Some(Event::End(end))) => verdict.end = Some(end),
                Ok(Some(event)) => verdict.events.push(line(&event, limits)),
                Ok(None) => break,
                Err(error) => {
                    assert!(error.offset <= fed as u64 && error.offset >= before.min(error.offset));
                    verdict.error = Some(error);
                    return verdict;
                }
            }
            assert!(reader.offset() > before && reader.offset() <= fed as u64, "every event takes bytes");
        }
        let held = reader.gathered_bytes();
        assert!(held <= 8192 + 2 * fed, "{held} bytes held for {fed} of input");
        if verdict.end.is_some() {
            verdict.rest = reader.rest(chunk).len() + file.len() - fed;
            break;
        }
    }
    verdict.error = reader.finish().err();
    verdict
}

/// The keys and the end of a file that comes in chunks of `len` bytes, with each record that spans chunks decoded while it is read.
/// `None` after any error.
fn streamed(mut file: &[u8], len: usize, limits: &ValueLimits) -> Option<(Vec<Vec<u8>>, End)> {
    let dump = |record: &Record<'_>| {
        record.entry(limits).map(|entry| [entry.key(), &dump_payload(entry.value(), Default::default())].concat())
    };
    let mut reader = FileReader::new(Checksum::On);
    let mut keys = Vec::new();
    while let Some(chunk) = file.chunks(len).next() {
        file = &file[chunk.len()..];
        while let Some(event) = reader.next(chunk).ok()? {
            match event {
                Event::Key(record) => keys.push(dump(&record).ok()?),
                Event::End(end) => return Some((keys, end)),
                _ => {}
            }
        }
        if reader.has_long_record(0) {
            let mut taken = 0;
            let mut chunks = file.chunks(len).inspect(|chunk| taken += chunk.len());
            let (key, unused) = reader.finish_record(&mut |chunk| chunk.extend(chunks.next().unwrap_or_default()), dump).ok()?;
            keys.push(key);
            file = &file[taken - unused..];
        }
    }
    None
}

fn line(event: &Event<'_>, limits: &ValueLimits) -> String {
    match event {
        Event::Key(record) if record.unsupported().is_some() => shown(record, limits),
        Event::Key(record) => {
            let mut batch = Vec::new();
            record.append_to(&mut batch);
            record.append_to(&mut batch);
            let again: Vec<_> = Records::new(&batch).map(|record| shown(&record.expect("cut once already"), limits)).collect();
            let direct = shown(record, limits);
            assert_eq!(again, [direct.clone(), direct.clone()], "a batch carries records as they are");
            direct
        }
        other => format!("{other:?}"),
    }
}

/// A record with its value decoded and encoded again.
fn shown(record: &Record<'_>, limits: &ValueLimits) -> String {
    let value = match record.entry(limits) {
        Ok(entry) => {
            assert_eq!((entry.key(), entry.expiry()), (&record.key[..], record.expiry_ms));
            let mut bytes = vec![value_type(entry.value(), Default::default())];
            encode_value(entry.value(), Compression::None, &mut bytes);
            bytes.escape_ascii().to_string()
        }
        Err(error) => error.to_string(),
    };
    let Record { key, expiry_ms, access, offset, .. } = record;
    format!("{} {expiry_ms:?} {access:?} at {offset}: {value}", key.escape_ascii())
}
