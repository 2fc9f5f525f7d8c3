//! Valkey's path hashes: binary paths in order, each with fields and values, found exactly or as prefixes of a query.
//!
//! Writing commands are replicated as they were sent. Only Valkey's dialect of RDB has the type, so a file with such a value is
//! written in that dialect.

mod codec;
mod pages;
mod read;
mod scan;
mod syntax;
#[cfg(test)]
mod tests;
mod value;
mod write;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::PATH_HASH_VERSION;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "pathhash",
    group: "pathhash",
    acl_category: Some("pathhash"),
    event_class: NotifyFlags::PATH_HASH,
    rdb_id: RdbId::Plain(23),
    rdb_version: PATH_HASH_VERSION,
    requirement: "a path hash, which needs Valkey 9.2",
    digest_number: 7,
};

pub(crate) static PATH_HASH: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &write::PHSET,
        &write::PHMSET,
        &write::PHDEL,
        &write::PHPATHDEL,
        &read::PHGET,
        &read::PHMGET,
        &read::PHGETALL,
        &read::PHPATHEXISTS,
        &read::PHPATHCOUNT,
        &read::PHPREFIXES,
        &scan::PHSCAN,
        &scan::PHPATHSCAN,
    ],
    examples: Examples {
        build: &[
            "PHSET key 1 FIELDS 2 n v Name Word",
            "PHMSET key 12 FIELDS 1 n v /Path FIELDS 1 0 AAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
        ],
        large: None,
        grow: "PHMSET key i FIELDS 1 Name v 2 FIELDS 1 i v",
        modify: &[
            "PHSET key n FIELDS 2 n v n v",
            "PHSET key v FNX FIELDS 1 n v",
            "PHSET key 1 FXX FIELDS 1 Name v",
            "PHMSET key n FIELDS 1 n v v FIELDS 1 n v",
            "PHDEL key n n Name",
            "PHDEL key /Path",
            "PHPATHDEL key n",
            "PHPATHDEL key 1 WITHSUBPATHS",
        ],
        read: &[
            "PHGET key 1 n Name",
            "PHMGET key n FIELDS 2 n Name v FIELDS 1 n",
            "PHGETALL key n",
            "PHPATHEXISTS key v",
            "PHPATHCOUNT key",
            "PHPATHCOUNT key PREFIX n",
            "PHPREFIXES key 123 WITHVALUES",
            "PHPREFIXES key v LENGTHS FIELDS 1 n COUNT 1 EXCLUDESELF",
            "PHSCAN key 2 0",
            "PHPATHSCAN key 0 COUNT 40",
        ],
    },
};
