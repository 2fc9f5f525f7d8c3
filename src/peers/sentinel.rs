//! A Sentinel's connections to the instances that it watches, its state in the configuration file, and its scripts.
//!
//! [`Sentinel`] decides; [`Driver`] carries out its outputs. It is called as [`Peers`](super::Peers) is in a node with data.

use super::transport::{Ends, Owner, Post, Purpose, Transport, ip_of};
use crate::core::shared::{Node, log_level};
use crate::exchange::Asker;
use crate::exchange::coordinator::{ToCore, ToCores};
use crate::exchange::peers::ToPeers;
use crate::observe::clock::SteadyMs;
use crate::observe::log::{self, Level};
use crate::resolver;
use crate::system::process;
use kvconfig::load::{Declaration, LoadError};
use kvconfig::rewrite::{self, Extent};
use kvconfig::structures::os_reason;
use kvconfig::{Config, SetContext};
use kvmachine::Action;
use kvreplication::backlog::Chunk;
use kvsentinel::context::Outside;
use kvsentinel::scripts::Ending;
use kvsentinel::{Answer, Output, Process, Sentinel, SentinelHandler};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::{Error, Reply, ShardId};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::sync::Arc;

/// The exit code after SENTINEL SIMULATE-FAILURE.
const CRASHED: i32 = 99;

/// Creates a Sentinel from the state stored in its configuration file's `lines`.
pub(crate) fn configured(now: i64, config: &Config, lines: &[Declaration]) -> Result<Sentinel, LoadError> {
    let password = String::from_utf8_lossy(&config.requirepass).into_owned();
    let outside = Outside { resolve, is_executable };
    let mut sentinel = Sentinel::new(now, process::random_words()[0], config.replication_port(), password, outside);
    sentinel.configure(lines)?;
    Ok(sentinel)
}

/// Resolves a host name. Used only with `resolve-hostnames`.
fn resolve(host: &str) -> Option<IpAddr> {
    resolver::resolve_soon(host).ok()?.first().copied()
}

fn is_executable(path: &str) -> bool {
    std::fs::metadata(path).is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Carries out what a Sentinel, or a primary that asks Sentinels, has decided for a connection.
pub(super) fn act(transport: &mut impl Transport, action: Action<impl Into<Chunk>>, purpose: Purpose) {
    match action {
        Action::Connect { connection, to } => transport.connect(connection, &to, purpose),
        Action::Send { connection, bytes } => transport.post(connection, Post::Bytes(bytes.into())),
        Action::Close(connection) => transport.shut_down(connection),
    }
}

pub(crate) struct Driver<T> {
    node: Arc<Node>,
    to_cores: ToCores,
    transport: T,
    machine: Sentinel,
    /// Running scripts, by job number.
    scripts: BTreeMap<u64, Child>,
}

impl<T: Transport> Driver<T> {
    pub(crate) fn new(now: i64, node: Arc<Node>, to_cores: ToCores, mut machine: Sentinel, transport: T) -> Driver<T> {
        machine.start(now, &process::random_hex(40));
        node.replication.begin_to_serve();
        let mut driver = Driver { node, to_cores, transport, machine, scripts: BTreeMap::new() };
        driver.perform();
        driver.publish(now);
        driver
    }

    pub(crate) fn take(&mut self, now: i64, message: ToPeers) {
        match message {
            ToPeers::AskSentinel { request, args, resp3, asker } => self.answer(now, request, &args, resp3, asker),
            // A Sentinel has no role that could be changing.
            ToPeers::Publish { core, gathering_id } | ToPeers::Ask { core, gathering_id, .. } => {
                self.publish(now);
                self.to_cores.tell(core, ToCore::Published { gathering_id, reply: None });
            }
            ToPeers::Ending { .. } => {
                // A Sentinel has no replicas for SHUTDOWN to wait for.
                self.node.shutdown.replicas_are_done();
                self.to_cores.wake(ShardId::FIRST);
            }
            // The other messages concern only nodes with data.
            _ => {}
        }
    }

    pub(crate) fn tick(&mut self, now: i64) {
        self.collect_scripts(now);
        self.machine.set_password(&self.node.current_config().requirepass);
        self.machine.tick(now);
        self.perform();
    }

    /// For INFO.
    fn publish(&self, now: i64) {
        self.node.process.set_sentinel_info(self.machine.info(now));
    }

    fn answer(&mut self, now: i64, request: SentinelHandler, args: &ArgsBuf, resp3: bool, to: Asker) {
        let version = self.node.current_config().redis_version;
        self.machine.process = Process { version, log_level: log::least(), is_embedded: self.node.is_embedded() };
        let mut bytes = Vec::new();
        let answer = self.machine.request(now, request, args.args(), &mut Reply::new(&mut bytes, resp3));
        // A vote must be on disk before the reply reveals it.
        let is_saved = self.perform();
        let mut reply = Reply::new(&mut bytes, resp3);
        match answer {
            Ok(Answer::Whole) => {}
            Ok(Answer::OnceSaved) if is_saved => reply.ok(),
            Ok(Answer::OnceSaved) => reply.error(&Error::Text("ERR Failed to save config file. Check server logs.")),
            Err(error) => reply.error(&error),
        }
        self.to_cores.tell(to.core, ToCore::Reply { to, reply: bytes });
    }

    /// Carries out what the Sentinel has decided. False: its state could not be saved.
    fn perform(&mut self) -> bool {
        let mut saved = None;
        for output in self.machine.take_outputs() {
            match output {
                Output::Connection(action) => act(&mut self.transport, action, Purpose::Replication),
                Output::Event { level, name, text } => self.event(level, name, text),
                Output::Log(level, line) => log::write(level, &line),
                Output::LogDelay { until_ms } => {
                    let time = log::calendar_time(SteadyMs(until_ms).to_wall_ms() / 1000);
                    log::warning(&format!("Next failover delay: I will not start a failover before {time}"));
                }
                // One save is enough: it writes the state that results from all of these outputs.
                Output::Save => drop(saved.get_or_insert_with(|| self.save())),
                Output::SetLogLevel(level) => self.set_log_level(level),
                Output::Run { job, words } => self.run_script(job, &words),
                Output::Kill { job } => {
                    let _ended_already = self.scripts.get_mut(&job).map(Child::kill);
                }
                Output::Crash => {
                    log::warning("Sentinel CRASH because of SENTINEL simulate-failure");
                    std::process::exit(CRASHED);
                }
            }
        }
        saved != Some(false)
    }

    fn event(&self, level: Level, name: &'static str, text: String) {
        log::write(level, &format!("{name} {text}"));
        super::events::of_sentinel(name, &text);
        if level != Level::Debug {
            let channel = name.as_bytes().into();
            let message = text.into_bytes().into();
            self.to_cores.tell(ShardId::FIRST, ToCore::Publish { is_shard: false, channel, message });
        }
    }

    fn set_log_level(&self, level: &str) {
        let mut current = self.node.configuration.lock();
        let config = Arc::make_mut(&mut current);
        let context = SetContext { local_client: false, loading: false };
        config.set(&[(b"loglevel", level.as_bytes())], context).expect("the Sentinel names only levels that exist");
        log::set_least(log_level(config));
    }

    fn save(&self) -> bool {
        let Some(path) = self.node.configuration.file() else { return false };
        let lines = self.machine.lines();
        let config = self.node.current_config();
        let (users, roles) = self.node.user_and_role_lines(&config);
        let extent = Extent { sentinel: Some(&lines), users: Some(&users), roles: &roles, ..Extent::default() };
        let written = match self.node.is_embedded() {
            true => rewrite::rewrite_sentinel_lines(path, &lines),
            false => rewrite::rewrite_file(path, &config, extent),
        };
        match written {
            Ok(()) => log::notice("Sentinel new configuration saved on disk"),
            Err(error) => {
                let why = os_reason(&error);
                log::warning(&format!("WARNING: Sentinel was not able to save the new configuration on disk!!!: {why}"));
                return false;
            }
        }
        true
    }

    // ---- scripts ----

    fn run_script(&mut self, job: u64, words: &[String]) {
        match process::start_script(words) {
            Ok(child) => {
                self.machine.script_started(job, child.id());
                self.scripts.insert(job, child);
            }
            Err(error) => {
                log::warning(&format!("{} can't be run: {}", words[0], os_reason(&error)));
                self.machine.script_ended(0, job, Ending::Exit(process::NOT_STARTED.into()));
            }
        }
    }

    fn collect_scripts(&mut self, now: i64) {
        let mut ended = Vec::new();
        self.scripts.retain(|job, child| match child.try_wait() {
            Ok(Some(status)) => {
                ended.push((*job, ending(status)));
                false
            }
            Ok(None) | Err(_) => true,
        });
        ended.into_iter().for_each(|(job, ending)| self.machine.script_ended(now, job, ending));
    }
}

fn ending(status: ExitStatus) -> Ending {
    match status.code() {
        Some(code) => Ending::Exit(code),
        None => Ending::Signal(status.signal().unwrap_or(0)),
    }
}

impl<T: Transport> Owner for Driver<T> {
    fn connected(&mut self, now: i64, connection: ClientId, connected: Result<Ends, String>) {
        match connected {
            Ok(ends) => {
                self.machine.connected(now, connection, ip_of(&ends.local));
            }
            Err(_) => self.machine.closed(now, connection),
        }
        self.perform();
    }

    fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        self.machine.received(now, connection, bytes);
        self.perform();
    }

    fn sent(&mut self, _now: i64, _connection: ClientId, _bytes: u64) {}

    fn closed(&mut self, now: i64, connection: ClientId, _why: &str) {
        self.machine.closed(now, connection);
        self.perform();
    }

    fn wants_bytes(&self, _connection: ClientId) -> bool {
        true
    }
}
