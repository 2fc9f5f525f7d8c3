//! Redis 8.12's Roaring bitmaps: rows of bits that take memory only where bits are set.
//!
//! `value` and `container` are the data structure, and `codec` is its side of [`DataType`](super::DataType). The type has no
//! commands of its own: those of `family/bitmap/` work on strings and on these values alike.

mod codec;
mod container;
mod value;

use super::{Description, Examples, Identity, RdbId};
use crate::settings::NotifyFlags;

pub(crate) use value::Bitmap;

static IDENTITY: Identity = Identity {
    name: "bitmap",
    group: "bitmap",
    acl_category: None,
    event_class: NotifyFlags::STRING,
    rdb_id: RdbId::Plain(33),
    rdb_version: 16,
    requirement: "a Roaring bitmap, which needs Redis 8.12",
    digest_number: 8,
};

pub(crate) static BITMAP: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[],
    examples: Examples {
        build: &["BITCONVERT key", "SETBIT key v 1", "BITFIELD key SET i64 70000 -1", "SETBIT key 200000 0"],
        large: None,
        grow: "SETBIT key far 1",
        modify: &["BITCONVERT key", "SETBIT key v 1", "SETBIT key n 0", "BITFIELD key INCRBY u13 65530 v", "SETBIT key 300000 1"],
        read: &[
            "BITRANGEINTARRAY key 0 -1",
            "BITRANGEINTARRAY key n v BIT ZEROS LIMIT n",
            "GETBIT key v",
            "BITCOUNT key n -1",
            "BITPOS key 0 -1",
            "BITFIELD_RO key GET i64 n",
        ],
    },
};
