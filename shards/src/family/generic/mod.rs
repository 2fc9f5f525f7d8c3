//! Commands on keys of any type: their existence, names, expiry, encoding, serialized form, and whole databases.

mod bless;
mod database;
mod document;
mod dump;
mod expire;
mod iterate;
mod keys;
mod object;
mod sort;

pub use super::scan::{ScanOptions, Scanned};
pub use dump::{canonical_payload, dump_into, dump_payload};
pub(crate) use expire::{Condition, Unit};
pub use iterate::{SlotScan, scan_slots};
pub use keys::DEL;
pub use object::encoding;

use crate::exec::ShardCommand;

pub static COMMANDS: &[&ShardCommand] = &[
    &keys::DEL,
    &keys::UNLINK,
    &document::FT_DEL,
    &keys::EXISTS,
    &keys::TOUCH,
    &keys::TYPE,
    &keys::RENAME,
    &keys::RENAMENX,
    &keys::COPY,
    &keys::MOVE,
    &bless::BLESS,
    &iterate::RANDOMKEY,
    &iterate::KEYS,
    &iterate::SCAN,
    &expire::EXPIRE,
    &expire::PEXPIRE,
    &expire::EXPIREAT,
    &expire::PEXPIREAT,
    &expire::TTL,
    &expire::PTTL,
    &expire::EXPIRETIME,
    &expire::PEXPIRETIME,
    &expire::PERSIST,
    &object::OBJECT,
    &object::OBJECT_ENCODING,
    &object::OBJECT_FREQ,
    &object::OBJECT_IDLETIME,
    &object::OBJECT_REFCOUNT,
    &object::OBJECT_HELP,
    &object::MEMORY_USAGE,
    &sort::SORT,
    &sort::SORT_RO,
    &dump::DUMP,
    &dump::RESTORE,
    &dump::RESTORE_ASKING,
    &database::DBSIZE,
    &database::FLUSHDB,
    &database::FLUSHALL,
    &database::CLUSTER_FLUSHSLOT,
    &database::TRIMSLOTS,
    &database::SWAPDB,
];
