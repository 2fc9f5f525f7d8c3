//! Redis's Count-Min sketches, which estimate how often each item has occurred. They agree with Redis's to the bit.

mod codec;
mod commands;
mod value;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "CMSk-TYPE",
    group: "module",
    acl_category: Some("cms"),
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"CMSk-TYPE", written: 0, read: &[0] },
    rdb_version: RDB_VERSION,
    requirement: "a Count-Min sketch, which needs Redis 8",
    digest_number: 5,
};

pub(crate) static COUNT_MIN: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &commands::INITBYDIM,
        &commands::INITBYPROB,
        &commands::INCRBY,
        &commands::MERGE,
        &commands::QUERY,
        &commands::INFO,
    ],
    examples: Examples {
        build: &["CMS.INITBYDIM key 8 2", "CMS.INCRBY key n 3 v 1"],
        large: Some("CMS.INITBYDIM key 5000 2"),
        grow: "CMS.INCRBY key i 1",
        modify: &[
            "CMS.INITBYPROB key 0.25 0.3",
            "CMS.INCRBY key n v v n",
            "CMS.MERGE key 1 key",
            "CMS.MERGE key 2 key key WEIGHTS n -1",
        ],
        read: &["CMS.QUERY key n n v v", "CMS.INFO key"],
    },
};

#[cfg(test)]
mod tests;
