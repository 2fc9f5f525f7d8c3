//! Cuckoo filters: the CF commands. The same commands put the same fingerprints into the same slots as in Redis.

mod codec;
mod read;
mod table;
mod value;
mod write;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "MBbloomCF",
    group: "cf",
    acl_category: Some("cuckoo"),
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"MBbloomCF", written: 4, read: &[0, 1, 2, 3, 4] },
    rdb_version: RDB_VERSION,
    requirement: "a cuckoo filter, which needs Redis 8",
    digest_number: 5,
};

pub(crate) static CUCKOO: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &write::RESERVE,
        &write::ADD,
        &write::ADDNX,
        &write::INSERT,
        &write::INSERTNX,
        &write::DEL,
        &write::COMPACT,
        &write::LOADCHUNK,
        &read::EXISTS,
        &read::MEXISTS,
        &read::COUNT,
        &read::INFO,
        &read::DEBUG,
        &read::SCANDUMP,
    ],
    examples: Examples {
        build: &["CF.RESERVE key 4 EXPANSION 2", "CF.INSERT key ITEMS A B C D E F G H I J K v", "CF.DEL key B"],
        large: Some("CF.RESERVE key 40000 BUCKETSIZE 5"),
        grow: "CF.ADD key i",
        modify: &[
            "CF.ADD key v",
            "CF.ADDNX key v",
            "CF.INSERT key CAPACITY n ITEMS v v",
            "CF.INSERTNX key NOCREATE ITEMS v v",
            "CF.DEL key v",
            "CF.COMPACT key",
            "CF.LOADCHUNK key v n",
        ],
        read: &["CF.EXISTS key v", "CF.MEXISTS key A v v", "CF.COUNT key v", "CF.INFO key", "CF.DEBUG key", "CF.SCANDUMP key n"],
    },
};
