//! Keeps the catalogs of the primaries equal.
//!
//! A change runs first on the *leader*, the reachable primary with the lowest id, so that concurrent changes get one order. The
//! others repeat its effects. Whoever has missed a change merges whole catalogs, by the [versions](crate::catalog::versions) of their entries.

use super::{RequestKind, call, owners};
use crate::catalog::Catalog;
use crate::cluster::{Audience, NodeName, Role};
use crate::command::{CatalogChange, Context, SearchAction, SearchCommand, Then};
use crate::schema::Definition;
use crate::wire::{Decoder, Encoder, MALFORMED, encode};
use kvshard::command::ArgsBuf;
use kvshard::{Args, Error, Reply};
use std::collections::BTreeSet;

/// How long a change may take, whatever the time limit of queries is.
const TIMEOUT_MS: u64 = 10_000;

/// Runs a client's command. In a cluster, a change is for all nodes.
pub fn execute(
    command: &SearchCommand,
    context: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<SearchAction, Error> {
    let start = reply.out.len();
    match ((command.run)(context, args, reply)?, &context.role) {
        (SearchAction::Change(change), Role::Member) => Ok(SearchAction::Change(versioned(change, context))),
        (SearchAction::Change(change), Role::Coordinator { .. }) => {
            reply.out.truncate(start);
            let args = args.to_buf();
            let emptied = change.deletes.and_then(|id| context.catalog.get(id)).cloned();
            // Deleting takes as long as there are documents.
            context.timeout_ms = if emptied.is_some() { 0 } else { TIMEOUT_MS };
            Ok(synchronize(context, move |nodes, _, _| {
                Ok(match emptied {
                    Some(index) => delete_everywhere(&index, move |(), _, _| Ok(spread(&change.effects[0], nodes))),
                    None => spread(&args, nodes),
                })
            }))
        }
        (action, _) => Ok(action),
    }
}

/// Merges the catalogs of the reachable primaries into that of a node that has noticed a difference.
///
/// It changes no other node, nor this one if its catalog changes meanwhile: either could undo a flush of all nodes.
pub fn repair(context: &mut Context<'_>) -> SearchAction {
    context.timeout_ms = TIMEOUT_MS;
    let digest = context.catalog.digest();
    compare_catalogs(context, move |(_, merged), _, reply| {
        let Some(merged) = merged else { return answered(b"", reply) };
        let request = encode(|out| write_catalog(out.flag(true).number(digest), &merged));
        Ok(RequestKind::Merge.ask(Audience::Own, &request, |_, _, reply| answered(b"", reply)))
    })
}

/// Merges the catalogs of the reachable primaries, and gives those nodes to `then`.
pub(super) fn synchronize(context: &Context<'_>, then: impl Then<Vec<NodeName>>) -> SearchAction {
    compare_catalogs(context, |(nodes, merged), context, reply| {
        let Some(merged) = merged else { return then(nodes, context, reply) };
        let request = encode(|out| write_catalog(out.flag(false), &merged));
        Ok(RequestKind::Merge.ask(Audience::Reachable(Some(nodes)), &request, |answers, context, reply| {
            then(answers?.into_iter().map(|(node, _)| node).collect(), context, reply)
        }))
    })
}

/// Gives `then` the reachable primaries, and the merger of their catalogs if those differ.
fn compare_catalogs(context: &Context<'_>, then: impl Then<(Vec<NodeName>, Option<Catalog>)>) -> SearchAction {
    let own = context.catalog.clone();
    let request = encode(|out| out.number(own.digest()));
    RequestKind::Describe.ask(Audience::Reachable(None), &request, move |answers, context, reply| {
        let (nodes, descriptions): (Vec<_>, BTreeSet<_>) = answers?.into_iter().unzip();
        let mut merged = None;
        for description in descriptions.iter().filter(|description| !description.is_empty()) {
            merged = Some(merged_with(merged.as_ref().unwrap_or(&own), &mut Decoder::new(description), context)?.catalog);
        }
        then((nodes, merged), context, reply)
    })
}

/// No node deletes a document unless all can be reached and allow it.
fn delete_everywhere(index: &Definition, then: impl Then<()>) -> SearchAction {
    let deletion = RequestKind::Delete
        .ask(owners(index), &index.name, |answers, context, reply| answers.and_then(|_| then((), context, reply)));
    RequestKind::MayDelete.ask(owners(index), &index.name, |answers, _, _| answers.map(|_| deletion))
}

fn spread(command: &ArgsBuf, nodes: Vec<NodeName>) -> SearchAction {
    let leader = nodes.iter().min().cloned().unwrap_or_default();
    let others = nodes.into_iter().filter(|node| *node != leader).collect();
    RequestKind::Lead.ask(Audience::One(leader), &encode(|out| out.command(command)), |answers, _, _| {
        let (_, answer) = answers?.pop().ok_or(MALFORMED)?;
        let mut input = Decoder::new(&answer);
        let outcome = input.bytes()?.to_vec();
        let finish = move |reply: &mut Reply<'_>| {
            reply.encoded(&outcome);
            Ok(SearchAction::Done)
        };
        Ok(RequestKind::Follow.ask(Audience::Reachable(Some(others)), input.rest(), move |answers, context, reply| {
            let have_followed = answers?.iter().all(|(_, answer)| answer.is_empty());
            if have_followed { finish(reply) } else { Ok(synchronize(context, move |_, _, reply| finish(reply))) }
        }))
    })
}

/// Answers with the command's reply, the digest of the catalog before it, and its effects.
pub(super) fn lead(context: &mut Context<'_>, input: &mut Decoder<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let mut outcome = Vec::new();
    let change = match call(context, input.command()?.args(), true, &mut Reply::new(&mut outcome, false))? {
        SearchAction::Change(change) => *versioned(change, context),
        _ => replay(context.catalog, Vec::new(), context),
    };
    reply.bulk(&encode(|out| out.bytes(&outcome).number(context.catalog.digest()).list(&change.effects, Encoder::command)));
    Ok(action_of(change))
}

/// The answer is empty if this node had the leader's catalog, and has repeated its effects.
pub(super) fn follow(context: &Context<'_>, input: &mut Decoder<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if input.number()? != context.catalog.digest() {
        return answered(b"different", reply);
    }
    let change = replay(context.catalog, input.list(Decoder::command)?, context);
    answered(b"", reply).map(|_| action_of(change))
}

/// Answers with the catalog, unless it has the given digest.
pub(super) fn describe(context: &Context<'_>, input: &mut Decoder<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let is_known = input.number()? == context.catalog.digest();
    answered(&encode(|out| if is_known { out } else { write_catalog(out, context.catalog) }), reply)
}

/// A request with a digest is only for the catalog that has it.
pub(super) fn merge(context: &Context<'_>, input: &mut Decoder<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if input.option(Decoder::number)?.is_some_and(|digest| digest != context.catalog.digest()) {
        return answered(b"", reply);
    }
    let change = merged_with(context.catalog, input, context)?;
    answered(b"", reply).map(|_| action_of(change))
}

/// Deletes the documents of an index, and keeps its definition.
pub(super) fn delete(context: &Context<'_>, input: &mut Decoder<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let index = context.index(input.rest())?;
    context.check_deletion(index)?;
    let change = CatalogChange { catalog: context.catalog.clone(), effects: Vec::new(), deletes: Some(index.id) };
    answered(b"", reply).map(|_| SearchAction::Change(Box::new(change)))
}

fn answered(answer: &[u8], reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    reply.bulk(answer);
    Ok(SearchAction::Done)
}

fn action_of(change: CatalogChange) -> SearchAction {
    if change.effects.is_empty() { SearchAction::Done } else { SearchAction::Change(Box::new(change)) }
}

fn versioned(mut change: Box<CatalogChange>, context: &Context<'_>) -> Box<CatalogChange> {
    let effects = change.catalog.raise_versions(context.catalog, &change.effects[0], context.now);
    change.effects.extend(effects);
    change
}

fn write_catalog<'e>(out: &'e mut Encoder, catalog: &Catalog) -> &'e mut Encoder {
    out.list(&catalog.rewrite(), Encoder::command)
}

fn merged_with(own: &Catalog, description: &mut Decoder<'_>, context: &Context<'_>) -> Result<CatalogChange, Error> {
    let other = replay(&Catalog::default(), description.list(Decoder::command)?, context).catalog;
    Ok(replay(own, own.commands_to_merge(&other), context))
}

/// Leaves out the commands that fail, such as one for an alias whose index another node has dropped.
fn replay(catalog: &Catalog, commands: Vec<ArgsBuf>, context: &Context<'_>) -> CatalogChange {
    let mut sum = CatalogChange { catalog: catalog.clone(), effects: Vec::new(), deletes: None };
    for command in commands {
        let context = &mut Context {
            catalog: &sum.catalog,
            db: 0,
            may_read: &|_| true,
            is_replay: true,
            role: Role::Standalone,
            ..context.clone()
        };
        if let Ok(SearchAction::Change(change)) = call(context, command.args(), true, &mut Reply::new(&mut Vec::new(), false)) {
            sum.catalog = change.catalog;
            sum.effects.extend(change.effects);
        }
    }
    sum
}
