//! Redis 8.8's arrays: sparse maps from indexes of 64 bits to strings, with a cursor for insertions and rings.
//!
//! `value` and `page` are the data structure, and `codec` is its side of [`DataType`](super::DataType). The other files hold the
//! commands. All writing commands are replicated as they were sent.

mod aggregate;
mod codec;
mod cursor;
mod grep;
mod images;
mod info;
mod number;
mod page;
mod read;
mod regex;
mod syntax;
mod value;
mod write;

use super::{Description, Examples, Identity, RdbId};
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "array",
    group: "array",
    acl_category: Some("array"),
    event_class: NotifyFlags::ARRAY,
    rdb_id: RdbId::Plain(28),
    rdb_version: 14,
    requirement: "an array, which needs Redis 8.8",
    digest_number: 7,
};

pub(crate) static ARRAY: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &aggregate::AROP,
        &cursor::ARINSERT,
        &cursor::ARLASTITEMS,
        &cursor::ARNEXT,
        &cursor::ARRING,
        &cursor::ARSEEK,
        &grep::ARGREP,
        &info::ARINFO,
        &read::ARCOUNT,
        &read::ARGET,
        &read::ARGETRANGE,
        &read::ARLEN,
        &read::ARMGET,
        &read::ARSCAN,
        &write::ARDEL,
        &write::ARDELRANGE,
        &write::ARMSET,
        &write::ARSET,
    ],
    examples: Examples {
        build: &["ARINSERT key v Word 1.5", "ARMSET key 5 AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA 10000000000000000000 -7"],
        large: None,
        grow: "ARSET key i Value",
        modify: &[
            "ARSET key n v v",
            "ARMSET key v v n 2.5",
            "ARINSERT key v",
            "ARRING key n v v",
            "ARSEEK key n",
            "ARDEL key n n",
            "ARDELRANGE key n v",
        ],
        read: &[
            "ARSCAN key 0 18446744073709551614",
            "ARNEXT key",
            "ARGET key n",
            "ARMGET key n v",
            "ARGETRANGE key n n",
            "ARLEN key",
            "ARCOUNT key",
            "ARLASTITEMS key n REV",
            "AROP key n v SUM",
            "ARGREP key - + MATCH n RE ^[12] WITHVALUES",
            "ARINFO key",
        ],
    },
};
