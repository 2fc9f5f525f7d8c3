//! Clients that keep trying one node, whatever its role is, and enter each reply into a [`Ledger`].
//!
//! Readers never write: behind a write that cannot be committed, a stale read would never be answered.

use super::ledger::{KEYS, Ledger, Lengths, entry};
use super::status::{INFO, Status};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::fleet::connection::{Connection, Heard};
use crate::simulation::fleet::keys::redirected_to;
use crate::simulation::fleet::{Fleet, port_of};
use crate::simulation::workload;
use std::ops::Range;
use std::time::Duration;

const SCRIPT: &str = "local r = {} for i, key in ipairs(KEYS) do r[i] = redis.call('APPEND', key, ARGV[1]) end return r";
/// The longest pause between two commands, and the same for a client that hurries and is served.
const PAUSE_MAX: Duration = Duration::from_secs(3);
const HURRIED_PAUSE_MAX: Duration = Duration::from_millis(10);
const REDIRECTS_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Job {
    Write,
    /// Only a primary answers, as the client does not send READONLY.
    ReadInCluster,
    /// Replicas answer too, so the client asks for the node's role before and after each read.
    ReadInGroup,
}

pub(crate) struct Client {
    pub job: Job,
    /// The node to which the client returns after redirects.
    pub home: usize,
    /// The client begins nothing new.
    pub rests: bool,
    /// How many of its writes were acknowledged, or of its reads answered by a primary.
    pub served: usize,
    hurries_until_served: usize,
    connection: Connection,
    sends_at: Duration,
    pending: Option<(Access, Sent)>,
}

/// The keys of a command, which stay the same through redirects.
struct Access {
    ledger: usize,
    keys: Range<usize>,
    redirects: usize,
    is_asking: bool,
}

#[derive(Clone, Copy, Debug)]
enum Sent {
    Write(usize),
    Read(Lengths),
}

impl Client {
    pub(crate) fn new(job: Job, home: usize) -> Client {
        let connection = Connection::to(home);
        Client { job, home, rests: true, served: 0, hurries_until_served: 0, connection, sends_at: now(), pending: None }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    /// Lets the client send now, and hardly pause after the next `commands` that succeed.
    pub(crate) fn hurry(&mut self, commands: usize) {
        self.sends_at = now();
        self.hurries_until_served = self.served + commands;
    }

    pub(crate) fn act(&mut self, fleet: &mut Fleet, ledgers: &mut [Ledger]) -> Result<(), String> {
        match self.connection.hear(fleet) {
            Heard::Nothing => {}
            Heard::Closed => {
                self.pending = None;
                fleet.tally.add("majority: commands without a reply", 1);
            }
            Heard::Replies(replies) => {
                let port = port_of(self.connection.node);
                self.check(fleet, ledgers, &replies).map_err(|why| format!("node {port}: {why}"))?;
            }
        }
        if self.is_idle() && !self.rests && now() >= self.sends_at {
            self.sends_at = now() + fleet.some_time(PAUSE_MAX);
            if fleet.random.chance(30) {
                self.turn_to(fleet, self.home);
            }
            let first = fleet.random.below(KEYS);
            let keys = fleet.random.pick(&[first..first + 1, first..KEYS, 0..KEYS]).clone();
            let ledger = fleet.random.below(ledgers.len());
            self.send(fleet, ledgers, Access { ledger, keys, redirects: 0, is_asking: false });
        }
        Ok(())
    }

    fn turn_to(&mut self, fleet: &Fleet, node: usize) {
        if node != self.connection.node {
            self.connection.leave(fleet);
            self.connection = Connection::to(node);
        }
    }

    fn send(&mut self, fleet: &mut Fleet, ledgers: &mut [Ledger], access: Access) {
        let ledger = &mut ledgers[access.ledger];
        let names = ledger.names(access.keys.clone());
        let count = access.keys.len();
        let sent =
            if self.job == Job::Write { Sent::Write(ledger.begin(access.keys.clone())) } else { Sent::Read(ledger.floor()) };
        let mut lines = match sent {
            Sent::Read(_) if count == 1 => vec![format!("GET {names}")],
            Sent::Read(_) => vec![format!("MGET {names}")],
            Sent::Write(write) if fleet.random.chance(30) => vec![format!("EVAL \"{SCRIPT}\" {count} {names} {}", entry(write))],
            Sent::Write(write) => {
                access.keys.clone().map(|key| format!("APPEND {} {}", ledger.name(key), entry(write))).collect()
            }
        };
        if lines.len() > 1 {
            lines.insert(0, "MULTI".to_owned());
            lines.push("EXEC".to_owned());
        }
        if self.job == Job::ReadInGroup {
            lines.insert(0, INFO.to_owned());
            lines.push(INFO.to_owned());
        }
        if access.is_asking {
            lines.insert(0, "ASKING".to_owned());
        }
        if self.connection.send(fleet, &lines) {
            story::note(|| format!("to node {}: {}", port_of(self.connection.node), lines.join("; ").replace(SCRIPT, "...")));
            self.pending = Some((access, sent));
        }
    }

    fn check(&mut self, fleet: &mut Fleet, ledgers: &mut [Ledger], replies: &[Vec<u8>]) -> Result<(), String> {
        let (access, sent) = self.pending.take().expect("a command was sent");
        let node = self.connection.node;
        let reply = match self.job {
            Job::ReadInGroup if Status::new(node, &replies[0]).is_primary_until(&Status::new(node, &replies[2])) => &replies[1],
            Job::ReadInGroup => return Ok(()),
            Job::Write | Job::ReadInCluster => &replies[replies.len() - 1],
        };
        let ledger = &mut ledgers[access.ledger];
        story::note(|| {
            format!("from node {}, {sent:?} of {}: {}", port_of(node), ledger.names(access.keys.clone()), workload::text(reply))
        });
        let items = workload::items(reply).unwrap_or_else(|| vec![reply.clone()]);
        if items.iter().all(|item| is_refusal(item)) {
            fleet.tally.add("majority: commands refused or redirected", 1);
            if let Sent::Write(write) = sent {
                ledger.refuse(write)?;
            }
            let redirect = replies.iter().rev().find_map(|reply| Some((redirected_to(reply)?, reply.starts_with(b"-ASK"))));
            // ASK for one command of an aborted transaction says nothing about the other keys.
            let redirect = redirect.filter(|(_, is_asking)| !is_asking || reply.starts_with(b"-ASK"));
            if let Some((to, is_asking)) = redirect.filter(|_| access.redirects < REDIRECTS_MAX) {
                self.turn_to(fleet, to);
                self.send(fleet, ledgers, Access { redirects: access.redirects + 1, is_asking, ..access });
            }
            return Ok(());
        }
        if items.iter().any(|item| item.starts_with(b"-")) {
            return Err(format!("{sent:?} is answered with {}", workload::text(reply)));
        }
        match sent {
            Sent::Write(write) => {
                let lengths: Vec<usize> = items.iter().filter_map(|item| workload::number(item)?.try_into().ok()).collect();
                ledger.acknowledge(write, &lengths)?;
                fleet.tally.add("majority: writes acknowledged", 1);
            }
            Sent::Read(floor) => {
                ledger.observe(access.keys, floor, &values(&items))?;
                fleet.tally.add("majority: reads from a primary", 1);
            }
        }
        self.served += 1;
        if self.served < self.hurries_until_served {
            self.sends_at = now() + fleet.some_time(HURRIED_PAUSE_MAX);
        }
        Ok(())
    }
}

/// The strings of these replies. A missing key counts as empty.
pub(crate) fn values(replies: &[Vec<u8>]) -> Vec<&[u8]> {
    replies.iter().map(|reply| workload::bulk(reply).unwrap_or_default()).collect()
}

/// Whether a fault or the node's role explains this error.
fn is_refusal(reply: &[u8]) -> bool {
    let errors = ["-MOVED", "-ASK", "-TRYAGAIN", "-CLUSTERDOWN", "-MASTERDOWN", "-UNBLOCKED", "-ERR Script attempted"];
    workload::is_refusal(reply) || errors.iter().any(|error| reply.starts_with(error.as_bytes()))
}
