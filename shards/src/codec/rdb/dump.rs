//! Writing the payload of DUMP: the type, the value, the RDB version and a checksum.

use super::super::crc64::crc64;
use super::encode::{Encoding, encode_value, value_type, version_of};
use super::write::Compression;
use super::{Dialect, RELEASED_VERSION};
use crate::keyspace::Value;

/// Room that a payload has from the start, so that a short one is allocated once.
const SHORT_PAYLOAD_BYTES: usize = 128;

/// A value in the form that DUMP returns and RESTORE accepts. MIGRATE sends the same.
pub fn dump_payload(value: Value<'_>, dialect: Dialect) -> Vec<u8> {
    let mut payload = Vec::with_capacity(SHORT_PAYLOAD_BYTES);
    dump_into(value, dialect, &mut payload);
    payload
}

/// Replaces the contents of `payload` with the value's [`dump_payload`].
pub fn dump_into(value: Value<'_>, dialect: Dialect, payload: &mut Vec<u8>) {
    let needed = match value {
        Value::Stream(stream) if dialect.needs_shortest_backlen(stream) => RELEASED_VERSION,
        _ => version_of(value),
    };
    let dialect = dialect.for_data(needed);
    payload.clear();
    payload.push(value_type(value, dialect));
    encode_value(value, Encoding { compression: Compression::Lzf, dialect }, payload);
    payload.extend_from_slice(&dialect.version(needed).to_le_bytes());
    let crc = crc64(0, payload);
    payload.extend_from_slice(&crc.to_le_bytes());
}
