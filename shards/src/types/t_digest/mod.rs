//! Redis's t-digests, which estimate the quantiles of a stream of numbers.

mod codec;
mod distribution;
mod read;
mod value;
mod write;

use super::{Description, Examples, Identity, RdbId};
use crate::codec::rdb::RDB_VERSION;
use crate::error::Error;
use crate::settings::NotifyFlags;

static IDENTITY: Identity = Identity {
    name: "TDIS-TYPE",
    group: "module",
    acl_category: Some("tdigest"),
    event_class: NotifyFlags::MODULE,
    rdb_id: RdbId::Module { name: b"TDIS-TYPE", written: 0, read: &[0] },
    rdb_version: RDB_VERSION,
    requirement: "a t-digest, which needs Redis 8",
    digest_number: 5,
};

const NO_KEY: Error = Error::Text("ERR T-Digest: key does not exist");

pub(crate) static T_DIGEST: Description = Description {
    identity: &IDENTITY,
    decode: codec::decode,
    commands: &[
        &write::CREATE,
        &write::ADD,
        &write::MERGE,
        &write::RESET,
        &read::INFO,
        &read::MIN,
        &read::MAX,
        &read::QUANTILE,
        &read::CDF,
        &read::RANK,
        &read::REVRANK,
        &read::BYRANK,
        &read::BYREVRANK,
        &read::TRIMMED_MEAN,
    ],
    examples: Examples {
        build: &["TDIGEST.CREATE key COMPRESSION 10", "TDIGEST.ADD key -1.5 v v v v n n n"],
        large: Some("TDIGEST.CREATE key COMPRESSION 20000"),
        grow: "TDIGEST.ADD key i",
        modify: &[
            "TDIGEST.CREATE key",
            "TDIGEST.ADD key v",
            "TDIGEST.ADD key n v 0.1",
            "TDIGEST.MERGE key 1 key",
            "TDIGEST.MERGE key 2 key key COMPRESSION v OVERRIDE",
            "TDIGEST.RESET key",
        ],
        read: &[
            "TDIGEST.INFO key",
            "TDIGEST.MIN key",
            "TDIGEST.MAX key",
            "TDIGEST.QUANTILE key 0 0.3 0.5 0.9 1",
            "TDIGEST.CDF key n v",
            "TDIGEST.RANK key n v",
            "TDIGEST.REVRANK key n v",
            "TDIGEST.BYRANK key n v",
            "TDIGEST.BYREVRANK key n v",
            "TDIGEST.TRIMMED_MEAN key 0.1 0.8",
        ],
    },
};

#[cfg(test)]
mod tests;
