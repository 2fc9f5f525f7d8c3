//! What the nodes of a cluster ask each other, and how they answer (`docs/design/cluster-search.md`).
//!
//! The client's node is the *coordinator*. It returns an [`Ask`], and the node brings the request to [`answer`] on the primaries,
//! itself included. Those keep nothing between two requests.

mod definitions;
mod job;
mod repeats;
mod share;
#[cfg(test)]
mod tests;
mod transfer;

pub use definitions::{execute, repair};
pub use job::Assignment;
pub(crate) use job::Job;
pub use repeats::Repeats;
pub use share::{Share, list_keys};
pub(crate) use transfer::{Receiver, Sender, Transfer};

use crate::command::{Context, SearchAction, Then};
use crate::schema::Definition;
use crate::wire::{Decoder, MALFORMED};
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Error, Reply};
use std::sync::Arc;

#[derive(Clone)]
pub enum Role {
    /// Not in a cluster.
    Standalone,
    /// In a cluster, with nobody to ask or within a transaction.
    Member,
    Coordinator {
        primaries: usize,
    },
    /// The command is another node's.
    Participant(Arc<Assignment>),
}

/// A node's id.
pub type NodeName = Box<[u8]>;

/// Each node that has answered, with its answer.
pub type Answers = Vec<(NodeName, Vec<u8>)>;

pub struct Ask {
    pub request: NodeRequest,
    pub then: Box<dyn Then<Result<Answers, Error>>>,
}

pub struct NodeRequest {
    pub audience: Audience,
    pub bytes: Vec<u8>,
    /// The answer may be a change of the data set.
    pub writes: bool,
    /// The client's user needs the permission on each node.
    pub is_for_user: bool,
}

pub enum Audience {
    /// The nodes with the keys of this slot, or of all. Each gets its [`Share`], and all have to answer.
    Owners(Option<SlotId>),
    /// These primaries, or all. Other nodes that do not answer soon are left out.
    Reachable(Option<Vec<NodeName>>),
    /// This node has to answer, and gets the request only once.
    One(NodeName),
    /// The coordinator itself.
    Own,
}

/// The first byte of a request. A later release gives a new layout a new number.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum RequestKind {
    Query,
    MayDelete,
    Delete,
    Describe,
    Merge,
    Lead,
    Follow,
    Series,
}

impl RequestKind {
    const ALL: [RequestKind; 8] =
        [Self::Query, Self::MayDelete, Self::Delete, Self::Describe, Self::Merge, Self::Lead, Self::Follow, Self::Series];

    fn writes(self) -> bool {
        matches!(self, Self::Delete | Self::Merge | Self::Lead | Self::Follow)
    }

    pub(crate) fn ask(self, audience: Audience, body: &[u8], then: impl Then<Result<Answers, Error>>) -> SearchAction {
        let is_for_user = matches!(self, Self::Series | Self::Query | Self::MayDelete | Self::Delete | Self::Lead);
        let request = NodeRequest { audience, bytes: [&[self as u8], body].concat(), writes: self.writes(), is_for_user };
        SearchAction::Ask(Box::new(Ask { request, then: Box::new(then) }))
    }
}

/// Handles a coordinator's request. The reply is one string.
pub fn answer(
    context: &mut Context<'_>,
    request: &[u8],
    writes: bool,
    share: Option<Share>,
    reply: &mut Reply<'_>,
) -> Result<SearchAction, Error> {
    let input = &mut Decoder::new(request);
    match RequestKind::ALL.get(input.count()?).filter(|kind| kind.writes() == writes).ok_or(MALFORMED)? {
        RequestKind::Query => job::take_part(context, input, share.ok_or(MALFORMED)?),
        RequestKind::Series => crate::series::take_part(context, input, share.ok_or(MALFORMED)?),
        RequestKind::MayDelete => definitions::delete(context, input, reply).map(|_| SearchAction::Done),
        RequestKind::Delete => definitions::delete(context, input, reply),
        RequestKind::Describe => definitions::describe(context, input, reply),
        RequestKind::Merge => definitions::merge(context, input, reply),
        RequestKind::Lead => definitions::lead(context, input, reply),
        RequestKind::Follow => definitions::follow(context, input, reply),
    }
}

fn owners(definition: &Definition) -> Audience {
    Audience::Owners(definition.slot())
}

/// Runs the handler of a command that another node has sent.
fn call(context: &mut Context<'_>, args: Args<'_>, writes: bool, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let command = crate::commands().find(|command| args.is(0, command.spec.name));
    let command = command
        .filter(|command| command.spec.arity_matches(args.len()) && command.spec.flags.has(kvshard::Flags::WRITE) == writes);
    (command.ok_or(MALFORMED)?.run)(context, args, reply)
}
