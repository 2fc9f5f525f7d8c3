//! Redis's dictionaries for autocompletion: strings with a score and a payload, found by a prefix.
//!
//! They are keys like any other, and have nothing to do with search indexes. Writing commands are replicated as they were sent.

mod codec;
mod commands;
mod complete;
mod value;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "trietype0",
    group: "search",
    acl_category: None,
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"trietype0", written: 1, read: &[1, 2] },
    rdb_version: RDB_VERSION,
    requirement: "a dictionary of suggestions, which needs Redis 8",
    digest_number: 5,
};

pub(crate) static SUGGESTIONS: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[&commands::SUGADD, &commands::SUGDEL, &commands::SUGGET, &commands::SUGLEN],
    examples: Examples {
        build: &["FT.SUGADD key v 0.1", "FT.SUGADD key Word 2 PAYLOAD v", "FT.SUGADD key Word -2 INCR"],
        large: None,
        grow: "FT.SUGADD key i 1",
        modify: &["FT.SUGADD key v n", "FT.SUGADD key n v INCR PAYLOAD v", "FT.SUGDEL key n", "FT.SUGDEL key Word"],
        read: &["FT.SUGGET key n FUZZY MAX 99 WITHSCORES WITHPAYLOADS", "FT.SUGGET key n", "FT.SUGLEN key"],
    },
};
