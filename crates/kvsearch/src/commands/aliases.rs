//! FT.ALIASADD, FT.ALIASUPDATE, FT.ALIASDEL and FT.ALIASLIST: further names of an index.

use super::change::{change, unchanged, variant};
use super::spec::{ADDS, INDEX, READS, REMOVES, string};
use crate::catalog::{Catalog, IndexId};
use crate::command::{Context, SearchAction, SearchCommand};
use kvshard::command::Command;
use kvshard::{Args, Error, Reply, Spec};

pub(crate) const COMMANDS: &[&SearchCommand] = &[
    &ALIASADD,
    &variant(&ALIASADD, "ft._aliasaddifnx", add_if_missing),
    &variant(&ALIASADD, "_ft._aliasaddifnx", add_if_missing),
    &ALIASUPDATE,
    &variant(&ALIASUPDATE, "_ft.aliasupdate", update),
    &ALIASDEL,
    &variant(&ALIASDEL, "ft._aliasdelifx", delete_if_present),
    &variant(&ALIASDEL, "_ft._aliasdelifx", delete_if_present),
    &ALIASLIST,
];

static ALIASADD: SearchCommand = Command {
    spec: Spec { name: "ft.aliasadd", summary: "Gives an index an alias.", arity: 3, args: &[string("alias"), INDEX], ..ADDS },
    run: add,
};

fn add(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let catalog = with_alias(context, args.at(1), args.at(2))?;
    if context.catalog.aliased(args.at(1)).is_some() {
        return Err(Error::Text("Alias already exists"));
    }
    reply.ok();
    Ok(change(catalog, "_FT._ALIASADDIFNX", args))
}

fn add_if_missing(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if context.catalog.aliased(args.at(1)).is_some() { unchanged(reply) } else { add(context, args, reply) }
}

static ALIASUPDATE: SearchCommand = Command {
    spec: Spec { name: "ft.aliasupdate", summary: "Gives an index an alias, which another index may have had.", ..ALIASADD.spec },
    run: update,
};

fn update(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let catalog = with_alias(context, args.at(1), args.at(2))?;
    if let Some(previous) = context.catalog.aliased(args.at(1)) {
        context.check_access(previous)?;
    }
    reply.ok();
    Ok(change(catalog, "_FT.ALIASUPDATE", args))
}

fn with_alias(context: &Context<'_>, alias: &[u8], name: &[u8]) -> Result<Catalog, Error> {
    let id = index_named(context, name)?;
    if context.catalog.named(alias).is_some() && !context.is_replay {
        return Err(Error::Text("Alias conflicts with an existing index name"));
    }
    let mut catalog = context.catalog.clone();
    catalog.set_alias(alias, id);
    Ok(catalog)
}

/// An alias is no name here.
fn index_named(context: &Context<'_>, name: &[u8]) -> Result<IndexId, Error> {
    let definition = context.index(name)?;
    if *definition.name != *name {
        return Err(Error::Text("Unknown index name (or name is an alias itself)"));
    }
    Ok(definition.id)
}

static ALIASDEL: SearchCommand = Command {
    spec: Spec { name: "ft.aliasdel", summary: "Removes an alias.", arity: 2, args: &[string("alias")], ..REMOVES },
    run: delete,
};

fn delete(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    context.check_access(context.catalog.aliased(args.at(1)).ok_or(Error::Text("Alias does not exist"))?)?;
    let mut catalog = context.catalog.clone();
    catalog.remove_alias(args.at(1));
    reply.ok();
    Ok(change(catalog, "_FT._ALIASDELIFX", args))
}

fn delete_if_present(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if context.catalog.aliased(args.at(1)).is_none() { unchanged(reply) } else { delete(context, args, reply) }
}

static ALIASLIST: SearchCommand = Command {
    spec: Spec {
        name: "ft.aliaslist",
        summary: "Lists the aliases of an index.",
        complexity: "O(N) where N is the number of aliases",
        arity: 2,
        args: &[INDEX],
        ..READS
    },
    run: list,
};

fn list(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let id = index_named(context, args.at(1))?;
    reply.set(context.catalog.aliases_of(id).count());
    context.catalog.aliases_of(id).for_each(|alias| reply.bulk(alias));
    Ok(SearchAction::Done)
}
