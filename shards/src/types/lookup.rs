//! What follows from the list of types: their names, their ACL categories, and the type that a file means.

use super::{Description, Identity, RdbId, TYPES};
use crate::command::AclCategory;

fn identities() -> impl Iterator<Item = &'static Identity> + Clone {
    TYPES.iter().map(|description| description.identity)
}

/// The names that TYPE can return for a key that exists.
pub fn names() -> impl Iterator<Item = &'static str> {
    ["string", "list", "set", "zset", "hash", "stream"].into_iter().chain(identities().map(|identity| identity.name))
}

/// Whether one of the listed types has this name.
pub fn is_extension(name: &[u8]) -> bool {
    identities().any(|identity| identity.name.as_bytes() == name)
}

/// The names of all ACL categories, in the order of ACL CAT.
pub fn acl_categories() -> impl Iterator<Item = &'static str> {
    AclCategory(u32::MAX).names(identities())
}

/// The type that has this number of its own in RDB files.
pub(crate) fn of_value_type(value_type: u8) -> Option<&'static Description> {
    TYPES.iter().copied().find(|description| description.identity.rdb_id == RdbId::Plain(value_type))
}

/// The type that RDB files store under this module id, and the version of the encoding that the id names. `None` also if the
/// type's decoder does not read that version.
pub(crate) fn of_module_id(id: u64) -> Option<(&'static Description, u16)> {
    TYPES.iter().find_map(|description| Some((*description, description.identity.rdb_id.version_in(id)?)))
}
