//! A Sentinel that fails the clients' node over to a replica. It runs the production code, and connects to the simulated nodes
//! like any client.
//!
//! `sentinel/tests` simulates several Sentinels, with failing networks and models of nodes; here the nodes are whole, and one Sentinel is enough.

use super::network::{self, Worlds};
use crate::observe::{clock, story};
use kvconfig::load::Declaration;
use kvmachine::Action;
use kvsentinel::context::Outside;
use kvsentinel::{Output, Sentinel, SentinelHandler};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

/// A period longer than any simulation, to disable timers.
const NEVER_MS: &[u8] = b"9000000000000000";
const TICK_MS: i64 = 100;

pub(crate) struct Watch {
    machine: Sentinel,
    connections: BTreeMap<ClientId, Connection>,
    ticked_ms: i64,
    is_forced: bool,
    /// The port of the node that the Sentinel names.
    pub primary: u16,
    /// The port of the replica that the Sentinel has chosen to promote. `None`: it has not chosen yet.
    pub chosen: Option<u16>,
    /// Whether the Sentinel has aborted the failover, as it found no replica to promote.
    pub has_given_up: bool,
}

struct Connection {
    /// The port of the node.
    to: u16,
    /// A socket of the node's world; `None`: the node has not accepted it yet.
    socket: Option<usize>,
    unsent: Vec<u8>,
}

impl Watch {
    /// Starts a Sentinel that monitors the node at port `primary`. [`Self::step`] then forces a failover.
    pub(crate) fn begin(primary: u16, seed: u64) -> Watch {
        Watch { is_forced: true, ..Watch::monitor(primary, seed, &[]) }
    }

    /// Starts a Sentinel that decides by itself, with these further lines.
    pub(crate) fn monitor(primary: u16, seed: u64, more: &[&str]) -> Watch {
        // All nodes are on one host: their ports tell them apart.
        let outside = Outside { resolve: |_| Some(IpAddr::V4(Ipv4Addr::LOCALHOST)), is_executable: |_| false };
        let now = now_ms();
        let mut machine = Sentinel::new(now, seed, 26379, String::new(), outside);
        let lines = ["resolve-hostnames yes", &format!("monitor m node {primary} 1")];
        machine.configure(&Vec::from_iter(lines.iter().chain(more).map(|line| Declaration::of(line)))).expect("good lines");
        machine.start(now, &"5e".repeat(20));
        let mut watch = Watch {
            machine,
            connections: BTreeMap::new(),
            ticked_ms: 0,
            is_forced: false,
            primary,
            chosen: None,
            has_given_up: false,
        };
        // Disable TILT because simulated time jumps, and hello messages because clients must not receive them.
        watch.ask(Sentinel::debug, &[b"SENTINEL", b"debug", b"tilt-trigger", NEVER_MS, b"publish-period", NEVER_MS]);
        watch
    }

    fn ask(&mut self, request: SentinelHandler, words: &[&[u8]]) -> bool {
        let (args, mut reply) = (ArgsBuf::from_slices(words), Vec::new());
        let reply = &mut kvshard::Reply::new(&mut reply, false);
        self.machine.request(now_ms(), request, args.args(), reply).is_ok()
    }

    /// Ticks the Sentinel when that is due, and exchanges data between it and the nodes.
    pub(crate) fn step(&mut self, worlds: &Worlds) {
        let now = now_ms();
        if now - self.ticked_ms >= TICK_MS {
            self.ticked_ms = now;
            self.machine.tick(now);
            // The Sentinel refuses the failover until it knows a replica, so retry at each tick.
            if self.is_forced && self.chosen.is_none() {
                self.ask(Sentinel::force_failover, &[b"SENTINEL", b"failover", b"m"]);
            }
        }
        self.perform(worlds);
        let was_chosen = self.chosen.is_some();
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            self.serve(id, now, worlds);
            self.perform(worlds);
            if !was_chosen && self.chosen.is_some() {
                // The Sentinel's commands to the chosen replica are delivered in the next step.
                return;
            }
        }
    }

    /// Establishes a connection, or moves its pending bytes in both directions.
    fn serve(&mut self, id: ClientId, now: i64, worlds: &Worlds) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let mut world = network::world(worlds, connection.to);
        let Some(socket) = connection.socket else {
            connection.socket = world.connect();
            if let Some(socket) = connection.socket {
                world.sockets[socket].is_quiet = true;
                self.machine.connected(now, id, Ipv4Addr::LOCALHOST.to_string());
            }
            return;
        };
        world.client_sends(socket, &std::mem::take(&mut connection.unsent));
        let (bytes, is_closed) = (std::mem::take(&mut world.sockets[socket].to_client), world.sockets[socket].is_closed);
        if !bytes.is_empty() {
            self.machine.received(now, id, &bytes);
        } else if is_closed {
            world.client_leaves(socket);
            self.connections.remove(&id);
            self.machine.closed(now, id);
        }
    }

    /// Carries out what the Sentinel has decided.
    fn perform(&mut self, worlds: &Worlds) {
        for output in self.machine.take_outputs() {
            match output {
                Output::Connection(Action::Connect { connection, to }) => {
                    self.connections.insert(connection, Connection { to: to.port, socket: None, unsent: Vec::new() });
                }
                Output::Connection(Action::Send { connection, bytes }) => {
                    self.connections.get_mut(&connection).into_iter().for_each(|to| to.unsent.extend_from_slice(&bytes));
                }
                Output::Connection(Action::Close(id)) => self.close(id, worlds),
                Output::Event { name, text, .. } => {
                    story::note(|| format!("the Sentinel says {name} {text}"));
                    self.has_given_up |= name.starts_with("-failover-abort");
                    if name == "+switch-master" {
                        self.primary = text.rsplit(' ').next().and_then(|port| port.parse().ok()).expect("a port");
                    }
                    if name == "+selected-slave" {
                        self.chosen = text.split(' ').nth(3).and_then(|port| port.parse().ok());
                    }
                }
                _ => {}
            }
        }
    }

    fn close(&mut self, id: ClientId, worlds: &Worlds) {
        if let Some(Connection { to, socket: Some(socket), .. }) = self.connections.remove(&id) {
            network::world(worlds, to).client_leaves(socket);
        }
    }

    /// Sends QUIT behind the Sentinel's commands to a node. Returns the sockets: the node closes each when it has run them.
    pub(crate) fn quit(&self, port: u16, worlds: &Worlds) -> Vec<usize> {
        let to_node = self.connections.values().filter(|connection| connection.to == port);
        let sockets: Vec<usize> = to_node.filter_map(|connection| connection.socket).collect();
        sockets.iter().for_each(|&socket| network::world(worlds, port).client_sends(socket, b"QUIT\r\n"));
        sockets
    }

    /// Stops the Sentinel and closes its connections.
    pub(crate) fn end(mut self, worlds: &Worlds) {
        self.connections.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.close(id, worlds));
    }
}

/// The Sentinel's machine has none of the nodes' drift.
fn now_ms() -> i64 {
    clock::simulated::now().as_millis() as i64
}
