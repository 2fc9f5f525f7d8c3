//! How instances are shown: by SENTINEL MASTERS and the like, field by field as redis-sentinel does, and in INFO.

use super::Sentinel;
use super::context::Context;
use super::failover::State;
use super::group::{Group, Reconfiguration};
use super::instance::{Instance, Member};
use kvshard::Reply;
use kvshard::reply::Aggregate;
use std::fmt::{Display, Write};

/// The fields of one instance.
struct Fields(Vec<(&'static str, String)>);

impl Fields {
    fn put(&mut self, name: &'static str, value: impl Display) {
        self.0.push((name, value.to_string()));
    }

    fn write(&self, r: &mut Reply<'_>) {
        r.map(self.0.len());
        for (name, value) in &self.0 {
            r.bulk(name.as_bytes());
            r.bulk(value.as_bytes());
        }
    }
}

impl Group {
    /// Writes one instance.
    pub(crate) fn show(&self, member: &Member, context: &Context, r: &mut Reply<'_>) {
        let shown = if *member == Member::Primary { Some(self.current_primary()) } else { self.instance(member) };
        let Some(instance) = shown else { return };
        let mut fields = Fields(Vec::new());
        self.put_state(&mut fields, member, instance, context);
        match member {
            Member::Primary => {
                put_report(&mut fields, instance, context);
                self.put_primary(&mut fields);
            }
            Member::Replica(_) => {
                put_report(&mut fields, instance, context);
                put_replica(&mut fields, instance);
            }
            Member::Sentinel(run_id) => self.put_sentinel(&mut fields, run_id, context),
        }
        fields.write(r);
    }

    /// Writes instances as an array.
    pub(crate) fn show_all(&self, members: &[Member], context: &Context, r: &mut Reply<'_>) {
        let is_shown = |member: &&Member| {
            let instance = self.instance(member);
            !matches!(member, Member::Replica(_)) || instance.is_some_and(|instance| instance.report.is_announced)
        };
        let (at, shown): (_, Vec<_>) = (r.deferred(), members.iter().filter(is_shown).collect());
        shown.iter().for_each(|member| self.show(member, context, r));
        r.finish(at, Aggregate::Array, shown.len());
    }

    /// The fields that all kinds of instances have.
    fn put_state(&self, fields: &mut Fields, member: &Member, instance: &Instance, context: &Context) {
        let (now, link, address) = (context.now, context.links.of(instance.link), &instance.address);
        let is_primary = *member == Member::Primary;
        fields.put("name", if is_primary { &self.name } else { &instance.name });
        fields.put("ip", address.shown(context.options.announce_hostnames));
        fields.put("port", address.port);
        fields.put("runid", instance.run_id.as_deref().unwrap_or_default());
        fields.put("flags", self.flags(member, instance, link.is_disconnected));
        fields.put("link-pending-commands", link.awaited.len());
        fields.put("link-refcount", link.users);
        if is_primary && self.failover.state != State::None {
            fields.put("failover-state", self.failover.state.name());
        }
        fields.put("last-ping-sent", link.waits_since_ms.map_or(0, |since| now - since));
        fields.put("last-ok-ping-reply", now - link.available_ms);
        fields.put("last-ping-reply", now - link.answered_ms);
        if instance.down.is_down {
            fields.put("s-down-time", now - instance.down.since_ms);
        }
        if is_primary && self.is_current_primary_down() {
            fields.put("o-down-time", now - self.down.since_ms);
        }
        fields.put("down-after-milliseconds", self.options.down_after_ms);
    }

    fn flags(&self, member: &Member, instance: &Instance, is_disconnected: bool) -> String {
        let (is_primary, name) = (*member == Member::Primary, Some(&instance.name));
        let step = self.replicas.get(&instance.name).filter(|_| matches!(member, Member::Replica(_))).map(|replica| replica.step);
        let says_down =
            matches!(member, Member::Sentinel(run_id) if self.sentinels.get(run_id).is_some_and(|other| other.says_down));
        let flags = [
            ("s_down", instance.down.is_down),
            ("o_down", is_primary && self.is_current_primary_down()),
            (member.kind(), true),
            ("disconnected", is_disconnected),
            ("master_down", says_down),
            ("failover_in_progress", is_primary && self.failover.state != State::None),
            ("promoted", step.is_some() && self.failover.promoted.as_ref() == name),
            ("reconf_sent", matches!(step, Some(Reconfiguration::Sent(_)))),
            ("reconf_inprog", step == Some(Reconfiguration::InProgress)),
            ("reconf_done", step == Some(Reconfiguration::Done)),
            ("force_failover", is_primary && self.failover.is_forced),
            ("coordinated_failover", is_primary && self.failover.is_coordinated),
            ("script_kill_sent", instance.script_kill_sent),
        ];
        let set: Vec<&str> = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).collect();
        set.join(",")
    }

    fn put_primary(&self, fields: &mut Fields) {
        let options = &self.options;
        fields.put("config-epoch", self.config_epoch);
        fields.put("num-slaves", self.replicas.len());
        fields.put("num-other-sentinels", self.sentinels.len());
        fields.put("quorum", options.quorum);
        fields.put("failover-timeout", options.failover_timeout_ms);
        fields.put("parallel-syncs", options.parallel_syncs);
        for (name, script) in
            [("notification-script", &options.notification_script), ("client-reconfig-script", &options.client_reconfig_script)]
        {
            if !script.is_empty() {
                fields.put(name, script);
            }
        }
    }

    fn put_sentinel(&self, fields: &mut Fields, run_id: &str, context: &Context) {
        let Some(sentinel) = self.sentinels.get(run_id) else { return };
        fields.put("last-hello-message", context.now - sentinel.heard_ms);
        fields.put("voted-leader", sentinel.vote.as_deref().unwrap_or("?"));
        fields.put("voted-leader-epoch", sentinel.vote_epoch);
    }
}

/// Adds the INFO-derived fields common to primaries and replicas.
fn put_report(fields: &mut Fields, instance: &Instance, context: &Context) {
    let report = &instance.report;
    fields.put("info-refresh", if report.at_ms == 0 { 0 } else { context.now - report.at_ms });
    fields.put("role-reported", report.role.word());
    fields.put("role-reported-time", context.now - report.role_since_ms);
}

fn put_replica(fields: &mut Fields, instance: &Instance) {
    let report = &instance.report;
    fields.put("master-link-down-time", report.link_down_ms);
    fields.put("master-link-status", if report.is_link_up { "ok" } else { "err" });
    fields.put("master-host", report.primary_host.as_deref().unwrap_or("?"));
    fields.put("master-port", report.primary_port);
    fields.put("slave-priority", report.priority);
    fields.put("slave-repl-offset", report.offset);
    fields.put("replica-announced", u8::from(report.is_announced));
}

impl Sentinel {
    /// The fields of INFO's `sentinel` section. The last field is omitted when empty, because redis-sentinel's clients do not
    /// know it.
    pub fn info(&self, now: i64) -> String {
        let Context { tilt_since_ms, crashes, scripts, options, .. } = &self.context;
        let mut text = String::new();
        let mut put = |name: &str, value: &dyn Display| {
            // Writing to a string cannot fail.
            let _infallible = write!(text, "{name}:{value}\r\n");
        };
        put("sentinel_masters", &self.groups.len());
        put("sentinel_tilt", &u8::from(tilt_since_ms.is_some()));
        put("sentinel_tilt_since_seconds", &tilt_since_ms.map_or(-1, |since| (now - since) / 1000));
        put("sentinel_running_scripts", &scripts.running());
        put("sentinel_scripts_queue_length", &scripts.jobs().len());
        put("sentinel_simulate_failure_flags", &(u8::from(crashes.after_election) | u8::from(crashes.after_promotion) << 1));
        for (number, group) in self.groups.values().enumerate() {
            let status = match (group.is_current_primary_down(), group.current_primary().down.is_down) {
                (true, _) => "odown",
                (false, true) => "sdown",
                (false, false) => "ok",
            };
            let address = group.current_address();
            let (host, port) = (address.shown(options.announce_hostnames), address.port);
            let (replicas, sentinels) = (group.replicas.len(), group.sentinels.len() + 1);
            let line =
                format!("name={},status={status},address={host}:{port},slaves={replicas},sentinels={sentinels}", group.name);
            put(&format!("master{number}"), &line);
        }
        let lacking = self.groups.values().filter(|group| group.lacks_successor(&self.context)).map(|group| &*group.name);
        let lacking = lacking.collect::<Vec<_>>().join(",");
        if !lacking.is_empty() {
            put("kvcore_down_without_successor", &lacking);
        }
        text
    }

    /// Writes the names of the primaries, as ROLE does.
    pub fn show_role(&self, r: &mut Reply<'_>) {
        r.array(2);
        r.bulk(b"sentinel");
        r.array(self.groups.len());
        self.groups.keys().for_each(|name| r.bulk(name.as_bytes()));
    }
}
