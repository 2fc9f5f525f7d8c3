//! The values of a snapshot that are in the tier. The coordinator reads them, many at a time, and makes their records.

use super::snapshot::SaveError;
use ahash::RandomState;
use kvshard::Settings;
use kvshard::keyspace::cut::StoredRecord;
use kvshard::tier::Stored;

/// The values that are read side by side: so many, or as many as have so many bytes.
const BATCH_VALUES: usize = 512;
const BATCH_BYTES: usize = 512 << 10;

/// Takes a batch out of `values`, and returns its records. `None`: there are no more.
pub(super) fn next_records(values: &mut Vec<StoredRecord>, hasher: &RandomState) -> Result<Option<Vec<u8>>, SaveError> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while let Some(value) = values.pop_if(|_| batch.len() < BATCH_VALUES && bytes < BATCH_BYTES) {
        bytes += value.stored().record_bytes();
        batch.push(value);
    }
    if batch.is_empty() {
        return Ok(None);
    }
    let _fetches = Stored::fetch_all(batch.iter().map(StoredRecord::stored));
    let settings = Settings::default();
    let mut records = Vec::with_capacity(bytes + bytes / 8);
    batch.iter().try_for_each(|value| value.write(&settings, hasher, &mut records)).map_err(|_| SaveError::Unreadable)?;
    Ok(Some(records))
}
