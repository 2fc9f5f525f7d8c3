//! A Sentinel as a pure state machine: it watches primaries, agrees with other Sentinels on which are down, and replaces those by replicas.
//!
//! It has no sockets, clock, threads or randomness. The caller passes in timestamped events and carries out the [`Output`]s in
//! order; in the server, `peers/` is that caller. Several Sentinels with failing nodes can therefore be simulated and replayed
//! from a seed. Events, log lines and the wire format match redis-sentinel 7.0.15, so both kinds of Sentinel can work together.
//!
//! - [`context`]: state shared by all groups; [`group`]: a monitored primary, its replicas and the other Sentinels; [`instance`],
//!   [`link`], [`address`], [`identity`]
//! - [`monitor`]: PING, INFO, subjectively down; [`agreement`]: objectively down; [`election`]; [`failover`] with [`choice`] and [`handover`]; [`hello`]
//! - [`lease`]: the primary's side of fencing, which asks the Sentinels whether it is still the primary
//! - [`confirmation`]: how a primary that has restarted learns whether the Sentinels have replaced it
//! - [`directives`]: the lines of the configuration file, which also keep the state; [`requests`], [`settings`] and [`show`]: the SENTINEL command; [`scripts`]

pub mod address;
mod agreement;
mod choice;
pub mod confirmation;
pub mod context;
mod directives;
mod election;
mod failover;
mod group;
mod handover;
pub mod hello;
mod identity;
mod instance;
pub mod lease;
mod link;
mod monitor;
mod requests;
pub mod scripts;
mod settings;
mod show;
#[cfg(test)]
mod tests;
mod timing;

pub use requests::{Answer, SentinelHandler};
pub use settings::Process;

use context::{Context, Options, Outside};
use group::Group;
use instance::Member;
use kvmachine::wire::{Reply, Unread};
use kvmachine::{Action, Level};
use kvshard::keyspace::ClientId;
use kvshard::random::Random;
use link::{Awaited, LinkId, Links, Purpose, Question};
use scripts::{Ending, Scripts};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A shared string: a primary's name, a replica's name (`host:port`), or a run id.
pub type Name = Arc<str>;

/// If ticks are further apart than this, replies may be waiting unread, so decisions are deferred to the next tick.
const LATE_MS: i64 = 400;

/// What the caller is to do.
#[derive(Debug)]
pub enum Output {
    /// After [`Action::Connect`], the caller calls [`Sentinel::connected`] or [`Sentinel::closed`].
    Connection(Action),
    /// Log the event, and publish it in the channel `name` unless it is for debugging.
    Event {
        level: Level,
        name: &'static str,
        text: String,
    },
    Log(Level, String),
    /// Log that no failover begins before this time, milliseconds on the steady clock.
    LogDelay {
        until_ms: i64,
    },
    /// Write [`Sentinel::lines`] to the configuration file before the next output is carried out.
    Save,
    /// Set the directive `loglevel` to this value.
    SetLogLevel(&'static str),
    /// Start a script; then [`Sentinel::script_started`] and [`Sentinel::script_ended`] are called.
    Run {
        job: u64,
        words: Vec<String>,
    },
    /// Kill a script.
    Kill {
        job: u64,
    },
    /// Exit the process immediately, as requested by SENTINEL SIMULATE-FAILURE.
    Crash,
}

pub struct Sentinel {
    context: Context,
    groups: BTreeMap<Name, Group>,
    /// The last tick, milliseconds on the steady clock.
    ticked_ms: i64,
    pub process: Process,
}

impl Sentinel {
    /// `port`, `password`: where this Sentinel listens, and its `requirepass`.
    pub fn new(now: i64, seed: u64, port: u16, password: String, outside: Outside) -> Sentinel {
        let context = Context {
            now,
            id: Name::from(""),
            epoch: 0,
            timing: timing::Timing::default(),
            options: Options { denies_scripts: true, ..Options::default() },
            port,
            own_password: password,
            links: Links::default(),
            random: Random::new(seed),
            outside,
            tilt_since_ms: None,
            crashes: context::Crashes::default(),
            scripts: Scripts::default(),
            out: Vec::new(),
        };
        Sentinel { context, groups: BTreeMap::new(), ticked_ms: now, process: Process::default() }
    }

    /// Called after the configuration is read. `new_id` becomes the run id if there is none yet.
    pub fn start(&mut self, now: i64, new_id: &str) {
        (self.context.now, self.ticked_ms) = (now, now);
        if self.context.id.is_empty() {
            self.context.id = Name::from(new_id);
            self.context.save();
        }
        self.context.log(Level::Warning, format!("Sentinel ID is {}", self.context.id));
        self.groups.values().for_each(|group| group.say_monitored(&mut self.context));
    }

    /// Takes the present `requirepass`, with which this Sentinel logs in at the others unless it has a `sentinel-pass`.
    pub fn set_password(&mut self, password: &[u8]) {
        String::from_utf8_lossy(password).as_ref().clone_into(&mut self.context.own_password);
    }

    /// Takes the outputs produced by the events since the last call.
    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.context.out)
    }

    // ---- time ----

    /// Runs periodic work. Call this about ten times a second, with jitter so that Sentinels do not act in lockstep.
    pub fn tick(&mut self, now: i64) {
        self.context.now = now;
        let may_conclude = !self.is_tilted(now);
        for group in self.groups.values_mut() {
            group.watch(&Member::Primary, may_conclude, &mut self.context);
            if may_conclude {
                group.conclude(&mut self.context);
            }
            for member in group.others() {
                group.watch(&member, may_conclude, &mut self.context);
            }
        }
        let Context { scripts, timing, out, .. } = &mut self.context;
        scripts.tick(now, timing, out);
    }

    /// Whether decisions are suspended (TILT, or a late tick): after a clock jump or a process stall, every instance appears to
    /// have failed.
    fn is_tilted(&mut self, now: i64) -> bool {
        let passed_ms = now - self.ticked_ms;
        self.ticked_ms = now;
        let context = &mut self.context;
        if passed_ms < 0 || passed_ms > context.timing.tilt_trigger {
            context.tilt_since_ms = Some(now);
            context.event(Level::Warning, "+tilt", "#tilt mode entered".to_owned());
        }
        let Some(since_ms) = context.tilt_since_ms else { return passed_ms > LATE_MS };
        if now - since_ms < context.timing.tilt_period {
            return true;
        }
        context.tilt_since_ms = None;
        context.event(Level::Warning, "-tilt", "#tilt mode exited".to_owned());
        false
    }

    // ---- connections ----

    /// An outbound connection is established. `own_ip`: its local address.
    pub fn connected(&mut self, now: i64, connection: ClientId, own_ip: String) {
        self.context.now = now;
        if let Some((link, purpose)) = self.context.links.find(connection)
            && let Some(state) = self.context.links.of_mut(link).connection_mut(purpose)
        {
            state.own_ip = Some(own_ip);
        }
    }

    /// A connection has ended, or could not be made.
    pub fn closed(&mut self, now: i64, connection: ClientId) {
        self.context.now = now;
        if let Some((link, purpose)) = self.context.links.find(connection) {
            self.context.links.take(link, purpose);
        }
    }

    pub fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.context.now = now;
        let Some((link, purpose)) = self.context.links.find(connection) else { return };
        let Some(state) = self.context.links.of_mut(link).connection_mut(purpose) else { return };
        let mut received = std::mem::take(&mut state.received);
        received.extend_from_slice(bytes);
        let mut at = 0;
        // Handling a reply may close the connection.
        while self.context.links.find(connection).is_some() {
            match Reply::read(&received[at..]) {
                Ok((reply, len)) => {
                    at += len;
                    match purpose {
                        Purpose::Commands => self.take_reply(link, &reply),
                        Purpose::Hellos => self.take_message(link, &reply),
                    }
                }
                Err(Unread::Partial) => {
                    received.drain(..at);
                    if let Some(state) = self.context.links.of_mut(link).connection_mut(purpose) {
                        state.received = received;
                    }
                    return;
                }
                Err(Unread::Invalid) => return self.context.disconnect(link, purpose),
            }
        }
    }

    fn take_reply(&mut self, link: LinkId, reply: &Reply<'_>) {
        let Some(awaited) = self.context.links.of_mut(link).awaited.pop_front() else { return };
        let Awaited { group, member, question } = awaited;
        let (context, Some(group)) = (&mut self.context, self.groups.get_mut(&group)) else { return };
        match (question, reply) {
            (Question::Ping, _) => return group.take_pong(&member, reply.line().unwrap_or_default(), context),
            (Question::Hello, Reply::Error(_)) => return,
            (Question::Hello, _) => {
                let now = context.now;
                return group.instance_mut(&member).into_iter().for_each(|instance| instance.greeted_ms = now);
            }
            (Question::Identity | Question::Info, Reply::Bulk(text)) if group.is_foreign(&member, text) => {
                return group.reject(&member, context);
            }
            (Question::Identity, _) => return group.complete_link(&member, true, context),
            (Question::Info, Reply::Bulk(text)) => group.take_info(&member, text, context),
            (Question::IsPrimaryDown { switches, .. }, _) if switches != group.switches => return,
            (Question::IsPrimaryDown { epoch, down_since_ms, .. }, _) => {
                group.take_opinion(&member, epoch, down_since_ms, reply, context);
            }
            (Question::Handover, _) => group.take_handover_reply(reply, context),
            (Question::Release, _) => group.take_release_reply(&member, reply, context),
            (Question::Info | Question::Order, _) => return,
        }
        // The reply may let a failover advance.
        if context.tilt_since_ms.is_none() {
            group.conclude(context);
        }
    }

    fn take_message(&mut self, link: LinkId, reply: &Reply<'_>) {
        if let Some(listener) = &mut self.context.links.of_mut(link).hellos
            && listener.unanswered > 0
        {
            listener.unanswered -= 1;
            if listener.unanswered == 0 && matches!(reply, Reply::Error(_)) {
                // SUBSCRIBE was refused. The instance counts as disconnected until the next attempt succeeds.
                return self.context.disconnect(link, Purpose::Hellos);
            }
        }
        let Reply::Array(fields) = reply else { return };
        // This Sentinel's own messages come as well, and show that the connection works.
        self.context.links.of_mut(link).heard_ms = self.context.now;
        if let [Reply::Bulk(b"message"), _, Reply::Bulk(message)] = fields[..] {
            self.take_hello(message);
        }
    }

    // ---- scripts ----

    pub fn script_started(&mut self, job: u64, process: u32) {
        let Context { scripts, out, .. } = &mut self.context;
        scripts.started(job, process, out);
    }

    pub fn script_ended(&mut self, now: i64, job: u64, ending: Ending) {
        let Context { scripts, timing, out, .. } = &mut self.context;
        scripts.ended(now, job, ending, timing, out);
    }
}

impl Group {
    fn say_monitored(&self, context: &mut Context) {
        let quorum = format!("quorum {}", self.options.quorum);
        self.event(Level::Warning, "+monitor", &Member::Primary, &quorum, context);
    }
}
