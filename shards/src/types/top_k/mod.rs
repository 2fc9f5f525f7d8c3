//! Redis's Top-K lists, which track the most frequent items of a stream.

mod codec;
mod commands;
mod decay;
mod heap;
mod value;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "TopK-TYPE",
    group: "module",
    acl_category: Some("topk"),
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"TopK-TYPE", written: 0, read: &[0] },
    rdb_version: RDB_VERSION,
    requirement: "a Top-K list, which needs Redis 8",
    digest_number: 5,
};

pub(crate) static TOP_K: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &commands::RESERVE,
        &commands::ADD,
        &commands::INCRBY,
        &commands::QUERY,
        &commands::COUNT,
        &commands::LIST,
        &commands::INFO,
    ],
    examples: Examples {
        build: &["TOPK.RESERVE key 4 3 2 0.9", "TOPK.INCRBY key Word 5 v 2"],
        large: Some("TOPK.RESERVE key 300 2000 2 0.9"),
        grow: "TOPK.ADD key i",
        modify: &["TOPK.RESERVE key n", "TOPK.ADD key n n v", "TOPK.INCRBY key n v v 100"],
        read: &["TOPK.LIST key WITHCOUNT", "TOPK.QUERY key n v", "TOPK.COUNT key n v", "TOPK.INFO key"],
    },
};

#[cfg(test)]
mod tests;
