//! Histories that are written by hand, for cases that random histories rarely reach.
//!
//! A fault that a seed has found becomes such a history, or a unit test. The seed is not kept: any change of the workload gives it
//! another history, which passes without coming near the fault.
//!
//! A history either gives the random clients a [`Grammar`](super::workload::Grammar) of its own, or has no such clients and sends
//! each command itself. Its seeds still decide the order of the threads and the settings that it leaves open, so it waits for
//! states and does not count steps to reach them.

mod clock;
mod log;
mod pipelines;
mod roles;
mod shutdown;
mod tier;
mod tier_budgets;
mod users;

use super::node::Life;
use super::runs::{Plan, is_as_is};
use super::{Simulation, workload};
use crate::observe::clock::SteadyMs;
use crate::observe::story;
use kvconfig::structures::Directory;

/// Runs `history` for the first `seeds` seeds, without replicas or random disk faults. `history` must start the node itself.
pub(super) fn scripted(seeds: u64, clients: usize, pipeline: usize, history: impl Fn(&mut Simulation) -> Result<(), String>) {
    for seed in 1..=seeds {
        if is_as_is() {
            story::begin();
        }
        let mut simulation = Simulation::new(Plan::plain(seed, clients, pipeline));
        let outcome = history(&mut simulation);
        drop(simulation);
        super::leave();
        assert_eq!(outcome, Ok(()), "seed {seed}\n{}", story::end().join("\n"));
    }
}

impl Simulation {
    /// Starts a node that the oracle does not watch, and waits until it serves. All connections stay on the first core, which owns
    /// the key "b". The second core owns "a".
    fn begin_on_two_cores(&mut self) -> Result<(), String> {
        self.config.maxmemory = 0;
        self.config.spread_connections = false;
        self.config.dir = Directory(self.world.borrow().disk.root());
        self.life = Some(Life::begin(&self.world, self.config.clone(), 2));
        self.life().has_no_load = true;
        self.ask_until_heard(&self.world.clone(), &["DBSIZE".to_owned()])?;
        self.wait_for_log()
    }

    /// Sends commands on a new connection, and returns its socket without waiting for a reply.
    pub(super) fn send_lines(&mut self, lines: &[&str]) -> usize {
        let mut world = self.world.borrow_mut();
        let socket = world.connect().expect("the node listens");
        for line in lines {
            world.client_sends(socket, format!("{line}\r\n").as_bytes());
        }
        socket
    }

    /// Waits for the next reply on a socket, and returns it with a space for each line break.
    pub(super) fn next_reply(&mut self, socket: usize) -> Result<String, String> {
        let reply_len = |simulation: &Self| workload::reply_len(&simulation.world.borrow().sockets[socket].to_client);
        self.wait_for(|simulation| reply_len(simulation).is_some(), |_| format!("nobody answers on socket {socket}"))?;
        let len = reply_len(self).expect("waited for");
        let reply: Vec<u8> = self.world.borrow_mut().sockets[socket].to_client.drain(..len).collect();
        Ok(String::from_utf8_lossy(&reply).trim_end().replace("\r\n", " "))
    }

    /// Runs one command on a new connection, and returns its reply as [`Self::next_reply`] does.
    fn reply_to(&mut self, line: &str) -> Result<String, String> {
        let socket = self.send_lines(&[line]);
        self.next_reply(socket)
    }

    /// Lets the node work for so many milliseconds of simulated time.
    pub(super) fn pass_ms(&mut self, ms: i64) -> Result<(), String> {
        let until_ms = SteadyMs::now() + ms;
        self.wait_for(|_| SteadyMs::now() > until_ms, |_| "no time passes".to_owned())
    }
}
