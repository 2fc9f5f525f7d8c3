//! Turns a recording into steps: what to send on which connection, and when to close one. It reads the file as it goes.
//!
//! Invariant: no step has a command that is withheld, administrative or changes who the connection is logged in as.

use super::catalog::{Catalog, Spec};
use super::rewrite;
use super::survey::{STAND_IN, Survey};
use crate::Trouble;
use crate::traffic::command::{
    Command, Words, called_hash, declared_keys, hash_of, is, is_among, is_withheld, without_secrets, words_of,
};
use crate::traffic::file::{Entry, Reader};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;

/// A batch fits into the socket's buffers, unless one command is longer, so it can be written before any reply is read.
const BATCH_BYTES_MAX: usize = 48 << 10;
/// What RESP adds to a short word.
const FRAMING_BYTES: usize = 10;
/// Most names under which left-out commands are counted.
const NAMES_MAX: usize = 100;
const SUBSCRIBING: &str = "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe";

pub(super) enum Step {
    Send(Batch),
    Close(u16),
}

/// Commands that a client sends together. Only the last may block.
pub(super) struct Batch {
    pub client: u16,
    /// Since the first command of the recording.
    pub at_us: u64,
    pub calls: Vec<Call>,
    pub bytes: usize,
}

#[derive(Clone)]
pub(super) struct Call {
    pub words: Words,
    pub spec: Rc<Spec>,
    /// Its position in the recording, counted from 1. `None`: the replay has added it.
    pub position: Option<u64>,
    pub kind: Kind,
    pub is_resp3: bool,
    /// For the script that stands in for an unknown one: the commands that it runs.
    pub inner: Vec<Call>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Plain,
    /// Between MULTI and EXEC.
    Queued,
    Blocking,
    /// It has a reply for each channel.
    Subscription,
}

/// What differs between the readings of one recording.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    /// The replies will be compared, so they must be complete and must not depend on timeouts.
    pub is_checked: bool,
    /// See [`rewrite::pin_stream_id`]. A snapshot from after the recording has later ids already.
    pub pins_stream_ids: bool,
    pub connections_max: usize,
}

/// The state of a connection after the steps so far.
#[derive(Default)]
struct Connection {
    database: u32,
    is_resp3: bool,
    is_in_transaction: bool,
    is_subscribed: bool,
    is_blocked: bool,
    last_position: u64,
}

pub(super) struct Plan<'a> {
    reader: Reader,
    survey: &'a Survey,
    catalog: &'a Catalog,
    terms: Terms,
    /// By how much this reading is later than the recording.
    shift_ms: i64,
    stand_in_hash: Vec<u8>,
    connections: HashMap<u16, Connection>,
    open_batch: Option<Batch>,
    ready: VecDeque<Step>,
    position: u64,
    left_out: BTreeMap<String, u64>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(survey: &'a Survey, catalog: &'a Catalog, terms: Terms) -> Result<Plan<'a>, Trouble> {
        Ok(Plan {
            reader: Reader::open(&survey.path)?,
            survey,
            catalog,
            terms,
            shift_ms: (super::unix_time().as_millis() as i64) - (survey.first_unix_us / 1000) as i64,
            stand_in_hash: hash_of(STAND_IN.as_bytes()),
            connections: HashMap::new(),
            open_batch: None,
            ready: VecDeque::new(),
            position: 0,
            left_out: BTreeMap::new(),
        })
    }

    pub(super) fn next_step(&mut self) -> Result<Option<Step>, Trouble> {
        while self.ready.is_empty() {
            // The file may still be growing.
            let entry = if self.position < self.survey.commands { self.reader.next_entry()? } else { None };
            match entry {
                Some(Entry::Command(command)) => self.add(command),
                Some(Entry::Close(client)) => self.close(client),
                Some(_) => {}
                None => {
                    self.end_batch();
                    break;
                }
            }
        }
        Ok(self.ready.pop_front())
    }

    /// How many commands of the recording have been read.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// How many commands of each name have been left out.
    pub(super) fn into_left_out(self) -> BTreeMap<String, u64> {
        self.left_out
    }

    fn add(&mut self, mut command: Command) {
        self.position += 1;
        let client = command.client;
        command.words = without_secrets(command.words);
        let spec = self.catalog.find(&command.words);
        let is_subscription = is_among(&command.words, SUBSCRIBING);
        let known = self.connections.get(&client);
        let is_unfit = is_subscription && known.is_some_and(|connection| connection.is_in_transaction);
        if is_unfit || is_left_out(&command.words, &spec) {
            // The replay logs in by itself.
            if spec.name != "auth" && (self.left_out.len() < NAMES_MAX || self.left_out.contains_key(&spec.name)) {
                *self.left_out.entry(spec.name.clone()).or_default() += 1;
            }
        } else if is_among(&command.words, "quit reset") {
            self.close(client);
        } else {
            // A subscriber in RESP2 can run no such command. It has unsubscribed, or another connection has got its address.
            let is_listener = known.is_some_and(|connection| connection.is_subscribed && !connection.is_resp3);
            if is_listener && !is_subscription && spec.name != "ping" {
                self.close(client);
            }
            self.send(command, spec, is_subscription);
        }
        let waits = |connection: &Connection| connection.is_subscribed || connection.is_blocked;
        if self.survey.is_last_of(client, self.position) && !self.connections.get(&client).is_some_and(waits) {
            self.close(client);
        }
    }

    fn send(&mut self, command: Command, spec: Rc<Spec>, is_subscription: bool) {
        let client = command.client;
        if !self.connections.contains_key(&client) && self.connections.len() >= self.terms.connections_max {
            self.close_idle_connections();
        }
        let mut connection = self.connections.remove(&client).unwrap_or_default();
        let is_joined = (command.is_pipelined || connection.is_in_transaction) && !connection.is_blocked;
        if !(is_joined && self.open_batch.as_ref().is_some_and(|batch| batch.client == client)) {
            self.end_batch();
        }
        let at_us = command.at_us.saturating_sub(self.survey.first_at_us);
        // The connection may have chosen its protocol and its database before the recording.
        if !connection.is_in_transaction {
            if connection.is_resp3 != command.is_resp3 && spec.name != "hello" {
                self.add_call(client, at_us, self.added(&["HELLO", if command.is_resp3 { "3" } else { "2" }], command.is_resp3));
                connection.is_resp3 = command.is_resp3;
            }
            if connection.database != command.database && spec.name != "select" {
                self.add_call(client, at_us, self.added(&["SELECT", &command.database.to_string()], connection.is_resp3));
            }
        }
        let kind = match &*spec.name {
            "exec" | "discard" => Kind::Plain,
            _ if connection.is_in_transaction => Kind::Queued,
            _ if is_subscription => Kind::Subscription,
            _ if spec.has("blocking") && rewrite::may_block(&command.words) => Kind::Blocking,
            _ => Kind::Plain,
        };
        if spec.name == "hello" && command.words.len() > 1 {
            connection.is_resp3 = is(&command.words, 1, "3");
        }
        connection.database = command.database;
        connection.is_in_transaction = kind == Kind::Queued || spec.name == "multi";
        connection.is_subscribed |= kind == Kind::Subscription;
        connection.is_blocked = kind == Kind::Blocking;
        connection.last_position = self.position;
        let call = self.recorded(command, spec, kind, connection.is_resp3);
        self.add_call(client, at_us, call);
        self.connections.insert(client, connection);
    }

    fn added(&self, words: &[&str], is_resp3: bool) -> Call {
        let words = words_of(words);
        Call { spec: self.catalog.find(&words), words, position: None, kind: Kind::Plain, is_resp3, inner: Vec::new() }
    }

    fn recorded(&self, command: Command, spec: Rc<Spec>, kind: Kind, is_resp3: bool) -> Call {
        let mut call = Call { words: command.words, spec, position: Some(self.position), kind, is_resp3, inner: Vec::new() };
        rewrite::postpone_expiry(&mut call.words, self.shift_ms);
        if self.terms.pins_stream_ids {
            rewrite::pin_stream_id(&mut call.words, command.unix_us / 1000);
        }
        if self.terms.is_checked {
            rewrite::remove_timeout(&mut call.words);
        }
        if !command.inner.is_empty() && called_hash(&call.words).is_some_and(|hash| self.survey.missing_scripts.contains(&hash)) {
            self.stand_in(&mut call, command.inner);
        }
        call
    }

    /// Makes the call of an unknown script one of [`STAND_IN`], with the same keys.
    fn stand_in(&self, call: &mut Call, inner: Vec<Words>) {
        let keys = declared_keys(&call.words).unwrap_or_default().len();
        call.words.truncate(3 + keys);
        call.words[1].clone_from(&self.stand_in_hash);
        call.words.push(vec![b'0' + u8::from(self.terms.is_checked)]);
        for mut words in inner {
            let spec = self.catalog.find(&words);
            if is_left_out(&words, &spec) {
                continue;
            }
            rewrite::postpone_expiry(&mut words, self.shift_ms);
            call.words.push(words.len().to_string().into_bytes());
            if self.terms.is_checked {
                call.inner.push(Call { words: words.clone(), spec, kind: Kind::Plain, inner: Vec::new(), ..*call });
            }
            call.words.extend(words);
        }
    }

    fn add_call(&mut self, client: u16, at_us: u64, call: Call) {
        let bytes: usize = call.words.iter().map(|word| word.len() + FRAMING_BYTES).sum();
        if self.open_batch.as_ref().is_some_and(|batch| batch.bytes + bytes > BATCH_BYTES_MAX) {
            self.end_batch();
        }
        let batch = self.open_batch.get_or_insert_with(|| Batch { client, at_us, calls: Vec::new(), bytes: 0 });
        batch.calls.push(call);
        batch.bytes += bytes;
    }

    fn end_batch(&mut self) {
        self.ready.extend(self.open_batch.take().map(Step::Send));
    }

    fn close(&mut self, client: u16) {
        let Some(connection) = self.connections.remove(&client) else { return };
        self.end_batch();
        // The next PUBLISH must not depend on how soon the server sees the end of the connection.
        if connection.is_subscribed && self.terms.is_checked {
            self.add_call(client, 0, self.added(&["RESET"], connection.is_resp3));
            self.end_batch();
        }
        self.ready.push_back(Step::Close(client));
    }

    /// Closes a quarter of the connections: those that have been silent for longest, and that wait for nothing.
    fn close_idle_connections(&mut self) {
        let rank = |one: &Connection| (one.is_in_transaction, one.is_subscribed || one.is_blocked, one.last_position);
        let mut ranked: Vec<_> = self.connections.iter().map(|(client, connection)| (rank(connection), *client)).collect();
        ranked.sort_unstable();
        for (_, client) in &ranked[..ranked.len().div_ceil(4)] {
            self.close(*client);
        }
    }
}

fn is_left_out(words: &Words, spec: &Spec) -> bool {
    // These would change the protocol, or name a connection by an id of the recorded server.
    let is_redirect = spec.name == "client|tracking" && (2..words.len()).any(|at| is(words, at, "redirect"));
    is_withheld(words) || spec.has("admin") || is_redirect || matches!(&*spec.name, "client|reply" | "script|debug")
}
