//! FT.DEL, the deletion that old clients of search use. The key leaves every index as after DEL.

use super::keys::del;
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::reply::Reply;

pub(crate) static FT_DEL: ShardCommand = Command {
    spec: Spec {
        name: "ft.del",
        group: Group::Search,
        summary: "Deletes a document's key.",
        complexity: "O(1)",
        arity: -3,
        flags: Flags::WRITE.with(Flags::MODULE),
        acl: AclCategory::SEARCH,
        keys: &[KeySpec::one(2, KeyAccess::RM.with(KeyAccess::DELETE))],
        args: &[
            Arg::new("index", ArgKind::String),
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("dd", ArgKind::PureToken).token("DD").flags(ArgFlags::OPTIONAL),
        ],
        inspects_old_value: true,
        ..Spec::DEFAULT
    },
    run: ft_del,
};

/// As in Redis, the key is deleted with or without DD.
fn ft_del(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    if a.len() > 3 + usize::from(a.is(3, "DD")) {
        return Err(Error::Syntax);
    }
    if !x.is_replayed() && !is_document(x, a.at(1), a.at(2))? {
        r.integer(0);
        return Ok(());
    }
    del(x, a.slice(1, 3), r)?;
    if x.changes() > 0 {
        x.effect(&[b"DEL", a.at(2)]);
    }
    Ok(())
}

fn is_document(x: &Exec<'_>, index: &[u8], key: &[u8]) -> Result<bool, Error> {
    // Only database 0 is indexed.
    let value = x.looked_up(&x.key(key)).filter(|_| x.db == 0);
    let found = x.shard.index_definitions.as_ref().and_then(|indexes| indexes.has_document(index, key, value, x.now));
    found.ok_or_else(|| Error::repeating("", index, ": no such index"))
}
