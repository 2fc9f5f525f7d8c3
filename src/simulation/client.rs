//! A client of a simulated node: what it sends, how it reads, and what it makes of the replies.

use super::channels::Listener;
use super::kernel::{ClientEnd, Socket, UNREAD_MAX, World};
use super::oracle::{Expected, Oracle};
use super::random::Random;
use super::runs::Plan;
use super::session::{Command, Does, Session};
use super::speech::{self, Grammar};
use crate::observe::{clock, story};
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::time::Duration;

#[derive(Default)]
pub struct Client {
    socket: Option<usize>,
    /// The node's number for it, once it has been told.
    id: Option<ClientId>,
    /// Commands that were sent and not answered, the oldest first.
    sent: VecDeque<Sent>,
    /// Bytes of replies that are not whole.
    unread: Vec<u8>,
    /// Its connection when all is done that it has sent, and when that is done whose replies it has read.
    said: Session,
    heard: Session,
    listener: Listener,
    /// What it has to hear next of its subscriptions.
    confirmations: VecDeque<Vec<u8>>,
    /// It reads nothing before this time.
    dozes_until: Duration,
    /// Commands that it has sent in this connection, and those after which it goes.
    commands: usize,
    goes_after: usize,
}

struct Sent {
    command: Command,
    /// As [`Channels`](super::channels::Channels) counts.
    moment: usize,
    /// Milliseconds since 1970.
    at: i64,
    is_heard: bool,
}

impl Client {
    /// Whether it waits for an answer that has to come, or for the end of its connection.
    pub fn waits(&self) -> bool {
        self.said.is_over || !self.confirmations.is_empty() || self.sent.iter().any(|sent| sent.is_heard)
    }

    pub fn id(&self) -> Option<ClientId> {
        self.id
    }

    /// What it waits for.
    pub fn shown(&self) -> String {
        let first = self.sent.front().map(|sent| speech::shown(&sent.command.words)).unwrap_or_default();
        format!("client {:?} waits for {} replies, the first to: {first}", self.id.map(|id| id.0), self.sent.len())
    }

    /// Does something: connects, sends commands, or goes. `clients`: the numbers of all.
    pub fn act(&mut self, world: &mut World, oracle: &mut Oracle, grammar: &Grammar, plan: &Plan, clients: &[ClientId]) {
        let Some(socket) = self.socket else {
            if let Some(socket) = world.connect() {
                *self = Client { socket: Some(socket), goes_after: 20 + world.random.below(400), ..Client::default() };
                world.sockets[socket].room = [100, 2 << 10, UNREAD_MAX][world.random.below(3)];
                self.send(world, oracle, 1, |_, _| Command::new(("CLIENT ID", Does::Nothing)));
            }
            return;
        };
        if self.id.is_none() || self.said.is_over {
            return;
        }
        if self.sent.len() > plan.pipeline {
            return self.listen(world, oracle);
        }
        if self.commands > self.goes_after {
            return if world.random.chance(50) { self.leave(world) } else { self.finish(world, socket, grammar, clients) };
        }
        if world.random.chance(2) {
            self.dozes_until = clock::simulated::now() + Duration::from_micros(world.random.below(30_000) as u64);
        }
        let count = if world.random.chance(100 - plan.pipelining) { 1 } else { 1 + world.random.below(plan.pipeline) };
        self.send(world, oracle, count, |random, said| grammar.command(random, said, clients));
    }

    /// Says nothing more, perhaps amid a command, and reads on until the node closes the connection.
    fn finish(&mut self, world: &mut World, socket: usize, grammar: &Grammar, clients: &[ClientId]) {
        if world.random.chance(50) {
            let mut bytes = Vec::new();
            let command = grammar.command(&mut world.random, &self.said, clients);
            kvshard::effects::write_command(&mut bytes, command.words.iter().map(Vec::as_slice));
            bytes.truncate(world.random.below(bytes.len()));
            world.client_sends(socket, &bytes);
        }
        story::note(|| format!("client {:?} says nothing more", self.id.map(|id| id.0)));
        world.client_ends(socket, ClientEnd::Finished);
        self.said.is_over = true;
    }

    /// Reads, and wants to hear replies again if it does not.
    pub fn listen(&mut self, world: &mut World, oracle: &mut Oracle) {
        self.dozes_until = Duration::ZERO;
        if self.sent.back().is_some_and(|last| !last.is_heard) {
            self.send(world, oracle, 1, |_, _| Command::new(speech::REPLY_ON));
        }
    }

    /// Sends so many commands at once. `next` gives each for what the connection is set to by those before it.
    fn send(&mut self, world: &mut World, oracle: &mut Oracle, count: usize, next: impl Fn(&mut Random, &Session) -> Command) {
        let Some(socket) = self.socket else { return };
        let (mut bytes, before, at) = (Vec::new(), self.sent.len(), clock::wall_ms());
        for _ in 0..count {
            if self.said.is_over {
                break;
            }
            let mut command = next(&mut world.random, &self.said);
            if let (Does::Publishes, Some(id)) = (command.does, self.id) {
                oracle.channels.publish(id, &mut command);
            }
            kvshard::effects::write_command(&mut bytes, command.words.iter().map(Vec::as_slice));
            let is_heard = self.said.hears(&command);
            self.said.follow(&command);
            oracle.is_sent(&command);
            self.sent.push_back(Sent { command, moment: oracle.channels.next_moment(), at, is_heard });
            self.commands += 1;
        }
        let shown =
            || self.sent.iter().skip(before).map(|sent| speech::shown(&sent.command.words)).collect::<Vec<_>>().join("; ");
        story::note(|| format!("client {:?} sends {}", self.id.map(|id| id.0), shown()));
        world.client_sends(socket, &bytes);
    }

    fn leave(&mut self, world: &mut World) {
        if let Some(socket) = self.socket.take() {
            world.client_leaves(socket);
        }
        *self = Client::default();
    }

    /// The node is gone.
    pub fn forget(&mut self, world: &mut World) {
        self.leave(world);
    }

    /// Reads what has come. An error says which reply is wrong.
    pub fn read(&mut self, world: &mut World, oracle: &mut Oracle) -> Result<(), String> {
        let Some(socket) = self.socket.filter(|_| self.dozes_until <= clock::simulated::now()) else { return Ok(()) };
        let Socket { to_client, is_closed, .. } = &mut world.sockets[socket];
        if !to_client.is_empty() {
            let (mut unread, mut used) = (std::mem::take(&mut self.unread), 0);
            unread.append(to_client);
            while let Some(len) = speech::reply_len(&unread[used..]) {
                self.answered(&unread[used..used + len], oracle)?;
                used += len;
            }
            unread.drain(..used);
            self.unread = unread;
        }
        if *is_closed {
            let is_right =
                oracle.may_close || oracle.changes.client_limits || (self.said.is_over && self.has_its_answers(oracle));
            let shown = self.shown();
            self.leave(world);
            return if is_right { Ok(()) } else { Err(format!("the node has closed a connection: {shown}")) };
        }
        Ok(())
    }

    /// Whether it was answered all that it was to be. Who waits for others, or for the end of a pause, and has said its last word is not answered
    /// any more, as with Redis.
    fn has_its_answers(&self, oracle: &Oracle) -> bool {
        let next = self.sent.iter().find(|sent| sent.is_heard);
        oracle.has_paused || next.is_none_or(|next| next.command.does == Does::Waits)
    }

    /// What it has to have heard of its subscriptions by now, and has not.
    pub fn misses(&self, oracle: &Oracle) -> Option<String> {
        self.listener.misses(&oracle.channels)
    }

    fn answered(&mut self, reply: &[u8], oracle: &mut Oracle) -> Result<(), String> {
        if let Some(message) = speech::message(reply) {
            let is_right = (reply[0] == b'>') == self.heard.resp3;
            let wrong = || format!("client {:?} speaks another protocol: {}", self.id, speech::text(reply));
            return if is_right { self.listener.hears(&message, &oracle.channels) } else { Err(wrong()) };
        }
        if let Some(expected) = self.confirmations.pop_front() {
            return if expected == reply {
                Ok(())
            } else {
                Err(format!("{} instead of {}", speech::text(reply), speech::text(&expected)))
            };
        }
        while self.sent.front().is_some_and(|sent| !sent.is_heard)
            && let Some(Sent { command, .. }) = self.sent.pop_front()
        {
            // It may have been refused. If it runs later than this, it is left over when the clients rest.
            if let Some(id) = self.id {
                let _unheard = oracle.expected(id, &command.words, &self.heard);
            }
        }
        let Some(Sent { command, moment, at, .. }) = self.sent.pop_front() else {
            return Err(format!("nobody has asked for {}", speech::text(reply)));
        };
        oracle.answered += 1;
        let Some(id) = self.id else {
            let number = speech::text(reply).trim_start_matches(':').trim_end().parse();
            self.id = Some(ClientId(number.map_err(|_| format!("CLIENT ID: {}", speech::text(reply)))?));
            return Ok(());
        };
        if reply.starts_with(b"-OOM") && !oracle.memory.may_refuse(moment) {
            return Err(format!("client {}: there is memory for {}", id.0, speech::shown(&command.words)));
        }
        if speech::is_refusal(reply) {
            // If the command has run all the same, it is left over when the clients rest. A transaction with such a command is not run.
            if command.does == Does::Runs {
                self.heard.queued = None;
            }
            return Ok(());
        }
        match &mut self.heard.queued {
            Some(queued) if command.does == Does::Runs => {
                let queued = std::mem::take(queued);
                self.heard.follow(&command);
                return self.have_run(id, &queued, reply, oracle);
            }
            Some(queued) if !command.does.ends_transaction() => {
                let expected = Expected::Reply(b"+QUEUED\r\n".to_vec());
                check(id, &command.words, reply, &expected)?;
                queued.push(command);
                return Ok(());
            }
            _ => {}
        }
        self.confirmations = self.heard.confirmations(&command);
        let confirmation = self.confirmations.pop_front().map(Expected::Reply);
        let expected = confirmation.unwrap_or_else(|| oracle.expected(id, &command.words, &self.heard));
        if !is_given_up(reply, oracle) {
            check(id, &command.words, reply, &expected)?;
        }
        self.heard.follow(&command);
        if command.does == Does::Pauses {
            let length: i64 = speech::text(&command.words[2]).parse().expect("a time");
            oracle.is_paused(at + length);
        }
        if command.does == Does::Publishes {
            oracle.channels.is_answered(&command);
        }
        self.listener.follow(&command, moment, &mut oracle.channels)
    }

    /// The commands of a transaction were answered.
    fn have_run(&mut self, id: ClientId, queued: &[Command], reply: &[u8], oracle: &mut Oracle) -> Result<(), String> {
        if matches!(reply, b"*-1\r\n" | b"_\r\n") {
            return Ok(());
        }
        let shown = || queued.iter().map(|command| speech::shown(&command.words)).collect::<Vec<_>>().join("; ");
        let Some(replies) = speech::items(reply).filter(|replies| replies.len() == queued.len()) else {
            return Err(format!("client {}: EXEC of {} is answered {}", id.0, shown(), speech::text(reply)));
        };
        for (command, reply) in queued.iter().zip(replies) {
            // Whether a script may run is looked at when its turn comes. Has it run all the same, it is left over when the clients rest.
            if command.does == Does::RunsScript && speech::is_refusal(&reply) {
                continue;
            }
            let expected = oracle.expected(id, &command.words, &self.heard);
            let expected = if let Expected::Waits = expected { Expected::Null } else { expected };
            check(id, &command.words, &reply, &expected).map_err(|why| format!("{why}\n  in EXEC of    {}", shown()))?;
            self.heard.follow(command);
            if command.does == Does::Publishes {
                oracle.channels.is_answered(command);
            }
        }
        Ok(())
    }
}

/// Whether a data set was not loaded whole, as the node has ended meanwhile.
fn is_given_up(reply: &[u8], oracle: &Oracle) -> bool {
    oracle.is_ending && reply.starts_with(b"-ERR Error trying to load the")
}

fn check(id: ClientId, words: &[Vec<u8>], reply: &[u8], expected: &Expected) -> Result<(), String> {
    if expected.is(reply) {
        return Ok(());
    }
    let (command, reply) = (speech::shown(words), speech::text(reply));
    Err(format!("client {}: {command}\n  is answered  {reply}\n  instead of   {expected}", id.0))
}
