//! What the descriptions of the FT.* commands share.

use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind};
use kvshard::{Flags, Group, Route, Spec};

/// A command that leaves the catalog as it is.
pub(crate) const READS: Spec = Spec {
    group: Group::Search,
    flags: Flags::MODULE.with(Flags::READONLY),
    acl: AclCategory::SEARCH,
    route: Route::Node,
    ..Spec::DEFAULT
};

/// A command that removes something from the catalog.
pub(crate) const REMOVES: Spec = Spec { flags: Flags::MODULE.with(Flags::WRITE), ..READS };

/// A command that adds something to the catalog.
pub(crate) const ADDS: Spec = Spec { flags: REMOVES.flags.with(Flags::DENYOOM), ..READS };

pub(crate) const INDEX: Arg = string("index");

pub(crate) const fn string(name: &'static str) -> Arg {
    Arg::new(name, ArgKind::String)
}

/// An optional keyword.
pub(crate) const fn switch(name: &'static str, token: &'static str) -> Arg {
    Arg::option(name, token, ArgKind::PureToken)
}

/// A count, and that many arguments.
pub(crate) const COUNTED: ArgKind =
    ArgKind::Block(&[Arg::new("count", ArgKind::Integer), string("argument").flags(ArgFlags::MULTIPLE)]);
