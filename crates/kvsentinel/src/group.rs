//! A monitored primary with its replicas, and the other Sentinels that watch it.

use super::address::Address;
use super::context::Context;
use super::failover::{Failover, State};
use super::instance::{Down, Instance, Member, Role};
use super::link::{Awaited, Purpose, Question};
use super::{Name, Output};
use kvmachine::Level;
use std::collections::BTreeMap;

/// Maximum number of replicas, and of other Sentinels, per group: a hostile instance could report any number.
const MEMBERS_MAX: usize = 1024;

/// The directives of one primary.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Number of Sentinels that must agree that the primary is down.
    pub quorum: u64,
    pub down_after_ms: i64,
    pub failover_timeout_ms: i64,
    /// Number of replicas that may resynchronize with a new primary at the same time.
    pub parallel_syncs: i64,
    /// For AUTH at the primary and the replicas; empty: not set.
    pub user: String,
    pub password: String,
    /// Paths; empty: not set.
    pub notification_script: String,
    pub client_reconfig_script: String,
    /// A primary that was restarted is down if it does not answer PING after this time; 0: not until `down_after_ms`.
    pub reboot_down_after_ms: i64,
    /// Treat the primary as down if it restarted empty while a replica has data.
    pub replaces_emptied: bool,
    /// The nodes' `replication-group`; empty: any node at a known address is taken for the one that was there.
    pub replication_group: String,
    /// Renamed commands on the primary and the replicas: upper-case original name to new name.
    pub renamed_commands: BTreeMap<String, String>,
}

pub(crate) struct Replica {
    pub instance: Instance,
    pub step: Reconfiguration,
}

/// A replica's progress in switching to the new primary during a failover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reconfiguration {
    Waiting,
    /// REPLICAOF was sent at this time.
    Sent(i64),
    /// The replica follows the new primary and is synchronizing.
    InProgress,
    Done,
}

pub(crate) struct OtherSentinel {
    pub instance: Instance,
    /// When this Sentinel last got the peer's hello message, asked it whether the primary is down, and got its reply.
    /// Milliseconds on the steady clock.
    pub heard_ms: i64,
    pub asked_ms: i64,
    pub answered_ms: i64,
    /// The peer also considers the primary down.
    pub says_down: bool,
    /// The run id that the peer voted for, and the epoch of that vote.
    pub vote: Option<Name>,
    pub vote_epoch: u64,
    /// The epoch of the last vote request that the peer answered, whatever its vote; 0: the last answered request did not ask for
    /// a vote.
    pub answered_epoch: u64,
}

pub(crate) struct Group {
    pub name: Name,
    pub options: Options,
    pub primary: Instance,
    pub replicas: BTreeMap<Name, Replica>,
    pub sentinels: BTreeMap<Name, OtherSentinel>,
    /// Objectively down: a quorum of Sentinels considers the primary down.
    pub down: Down,
    /// When a restart of the primary was detected; `None` again once it replies PONG.
    pub rebooted_ms: Option<i64>,
    /// The primary was restarted, and [`Group::is_emptied`] has held at each of its reports since then.
    pub may_be_emptied: bool,
    /// Number of times that the group has switched to a new primary.
    pub switches: u64,
    /// The epoch in which the current primary was promoted.
    pub config_epoch: u64,
    /// The run id of the Sentinel that this one has voted for, and in which epoch.
    pub vote: Option<Name>,
    pub vote_epoch: u64,
    pub failover: Failover,
}

impl Group {
    pub(crate) fn new(name: Name, address: Address, quorum: u64, context: &mut Context) -> Group {
        let link = context.links.add(context.now);
        let options = Options {
            quorum,
            down_after_ms: context.timing.default_down_after,
            failover_timeout_ms: context.timing.default_failover_timeout,
            parallel_syncs: 1,
            user: String::new(),
            password: String::new(),
            notification_script: String::new(),
            client_reconfig_script: String::new(),
            reboot_down_after_ms: 0,
            replaces_emptied: false,
            replication_group: String::new(),
            renamed_commands: BTreeMap::new(),
        };
        Group {
            primary: Instance::new(name.clone(), address, link, Role::Primary, context.now),
            name,
            options,
            replicas: BTreeMap::new(),
            sentinels: BTreeMap::new(),
            down: Down::default(),
            rebooted_ms: None,
            may_be_emptied: false,
            switches: 0,
            config_epoch: 0,
            vote: None,
            vote_epoch: 0,
            failover: Failover::default(),
        }
    }

    // ---- members ----

    pub(crate) fn instance(&self, member: &Member) -> Option<&Instance> {
        match member {
            Member::Primary => Some(&self.primary),
            Member::Replica(name) => self.replicas.get(name).map(|replica| &replica.instance),
            Member::Sentinel(name) => self.sentinels.get(name).map(|sentinel| &sentinel.instance),
        }
    }

    pub(crate) fn instance_mut(&mut self, member: &Member) -> Option<&mut Instance> {
        match member {
            Member::Primary => Some(&mut self.primary),
            Member::Replica(name) => self.replicas.get_mut(name).map(|replica| &mut replica.instance),
            Member::Sentinel(name) => self.sentinels.get_mut(name).map(|sentinel| &mut sentinel.instance),
        }
    }

    /// All but the primary.
    pub(crate) fn others(&self) -> Vec<Member> {
        let replicas = self.replicas.keys().cloned().map(Member::Replica);
        replicas.chain(self.sentinels.keys().cloned().map(Member::Sentinel)).collect()
    }

    /// Adds a replica, unless it is known.
    pub(crate) fn add_replica(&mut self, address: Address, context: &mut Context) -> Option<Member> {
        let name = Name::from(address.text(context.options.announce_hostnames));
        if self.replicas.contains_key(&name) || self.replicas.len() >= MEMBERS_MAX {
            return None;
        }
        let link = context.links.add(context.now);
        let instance = Instance::new(name.clone(), address, link, Role::Replica, context.now);
        self.replicas.insert(name.clone(), Replica { instance, step: Reconfiguration::Waiting });
        Some(Member::Replica(name))
    }

    /// Adds another Sentinel, unless it is known.
    pub(crate) fn add_sentinel(&mut self, run_id: &Name, address: Address, context: &mut Context) -> Option<Member> {
        if self.sentinels.contains_key(run_id) || self.sentinels.len() >= MEMBERS_MAX {
            return None;
        }
        let (now, link) = (context.now, context.links.add_shared(context.now, run_id));
        let mut instance = Instance::new(run_id.clone(), address, link, Role::Primary, now);
        instance.run_id = Some(run_id.clone());
        let sentinel = OtherSentinel {
            instance,
            heard_ms: now,
            asked_ms: 0,
            answered_ms: now,
            says_down: false,
            vote: None,
            vote_epoch: 0,
            answered_epoch: 0,
        };
        self.sentinels.insert(run_id.clone(), sentinel);
        Some(Member::Sentinel(run_id.clone()))
    }

    pub(crate) fn remove_sentinel(&mut self, run_id: &str, context: &mut Context) -> bool {
        let removed = self.sentinels.remove(run_id);
        removed.iter().for_each(|sentinel| context.release(sentinel.instance.link));
        removed.is_some()
    }

    fn remove_replicas(&mut self, context: &mut Context) {
        for (_, replica) in std::mem::take(&mut self.replicas) {
            context.release(replica.instance.link);
        }
    }

    fn remove_sentinels(&mut self, context: &mut Context) {
        for (_, sentinel) in std::mem::take(&mut self.sentinels) {
            context.release(sentinel.instance.link);
        }
    }

    /// Ends all connections, as the primary is not to be watched any more.
    pub(crate) fn release(mut self, context: &mut Context) {
        self.remove_replicas(context);
        self.remove_sentinels(context);
        context.release(self.primary.link);
    }

    /// Closes the connections to the primary and the replicas, so that they reconnect with the changed password.
    pub(crate) fn reconnect_nodes(&mut self, context: &mut Context) {
        let replicas = self.replicas.values().map(|replica| replica.instance.link);
        for link in std::iter::once(self.primary.link).chain(replicas) {
            context.disconnect(link, Purpose::Commands);
            context.disconnect(link, Purpose::Hellos);
        }
    }

    // ---- the primary's address ----

    /// Where clients find the primary: the promoted replica as soon as it has taken the role.
    pub(crate) fn current_primary(&self) -> &Instance {
        match self.failover.state {
            State::ReconfigureReplicas | State::UpdateConfig => self.promoted().unwrap_or(&self.primary),
            _ => &self.primary,
        }
    }

    pub(crate) fn current_address(&self) -> &Address {
        &self.current_primary().address
    }

    /// Whether a quorum finds the [current primary](Group::current_primary) down, and not its predecessor.
    pub(crate) fn is_current_primary_down(&self) -> bool {
        self.down.is_down && self.current_primary().link == self.primary.link
    }

    /// Forgets the replicas and all monitoring state. `keeps_sentinels`: keep the other Sentinels, for when only the address
    /// changes.
    pub(crate) fn reset(&mut self, keeps_sentinels: bool, context: &mut Context) {
        self.remove_replicas(context);
        if !keeps_sentinels {
            self.remove_sentinels(context);
        }
        context.disconnect(self.primary.link, Purpose::Commands);
        context.disconnect(self.primary.link, Purpose::Hellos);
        context.links.of_mut(self.primary.link).forget_failures(context.now);
        self.failover = Failover::default();
        self.vote = None;
        self.down.is_down = false;
        (self.rebooted_ms, self.may_be_emptied) = (None, false);
        let primary = &mut self.primary;
        (primary.run_id, primary.down.is_down, primary.script_kill_sent) = (None, false, false);
        let report = &mut primary.report;
        report.isolated_since_ms = None;
        (report.role, report.role_since_ms, report.primary_host) = (Role::Primary, context.now, None);
    }

    /// Switches to a new primary. The old primary is monitored as a replica, so that it can be reconfigured when it returns.
    pub(crate) fn switch_to(&mut self, new: Address, context: &mut Context) {
        let old = std::mem::replace(&mut self.primary.address, new.clone());
        let mut replicas: Vec<Address> = self.replicas.values().map(|replica| replica.instance.address.clone()).collect();
        replicas.push(old);
        replicas.retain(|address| !address.is_same(&new));
        self.reset(true, context);
        self.down = Down::default();
        self.primary.down = Down::default();
        // Discard the peers' down reports, which concern the old primary. (redis-sentinel counts them for five more seconds.)
        self.switches += 1;
        self.sentinels.values_mut().for_each(|sentinel| sentinel.says_down = false);
        for address in replicas {
            if let Some(replica) = self.add_replica(address, context) {
                self.event(Level::Notice, "+slave", &replica, "", context);
            }
        }
        context.save();
    }

    // ---- events ----

    /// Formats an instance for event messages: `slave 10.0.0.2:6379 10.0.0.2 6379 @ mymaster 10.0.0.1 6379`.
    pub(crate) fn describe(&self, member: &Member, context: &Context) -> String {
        let by_name = context.options.announce_hostnames;
        let endpoint = |instance: &Instance| {
            let Instance { name, address, .. } = instance;
            format!("{name} {} {}", address.shown(by_name), address.port)
        };
        let of_member = self.instance(member).map(endpoint).unwrap_or_default();
        match member {
            Member::Primary => format!("master {of_member}"),
            _ => format!("{} {of_member} @ {}", member.kind(), endpoint(&self.primary)),
        }
    }

    /// Publishes and logs an event of an instance. `more` follows its description.
    pub(crate) fn event(&self, level: Level, name: &'static str, member: &Member, more: &str, context: &mut Context) {
        let mut text = self.describe(member, context);
        if !more.is_empty() {
            text.push(' ');
            text.push_str(more);
        }
        self.plain_event(level, name, text, context);
    }

    /// Publishes and logs an event with this text. A warning is also given to the notification script.
    pub(crate) fn plain_event(&self, level: Level, name: &'static str, text: String, context: &mut Context) {
        let script = &self.options.notification_script;
        if level == Level::Warning && !script.is_empty() {
            context.scripts.add(vec![script.clone(), name.to_owned(), text.clone()]);
        }
        context.out.push(Output::Event { level, name, text });
    }

    // ---- commands for an instance ----

    /// Sends a command to a member, applying `rename-command`. Returns false if there is no connection.
    pub(crate) fn ask(&self, member: &Member, words: &[&[u8]], question: Question, context: &mut Context) -> bool {
        let Some(instance) = self.instance(member) else { return false };
        let awaited = Awaited { group: self.name.clone(), member: member.clone(), question };
        context.ask(instance.link, &self.renamed(words), awaited)
    }

    /// The command's arguments with `rename-command` applied to the command name.
    pub(crate) fn renamed<'a>(&'a self, words: &[&'a [u8]]) -> Vec<&'a [u8]> {
        let mut words = words.to_vec();
        let name = std::str::from_utf8(words[0]).ok().and_then(|name| self.options.renamed_commands.get(name));
        if let Some(name) = name {
            words[0] = name.as_bytes();
        }
        words
    }
}
