//! Scalable Bloom filters: the BF commands. The same commands set the same bits as in Redis.

mod codec;
mod read;
mod value;
mod write;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "MBbloom--",
    group: "bf",
    acl_category: Some("bloom"),
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"MBbloom--", written: 4, read: &[1, 2, 3, 4] },
    rdb_version: RDB_VERSION,
    requirement: "a Bloom filter, which needs Redis 8",
    digest_number: 5,
};

pub(crate) static BLOOM: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &write::RESERVE,
        &write::ADD,
        &write::MADD,
        &write::INSERT,
        &write::LOADCHUNK,
        &read::EXISTS,
        &read::MEXISTS,
        &read::CARD,
        &read::INFO,
        &read::DEBUG,
        &read::SCANDUMP,
    ],
    examples: Examples {
        build: &["BF.RESERVE key 0.001 2", "BF.MADD key A B v v"],
        large: Some("BF.RESERVE key 0.001 20000"),
        grow: "BF.ADD key i",
        modify: &["BF.ADD key v", "BF.MADD key v v v", "BF.INSERT key CAPACITY n EXPANSION n ITEMS v v", "BF.LOADCHUNK key v n"],
        read: &["BF.EXISTS key v", "BF.MEXISTS key A v v", "BF.CARD key", "BF.INFO key", "BF.DEBUG key", "BF.SCANDUMP key n"],
    },
};
