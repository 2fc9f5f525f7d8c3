//! BLESS, with which Redis 8.12 protects a key from eviction. kvcore has no such protection, and tells clients so. The command is
//! accepted from a primary or a file, as refusing it would lose the other writes of its transaction, or stop a start.

use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;

pub(crate) static BLESS: ShardCommand = Command {
    spec: Spec {
        name: "bless",
        group: Group::Server,
        since: "8.12.0",
        summary: "For a primary: is accepted, but protects no key from eviction.",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::DANGEROUS,
        keys: &[KeySpec::one(2, KeyAccess::RW.with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("subcommand", ArgKind::String),
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("no-evict", ArgKind::PureToken).token("NO-EVICT"),
        ],
        ignores_values: true,
        ..Spec::DEFAULT
    },
    run: bless,
};

fn bless(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if !x.is_replayed() {
        return Err(Error::Text(
            "ERR BLESS is not supported. To protect a key from eviction, use a volatile maxmemory-policy and give it no expiry",
        ));
    }
    if a.len() != 4 || !(a.is(1, "set") || a.is(1, "clear")) || !a.is(3, "no-evict") {
        return Err(Error::Syntax);
    }
    r.integer(0);
    Ok(())
}
