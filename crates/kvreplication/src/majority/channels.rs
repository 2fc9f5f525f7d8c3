//! The connections on which a member sends `REPLCONF MEMBER <message>` to the others, and gets their messages in reply.
//!
//! Each connection has at most one request in flight. If the member's status changes meanwhile, the next request carries the
//! change.

use super::wire::Message;
use crate::primary::request::{WRONG_GROUP, group_capability};
use kvmachine::wire::{Reply, Unread, write_command};
use kvmachine::{Action, Address};
use kvshard::keyspace::ClientId;

/// Milliseconds between two requests without news, between two attempts to connect, and until a silent connection is replaced.
const PERIOD_MS: i64 = 250;
const RETRY_MS: i64 = 50;
const TIMEOUT_MS: i64 = 2000;

/// The error of a node that has yet to load its files.
pub const STARTING: &str = "this node is still starting";

/// The error of a node that cannot read a message.
const MALFORMED: &[u8] = b"ERR Malformed message of a member";

#[derive(Default)]
pub struct Channels {
    all: Vec<Channel>,
    actions: Vec<Action>,
}

struct Channel {
    to: Address,
    connection: Option<ClientId>,
    /// When the last request or attempt to connect began.
    asked_ms: i64,
    is_busy: bool,
    has_news: bool,
    received: Vec<u8>,
    /// The error of the last reply, so that it is reported once.
    refusal: Option<String>,
    /// The last reply on this connection was [`STARTING`].
    is_starting: bool,
    /// The node on this connection reads only the first form of a [`Message`].
    omits_progress: bool,
    /// The `capa` with this node's `replication-group`, until it is sent on the present connection.
    unsent_group: Option<Vec<u8>>,
}

impl Channels {
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    pub fn address_of(&self, connection: ClientId) -> Option<&Address> {
        self.all.iter().find(|channel| channel.connection == Some(connection)).map(|channel| &channel.to)
    }

    /// The address of a node that has answered [`STARTING`]: it runs, but cannot say yet what data it has.
    pub fn starting(&self) -> Option<&Address> {
        self.all.iter().find(|channel| channel.is_starting).map(|channel| &channel.to)
    }

    /// Keeps connections to exactly these nodes.
    pub fn keep(&mut self, now: i64, contacts: Vec<Address>, new_id: impl Fn() -> ClientId) {
        let unwanted = self.all.extract_if(.., |channel| !contacts.contains(&channel.to));
        self.actions.extend(unwanted.filter_map(|channel| channel.connection).map(Action::Close));
        for to in contacts {
            if self.all.iter().all(|channel| channel.to != to) {
                let asked_ms = now - RETRY_MS;
                self.all.push(Channel {
                    to,
                    connection: None,
                    asked_ms,
                    is_busy: true,
                    has_news: true,
                    received: Vec::new(),
                    refusal: None,
                    is_starting: false,
                    omits_progress: false,
                    unsent_group: None,
                });
            }
        }
        for channel in self.all.iter_mut().filter(|channel| channel.is_busy) {
            if now - channel.asked_ms >= if channel.connection.is_some() { TIMEOUT_MS } else { RETRY_MS } {
                let connection = new_id();
                self.actions.extend(channel.connection.replace(connection).map(Action::Close));
                self.actions.push(Action::Connect { connection, to: channel.to.clone() });
                channel.asked_ms = now;
                channel.received = Vec::new();
                channel.is_starting = false;
            }
        }
    }

    pub fn note_news(&mut self) {
        self.all.iter_mut().for_each(|channel| channel.has_news = true);
    }

    /// Sends the requests that are due.
    pub fn send(&mut self, now: i64, message: impl Fn() -> Option<Message>) {
        for channel in
            self.all.iter_mut().filter(|channel| !channel.is_busy && (channel.has_news || now - channel.asked_ms >= PERIOD_MS))
        {
            let Some((connection, mut message)) = channel.connection.zip(message()) else { continue };
            if channel.omits_progress {
                message.progress.clear();
            }
            let mut bytes = Vec::new();
            match channel.unsent_group.take() {
                Some(group) => write_command(&[b"REPLCONF", b"capa", &group], &mut bytes),
                None => {
                    write_command(&[b"REPLCONF", b"MEMBER", message.to_string().as_bytes()], &mut bytes);
                    channel.has_news = false;
                }
            }
            self.actions.push(Action::Send { connection, bytes });
            channel.asked_ms = now;
            channel.is_busy = true;
        }
    }

    /// `user`, `password` and `group` may be empty.
    pub fn connected(&mut self, connection: ClientId, user: &[u8], password: &[u8], group: &[u8]) {
        let Some(channel) = self.find(connection) else { return };
        channel.unsent_group = group_capability(group);
        channel.omits_progress = false;
        channel.has_news = true;
        channel.is_busy = !password.is_empty();
        if channel.is_busy {
            let words: Vec<&[u8]> = [b"AUTH", user, password].into_iter().filter(|word| !word.is_empty()).collect();
            let mut bytes = Vec::new();
            write_command(&words, &mut bytes);
            self.actions.push(Action::Send { connection, bytes });
        }
    }

    pub fn closed(&mut self, connection: ClientId) {
        if let Some(channel) = self.find(connection) {
            channel.connection = None;
            channel.is_starting = false;
            channel.is_busy = true;
        }
    }

    /// Returns the message that these bytes complete, or the reason for a refusal that differs from the last one.
    pub fn received(&mut self, connection: ClientId, bytes: &[u8]) -> Option<Result<Message, String>> {
        let channel = self.find(connection)?;
        channel.received.extend_from_slice(bytes);
        let outcome = match Reply::read(&channel.received).map(|(reply, _)| reply) {
            Err(Unread::Partial) => return None,
            Ok(Reply::Status(_)) => None,
            Ok(Reply::Error(why)) if why == MALFORMED && !channel.omits_progress => {
                channel.omits_progress = true;
                channel.has_news = true;
                None
            }
            Ok(Reply::Error(why)) => Some(Err(why[..why.len().min(200)].escape_ascii().to_string())),
            Ok(Reply::Bulk(text)) => Some(Message::parse(text).ok_or_else(|| "its message is malformed".to_owned())),
            _ => Some(Err("its reply is malformed".to_owned())),
        };
        channel.received = Vec::new();
        let refusal = outcome.as_ref().and_then(|outcome| outcome.as_ref().err()).cloned();
        channel.is_starting = refusal.as_ref().is_some_and(|why| why.ends_with(STARTING));
        // After such an error the channel stays busy until it times out. The next connection then uses the current passwords and
        // address.
        channel.is_busy =
            refusal.as_ref().is_some_and(|why| ["NOAUTH", "WRONGPASS", WRONG_GROUP].iter().any(|code| why.starts_with(code)));
        let outcome = outcome?;
        let is_new = std::mem::replace(&mut channel.refusal, refusal) != channel.refusal;
        (outcome.is_ok() || is_new).then_some(outcome)
    }

    fn find(&mut self, connection: ClientId) -> Option<&mut Channel> {
        self.all.iter_mut().find(|channel| channel.connection == Some(connection))
    }
}
