//! What the commands that change the catalog share.
//!
//! Their effects have the names that Redis 8 sends to its replicas, such as _FT._CREATEIFNX, and do not fail when they are repeated.
//! Older releases know them only without the first underscore, and RediSearch 8.0 crashes on those names, so the node chooses.

use crate::catalog::Catalog;
use crate::command::{CatalogChange, Handler, SearchAction, SearchCommand};
use kvshard::command::{ArgsBuf, Command};
use kvshard::{Args, Error, Reply, Spec};

/// The command under another name, and with another handler.
pub(crate) const fn variant(command: &SearchCommand, name: &'static str, run: Handler) -> SearchCommand {
    Command { spec: Spec { name, ..command.spec }, run }
}

/// Replaces the catalog. The effect is `args` under the name `effect`.
pub(crate) fn change(catalog: Catalog, effect: &str, args: Args<'_>) -> SearchAction {
    let mut effect = ArgsBuf::from_slices(&[effect.as_bytes()]);
    args.from(1).iter().for_each(|arg| effect.push(arg));
    SearchAction::Change(Box::new(CatalogChange { catalog, effects: vec![effect], deletes: None }))
}

/// Answers OK without a change.
pub(crate) fn unchanged(reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    reply.ok();
    Ok(SearchAction::Done)
}
