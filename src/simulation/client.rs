//! A client of a simulated node: sends commands, reads the replies and checks them.

use super::channels::Listener;
use super::expected::Expected;
use super::kernel::{ClientEnd, UNREAD_MAX, World};
use super::oracle::Oracle;
use super::random::Random;
use super::runs::Plan;
use super::scan::Iteration;
use super::session::{Command, Does, Session};
use super::tls::{self, Tunnel};
use super::workload::{self, Grammar};
use crate::observe::{clock, story};
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::time::Duration;

/// How many unread bytes a client's socket may hold.
const ROOMS: [usize; 3] = [100, 2 << 10, UNREAD_MAX];

#[derive(Default)]
pub(crate) struct Client {
    socket: Option<usize>,
    /// `None`: the connection does not use TLS.
    tunnel: Option<Tunnel>,
    /// The client's id, once CLIENT ID has been answered.
    id: Option<ClientId>,
    /// Commands that were sent and not answered, the oldest first.
    sent: VecDeque<Sent>,
    /// The bytes of an incomplete reply.
    unread: Vec<u8>,
    /// The connection's state after all commands sent (`said`), and after those whose replies were read (`heard`).
    said: Session,
    heard: Session,
    listener: Listener,
    /// The SCAN iteration in progress.
    iteration: Option<Iteration>,
    /// The subscribe and unsubscribe confirmations that the client expects next.
    confirmations: VecDeque<Vec<u8>>,
    /// The client reads nothing before this time.
    dozes_until: Duration,
    /// Number of commands sent on this connection, and the number after which the client disconnects.
    commands: usize,
    goes_after: usize,
}

struct Sent {
    command: Command,
    /// When the command was sent, by the logical clock of [`Channels`](super::channels::Channels).
    moment: usize,
    /// Milliseconds since 1970.
    at: i64,
    is_heard: bool,
}

impl Client {
    /// Whether the client waits for a reply that is due, or for the node to close the connection.
    pub(crate) fn waits(&self) -> bool {
        self.said.is_over || !self.confirmations.is_empty() || self.sent.iter().any(|sent| sent.is_heard)
    }

    pub(crate) fn id(&self) -> Option<ClientId> {
        self.id
    }

    /// Describes the pending replies, for a failure message.
    pub(crate) fn shown(&self) -> String {
        let first = self.sent.front().map(|sent| workload::shown(&sent.command.words)).unwrap_or_default();
        format!("client {:?} waits for {} replies, the first to: {first}", self.id.map(|id| id.0), self.sent.len())
    }

    /// Connects, sends commands, or disconnects. `clients`: the ids of all clients.
    pub(crate) fn act(&mut self, world: &mut World, oracle: &mut Oracle, grammar: &Grammar, plan: &Plan, clients: &[ClientId]) {
        let Some(socket) = self.socket else {
            let (socket, tunnel) = Tunnel::connect(world).unzip();
            if let Some(socket) = socket.or_else(|| world.connect()) {
                *self = Client { socket: Some(socket), tunnel, goes_after: 20 + world.random.below(400), ..Client::default() };
                world.sockets[socket].room = ROOMS[world.random.below(3)];
                self.send(world, oracle, 1, |_, _| Command::new(("CLIENT ID", Does::Nothing)));
            }
            return;
        };
        if self.id.is_none() && !self.said.is_over && self.tunnel.is_some() && world.random.chance(5) {
            // The client goes while its handshake, or the node's part of it, may be unfinished.
            return if world.random.chance(30) { self.leave(world) } else { self.end_output(world, socket) };
        }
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
        let may_scan = || self.said.is_plain() && self.sent.iter().all(|sent| sent.command.does != Does::Scans);
        if grammar.extras.as_ref().is_some_and(|extras| world.random.chance(extras.scans)) && may_scan() {
            let call = self.iteration.get_or_insert_with(|| Iteration::new(self.said.db, &oracle.history)).next_call();
            return self.send(world, oracle, 1, |_, _| call.clone());
        }
        if self.may_send_long(world, socket, grammar) && world.random.chance(1) {
            // The second reply is queued if the first is still being sent.
            return self.send(world, oracle, 2, |random, _| tls::long_echo(random));
        }
        let count = if world.random.chance(100 - plan.pipelining) { 1 } else { 1 + world.random.below(plan.pipeline) };
        self.send(world, oracle, count, |random, said| grammar.command(random, said, clients));
    }

    /// Whether this is a client with TLS that may send long ECHOs. Through the smallest sockets, its own or a monitor's, the text
    /// would take most of a history's steps. Many at once could exceed `client-query-buffer-limit`.
    fn may_send_long(&self, world: &World, socket: usize, grammar: &Grammar) -> bool {
        let has_monitors = grammar.extras.as_ref().is_some_and(|extras| extras.has_monitors);
        let has_room = world.sockets[socket].room > ROOMS[0] && !has_monitors;
        self.tunnel.is_some()
            && has_room
            && self.said.is_plain()
            && self.sent.iter().all(|sent| sent.command.does != Does::Echoes)
    }

    /// Closes the sending side, possibly in the middle of a command. The client keeps reading until the node closes the
    /// connection.
    fn finish(&mut self, world: &mut World, socket: usize, grammar: &Grammar, clients: &[ClientId]) {
        if world.random.chance(50) {
            let mut bytes = Vec::new();
            let command = grammar.command(&mut world.random, &self.said, clients);
            kvshard::effects::write_command(&mut bytes, command.words.iter().map(Vec::as_slice));
            bytes.truncate(world.random.below(bytes.len()));
            self.write(world, socket, &bytes);
        }
        self.end_output(world, socket);
    }

    fn end_output(&mut self, world: &mut World, socket: usize) {
        story::note(|| format!("client {:?} says nothing more", self.id.map(|id| id.0)));
        if self.tunnel.as_ref().is_some_and(Tunnel::is_handshaking) {
            // The first command has not left the client.
            self.sent.clear();
        }
        match &mut self.tunnel {
            Some(tunnel) => tunnel.finish(world),
            None => world.client_ends(socket, ClientEnd::Finished),
        }
        self.said.is_over = true;
    }

    /// Resumes reading, and sends CLIENT REPLY ON if replies are switched off.
    pub(crate) fn listen(&mut self, world: &mut World, oracle: &mut Oracle) {
        self.dozes_until = Duration::ZERO;
        if self.sent.back().is_some_and(|last| !last.is_heard) {
            self.send(world, oracle, 1, |_, _| Command::new(workload::REPLY_ON));
        }
    }

    /// Sends `count` commands as one pipeline. `next` generates each one from the session state that the earlier ones leave.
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
            || self.sent.iter().skip(before).map(|sent| workload::shown(&sent.command.words)).collect::<Vec<_>>().join("; ");
        self.tell_oldest(oracle);
        story::note(|| format!("client {:?} sends {}", self.id.map(|id| id.0), shown()));
        self.write(world, socket, &bytes);
    }

    fn tell_oldest(&self, oracle: &mut Oracle) {
        if let Some((id, oldest)) = self.id.zip(self.sent.front()) {
            oracle.waits.note_oldest_sent(id, oldest.moment);
        }
    }

    fn write(&mut self, world: &mut World, socket: usize, bytes: &[u8]) {
        match &mut self.tunnel {
            Some(tunnel) => tunnel.send(world, bytes),
            None => world.client_sends(socket, bytes),
        }
    }

    fn leave(&mut self, world: &mut World) {
        if let Some(socket) = self.socket.take() {
            world.client_leaves(socket);
        }
        *self = Client::default();
    }

    /// Drops the connection and resets the client, e.g. when the node has ended.
    pub(crate) fn forget(&mut self, world: &mut World) {
        self.leave(world);
    }

    /// Call this when the node has ended.
    pub(crate) fn give_up(&self, oracle: &mut Oracle) {
        if let Some(id) = self.id {
            let queued = self.heard.queued.iter().flatten();
            let sent = queued.chain(self.sent.iter().map(|sent| &sent.command)).map(|command| &command.words[..]);
            oracle.note_unanswered(id, &sent.collect::<Vec<_>>());
        }
    }

    /// Reads and checks the available replies. An error says which reply is wrong.
    pub(crate) fn read(&mut self, world: &mut World, oracle: &mut Oracle) -> Result<(), String> {
        let Some(socket) = self.socket.filter(|_| self.dozes_until <= clock::simulated::now()) else { return Ok(()) };
        let mut bytes = std::mem::take(&mut world.sockets[socket].to_client);
        if !bytes.is_empty() {
            if let Some(tunnel) = &mut self.tunnel {
                tunnel.decrypt(world, &mut bytes)?;
            }
            let (mut unread, mut used) = (std::mem::take(&mut self.unread), 0);
            unread.append(&mut bytes);
            while let Some(len) = workload::reply_len(&unread[used..]) {
                self.answered(&unread[used..used + len], oracle)?;
                used += len;
            }
            unread.drain(..used);
            self.unread = unread;
            self.tell_oldest(oracle);
        }
        if world.sockets[socket].is_closed {
            let is_right =
                oracle.may_close || oracle.changes.client_limits || (self.said.is_over && self.has_its_answers(oracle));
            let shown = self.shown();
            self.leave(world);
            return if is_right { Ok(()) } else { Err(format!("the node has closed a connection: {shown}")) };
        }
        Ok(())
    }

    /// Whether the client got all the replies it is due. As in Redis, a client that is blocked or paused when it closes its
    /// sending side gets no more replies.
    fn has_its_answers(&self, oracle: &Oracle) -> bool {
        let next = self.sent.iter().find(|sent| sent.is_heard);
        oracle.has_paused || next.is_none_or(|next| next.command.does == Does::Waits)
    }

    /// Describes a message, keyspace event or invalidation that this client should have received by now, if one is missing.
    pub(crate) fn misses(&self, oracle: &Oracle) -> Option<String> {
        self.listener.misses(&oracle.channels).or_else(|| oracle.caches.stale(self.id?, &oracle.history))
    }

    fn answered(&mut self, reply: &[u8], oracle: &mut Oracle) -> Result<(), String> {
        let is_monitored = self.heard.monitors && matches!(reply, [b'+', b'0'..=b'9', ..]);
        if is_monitored || self.id.is_some_and(|id| oracle.caches.invalidate(id, reply)) {
            return Ok(());
        }
        if let Some(message) = workload::message(reply) {
            let is_right = (reply[0] == b'>') == self.heard.resp3;
            let wrong = || format!("client {:?} speaks another protocol: {}", self.id, workload::text(reply));
            return if is_right { self.listener.hears(&message, &oracle.channels) } else { Err(wrong()) };
        }
        if let Some(expected) = self.confirmations.pop_front() {
            return if expected == reply {
                Ok(())
            } else {
                Err(format!("{} instead of {}", workload::text(reply), workload::text(&expected)))
            };
        }
        while self.sent.front().is_some_and(|sent| !sent.is_heard)
            && let Some(Sent { command, .. }) = self.sent.pop_front()
        {
            // The command may have been refused. If it only runs after this point, the check when the clients rest reports it.
            if let Some(id) = self.id {
                let _unheard = oracle.expected(id, &command.words, &self.heard);
            }
        }
        let sent = self.sent.pop_front().ok_or_else(|| format!("nobody has asked for {}", workload::text(reply)))?;
        self.check_reply(sent, reply, oracle)
    }

    fn check_reply(&mut self, Sent { command, moment, at, .. }: Sent, reply: &[u8], oracle: &mut Oracle) -> Result<(), String> {
        oracle.answered += 1;
        let Some(id) = self.id else {
            let number = workload::text(reply).trim_start_matches(':').trim_end().parse();
            self.id = Some(ClientId(number.map_err(|_| format!("CLIENT ID: {}", workload::text(reply)))?));
            return Ok(());
        };
        if workload::is_out_of_memory(reply) && !oracle.memory.may_refuse(moment) {
            return Err(format!("client {}: there is memory for {}", id.0, workload::shown(&command.words)));
        }
        oracle.check_error(&command.words, moment, reply)?;
        if workload::is_refusal(reply) {
            // If the command ran anyway, the check when the clients rest reports it. A transaction with a refused command does
            // not run.
            if command.does == Does::Runs {
                self.heard.queued = None;
            }
            return Ok(());
        }
        match &mut self.heard.queued {
            Some(queued) if command.does == Does::Runs => {
                let queued = std::mem::take(queued);
                self.heard.follow(&command);
                return self.have_run(id, &queued, moment, reply, oracle);
            }
            Some(queued) if !command.does.ends_transaction() => {
                let expected = Expected::Reply(b"+QUEUED\r\n".to_vec());
                check(id, &command.words, reply, &expected)?;
                queued.push(command);
                return Ok(());
            }
            _ => {}
        }
        if let Some(iteration) = self.iteration.take_if(|_| command.does == Does::Scans) {
            self.iteration = iteration.answered(self.heard.db, reply, &oracle.history)?;
            return Ok(());
        }
        if command.does == Does::Echoes {
            let is_right = workload::bulk(reply) == Some(&command.words[1]);
            return if is_right { Ok(()) } else { Err(format!("client {}: ECHO is answered {}", id.0, workload::text(reply))) };
        }
        self.confirmations = self.heard.confirmations(&command);
        let confirmation = self.confirmations.pop_front().map(Expected::Reply);
        let expected = confirmation.unwrap_or_else(|| oracle.expected(id, &command.words, &self.heard));
        if !is_given_up(reply, oracle) {
            check(id, &command.words, reply, &expected)?;
        }
        self.heard.follow(&command);
        if !(self.heard.tracks && self.heard.resp3) {
            oracle.caches.clear(id);
        }
        if command.does == Does::Pauses {
            let length: i64 = workload::text(&command.words[2]).parse().expect("a time");
            oracle.is_paused(at + length);
        }
        if command.does == Does::Publishes {
            oracle.channels.is_answered(&command);
        }
        self.listener.follow(&command, moment, &mut oracle.channels)?;
        if oracle.has_unfinished_script() { Ok(()) } else { self.listener.check_ended(&oracle.channels) }
    }

    /// Checks the reply to EXEC, which was sent at the moment `sent`, against the `queued` commands.
    fn have_run(
        &mut self,
        id: ClientId,
        queued: &[Command],
        sent: usize,
        reply: &[u8],
        oracle: &mut Oracle,
    ) -> Result<(), String> {
        if matches!(reply, b"*-1\r\n" | b"_\r\n") {
            return Ok(());
        }
        let shown = || queued.iter().map(|command| workload::shown(&command.words)).collect::<Vec<_>>().join("; ");
        let Some(replies) = workload::items(reply).filter(|replies| replies.len() == queued.len()) else {
            return Err(format!("client {}: EXEC of {} is answered {}", id.0, shown(), workload::text(reply)));
        };
        for (command, reply) in queued.iter().zip(replies) {
            oracle.check_error(&command.words, sent, &reply)?;
            // A script can still be refused when EXEC reaches it. If it ran anyway, the check when the clients rest reports it.
            if command.does == Does::RunsScript && workload::is_refusal(&reply) {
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

/// Whether the reply says that loading a data set was aborted because the node is shutting down.
fn is_given_up(reply: &[u8], oracle: &Oracle) -> bool {
    oracle.is_ending && reply.starts_with(b"-ERR Error trying to load the")
}

fn check(id: ClientId, words: &[Vec<u8>], reply: &[u8], expected: &Expected) -> Result<(), String> {
    if expected.is(reply) {
        return Ok(());
    }
    let (command, reply) = (workload::shown(words), workload::text(reply));
    Err(format!("client {}: {command}\n  is answered  {reply}\n  instead of   {expected}", id.0))
}
