//! Instance monitoring: connecting, periodic PING, INFO and hello messages, and detecting that an instance is subjectively down.

use super::context::Context;
use super::failover::State;
use super::group::{Group, Reconfiguration, Replica};
use super::hello::HELLO_CHANNEL;
use super::instance::{Member, Role};
use super::link::{Purpose, Question};
use kvmachine::Level;

/// An instance with this many pending commands gets no more PING, INFO or PUBLISH. On a shared link the limit is multiplied by
/// the number of groups.
const UNANSWERED_MAX: usize = 100;
/// A Pub/Sub connection is reopened if it receives no message, not even this Sentinel's own, for this many hello periods.
const SILENT_PERIODS: i64 = 3;
/// A leader may report the loss of its majority so much later than this Sentinel has noticed it, milliseconds.
const DETECTION_MS: i64 = 5000;

impl Group {
    /// Runs the periodic work for one instance. If `may_conclude` is false (TILT), only collects its state.
    pub(crate) fn watch(&mut self, member: &Member, may_conclude: bool, context: &mut Context) {
        self.connect(member, context);
        self.ask_by_periods(member, context);
        if may_conclude {
            self.renew_silent_connections(member, context);
            self.look_whether_down(member, context);
        }
    }

    // ---- connections ----

    fn connect(&mut self, member: &Member, context: &mut Context) {
        // After a lost connection the instance needs time to answer before it counts as down.
        let (now, period) = (context.now, context.timing.ping_period.min(self.options.down_after_ms / 2));
        let Some(instance) = self.instance(member) else { return };
        let (link, mut address) = (instance.link, instance.address.clone());
        let state = context.links.of_mut(link);
        if !state.is_disconnected || address.port == 0 || now - state.tried_ms < period {
            return;
        }
        state.tried_ms = now;
        let has_commands = state.commands.is_some();
        if !has_commands {
            // The host name may resolve to a different IP by now.
            if context.options.resolve_hostnames
                && let Ok(resolved) = context.address(&address.host, address.port, false)
                && let Some(instance) = self.instance_mut(member)
            {
                instance.address = resolved.clone();
                address = resolved;
            }
            context.connect(link, Purpose::Commands, &address);
            self.introduce(member, Purpose::Commands, context);
        }
        if !self.ask_identity(member, context) {
            self.complete_link(member, !has_commands, context);
        }
    }

    /// Puts a link to use whose connection for commands leads to the right instance, as far as this Sentinel checks that.
    pub(crate) fn complete_link(&self, member: &Member, pings: bool, context: &mut Context) {
        let Some(instance) = self.instance(member) else { return };
        let link = instance.link;
        if pings {
            self.ask(member, &[b"PING"], Question::Ping, context);
        }
        if !matches!(member, Member::Sentinel(_)) && context.links.of(link).hellos.is_none() {
            context.connect(link, Purpose::Hellos, &instance.address);
            self.introduce(member, Purpose::Hellos, context);
            context.tell_listener(link, &self.renamed(&[b"SUBSCRIBE", HELLO_CHANNEL]));
        }
        context.links.of_mut(link).is_disconnected = false;
    }

    /// Sends a new connection's first commands: AUTH if there is a password, and CLIENT SETNAME. The reply to PING shows whether
    /// they succeeded.
    fn introduce(&self, member: &Member, purpose: Purpose, context: &mut Context) {
        let (user, password) = match member {
            Member::Sentinel(_) if context.options.password.is_empty() => (String::new(), context.own_password.clone()),
            Member::Sentinel(_) => (context.options.user.clone(), context.options.password.clone()),
            _ => (self.options.user.clone(), self.options.password.clone()),
        };
        let kind = if purpose == Purpose::Commands { "cmd" } else { "pubsub" };
        let name = format!("sentinel-{}-{kind}", context.id.get(..8).unwrap_or(&context.id));
        let mut commands: Vec<Vec<&[u8]>> = Vec::new();
        if !password.is_empty() {
            let with_user = [&b"AUTH"[..], user.as_bytes(), password.as_bytes()];
            commands.push(with_user.into_iter().filter(|word| !word.is_empty()).collect());
        }
        commands.push(vec![b"CLIENT", b"SETNAME", name.as_bytes()]);
        for words in commands {
            match purpose {
                Purpose::Commands => drop(self.ask(member, &words, Question::Order, context)),
                Purpose::Hellos => {
                    let Some(instance) = self.instance(member) else { return };
                    context.tell_listener(instance.link, &self.renamed(&words));
                }
            }
        }
    }

    /// Closes connections that are unexpectedly silent; the next tick reopens them.
    fn renew_silent_connections(&mut self, member: &Member, context: &mut Context) {
        let Some(instance) = self.instance(member) else { return };
        let (id, now, timing) = (instance.link, context.now, context.timing);
        let (link, patience_ms) = (context.links.of(id), self.options.down_after_ms / 2);
        let is_old = |since_ms: i64| now - since_ms > timing.min_link_reconnect_period;
        let waits_long =
            link.waits_since_ms.is_some_and(|since| now - since > patience_ms) && now - link.answered_ms > patience_ms;
        let is_deaf = now - link.heard_ms > timing.publish_period * SILENT_PERIODS;
        let ends_commands = waits_long && link.commands.as_ref().is_some_and(|commands| is_old(commands.since_ms));
        let ends_hellos = is_deaf && link.hellos.as_ref().is_some_and(|hellos| is_old(hellos.since_ms));
        if ends_commands {
            context.disconnect(id, Purpose::Commands);
        }
        if ends_hellos {
            context.disconnect(id, Purpose::Hellos);
        }
    }

    // ---- PING, INFO, PUBLISH ----

    fn ask_by_periods(&mut self, member: &Member, context: &mut Context) {
        let Some(instance) = self.instance(member) else { return };
        let (now, link, timing) = (context.now, context.links.of(instance.link), context.timing);
        if link.is_disconnected || link.awaited.len() >= UNANSWERED_MAX * link.users {
            return;
        }
        // Ping several times per `down-after-milliseconds`, so that a primary can renew its lease in time (see `lease`).
        let ping_ms = timing.ping_period.min(self.options.down_after_ms / 4);
        let pings = now - link.answered_ms > ping_ms && now - link.pinged_ms > ping_ms / 2;
        let report = &instance.report;
        let is_new = link.commands.as_ref().is_some_and(|commands| commands.since_ms > report.at_ms);
        let wants_info = !matches!(member, Member::Sentinel(_))
            && (is_new || now - report.at_ms > self.info_period(member, context))
            && !link.awaits(Question::Info);
        let greets = now - instance.greeted_ms > timing.publish_period;
        if wants_info {
            self.ask(member, &[b"INFO"], Question::Info, context);
        }
        if pings {
            self.ask(member, &[b"PING"], Question::Ping, context);
        }
        if greets {
            self.greet(member, context);
        }
    }

    /// The INFO interval for a member. A replica is polled more often if the primary may be replaced; if its link to the primary
    /// is down, to track for how long; and if it reports itself as a primary, like a returning old primary, so that clients do
    /// not reach it for long.
    fn info_period(&self, member: &Member, context: &Context) -> i64 {
        let Member::Replica(name) = member else {
            // A group can change its leader without a Sentinel.
            return if self.primary.report.term.is_some() {
                context.timing.info_period.min(500)
            } else {
                context.timing.info_period
            };
        };
        let is_campaigning = self.failover.state == State::WaitPromotion && self.newest_term().is_some();
        if (self.is_handing_over() || is_campaigning) && self.failover.promoted.as_ref() == Some(name) {
            // Writers wait until this Sentinel has seen the promotion, so ask at every tick.
            return 0;
        }
        let report = self.replicas.get(name).map(|replica| &replica.instance.report);
        let is_astray = report.is_some_and(|report| report.link_down_ms != 0 || report.role == Role::Primary);
        let is_deposed = self.newest_term().is_some() && !self.primary.report.leads;
        let is_failing = is_deposed || self.down.is_down || self.failover.state != State::None;
        if is_failing || is_astray { context.timing.info_period.min(1000) } else { context.timing.info_period }
    }

    /// Handles the reply to PING. Any reply shows that the link works, but only some show that the instance is available.
    pub(crate) fn take_pong(&mut self, member: &Member, reply: &[u8], context: &mut Context) {
        let Some(instance) = self.instance_mut(member) else { return };
        let (now, is_down) = (context.now, instance.down.is_down);
        let link = context.links.of_mut(instance.link);
        link.answered_ms = now;
        let works = [&b"PONG"[..], b"LOADING", b"MASTERDOWN"].iter().any(|word| reply.starts_with(word));
        if works {
            (link.available_ms, link.waits_since_ms) = (now, None);
            if reply.starts_with(b"PONG") && *member == Member::Primary {
                self.rebooted_ms = None;
            }
        } else if reply.starts_with(b"BUSY") && is_down && !instance.script_kill_sent {
            instance.script_kill_sent = true;
            self.ask(member, &[b"SCRIPT", b"KILL"], Question::Order, context);
        }
    }

    // ---- subjectively down ----

    fn look_whether_down(&mut self, member: &Member, context: &mut Context) {
        let is_down = self.seems_down(member, context);
        let now = context.now;
        let Some(instance) = self.instance_mut(member).filter(|instance| instance.down.is_down != is_down) else { return };
        if is_down {
            instance.down.begin(now);
            self.event(Level::Warning, "+sdown", member, "", context);
        } else {
            (instance.down.is_down, instance.script_kill_sent) = (false, false);
            if *member == Member::Primary {
                self.sentinels.values_mut().for_each(|sentinel| sentinel.says_down = false);
            }
            self.event(Level::Warning, "-sdown", member, "", context);
        }
    }

    fn seems_down(&self, member: &Member, context: &Context) -> bool {
        let Some(instance) = self.instance(member) else { return false };
        let (now, link, down_after_ms) = (context.now, context.links.of(instance.link), self.options.down_after_ms);
        let silent_ms = match link.waits_since_ms {
            Some(since) => now - since,
            None if link.is_disconnected => now - link.available_ms,
            None => 0,
        };
        if silent_ms > down_after_ms {
            return true;
        }
        if *member != Member::Primary {
            return false;
        }
        // A primary also counts as down if it reports the replica role for `down-after-milliseconds` plus two INFO periods.
        let report = &instance.report;
        let is_demoted =
            report.role == Role::Replica && now - report.role_since_ms > down_after_ms + context.timing.info_period * 2;
        let is_emptied = self.options.replaces_emptied && self.newest_term().is_none() && self.is_emptied();
        is_demoted
            || is_emptied
            || self.is_cut_off_from_majority(now)
            || self.rebooted_ms.is_some_and(|since| now - since > self.options.reboot_down_after_ms)
    }

    /// Whether the primary answers, but cannot reach enough members that do so too.
    fn is_cut_off_from_majority(&self, now: i64) -> bool {
        let report = &self.primary.report;
        let Some(since_ms) = report.isolated_since_ms else { return false };
        let members = self
            .replicas
            .values()
            .map(|replica| &replica.instance)
            .filter(|member| member.report.term.is_some() && !member.down.is_down);
        // Members that have just returned get time to attach.
        let steady = members.filter(|member| member.report.at_ms > since_ms && member.down.since_ms < since_ms - DETECTION_MS);
        now - since_ms > self.options.down_after_ms && steady.count() > report.members / 2
    }

    /// Whether the primary has restarted without the data that a replica still has.
    pub(crate) fn is_emptied(&self) -> bool {
        self.may_be_emptied
            && self.primary.report.lacks_old_data()
            && self.replicas.values().any(|replica| self.has_lost_data(replica))
    }

    /// Whether a replica is up, and has data that it has not got from the primary's present process.
    pub(crate) fn has_lost_data(&self, replica: &Replica) -> bool {
        let report = &replica.instance.report;
        let has_synchronized =
            report.has_history_of(&self.primary.report) || (report.is_link_up && report.at_ms > self.primary.report.at_ms);
        !replica.instance.down.is_down && !report.is_empty && !has_synchronized
    }

    /// The highest term that a node has reported; `None`: they do not commit by majority.
    pub(crate) fn newest_term(&self) -> Option<u64> {
        let replicas = self.replicas.values().map(|replica| &replica.instance).filter(|instance| !instance.down.is_down);
        replicas.chain([&self.primary]).filter_map(|instance| instance.report.term).max()
    }

    /// Whether the primary can be relied on, so that replicas may be made to follow it.
    pub(crate) fn is_sound(&self, context: &Context) -> bool {
        let report = &self.primary.report;
        let is_recent = context.now - report.at_ms < context.timing.info_period * 2;
        report.role == Role::Primary
            && !self.primary.down.is_down
            // A member that loads its files shows no term yet.
            && self.newest_term().is_none_or(|newest| report.leads && report.term == Some(newest))
            && !self.down.is_down
            && is_recent
    }

    // ---- INFO ----

    /// Handles the reply to INFO: updates the report, and reconfigures instances that have the wrong role or primary.
    pub(crate) fn take_info(&mut self, member: &Member, text: &[u8], context: &mut Context) {
        let now = context.now;
        let Some(instance) = self.instance_mut(member) else { return };
        let news = instance.report.take(now, text);
        let role = instance.report.role;
        if let Some(run_id) = news.run_id
            && let Some(old) = instance.run_id.replace(run_id.clone())
            && old != run_id
        {
            self.event(Level::Notice, "+reboot", member, "", context);
            if *member == Member::Primary && self.options.reboot_down_after_ms != 0 {
                self.rebooted_ms = Some(now);
            }
            self.may_be_emptied |= *member == Member::Primary;
        }
        if *member == Member::Primary {
            self.may_be_emptied = self.is_emptied();
            news.replicas.into_iter().for_each(|(host, port)| self.discover(&host, port, context));
        }
        if news.has_new_role {
            let is_expected = (*member == Member::Primary) == (role == Role::Primary);
            let name = if is_expected { "+role-change" } else { "-role-change" };
            self.event(Level::Verbose, name, member, &format!("new reported role is {}", role.word()), context);
        }
        if context.tilt_since_ms.is_some() {
            return;
        }
        if let Member::Replica(name) = member {
            match role {
                Role::Primary => self.replica_is_primary(member, name, context),
                Role::Replica => self.replica_follows(member, name, context),
            }
        }
    }

    /// Adds a replica listed in the primary's INFO, unless it is known.
    fn discover(&mut self, host: &str, port: u16, context: &mut Context) {
        if let Ok(address) = context.address(host, port, false)
            && !self.replicas.values().any(|replica| replica.instance.address.is_same(&address))
            && let Some(replica) = self.add_replica(address, context)
        {
            self.event(Level::Notice, "+slave", &replica, "", context);
            context.save();
        }
    }

    /// A replica says that it is a primary: it was promoted, or is an old primary that has returned.
    fn replica_is_primary(&mut self, member: &Member, name: &str, context: &mut Context) {
        if self.failover.promoted.as_deref() == Some(name) {
            return self.promotion_seen(member, context);
        }
        if let Some(leader) =
            self.instance(member).filter(|instance| instance.report.leads && instance.report.term == self.newest_term())
        {
            let new = leader.address.clone();
            let term = leader.report.term;
            let old = self.primary.address.clone();
            self.announce_switch(&new, context);
            self.switch_to(new.clone(), context);
            self.primary.report.term = term;
            return self.call_reconfiguration_script("observer", &old, &new, context);
        }
        // A newer configuration may be on its way from another Sentinel.
        let wait_ms = context.timing.publish_period * 4;
        let Some(replica) = self.replicas.get(name) else { return };
        let is_settled = context.now - replica.instance.report.role_since_ms > wait_ms;
        if is_settled && self.was_up_for(member, wait_ms, context) && self.is_sound(context) {
            let primary = self.primary.address.clone();
            if self.send_replica_of(member, Some(&primary), context) {
                self.event(Level::Notice, "+convert-to-slave", member, "", context);
            }
        }
    }

    /// Handles INFO from a replica: corrects a wrong primary, and tracks the replica's progress in a failover.
    fn replica_follows(&mut self, member: &Member, name: &str, context: &mut Context) {
        let Some(replica) = self.replicas.get(name) else { return };
        let (report, step) = (&replica.instance.report, replica.step);
        let (host, port) = (report.primary_host.clone().unwrap_or_default(), report.primary_port);
        let (is_link_up, follows_since_ms) = (report.is_link_up, report.follows_since_ms);
        let primary = self.primary.address.clone();
        let is_astray = port != primary.port || !context.is_host_of(&primary, &host);
        let wait_ms = self.options.failover_timeout_ms;
        if is_astray
            && context.now - follows_since_ms > wait_ms
            && self.was_up_for(member, wait_ms, context)
            && self.is_sound(context)
            && self.send_replica_of(member, Some(&primary), context)
        {
            self.event(Level::Notice, "+fix-slave-config", member, "", context);
        }
        if matches!(step, Reconfiguration::Sent(_) | Reconfiguration::InProgress) {
            let new = self.promoted().map(|new| new.address.clone());
            let follows_new = new.is_some_and(|new| port == new.port && context.is_host_of(&new, &host));
            self.replica_has_moved(member, name, follows_new, is_link_up, context);
        }
    }

    /// Whether the instance has not gone down within the last `time_ms`.
    fn was_up_for(&self, member: &Member, time_ms: i64, context: &Context) -> bool {
        let since_ms = self.instance(member).map_or(0, |instance| instance.down.since_ms);
        since_ms == 0 || context.now - since_ms > time_ms
    }
}
