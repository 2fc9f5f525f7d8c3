//! Reads and repairs the segments of formats up to 13. Each of these has the changes of its own core's keys, so a set's segments may be
//! loaded in any interleaving. Only a start and the tools use this module.

pub(crate) mod operations;
pub(crate) mod places;
pub(crate) mod spanning;
pub(crate) mod staged;

/// The time of a line `#KVAT:<milliseconds since 1970>`. Such lines let a load keep the cores' segments in step, and so within the
/// memory that the node had. The loaded data does not depend on them.
pub(crate) fn time_mark(annotation: &[u8]) -> Option<i64> {
    kvshard::number::parse_i64(annotation.strip_prefix(b"#KVAT:")?)
}
