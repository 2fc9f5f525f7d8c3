//! Redis's time series. What is public serves the queries by label, which kvsearch runs on all shards.

mod aggregate;
mod codec;
mod create;
mod editor;
mod info;
mod labels;
mod linking;
mod read;
pub mod replies;
mod rule;
mod rule_codec;
mod samples;
mod scan;
pub mod syntax;
mod tail;
mod value;
mod write;

pub use aggregate::Accumulator;
pub use labels::Labels;
pub(crate) use linking::{RESTORES_LINKS, rename_linked};
pub use read::{RANGE_OPTIONS, obeys_latest};
pub use samples::Sample;
pub use scan::{RangeQuery, RangeScan};
pub use value::Series;

use super::{Description, Examples, Identity, RdbId, sketch};
use crate::codec::rdb::RDB_VERSION;
use crate::command::{Arg, ArgKind, Spec};
use crate::error::Error;
use crate::settings::NotifyFlags;

/// That of Redis Stack 7.4. Version 9 only adds a flag for an open bucket without samples, which is written as no open bucket.
const VERSION: u16 = 8;

static IDENTITY: Identity = Identity {
    name: "TSDB-TYPE",
    group: "module",
    acl_category: Some("timeseries"),
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"TSDB-TYPE", written: VERSION, read: &[6, 7, 8, 9] },
    rdb_version: RDB_VERSION,
    requirement: "a time series, which needs Redis 8",
    digest_number: 5,
};

pub const READING: Spec = Spec { since: "1.0.0", ..sketch::reading(&IDENTITY) };
const WRITING: Spec = Spec { since: "1.0.0", ..sketch::writing(&IDENTITY) };
pub const FROM: Arg = Arg::new("from", ArgKind::String);
pub const TO: Arg = Arg::new("to", ArgKind::String);

const NO_KEY: Error = Error::Text("ERR TSDB: the key does not exist");
const WRONG_TYPE: Error = Error::Text("ERR WRONGTYPE Operation against a key holding the wrong kind of value");

pub(crate) static TIME_SERIES: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &create::CREATE,
        &create::ALTER,
        &write::ADD,
        &write::MADD,
        &write::INCRBY,
        &write::DECRBY,
        &write::DEL,
        &linking::CREATERULE,
        &linking::DELETERULE,
        &editor::APPLY,
        &read::GET,
        &read::RANGE,
        &read::REVRANGE,
        &read::NRANGE,
        &read::NREVRANGE,
        &tail::READ,
        &info::INFO,
    ],
    examples: Examples {
        build: &["TS.CREATE key CHUNK_SIZE 48 DUPLICATE_POLICY SUM LABELS A n B v", "TS.ADD key v 0.1", "TS.ADD key n v"],
        large: None,
        grow: "TS.ADD key i 1.5",
        modify: &[
            "TS.CREATE key UNCOMPRESSED CHUNK_SIZE 48 DUPLICATE_POLICY LAST IGNORE 1 1",
            "TS.ALTER key RETENTION v LABELS A n",
            "TS.ADD key v v CHUNK_SIZE 48",
            "TS.ADD key v NAN CHUNK_SIZE 48 ON_DUPLICATE FIRST",
            "TS.MADD key v n key v n",
            "TS.INCRBY key n TIMESTAMP v CHUNK_SIZE 48",
            "TS.DECRBY key n TIMESTAMP v CHUNK_SIZE 48",
            "TS.DEL key v v",
            "TS.CREATERULE key key AGGREGATION SUM n",
            "TS.CREATERULE key key AGGREGATION TWA 5 n",
            "TS.DELETERULE key key",
            "_TS.APPLY key SET v n",
        ],
        read: &[
            "TS.GET key",
            "TS.RANGE key - +",
            "TS.REVRANGE key n + COUNT 40 AGGREGATION AVG,TWA,LAST 4 EMPTY",
            "TS.NRANGE 2 key key n v",
            "TS.NREVRANGE 1 key - v FILTER_BY_VALUE n v",
            "TS.READ key v MAX_COUNT 9",
            // A reply would show the memory, which depends on the history.
            "TS.INFO key DEBUG DEBUG",
        ],
    },
};

#[cfg(test)]
mod tests;
