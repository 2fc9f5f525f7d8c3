//! The [commands](crate::exchange::search) by which the nodes of a cluster search each other.

use super::context::{Invocation, Scope};
use super::start;
use crate::acl::{Challenge, Prover, User, is_same};
use crate::commands::slot_moves;
use crate::core::audit::scope::ROUTINE;
use crate::core::audit::{self, RefusedLogin};
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::exchange::peers::Question;
use crate::exchange::search::{MOVING, PEER, PEER_WRITE, SearchQuestion};
use kvcluster::node::NodeId;
use kvcluster::requests::slot;
use kvsearch::cluster::{self, Share};
use kvshard::command::{AclCategory, Command};
use kvshard::number::{parse_i64, parse_u64};
use kvshard::{Error, Flags, Group, Reply, Route, Spec};

const NOT_A_PEER: Error = Error::Text("NOPERM This command is only for the nodes of a cluster");
const UNKNOWN_PASSWORD: Error = Error::Text("NOAUTH The nodes have no password in common; set masterauth");
const UNKNOWN_USER: Error = Error::Text("NOPERM The user does not exist on every node of the cluster");
/// They do their own authentication.
const FLAGS: Flags = Flags::MODULE
    .with(Flags::NO_AUTH)
    .with(Flags::NOSCRIPT)
    .with(Flags::NO_MULTI)
    .with(Flags::SKIP_MONITOR)
    .with(Flags::SKIP_SLOWLOG)
    .with(Flags::SHOWS_KEYSPACE);

pub(super) static READ: NodeCommand = Command {
    spec: Spec {
        name: PEER,
        group: Group::Search,
        summary: "Runs this node's part of another node's search.",
        arity: -2,
        flags: FLAGS.with(Flags::READONLY),
        acl: AclCategory::SEARCH.with(ROUTINE),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run,
};

pub(super) static WRITE: NodeCommand = Command {
    spec: Spec {
        name: PEER_WRITE,
        summary: "Applies another node's change of indexes.",
        arity: 7,
        flags: FLAGS.with(Flags::WRITE),
        ..READ.spec
    },
    run,
};

fn run(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let args = c.args;
    c.core.view.follow_slots(&mut c.core.profiler);
    let map = c.core.view.slots().cloned().ok_or(NOT_A_PEER)?;
    let coverage = map.coverage(c.command.flags().has(Flags::WRITE)).and_then(|coverage| coverage.ok_or(Error::Text(MOVING)));
    let of_peers = |question| Ok(Action::Gather(Gather::of_peers(Question::Search(question))));
    match (args.at(1), args.len()) {
        (b"AUTH", 3 | 4) => admit(c, r, map.own_id()),
        _ if !c.client().user.is_peer() => Err(NOT_A_PEER),
        (b"HOLD", 4) => {
            of_peers(SearchQuestion::Hold { token: args.at(2).into(), for_ms: parse_i64(args.at(3)).ok_or(Error::NotInteger)? })
        }
        (b"RELEASE", 3) => of_peers(SearchQuestion::Release { token: args.at(2).into() }),
        (b"LIST", 2) => {
            let slots = Vec::from_iter(coverage?.migrating.iter());
            start(Invocation::of_peer(c, Scope::Node, 0), c, r, |context, _| Ok(cluster::list_keys(context, &slots)))
        }
        (b"COUNT", 3) => Ok(Action::Gather(slot_moves::count_keys(c.core, slot(args.at(2))?, |keys, r| {
            r.bulk(keys.in_other_databases.to_string().as_bytes());
            Ok(None)
        }))),
        (b"REPAIR", 2) => start(Invocation::of_peer(c, Scope::Cluster, 0), c, r, |context, _| Ok(cluster::repair(context))),
        (b"ASK", 7) => answer(c, r, Scope::Node, None),
        (kind @ (b"SHARE" | b"HELD"), 7) => {
            let coverage = coverage?.clone();
            let share = Share::new(coverage.owned.as_bytes(), |slot| coverage.importing.contains(slot), args.at(6));
            answer(c, r, Scope::Share { coverage, is_held: kind == b"HELD" }, Some(share))
        }
        _ => Err(Error::Syntax),
    }
}

/// The secret shows that the caller is on the bus, and the proofs that it knows a password.
fn admit(c: &mut Call<'_>, r: &mut Reply<'_>, own_id: NodeId) -> Result<Action, Error> {
    let node = c.core.view.node().clone();
    let secret = node.search.secret();
    if !c.args.at(2).try_into().is_ok_and(|given| is_same(given, secret)) {
        return Err(NOT_A_PEER);
    }
    let challenge = Challenge { node_id: own_id.as_bytes(), secret };
    if !challenge.is_met(Prover::Caller, c.core.view.users(), c.args.get(3).unwrap_or_default()) {
        audit::refused_login(&c.core.view, &c.core.connections[c.connection], RefusedLogin::Peer(c.command));
        return Err(UNKNOWN_PASSWORD);
    }
    r.bulk(&challenge.prove(Prover::Called, c.core.view.users(), &c.core.view.config().masterauth));
    c.core.connections[c.connection].log_in(&mut c.core.counters, User::peer());
    node.clients.add_peer(&mut c.client().special);
    Ok(Action::Done)
}

/// The request has the permissions that its user has on this node.
fn answer(c: &mut Call<'_>, r: &mut Reply<'_>, scope: Scope, share: Option<Share>) -> Result<Action, Error> {
    let args = c.args;
    let writes = c.command.flags().has(Flags::WRITE);
    let mut invocation = Invocation::of_peer(c, scope, parse_u64(args.at(4)).ok_or(Error::NotInteger)?);
    if !args.at(3).is_empty() {
        let command = c.core.view.node().registry.by_full_name(args.at(3)).ok_or(UNKNOWN_USER)?;
        invocation = invocation.on_behalf_of(c.core.view.users().get(args.at(2)).ok_or(UNKNOWN_USER)?.clone(), command);
    }
    start(invocation, c, r, |context, reply| cluster::answer(context, args.at(5), writes, share, reply))
}
