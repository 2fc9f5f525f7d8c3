//! The form of a command's description: one static item for each command, from which COMMAND, routing, ACL categories and the
//! rest are derived.

mod args;
mod keys;
mod legacy;
mod linking;
mod spec;

pub use args::{Args, ArgsBuf, SHARED_SLACK};
pub use keys::{BeginSearch, FindKeys, InvalidKeys, KeyAccess, KeySpec, KeyUse};
pub use legacy::LegacyRange;
pub use linking::Linking;
pub use spec::{
    AclCategory, Arg, ArgFlags, ArgKind, Channels, Command, Databases, Divide, DynamicKeys, FieldsetUse, Flags, Group, KeyExists,
    Merge, PerKey, Revision, Route, Spec, Tailing, key_uses, listed_keys, used_keys,
};
