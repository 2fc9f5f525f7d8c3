//! Histories of a primary and a replica with search indexes, under backfills, restarts, failovers and flushes.
//!
//! Each client tags its documents and searches only those, so a scan of what it has written gives the exact answer. The other
//! clients write between the slices of its queries.

use super::connection::{Connection, Heard};
use super::{Fleet, Workload, port_of};
use crate::observe::story;
use crate::simulation::random::Random;
use crate::simulation::{End, workload};
use std::time::Duration;

const CLIENTS: usize = 4;
const KEYS_EACH: usize = 12;
const ROUNDS: usize = 8;
const STEPS_A_ROUND: usize = 1500;
const WORDS: [&str; 4] = ["red", "rest", "green", "blue"];
/// Each alias, with the definition of its indexes.
const INDEXES: [(&str, &str); 2] = [
    ("hashes", "ON HASH SCHEMA owner TAG n NUMERIC word TEXT v"),
    ("json", "ON JSON SCHEMA $.owner AS owner TAG $.n AS n NUMERIC $.word AS word TEXT $.v AS v"),
];

pub(crate) fn history(fleet: &mut Fleet) -> Result<(), String> {
    let mut clients = Clients { all: (0..CLIENTS).map(Client::new).collect(), primary: 0, generation: 0, rests: true };
    for _ in 0..2 {
        let preamble = ("aof-use-rdb-preamble", *fleet.random.pick(&["yes", "no"]));
        let load = ("repl-diskless-load", *fleet.random.pick(&["disabled", "swapdb"]));
        fleet.add(&[("appendonly", "yes"), ("appendfsync", "always"), preamble, load]);
    }
    create_indexes(fleet, &mut clients)?;
    for _ in 0..ROUNDS {
        let (primary, generation) = (clients.primary, clients.generation);
        clients.rests = false;
        fleet.order(&mut clients, 1 - primary, &format!("REPLICAOF node {}", port_of(primary)))?;
        match fleet.random.below(3) {
            0 => _ = fleet.order(&mut clients, primary, "BGREWRITEAOF")?,
            _ => create_indexes(fleet, &mut clients)?,
        }
        // The deletion completes a backfill that reads every hash, and takes none.
        fleet.order(&mut clients, primary, "FT.CREATE empty FILTER @n<0 SCHEMA n NUMERIC")?;
        fleet.order(&mut clients, primary, "FT.DROPINDEX empty DD")?;
        (0..STEPS_A_ROUND).try_for_each(|_| fleet.step(&mut clients))?;
        clients.rests = true;
        fleet.wait_for(&mut clients, "a client gets no reply", |_, clients| !clients.all.iter().any(Client::waits))?;
        if clients.generation > generation {
            for (alias, _) in INDEXES {
                fleet.order(&mut clients, primary, &format!("FT.DROPINDEX {alias}{generation}"))?;
            }
        }
        compare(fleet, &mut clients)?;
        disturb(fleet, &mut clients)?;
    }
    Ok(())
}

/// Creates new indexes, and points the aliases to them while they are still being built.
fn create_indexes(fleet: &mut Fleet, clients: &mut Clients) -> Result<(), String> {
    clients.generation += 1;
    let (primary, generation) = (clients.primary, clients.generation);
    for (alias, definition) in INDEXES {
        let vector = format!("VECTOR {} 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2", fleet.random.pick(&["FLAT", "HNSW"]));
        let create = format!("FT.CREATE {alias}{generation} {definition} {vector}");
        let create = if fleet.random.chance(30) { in_script(&create) } else { create };
        fleet.order(clients, primary, &create)?;
        fleet.order(clients, primary, &format!("FT.ALIASUPDATE {alias} {alias}{generation}"))?;
    }
    Ok(())
}

fn disturb(fleet: &mut Fleet, clients: &mut Clients) -> Result<(), String> {
    let primary = clients.primary;
    clients.all.iter_mut().flat_map(|client| &mut client.connections).for_each(|connection| connection.leave(fleet));
    match fleet.random.below(7) {
        node @ (0 | 1) => {
            let is_logged =
                |fleet: &Fleet, _: &Clients| fleet.hosts[node].life().is_some_and(|life| life.node.persistence.is_appended());
            fleet.wait_for(clients, "the log does not begin", is_logged)?;
            fleet.order(clients, primary, "WAITAOF 1 0 0")?;
            let end = *fleet.random.pick(&[End::Killed, End::PowerCut]);
            fleet.hosts[node].crash(&fleet.worlds, end, Duration::ZERO);
        }
        2 => {
            fleet.order(clients, 1 - primary, "REPLICAOF NO ONE")?;
            clients.primary = 1 - primary;
        }
        3 => {
            let flush = *fleet.random.pick(&["FLUSHALL", "FLUSHDB ASYNC"]);
            fleet.order(clients, primary, flush)?;
            clients.all.iter_mut().for_each(|client| client.documents.fill(None));
            create_indexes(fleet, clients)?;
        }
        4 => (0..2).try_for_each(|_| fleet.order(clients, primary, "SWAPDB 0 1").map(drop))?,
        5 => {
            for line in ["CONFIG SET search-build-indexes no", "FT.INFO hashes", "CONFIG SET search-build-indexes yes"] {
                fleet.order(clients, primary, line)?;
            }
        }
        _ => {}
    }
    fleet.order(clients, clients.primary, "DBSIZE").map(drop)
}

/// Checks that both nodes have just the newest indexes, and answer each client's queries.
fn compare(fleet: &mut Fleet, clients: &mut Clients) -> Result<(), String> {
    let primary = clients.primary;
    fleet.order(clients, primary, "INFO replication")?;
    fleet.wait_for(clients, "the replica does not catch up", |fleet, _| fleet.has_caught_up(1 - primary, primary))?;
    for node in 0..2 {
        let names = fleet.order(clients, node, "FT._LIST")?;
        if !names.starts_with(b"*2\r\n") {
            return Err(format!("node {} has the indexes {}", port_of(node), workload::text(&names)));
        }
        for at in 0..4 * CLIENTS {
            let query = clients.all[at % CLIENTS].query(&mut fleet.random);
            query.check(node, &fleet.order(clients, node, &query.line)?)?;
        }
    }
    Ok(())
}

fn in_script(line: &str) -> String {
    format!("EVAL 'return redis.call(unpack(ARGV))' 0 {line}")
}

struct Clients {
    all: Vec<Client>,
    primary: usize,
    /// The number in the names of the newest indexes.
    generation: usize,
    /// Clients send nothing new.
    rests: bool,
}

struct Client {
    id: usize,
    /// Used one at a time, so a query often comes from another core than the writes before it.
    connections: [Connection; 2],
    documents: [Option<Document>; KEYS_EACH],
    /// The query with which the pipeline under way ends, if any.
    asked: Option<Query>,
}

#[derive(Clone, Copy)]
struct Document {
    is_json: bool,
    /// Also the only element of the vector.
    n: u8,
    word: &'static str,
}

struct Query {
    line: String,
    expected: String,
}

impl Workload for Clients {
    fn act(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        for client in &mut self.all {
            client.hear(fleet)?;
            if !self.rests && !client.waits() && fleet.random.chance(10) {
                client.send(fleet, self.primary);
            }
        }
        Ok(())
    }
}

impl Client {
    fn new(id: usize) -> Client {
        Client { id, connections: [0; 2].map(Connection::to), documents: [None; KEYS_EACH], asked: None }
    }

    fn waits(&self) -> bool {
        self.connections.iter().any(Connection::waits)
    }

    fn key(&self, at: usize) -> String {
        format!("doc:{}:{at:02}", self.id)
    }

    fn send(&mut self, fleet: &mut Fleet, node: usize) {
        let random = &mut fleet.random;
        let mut lines: Vec<String> = (0..random.below(4)).flat_map(|_| self.write(random)).collect();
        self.asked = (lines.is_empty() || random.chance(50)).then(|| self.query(random));
        lines.extend(self.asked.iter().map(|query| query.line.clone()));
        match random.below(10) {
            0 | 1 => lines = [vec!["MULTI".to_owned()], lines, vec!["EXEC".to_owned()]].concat(),
            2 => lines.iter_mut().for_each(|line| *line = in_script(line)),
            _ => {}
        }
        story::note(|| format!("client {} sends {}", self.id, lines.join("; ")));
        let connection = &mut self.connections[random.below(2)];
        connection.node = node;
        assert!(connection.send(fleet, &lines), "the primary listens");
    }

    fn write(&mut self, random: &mut Random) -> Vec<String> {
        let (at, to, id) = (random.below(KEYS_EACH), random.below(KEYS_EACH), self.id);
        let (key, other, old) = (self.key(at), self.key(to), self.documents[at].take());
        match random.below(8) {
            0 => vec![random.pick(&["DEL #", "UNLINK # none", "SET # text", "PEXPIREAT # 1"]).replace('#', &key)],
            1 if old.is_some() => {
                self.documents[to] = old;
                vec![format!("RENAME {key} {other}")]
            }
            2 if old.is_some() && at != to => {
                (self.documents[at], self.documents[to]) = (old, old);
                vec![format!("COPY {key} {other} REPLACE")]
            }
            _ => {
                let is_json = old.map_or(random.chance(50), |old| old.is_json);
                let (n, word) = (random.below(20) as u8, *random.pick(&WORDS));
                self.documents[at] = Some(Document { is_json, n, word });
                let write = match is_json {
                    true => format!(r#"JSON.SET {key} $ '{{"owner":"c{id}","n":{n},"word":"{word}","v":[{n}]}}'"#),
                    false => format!(r#"HSET {key} owner c{id} n {n} word {word} v "\x{n:02x}""#),
                };
                old.is_none().then(|| format!("DEL {key}")).into_iter().chain([write]).collect()
            }
        }
    }

    /// A random query, with its answer by brute force.
    fn query(&self, random: &mut Random) -> Query {
        let (is_json, least, start) = (random.chance(50), random.below(10) as u8, *random.pick(&["", "", "re", "gre"]));
        let matches =
            |document: &Document| document.is_json == is_json && document.n >= least && document.word.starts_with(start);
        let mut found: Vec<_> =
            (0..KEYS_EACH).filter_map(|at| Some((self.documents[at].filter(matches)?.n, self.key(at)))).collect();
        found.sort();
        let text = if start.is_empty() { String::new() } else { format!("@word:{start}*") };
        let mut query = format!("@owner:{{c{}}} @n:[{least} inf] {text}", self.id);
        if random.chance(30) {
            query = format!("({query})=>[KNN 3 @v $origin]");
            found.truncate(3);
        }
        let keys: String = found.iter().map(|(_, key)| format!("${}\r\n{key}\r\n", key.len())).collect();
        let options = r#"NOCONTENT SORTBY n LIMIT 0 99 PARAMS 2 origin "\x00" DIALECT 2"#;
        Query {
            line: format!("FT.SEARCH {} '{query}' {options}", INDEXES[usize::from(is_json)].0),
            expected: format!("*{}\r\n:{}\r\n{keys}", found.len() + 1, found.len()),
        }
    }

    fn hear(&mut self, fleet: &mut Fleet) -> Result<(), String> {
        for connection in &mut self.connections {
            let replies = match connection.hear(fleet) {
                Heard::Nothing => continue,
                Heard::Closed => return Err("the primary has closed a connection".to_owned()),
                Heard::Replies(replies) => replies.concat(),
            };
            if replies.contains(&b'-') {
                return Err(format!("client {} gets an error: {}", self.id, workload::text(&replies)));
            }
            fleet.tally.add("searches", self.asked.is_some().into());
            self.asked.take().map_or(Ok(()), |query| query.check(connection.node, &replies))?;
        }
        Ok(())
    }
}

impl Query {
    fn check(&self, node: usize, replies: &[u8]) -> Result<(), String> {
        if replies.ends_with(self.expected.as_bytes()) {
            return Ok(());
        }
        Err(format!("node {} answers {} with {}, not {:?}", port_of(node), self.line, workload::text(replies), self.expected))
    }
}
