//! Histories of a healthy primary whose replicas stall, crawl and crash, mostly during a full synchronization.
//!
//! The primary must answer within [`BOUND`], also to a client that overwrites what the snapshot has not reached. It must run the
//! commands of clients that close without waiting. Readers on all nodes must see states that the primary has had ([`Counters`]).

use super::connection::{Connection, Heard};
use super::counters::{Counters, key};
use super::{BOUND, Fleet, Workload, port_of};
use crate::observe::clock::simulated::now;
use crate::observe::story;
use crate::simulation::kernel::ClientEnd;
use crate::simulation::{End, network, workload};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PRIMARY: usize = 0;
/// The last writer closes its connection after each pipeline.
const WRITERS: usize = 4;
const COUNTERS_EACH: usize = 3;
/// The large values. Together they are more than the primary buffers for a replica and for a snapshot's writers.
const BALLAST_KEYS: usize = 512;
const BALLAST_BYTES: usize = 8 << 10;
const ROUNDS: usize = 3;
/// The longest that a replica is slow or down.
const FAULT_MAX: Duration = Duration::from_secs(3);

pub(crate) fn history(fleet: &mut Fleet) -> Result<(), String> {
    let mut clients = Clients::new();
    add_node(fleet, None);
    let fill: Vec<String> = (0..BALLAST_KEYS).map(|at| format!("SETRANGE ballast{at} {BALLAST_BYTES} x")).collect();
    fleet.order(&mut clients, PRIMARY, "DBSIZE")?;
    fleet.ask(&mut clients, PRIMARY, &fill)?;
    clients.readers.push(Reader::on(PRIMARY, None));
    clients.rests = false;
    for round in 0..ROUNDS {
        // The second replica may follow the first.
        let replica = if round == 0 || round == 1 && fleet.random.chance(50) {
            let follows = fleet.random.below(fleet.hosts.len());
            clients.readers.push(Reader::on(fleet.hosts.len(), Some(follows)));
            add_node(fleet, Some(follows))
        } else {
            1 + fleet.random.below(fleet.hosts.len() - 1)
        };
        disturb(fleet, &mut clients, replica)?;
        compare(fleet, &mut clients)?;
    }
    Ok(())
}

/// Starts a node that `follows` another one, or the primary.
fn add_node(fleet: &mut Fleet, follows: Option<usize>) -> usize {
    let random = &mut fleet.random;
    let primary = follows.map(|node| format!("node {}", port_of(node)));
    let mut directives = vec![
        ("repl-diskless-sync", *random.pick(&["yes", "yes", "yes", "no"])),
        ("repl-diskless-load", *random.pick(&["disabled", "on-empty-db", "swapdb"])),
        ("appendonly", *random.pick(&["yes", "no"])),
        ("appendfsync", *random.pick(&["always", "everysec"])),
    ];
    directives.extend(primary.as_deref().map(|primary| ("replicaof", primary)));
    fleet.add(&directives)
}

/// Makes a replica slow for a while. Before that it may lose its connection or its process.
fn disturb(fleet: &mut Fleet, clients: &mut Clients, replica: usize) -> Result<(), String> {
    let is_lost = |fleet: &Fleet| fleet.hosts[replica].life().is_none_or(|life| life.node.replication.is_link_down());
    match fleet.random.below(4) {
        _ if is_lost(fleet) => {}
        0 => network::cut(&fleet.worlds, port_of(replica), &mut fleet.random),
        1 | 2 => {
            let time = fleet.some_time(FAULT_MAX);
            fleet.hosts[replica].crash(&fleet.worlds, End::Killed, time);
            // A restarted replica may have less than before.
            clients.readers[replica].leave(fleet);
            clients.readers.iter_mut().for_each(|reader| reader.may_fall_back = reader.upstream == Some(replica));
        }
        _ => {}
    }
    let is_sent = |host: &super::Host| host.life().is_some_and(|life| life.node.persistence.rdb().running.is_some());
    let has_begun = |fleet: &Fleet, _: &Clients| fleet.hosts[..replica].iter().any(is_sent) || !is_lost(fleet);
    fleet.wait_for(clients, "a replica does not connect", has_begun)?;
    (0..1 << fleet.random.below(11)).try_for_each(|_| fleet.step(clients))?;
    let time = 2 * BOUND + fleet.some_time(FAULT_MAX);
    let (how, period) = *fleet.random.pick(&[("stall", time), ("crawl", time / 300)]);
    fleet.tally.add(&format!("replicas that {how} {}", if is_lost(fleet) { "before they have data" } else { "online" }), 1);
    fleet.hosts[replica].slow_down(time, period);
    fleet.run_for(clients, time)?;
    // Readers see most while a replica works off what it has missed.
    fleet.wait_for(clients, "a replica does not come back", |fleet, _| !is_lost(fleet))?;
    clients.hurries_until = now() + Duration::from_millis(100);
    fleet.run_for(clients, Duration::from_millis(100))
}

/// Lets the writers rest, and checks that all nodes get all writes.
fn compare(fleet: &mut Fleet, clients: &mut Clients) -> Result<(), String> {
    clients.rests = true;
    let has_all = |fleet: &Fleet, clients: &Clients| {
        let is_done = |writer: &Writer| !writer.connection.waits() && writer.closed_at.is_none();
        let is_current = |replica| fleet.has_caught_up(replica, PRIMARY);
        clients.writers.iter().all(is_done) && !clients.overwriter.waits() && (1..fleet.hosts.len()).all(is_current)
    };
    fleet.wait_for(clients, "a replica does not catch up", has_all)?;
    let latest = clients.counters.latest();
    let shows_all = |_: &Fleet, clients: &Clients| clients.readers.iter().all(|reader| reader.seen == latest);
    fleet.wait_for(clients, "a node does not show the last writes", shows_all)?;
    for node in 0..fleet.hosts.len() {
        let keys = workload::number(&fleet.order(clients, node, "DBSIZE")?);
        if keys != Some((BALLAST_KEYS + latest.iter().filter(|value| **value > 0).count()) as i64) {
            return Err(format!("node {} has {keys:?} keys", port_of(node)));
        }
    }
    clients.readers.iter_mut().for_each(|reader| reader.may_fall_back = false);
    clients.rests = false;
    Ok(())
}

struct Clients {
    counters: Counters,
    writers: Vec<Writer>,
    /// One on each node.
    readers: Vec<Reader>,
    /// Changes the large values while the primary makes a snapshot, which must then buffer the old ones.
    overwriter: Connection,
    overwrites_at: Duration,
    /// Writers send nothing new.
    rests: bool,
    /// Until this time, clients hardly pause between their commands.
    hurries_until: Duration,
}

struct Writer {
    connection: Connection,
    counters: Range<usize>,
    sends_at: Duration,
    /// When the writer closed its connection, if its last pipeline has not been seen on the primary yet.
    closed_at: Option<Duration>,
}

struct Reader {
    connection: Connection,
    sends_at: Duration,
    /// The counters' values in the last reply.
    seen: Vec<usize>,
    /// The node that the reader's node follows.
    upstream: Option<usize>,
    /// That node has restarted. Until it has caught up, its snapshot may set the reader's node back once, as in Redis.
    may_fall_back: bool,
}

impl Clients {
    fn new() -> Clients {
        let writer = |at: usize| Writer {
            connection: Connection::to(PRIMARY),
            counters: at * COUNTERS_EACH..(at + 1) * COUNTERS_EACH,
            sends_at: Duration::ZERO,
            closed_at: None,
        };
        Clients {
            counters: Counters::new(WRITERS * COUNTERS_EACH),
            writers: (0..WRITERS).map(writer).collect(),
            readers: Vec::new(),
            overwriter: Connection::to(PRIMARY),
            overwrites_at: Duration::ZERO,
            rests: true,
            hurries_until: Duration::ZERO,
        }
    }

    fn overwrite(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        has_succeeded(&mut self.overwriter, fleet)?;
        if self.rests || self.overwriter.waits() || now() < self.overwrites_at {
            return Ok(());
        }
        self.overwrites_at = now() + fleet.some_time(Duration::from_millis(100));
        if fleet.hosts[PRIMARY].life().is_some_and(|life| life.node.persistence.cutting_shards.load(Ordering::Relaxed) > 0) {
            let lines: Vec<String> =
                (0..32).map(|_| format!("SETRANGE ballast{} 0 y", fleet.random.below(BALLAST_KEYS))).collect();
            self.overwriter.send(fleet, &lines);
        }
        Ok(())
    }
}

impl Workload for Clients {
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        let pause = Duration::from_millis(if now() < self.hurries_until { 2 } else { 300 });
        for (at, writer) in self.writers.iter_mut().enumerate() {
            if has_succeeded(&mut writer.connection, fleet)? {
                self.counters.acknowledge(writer.counters.clone());
            }
            writer.check_closed(&self.counters, self.readers.first())?;
            if !self.rests && now() >= writer.sends_at && !writer.connection.waits() && writer.closed_at.is_none() {
                writer.write(fleet, &mut self.counters, at == WRITERS - 1);
                writer.sends_at = now() + fleet.some_time(pause);
            }
        }
        for reader in &mut self.readers {
            reader.hear(fleet, &self.counters)?;
            if now() >= reader.sends_at && !reader.connection.waits() {
                let keys: Vec<String> = (0..reader.seen.len()).map(key).collect();
                reader.connection.send(fleet, &[format!("MGET {}", keys.join(" "))]);
                reader.sends_at = now() + fleet.some_time(pause.min(BOUND / 4));
            }
        }
        self.overwrite(fleet)
    }
}

/// Whether a pipeline to the primary has just been answered. It must be answered in time, and without an error.
fn has_succeeded(connection: &mut Connection, fleet: &Fleet) -> Result<bool, String> {
    match connection.hear(fleet) {
        Heard::Nothing => connection.check_wait(fleet).map(|()| false),
        Heard::Closed => Err("the primary has closed a connection".to_owned()),
        Heard::Replies(replies) => match replies.iter().find(|reply| reply.starts_with(b"-")) {
            Some(error) => Err(format!("the primary refuses a write: {}", workload::text(error))),
            None => Ok(true),
        },
    }
}

impl Writer {
    /// Sends a pipeline. `closes`: the writer does not wait for the replies.
    fn write(&mut self, fleet: &mut Fleet, counters: &mut Counters, closes: bool) {
        let (random, mut lines) = (&mut fleet.random, Vec::new());
        let most = if closes { *random.pick(&[4, 200]) } else { *random.pick(&[1, 1, 4]) };
        let transactions = *random.pick(&[0, 30]);
        for _ in 0..=random.below(most) {
            let at = random.below(COUNTERS_EACH);
            let partner = random.chance(transactions).then_some(self.counters.start + (at + 1) % COUNTERS_EACH);
            lines.extend(counters.write(self.counters.start + at, partner));
        }
        assert!(self.connection.send(fleet, &lines), "the primary listens");
        story::note(|| format!("a writer sends {}; it closes: {closes}", workload::text(lines.join("; ").as_bytes())));
        if closes {
            let end = *fleet.random.pick(&[ClientEnd::Closed, ClientEnd::Finished]);
            self.connection.close(fleet, end);
            self.closed_at = Some(now());
            fleet.tally.add("clients that close early", 1);
        }
    }

    /// Checks that the `reader` on the primary soon sees all that this writer has sent before it closed.
    fn check_closed(&mut self, counters: &Counters, reader: Option<&Reader>) -> Result<(), String> {
        let Some((closed_at, reader)) = self.closed_at.zip(reader) else { return Ok(()) };
        let (seen, sent) = (&reader.seen[self.counters.clone()], &counters.latest()[self.counters.clone()]);
        if seen == sent {
            self.closed_at = None;
        } else if now() > closed_at + 2 * BOUND {
            return Err(format!("a client has closed early, and its counters are {seen:?} instead of {sent:?}"));
        }
        Ok(())
    }
}

impl Reader {
    fn on(node: usize, upstream: Option<usize>) -> Reader {
        Reader {
            connection: Connection::to(node),
            sends_at: Duration::ZERO,
            seen: vec![0; WRITERS * COUNTERS_EACH],
            upstream,
            may_fall_back: false,
        }
    }

    fn leave(&mut self, fleet: &Fleet) {
        self.connection.leave(fleet);
        self.seen.fill(0);
    }

    fn hear(&mut self, fleet: &mut Fleet, counters: &Counters) -> Result<(), String> {
        let port = port_of(self.connection.node);
        let reply = match self.connection.hear(fleet) {
            Heard::Nothing => return self.connection.check_wait(fleet),
            Heard::Closed => return Err(format!("node {port} has closed a connection")),
            Heard::Replies(mut replies) => replies.remove(0),
        };
        if reply.starts_with(b"-LOADING") && self.connection.node != PRIMARY {
            return Ok(());
        }
        let values =
            workload::items(&reply).ok_or_else(|| format!("node {port} answers MGET with {}", workload::text(&reply)))?;
        let count =
            |value: &Vec<u8>| workload::bulk(value).map_or(0, |digits| workload::text(digits).parse().expect("a counter"));
        let found: Vec<usize> = values.iter().map(count).collect();
        counters.check(&found).map_err(|why| format!("node {port} shows {found:?}: {why}"))?;
        if found.iter().zip(&self.seen).any(|(found, seen)| found < seen) && !std::mem::take(&mut self.may_fall_back) {
            return Err(format!("node {port} shows {found:?} after {:?}", self.seen));
        }
        let is_behind = self.connection.node != PRIMARY && found != self.seen && found != counters.latest();
        fleet.tally.add("reads on replicas amid the stream", is_behind.into());
        self.seen = found;
        Ok(())
    }
}
