//! Connections to the client ports of the primaries. Each carries one call at a time, so a slow query delays no other.
//!
//! No call is sent before both ends have [proved a password](crate::acl::Challenge).

use crate::acl::{Challenge, Prover};
use crate::core::shared::Node;
use crate::exchange::search::{PEER, TIMED_OUT};
use kvcluster::node::NodeId;
use kvcluster::search::Secret;
use kvheap::{Account, budget};
use kvmachine::{Action, Address};
use kvreplication::backlog::Chunk;
use kvshard::effects::write_command;
use kvshard::keyspace::ClientId;
use kvshard::number::parse_u64;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

/// An idle connection is closed after so many milliseconds.
const KEPT_MS: i64 = 10_000;
const LINE_BYTES_MAX: usize = 64 << 10;
const STRING_BYTES_MAX: usize = 4 << 30;

/// The one or two strings of a reply, or an error with its code.
pub(super) type Outcome = Result<Vec<Vec<u8>>, String>;

#[derive(Clone, PartialEq)]
pub(super) struct Target {
    pub id: NodeId,
    pub address: Address,
    pub secret: Secret,
}

impl Target {
    /// The command with which a connection begins.
    pub(super) fn greeting(&self, node: &Node) -> Chunk {
        let proofs = self.challenge().prove(Prover::Caller, &node.access.users(), &node.current_config().masterauth);
        let words = [PEER.as_bytes(), b"AUTH", &self.secret, &proofs];
        command(&words[..words.len() - usize::from(proofs.is_empty())])
    }

    /// Checks the reply to the greeting: the target must be one that `node` would admit.
    fn check_reply(&self, node: &Node, proofs: &[u8]) -> Result<(), String> {
        let users = node.access.users();
        let is_local = self.address.host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback());
        if node.current_config().protected_mode && users.default_user().needs_no_password && !is_local {
            return Err("this node is in protected mode".to_owned());
        }
        match self.challenge().is_met(Prover::Called, &users, proofs) {
            true => Ok(()),
            false => Err("it does not know this node's password; set its masterauth".to_owned()),
        }
    }

    fn challenge(&self) -> Challenge<'_> {
        Challenge { node_id: self.id.as_bytes(), secret: &self.secret }
    }
}

pub(super) struct Call {
    /// The number of the caller.
    pub owner: u64,
    pub bytes: Chunk,
    pub deadline_ms: i64,
    /// It may be sent again if an old connection turns out to be closed.
    pub is_idempotent: bool,
}

struct Link {
    target: Target,
    /// AUTH has been answered.
    is_admitted: bool,
    call: Option<Call>,
    received: Vec<u8>,
    idle_since_ms: i64,
}

pub(super) struct Links {
    node: Arc<Node>,
    links: BTreeMap<ClientId, Link>,
    actions: Vec<Action<Chunk>>,
    outcomes: VecDeque<(u64, NodeId, Outcome)>,
}

impl Links {
    pub(super) fn new(node: Arc<Node>) -> Links {
        Links { node, links: BTreeMap::new(), actions: Vec::new(), outcomes: VecDeque::new() }
    }

    pub(super) fn has(&self, connection: ClientId) -> bool {
        self.links.contains_key(&connection)
    }

    pub(super) fn take_actions(&mut self) -> Vec<Action<Chunk>> {
        std::mem::take(&mut self.actions)
    }

    /// Each call has one, which comes with its owner and its node.
    pub(super) fn next_outcome(&mut self) -> Option<(u64, NodeId, Outcome)> {
        self.outcomes.pop_front()
    }

    pub(super) fn call(&mut self, target: &Target, call: Call) {
        let Some((&connection, link)) = self.links.iter_mut().find(|(_, link)| link.call.is_none() && link.target == *target)
        else {
            return self.connect(target.clone(), call);
        };
        self.actions.push(Action::Send { connection, bytes: call.bytes.clone() });
        link.call = Some(call);
    }

    pub(super) fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        let Some(link) = self.links.get_mut(&connection) else { return };
        let _account = Account::Queries.enter();
        // The buffer doubles, and a complete reply is copied once.
        let len = link.received.len() + bytes.len();
        if len > link.received.capacity().max(LINE_BYTES_MAX) && budget::room(Account::Queries) < 3 * len as u64 {
            let refusal = kvsearch::memory::EXHAUSTED.text().into();
            self.outcomes.extend(link.call.take().map(|call| (call.owner, link.target.id, Err(refusal))));
            return self.give_up(connection, "");
        }
        link.received.extend_from_slice(bytes);
        let outcome = match parse(&link.received) {
            Ok(outcome) => outcome,
            Err(Unread::Incomplete) if link.call.is_some() => return,
            Err(_) => return self.give_up(connection, "its reply is malformed"),
        };
        link.received = Vec::new();
        link.idle_since_ms = now;
        if std::mem::replace(&mut link.is_admitted, true) {
            return self.outcomes.extend(link.call.take().map(|call| (call.owner, link.target.id, outcome)));
        }
        match outcome.and_then(|proofs| link.target.check_reply(&self.node, &proofs.concat())) {
            Ok(()) => self.actions.extend(link.call.iter().map(|call| Action::Send { connection, bytes: call.bytes.clone() })),
            Err(why) => self.give_up(connection, &why),
        }
    }

    /// The connection has ended, or could not be made.
    pub(super) fn closed(&mut self, connection: ClientId, why: &str) {
        let Some(Link { target, call: Some(call), is_admitted, .. }) = self.links.remove(&connection) else { return };
        match is_admitted && call.is_idempotent {
            true => self.connect(target, Call { is_idempotent: false, ..call }),
            false => self.outcomes.push_back((call.owner, target.id, Err(unreachable(&target.address, why)))),
        }
    }

    /// Ends overdue calls and those to failing nodes, and closes idle connections.
    pub(super) fn tick(&mut self, now: i64, is_failing: impl Fn(NodeId) -> bool) {
        let end_of = |link: &Link| link.call.as_ref().map_or(link.idle_since_ms + KEPT_MS, |call| call.deadline_ms);
        let over: Vec<_> =
            self.links.iter().filter(|(_, link)| now >= end_of(link) || is_failing(link.target.id)).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|connection| self.give_up(connection, TIMED_OUT));
    }

    fn connect(&mut self, target: Target, call: Call) {
        let connection = self.node.clients.new_id();
        self.actions.push(Action::Connect { connection, to: target.address.clone() });
        self.actions.push(Action::Send { connection, bytes: target.greeting(&self.node) });
        self.links
            .insert(connection, Link { target, is_admitted: false, call: Some(call), received: Vec::new(), idle_since_ms: 0 });
    }

    fn give_up(&mut self, connection: ClientId, why: &str) {
        self.actions.push(Action::Close(connection));
        self.links.entry(connection).and_modify(|link| link.is_admitted = false);
        self.closed(connection, why);
    }
}

pub(super) fn command(words: &[&[u8]]) -> Chunk {
    let mut bytes = Vec::new();
    write_command(&mut bytes, words.iter().copied());
    bytes.into()
}

pub(super) fn unreachable(address: &Address, why: &str) -> String {
    format!("ERR The command needs the node {address}, which gives no answer: {why}")
}

#[derive(PartialEq, Debug)]
enum Unread {
    Incomplete,
    Malformed,
}

fn parse(mut bytes: &[u8]) -> Result<Outcome, Unread> {
    let mut strings = Vec::new();
    let mut count = 1;
    while strings.len() < count {
        let Some(end) = memchr::memmem::find(bytes, b"\r\n") else {
            return Err(if bytes.len() > LINE_BYTES_MAX { Unread::Malformed } else { Unread::Incomplete });
        };
        let line = &bytes[..end];
        bytes = &bytes[end + 2..];
        match line {
            [b'-', text @ ..] => return Ok(Err(String::from_utf8_lossy(text).into())),
            b"*2" if count == 1 => count = 2,
            [b'$', digits @ ..] => {
                let len =
                    parse_u64(digits).map(|len| len as usize).filter(|&len| len <= STRING_BYTES_MAX).ok_or(Unread::Malformed)?;
                strings.push(&bytes.split_off(..len + 2).ok_or(Unread::Incomplete)?[..len]);
            }
            _ => return Err(Unread::Malformed),
        }
    }
    if bytes.is_empty() { Ok(Ok(strings.into_iter().map(Vec::from).collect())) } else { Err(Unread::Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_read_whole_or_not_at_all() {
        let reply = b"*2\r\n$0\r\n\r\n$3\r\na\r\n\r\n";
        assert!((0..reply.len()).all(|len| parse(&reply[..len]) == Err(Unread::Incomplete)));
        assert_eq!(parse(reply), Ok(Ok(vec![Vec::new(), b"a\r\n".to_vec()])));
        for bad in
            ["$-1\r\n", "$18446744073709551615\r\n", "*2\r\n*2\r\n", "$0\r\n\r\nx", "\r\n", &"x".repeat(LINE_BYTES_MAX + 1)]
        {
            assert_eq!(parse(bad.as_bytes()), Err(Unread::Malformed));
        }
    }
}
