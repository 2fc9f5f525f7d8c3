//! A core's part in loading a data set. The coordinator reads the files and sends steps ([`Load`]); the core puts the records into its shard, and runs
//! the commands.
//!
//! Steps wait in a queue of their own, because a step may depend on a message that arrives after it. The core takes a limited
//! number of bytes of records and commands per turn, so that clients get -LOADING in between. Commands are run by a connection
//! without a socket, whose replies are dropped; further commands stay in the queue until that connection has run the previous
//! ones. The core reports the first record or command that cannot be loaded, and ignores all that follow it.

use crate::core::connection::{Connection, Stall};
use crate::core::counters::Counters;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::exchange::ConnectionId;
use crate::exchange::coordinator::{BeginLoad, Fault, Load, LoadReport, LoadTo};
use crate::observe::log;
use crossbeam_channel::Sender;
use kvshard::codec::ValueLimits;
use kvshard::codec::rdb::file::{Record, Records};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::load::{LoadFault, LoadRules, Taken};
use kvshard::value::stream::Log;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

/// Approximate bytes of records loaded per turn.
const BYTES_A_TURN: usize = 256 << 10;
/// Number of records whose table memory is prefetched together.
const GROUP: usize = 32;
/// Maximum bytes of an error reply that are logged.
const LOGGED_ERROR_MAX: usize = 4096;
/// Maximum number of skipped empty keys whose names are logged.
const EMPTY_KEYS_NAMED: u64 = 10;

/// This core's part in loading.
#[derive(Default)]
pub struct Loader {
    begun: Option<Begun>,
    /// Steps that were received and have not run yet, the oldest first.
    pub steps: VecDeque<Load>,
}

struct Begun {
    rules: LoadRules,
    to: LoadTo,
    limits: ValueLimits,
    reports: Sender<LoadReport>,
    faulty: bool,
    /// The connection that runs commands, with its generation.
    client: Option<(ConnectionId, u32)>,
}

impl Engine {
    /// Runs the queued steps, as far as they can run and this turn's budget lasts. True if any has run.
    pub fn go_on_loading(&mut self) -> bool {
        let (mut any, mut spent_bytes) = (false, 0);
        while spent_bytes < BYTES_A_TURN
            && let Some(load) = self.durability.loader.steps.pop_front()
        {
            if !self.may_load(&load) {
                self.durability.loader.steps.push_front(load);
                break;
            }
            spent_bytes += match &load {
                Load::Records { batch: bytes, .. } | Load::Commands(bytes) => bytes.len(),
                Load::StreamNodes(nodes, _) => nodes.bytes_len(),
                _ => 0,
            };
            self.load(load);
            any = true;
        }
        any
    }

    fn load(&mut self, load: Load) {
        match load {
            Load::Begin(begin) => self.begin_load(begin),
            Load::Records { db, batch, earlier } => self.load_records(db, &batch, earlier),
            Load::StreamNodes(nodes, decoded) => {
                // The send fails only if the coordinator has given up.
                self.durability.loader.begun.iter().for_each(|begun| _ = decoded.send(nodes.decode(&begun.limits.stream)));
                self.core.node.persistence.load.applied_bytes.fetch_add(nodes.bytes_len() as u64, Ordering::Relaxed);
            }
            Load::File => self.begin_file(),
            Load::Commands(bytes) => self.run_commands(bytes),
            Load::Flush => self.report(LoadReport::Done),
            Load::Drain { done } => drop(done),
            Load::TakeBeside => self.take_beside(),
            Load::End { keeps } => {
                self.forget_client();
                self.end_load(keeps);
                self.core.set_loading(false);
                self.report(LoadReport::Done);
                self.durability.loader.begun = None;
            }
        }
    }

    fn may_load(&mut self, load: &Load) -> bool {
        // The shard may be lent for an operation that began before.
        self.core.shard.is_some()
            && match load {
                // The files to load may need data that the log has not written yet. And a cancelled operation returns the keys
                // that it has borrowed from this shard; they must not end up in the loaded data.
                Load::Begin(_) => self.locks.is_quiet() && self.log_is_written(),
                Load::Records { .. } | Load::StreamNodes(..) => true,
                _ => self.client_is_idle(load),
            }
    }

    fn begin_load(&mut self, begin: BeginLoad) {
        let BeginLoad { rules, to, reports } = begin;
        if to != LoadTo::Beside {
            self.core.set_loading(true);
        }
        let shard = self.core.shard.as_mut().expect("looked at before every step");
        match to {
            LoadTo::Shards => {}
            LoadTo::EmptiedShards => _ = shard.flush_all(),
            LoadTo::Beside => shard.begin_beside(),
        }
        let limits = ValueLimits::new(&shard.settings, shard.hasher.state());
        self.durability.loader.begun = Some(Begun { rules, to, limits, reports, faulty: false, client: None });
    }

    fn end_load(&mut self, keeps: bool) {
        let (Some(shard), Some(begun)) = (&mut self.core.shard, &self.durability.loader.begun) else { return };
        match begun.to {
            _ if keeps => {}
            LoadTo::Shards | LoadTo::EmptiedShards => _ = shard.flush_all(),
            LoadTo::Beside => shard.discard_beside(),
        }
    }

    /// Replaces the data set with the one that was loaded beside it.
    fn take_beside(&mut self) {
        let Some(reports) = self.durability.loader.begun.as_ref().map(|begun| begun.reports.clone()) else { return };
        self.with_all_shards(move |core, shards| {
            shards.iter_mut().for_each(|shard| shard.take_beside(core.now));
            // The receiver is gone only if the coordinator is shutting down.
            let _gone = reports.send(LoadReport::Done);
            None
        });
    }

    fn report(&self, report: LoadReport) {
        if let Some(begun) = &self.durability.loader.begun {
            // The send fails only if the coordinator has given up.
            let _gone = begun.reports.send(report);
        }
    }

    fn load_records(&mut self, db: usize, batch: &[u8], mut earlier: Vec<Log>) {
        let Some(begun) = self.durability.loader.begun.as_mut().filter(|begun| !begun.faulty) else { return };
        let shard = self.core.shard.as_mut().expect("looked at before every step");
        let progress = &self.core.node.persistence.load;
        let (mut counts, mut records) = ([0; 3], Records::new(batch));
        let mut group: Vec<Record<'_>> = Vec::with_capacity(GROUP);
        let result = loop {
            // Prefetch the table memory for a group of keys before inserting the first: the file's order is unrelated to the
            // table's.
            let mut bad = None;
            for record in records.by_ref().take(GROUP) {
                match record {
                    Ok(record) => {
                        shard.prefetch_load(db, &record);
                        group.push(record);
                    }
                    Err(error) => bad = Some(LoadFault::Record(error)),
                }
            }
            let taken = group.drain(..).try_for_each(|record| {
                let taken = shard.load(db, &record, std::mem::take(&mut earlier), &begun.limits, begun.rules, self.core.now)?;
                counts[taken as usize] += 1;
                if taken == Taken::Empty && progress.empty_skipped.fetch_add(1, Ordering::Relaxed) < EMPTY_KEYS_NAMED {
                    log::notice(&format!(
                        "rdbLoadObject skipping empty key: {}",
                        log::user_data(&String::from_utf8_lossy(&record.key))
                    ));
                }
                Ok(())
            });
            match taken.and(bad.map_or(Ok(()), Err)) {
                Ok(()) if records.is_empty() => break Ok(()),
                Ok(()) => {}
                Err(fault) => break Err(fault),
            }
        };
        progress.keys_loaded.fetch_add(counts[Taken::Loaded as usize], Ordering::Relaxed);
        progress.keys_expired.fetch_add(counts[Taken::Expired as usize], Ordering::Relaxed);
        progress.applied_bytes.fetch_add(batch.len() as u64, Ordering::Relaxed);
        if let Err(fault) = result {
            begun.faulty = true;
            self.report(LoadReport::Fault(Fault::Record(fault)));
        }
    }

    // ---- commands ----

    /// Whether the client that runs commands is ready for this step.
    fn client_is_idle(&self, next: &Load) -> bool {
        let Some(connection) = self.loading_client().and_then(|index| self.core.connections.get(index)) else { return true };
        let taken = connection.link.pending_input() == 0 && connection.stall == Stall::None;
        // More commands may run while replies from other cores are still in flight.
        taken && (matches!(next, Load::Commands(_)) || connection.link.reorder.is_empty())
    }

    fn loading_client(&self) -> Option<ConnectionId> {
        let (index, generation) = self.durability.loader.begun.as_ref()?.client?;
        self.core.connections.get(index).filter(|connection| connection.generation == generation).map(|_| index)
    }

    /// Every file begins as a new client does: in the first database, outside of a transaction.
    fn begin_file(&mut self) {
        self.forget_client();
        let client = self.inner_client(ClientId(u64::MAX));
        if let Some(begun) = &mut self.durability.loader.begun {
            begun.client = Some(client);
        }
    }

    /// Creates an internal client without a socket, whose replies nobody reads. Returns its index and generation.
    pub fn inner_client(&mut self, id: ClientId) -> (ConnectionId, u32) {
        self.next_generation = self.next_generation.wrapping_add(1);
        let (generation, now) = (self.next_generation, self.core.now);
        let mut connection = Connection::new(id, -1, generation, String::new(), String::new(), true, now);
        connection.client.become_loader();
        // There is no socket whose receive could be armed.
        connection.link.receiving = true;
        (self.core.connections.insert(connection), generation)
    }

    fn forget_client(&mut self) {
        if let Some(index) = self.loading_client() {
            self.connection_ended(index);
        }
        if let Some(begun) = &mut self.durability.loader.begun {
            begun.client = None;
        }
    }

    fn run_commands(&mut self, bytes: Vec<u8>) {
        self.core.node.persistence.load.applied_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        if self.durability.loader.begun.as_ref().is_none_or(|begun| begun.faulty) {
            return;
        }
        if let Some(index) = self.loading_client() {
            let connection = &mut self.core.connections[index];
            (connection.link.query, connection.link.query_at) = (bytes, 0);
            self.continue_input(index);
        }
        let connection = self.loading_client().map(|index| &mut self.core.connections[index]);
        if connection.is_some_and(|connection| !connection.link.closing) {
            return;
        }
        self.refuse_load("a command has ended the client that runs the file".to_owned());
    }

    /// Fails the load if connection `index` runs its file. An error in the primary's stream, which can still be applied while a
    /// data set is loaded beside the present one, says nothing about that data set.
    pub fn node_command_failed(&mut self, index: ConnectionId, command: &Registered, reply: &[u8]) {
        if self.loading_client() == Some(index) {
            self.refuse_load(format!("'{}' can't be run", command.spec.name));
        } else {
            tell_error(&mut self.core.counters, ClientId::PRIMARY, command.spec.name, reply);
        }
    }

    /// Fails the load because a command of an append-only file cannot be run.
    fn refuse_load(&mut self, what: String) {
        if let Some(begun) = &mut self.durability.loader.begun {
            begun.faulty = true;
            self.report(LoadReport::Fault(Fault::Command(what)));
        }
    }
}

/// Logs and counts an error reply to a command from an append-only file or the primary, as Redis does; no client receives it.
#[cold]
pub fn tell_error(counters: &mut Counters, client: ClientId, name: &str, reply: &[u8]) {
    counters.unexpected_error_replies += 1;
    let text = String::from_utf8_lossy(&reply[..reply.len().min(LOGGED_ERROR_MAX)]);
    let text = log::user_data(text.trim_start_matches('-').trim_end());
    let (this, to) = if client == ClientId::PRIMARY { ("replica", "master") } else { ("server", "AOF-loading-client") };
    log::warning(&format!(
        "== CRITICAL == This {this} is sending an error to its {to}: '{text}' after processing the command '{name}'"
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::node::lone_engine;

    #[test]
    fn a_failed_select_fails_the_load_only_if_it_is_in_the_file() {
        let (mut engine, _to_peers) = lone_engine();
        let (reports, reported) = crossbeam_channel::unbounded();
        engine.begin_load(BeginLoad { rules: LoadRules::default(), to: LoadTo::Beside, reports });
        engine.begin_file();
        let select = b"*2\r\n$6\r\nSELECT\r\n$2\r\n99\r\n";

        let (stream, _) = engine.inner_client(ClientId::PRIMARY);
        engine.core.connections[stream].link.query = select.to_vec();
        engine.continue_input(stream);
        assert_eq!(engine.core.connections[stream].link.pending_input(), 0);
        assert!(reported.is_empty());

        engine.run_commands(select.to_vec());
        assert!(matches!(reported.try_recv(), Ok(LoadReport::Fault(Fault::Command(what))) if what == "'select' can't be run"));
    }
}
