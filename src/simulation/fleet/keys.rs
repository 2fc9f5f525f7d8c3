//! The clients of a simulated cluster. Each has its own keys, sends one command at a time, and follows redirects.
//!
//! A key's model is its length, of a string or a list; 0 stands for no key. Writes choose lengths at random, and most replies show
//! the length before. So a lost write, a repeated one, or a deleted key that is back gives a reply that the model cannot explain.

use super::connection::{Connection, Heard};
use super::{Fleet, port_of};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::random::Random;
use crate::simulation::workload;
use kvshard::keyspace::slot::SlotId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Lengths at which a slot's strings need several batches of an export, and a list is exported in parts.
const STRING_BYTES_MAX: usize = 6000;
const LIST_ITEMS_MAX: usize = 3000;

pub(crate) struct Key {
    pub name: String,
    pub slot: SlotId,
    is_list: bool,
    /// The lengths that the key may have. There are several after a command whose connection has broken.
    lengths: BTreeSet<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Read,
    /// Only for strings.
    Set(usize),
    Append(usize),
    Delete,
}

impl Key {
    pub(crate) fn new(name: String, is_list: bool) -> Key {
        Key { slot: SlotId::of_key(name.as_bytes()), name, is_list, lengths: [0].into() }
    }

    /// A write that gives an empty key a large value.
    pub(crate) fn filling(&self, random: &mut Random) -> Operation {
        Operation::Append(1 + random.below(if self.is_list { LIST_ITEMS_MAX } else { STRING_BYTES_MAX }))
    }

    pub(crate) fn line(&self, operation: Operation) -> String {
        let name = &self.name;
        match (operation, self.is_list) {
            (Operation::Read, false) => format!("STRLEN {name}"),
            (Operation::Read, true) => format!("LLEN {name}"),
            (Operation::Set(len), _) => format!("SET {name} {}", "s".repeat(len)),
            (Operation::Append(len), false) => format!("APPEND {name} {}", "a".repeat(len)),
            (Operation::Append(len), true) => format!("RPUSH {name}{}", " a".repeat(len)),
            (Operation::Delete, _) => format!("DEL {name}"),
        }
    }

    /// Checks the reply to an operation, and applies the operation to the model.
    pub(crate) fn answered(&mut self, operation: Operation, reply: &[u8]) -> Result<(), String> {
        let outcomes = self.lengths.iter().map(|length| operation.on(*length));
        let fitting: BTreeSet<usize> =
            outcomes.filter(|(_, right)| right.as_bytes() == reply).map(|(length, _)| length).collect();
        if fitting.is_empty() {
            let (name, lengths, reply) = (&self.name, &self.lengths, workload::text(reply));
            return Err(format!("{operation:?} of {name} is answered {reply}, and its length was one of {lengths:?}"));
        }
        self.lengths = fitting;
        Ok(())
    }

    /// The operation may have run or not.
    fn is_in_doubt(&mut self, operation: Operation) {
        let after: Vec<usize> = self.lengths.iter().map(|length| operation.on(*length).0).collect();
        self.lengths.extend(after);
    }
}

impl Operation {
    /// The length after the operation on a key of this `length`, and the reply.
    fn on(self, length: usize) -> (usize, String) {
        match self {
            Operation::Read => (length, format!(":{length}\r\n")),
            Operation::Set(new) => (new, "+OK\r\n".to_owned()),
            Operation::Append(more) => (length + more, format!(":{}\r\n", length + more)),
            Operation::Delete => (0, format!(":{}\r\n", length.min(1))),
        }
    }
}

/// What the history currently asks of its clients.
#[derive(Default)]
pub(crate) struct Rules {
    /// Clients send nothing new.
    pub rests: bool,
    /// Clients hardly pause between their commands.
    pub hurries: bool,
    /// The slots that are moving. Clients prefer them, and may have to wait for them.
    pub moving: Vec<SlotId>,
    /// Clients delete no keys.
    pub keeps_keys: bool,
}

pub(crate) struct Client {
    pub keys: Vec<Key>,
    /// One to each node.
    connections: Vec<Connection>,
    /// The node that gets the next command, and whether ASKING precedes it.
    node: usize,
    asks: bool,
    /// The operation under way, with its key's index.
    current: Option<(usize, Operation)>,
    sends_at: Duration,
}

impl Client {
    pub(crate) fn new(keys: Vec<Key>, nodes: usize) -> Client {
        let connections = (0..nodes).map(Connection::to).collect();
        Client { keys, connections, node: 0, asks: false, current: None, sends_at: Duration::ZERO }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.current.is_none()
    }

    pub(crate) fn act(&mut self, fleet: &mut Fleet, rules: &Rules) -> Result<(), String> {
        let Some((key, operation)) = self.current else {
            if !rules.rests && (rules.hurries || now() >= self.sends_at) {
                self.current = Some(self.choose(&mut fleet.random, rules));
                self.sends_at = now() + fleet.some_time(Duration::from_millis(600));
                self.send(fleet);
            }
            return Ok(());
        };
        let (key, connection) = (&mut self.keys[key], &mut self.connections[self.node]);
        let reply = match connection.hear(fleet) {
            Heard::Nothing if rules.moving.contains(&key.slot) => return Ok(()),
            Heard::Nothing => return connection.check_wait(fleet).map_err(|why| format!("{operation:?} of {}: {why}", key.name)),
            Heard::Closed => {
                story::note(|| format!("{operation:?} of {} on node {} is in doubt", key.name, port_of(self.node)));
                key.is_in_doubt(operation);
                self.give_up(fleet);
                return Ok(());
            }
            Heard::Replies(mut replies) => replies.pop().expect("one for each command"),
        };
        let (text, port) = (workload::text(&reply), port_of(self.node));
        story::note(|| format!("{operation:?} of {} on node {port}: {text}", key.name));
        match text.split(' ').next() {
            Some(kind @ ("-MOVED" | "-ASK")) => {
                (self.node, self.asks) = (redirected_to(&reply).expect("a redirect names a node"), kind == "-ASK");
                self.send(fleet);
            }
            Some("-TRYAGAIN" | "-CLUSTERDOWN" | "-LOADING") => self.give_up(fleet),
            _ => {
                key.answered(operation, &reply).map_err(|why| format!("node {port}: {why}"))?;
                fleet.tally.add("commands on moving slots", rules.moving.contains(&key.slot).into());
                (self.current, self.asks) = (None, false);
            }
        }
        Ok(())
    }

    fn choose(&self, random: &mut Random, rules: &Rules) -> (usize, Operation) {
        let is_wanted = |key: &usize| rules.moving.contains(&self.keys[*key].slot);
        let drawn = [(); 6].map(|()| random.below(self.keys.len()));
        let at = drawn.into_iter().find(is_wanted).unwrap_or(drawn[0]);
        let key = &self.keys[at];
        let operation = match random.below(10) {
            0 | 1 => Operation::Read,
            _ if key.lengths.contains(&0) => key.filling(random),
            2 | 3 if !rules.keeps_keys => Operation::Delete,
            4 | 5 if !key.is_list => Operation::Set(1 + random.below(STRING_BYTES_MAX)),
            _ => Operation::Append(1 + random.below(20)),
        };
        (at, operation)
    }

    fn send(&mut self, fleet: &mut Fleet) {
        let Some((key, operation)) = self.current else { return };
        let lines = ["ASKING".to_owned(), self.keys[key].line(operation)];
        if !self.connections[self.node].send(fleet, &lines[usize::from(!self.asks)..]) {
            self.give_up(fleet);
        }
    }

    /// Drops the current operation, and turns to any node.
    fn give_up(&mut self, fleet: &mut Fleet) {
        (self.current, self.asks, self.node) = (None, false, fleet.random.below(self.connections.len()));
    }
}

/// The node that a MOVED or ASK names.
pub(crate) fn redirected_to(reply: &[u8]) -> Option<usize> {
    let text = workload::text(reply);
    let (_, port) = text.rsplit_once(':').filter(|_| text.starts_with("-MOVED") || text.starts_with("-ASK"))?;
    Some(port.trim().parse::<usize>().ok()? - 1)
}
