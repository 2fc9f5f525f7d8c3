//! Redis's vector sets: named vectors with attributes, found by cosine similarity. `kvvector::set` has the vectors and the graph.
//!
//! Writing commands are replicated as they were sent. As in Redis, they publish no keyspace events of their own.

mod codec;
mod filter;
mod read;
mod search;
mod syntax;
#[cfg(test)]
mod tests;
mod value;
mod write;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "vectorset",
    group: "module",
    acl_category: None,
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"vectorset", written: 0, read: &[0] },
    rdb_version: RDB_VERSION,
    requirement: "a vector set, which needs Redis 8",
    digest_number: 5,
};

pub(crate) static VECTOR_SET: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &write::VADD,
        &write::VREM,
        &write::VSETATTR,
        &search::VSIM,
        &read::VCARD,
        &read::VDIM,
        &read::VEMB,
        &read::VGETATTR,
        &read::VINFO,
        &read::VISMEMBER,
        &read::VLINKS,
        &read::VRANDMEMBER,
        &read::VRANGE,
    ],
    examples: Examples {
        build: &["VADD key REDUCE 3 VALUES 4 v n -7 v A M 4 SETATTR {}", "VADD key REDUCE 3 VALUES 4 n v v -9 n M 4"],
        large: None,
        grow: "VADD key REDUCE 3 VALUES 4 v n -20 v i M 4 EF 8",
        modify: &[
            "VADD key REDUCE 3 VALUES 4 v n -7 v v M 4",
            "VADD key REDUCE 3 VALUES 4 n 0 0 0 n M 4 CAS SETATTR v",
            "VADD key VALUES 2 n v A BIN",
            "VADD key VALUES 2 n v A NOQUANT",
            "VSETATTR key n v",
            "VREM key n",
            "VREM key A",
        ],
        read: &[
            "VSIM key VALUES 3 v n -3 COUNT 40 WITHSCORES WITHATTRIBS",
            "VSIM key ELE n COUNT 1 EF 1 FILTER n FILTER-EF 3",
            "VRANGE key - + 40",
            "VEMB key A",
            "VEMB key n RAW",
            "VLINKS key n WITHSCORES",
            "VGETATTR key n",
            "VISMEMBER key v",
            // A count beyond the size leaves nothing to chance.
            "VRANDMEMBER key 1000000",
            "VINFO key",
            "VCARD key",
            "VDIM key",
        ],
    },
};
