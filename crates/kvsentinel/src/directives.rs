//! The `sentinel …` lines of the configuration file. They hold the operator's settings and the state that the Sentinel has
//! discovered, from which it resumes after a restart.

use super::address::Address;
use super::context::Context;
use super::group::Group;
use super::hello::RUN_ID_DIGITS;
use super::{Name, Sentinel};
use kvconfig::load::{Declaration, LoadError};
use kvconfig::rewrite::SentinelLine;
use kvconfig::words;
use kvmachine::LONGEST_MS;
use kvshard::number::{parse_i64, parse_u64};
use std::collections::BTreeSet;
use std::fmt::Display;

/// The global directives. They are read first, then `monitor`, then the per-primary directives, so the file may list them in any
/// order.
const GENERAL: &[&str] = &[
    "announce-ip",
    "announce-port",
    "deny-scripts-reconfig",
    "sentinel-user",
    "sentinel-pass",
    "current-epoch",
    "myid",
    "resolve-hostnames",
    "announce-hostnames",
];

const UNKNOWN: &str = "Unrecognized sentinel configuration statement.";
const NOT_POSITIVE: &str = "negative or zero time parameter.";

impl Sentinel {
    /// Reads the lines of the configuration file.
    pub fn configure(&mut self, lines: &[Declaration]) -> Result<(), LoadError> {
        let stage = |line: &Declaration| {
            let name = line.words[0].to_ascii_lowercase();
            if GENERAL.iter().any(|general| general.as_bytes() == name) { 0 } else { 1 + usize::from(name != b"monitor") }
        };
        for now in 0..3 {
            for line in lines.iter().filter(|line| stage(line) == now) {
                let words: Vec<String> = line.words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
                self.read(&words).map_err(|reason| LoadError::at(&line.location, reason))?;
            }
        }
        Ok(())
    }

    fn read(&mut self, words: &[String]) -> Result<(), &'static str> {
        let name = canonical(&words[0]);
        let arguments: Vec<&str> = words[1..].iter().map(String::as_str).collect();
        match (&*name, &arguments[..]) {
            ("monitor", [name, host, port, quorum]) => {
                let quorum = parse_u64(quorum.as_bytes()).filter(|quorum| *quorum > 0).ok_or("Quorum must be 1 or greater.")?;
                self.monitor(name, host, parse_i64(port.as_bytes()).unwrap_or(-1), quorum)
            }
            (_, [value]) if GENERAL.contains(&&*name) => self.context.set(&name, value),
            (_, [group, values @ ..]) => {
                if !OF_A_PRIMARY.iter().any(|(known, count)| *known == name && *count == values.len()) {
                    return Err(UNKNOWN);
                }
                let group = self.groups.get_mut(*group).ok_or("No such master with specified name.")?;
                group.read(&name, values, &mut self.context)
            }
            _ => Err(UNKNOWN),
        }
    }

    /// Adds a primary.
    pub(super) fn monitor(&mut self, name: &str, host: &str, port: i64, quorum: u64) -> Result<(), &'static str> {
        let port = u16::try_from(port).map_err(|_| "Invalid port number.")?;
        let address = self.context.address(host, port, true)?;
        if self.groups.contains_key(name) {
            return Err("Duplicate master name.");
        }
        let name = Name::from(name);
        self.groups.insert(name.clone(), Group::new(name, address, quorum, &mut self.context));
        Ok(())
    }
}

/// The directives that name a primary, and how many values follow the name.
const OF_A_PRIMARY: &[(&str, usize)] = &[
    ("down-after-milliseconds", 1),
    ("failover-timeout", 1),
    ("parallel-syncs", 1),
    ("notification-script", 1),
    ("client-reconfig-script", 1),
    ("auth-pass", 1),
    ("auth-user", 1),
    ("master-reboot-down-after-period", 1),
    ("master-empty-reboot-down", 1),
    ("replication-group", 1),
    ("config-epoch", 1),
    ("leader-epoch", 1),
    ("known-slave", 2),
    ("known-replica", 2),
    // Without the run id, as before Redis 3.0, the line is ignored.
    ("known-sentinel", 2),
    ("known-sentinel", 3),
    ("rename-command", 2),
];

/// A directive's name in lower case, and in Redis's spelling if Valkey has another.
pub(super) fn canonical(name: &str) -> String {
    match name.to_ascii_lowercase() {
        name if name == "primary-reboot-down-after-period" => "master-reboot-down-after-period".to_owned(),
        name => name,
    }
}

pub(super) fn yes_or_no(value: &str, refusal: &'static str) -> Result<bool, &'static str> {
    match value.to_ascii_lowercase().as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ => Err(refusal),
    }
}

impl Context {
    /// Sets a directive that concerns no single primary.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), &'static str> {
        let options = &mut self.options;
        match name {
            "announce-ip" => value.clone_into(&mut options.announce_ip),
            "announce-port" => options.announce_port = value.parse().map_err(|_| "Invalid port number.")?,
            "deny-scripts-reconfig" => {
                options.denies_scripts = yes_or_no(value, "Please specify yes or no for the deny-scripts-reconfig options.")?;
            }
            "sentinel-user" => value.clone_into(&mut options.user),
            "sentinel-pass" => value.clone_into(&mut options.password),
            "resolve-hostnames" => {
                options.resolve_hostnames = yes_or_no(value, "Please specify yes or no for the resolve-hostnames option.")?;
            }
            "announce-hostnames" => {
                options.announce_hostnames = yes_or_no(value, "Please specify yes or no for the announce-hostnames option.")?;
            }
            "current-epoch" => self.epoch = self.epoch.max(parse_u64(value.as_bytes()).unwrap_or(0)),
            "myid" if value.len() == RUN_ID_DIGITS => self.id = Name::from(value),
            "myid" => return Err("Malformed Sentinel id in myid option."),
            _ => return Err(UNKNOWN),
        }
        Ok(())
    }
}

impl Group {
    /// A directive that names this primary.
    fn read(&mut self, name: &str, values: &[&str], context: &mut Context) -> Result<(), &'static str> {
        let value = values[0];
        let number = parse_i64(value.as_bytes()).unwrap_or(0).min(LONGEST_MS);
        let positive = Some(number).filter(|number| *number > 0).ok_or(NOT_POSITIVE);
        let options = &mut self.options;
        match name {
            "down-after-milliseconds" => options.down_after_ms = positive?,
            "failover-timeout" => options.failover_timeout_ms = positive?,
            "parallel-syncs" => options.parallel_syncs = number,
            "notification-script" if !(context.outside.is_executable)(value) => {
                return Err("Notification script seems non existing or non executable.");
            }
            "notification-script" => value.clone_into(&mut options.notification_script),
            "client-reconfig-script" if !(context.outside.is_executable)(value) => {
                return Err("Client reconfiguration script seems non existing or non executable.");
            }
            "client-reconfig-script" => value.clone_into(&mut options.client_reconfig_script),
            "auth-pass" => value.clone_into(&mut options.password),
            "auth-user" => value.clone_into(&mut options.user),
            "master-reboot-down-after-period" if number < 0 => return Err("negative time parameter."),
            "master-reboot-down-after-period" => options.reboot_down_after_ms = number,
            "master-empty-reboot-down" => {
                options.replaces_emptied = yes_or_no(value, "Please specify yes or no for the master-empty-reboot-down option.")?;
            }
            "replication-group" => {
                kvconfig::group_name(value.as_bytes())?;
                value.clone_into(&mut options.replication_group);
            }
            "config-epoch" => {
                self.config_epoch = parse_u64(value.as_bytes()).unwrap_or(0);
                context.epoch = context.epoch.max(self.config_epoch);
            }
            "leader-epoch" => self.vote_epoch = parse_u64(value.as_bytes()).unwrap_or(0),
            "rename-command" => {
                let earlier = options.renamed_commands.insert(value.to_ascii_uppercase(), values[1].to_owned());
                if earlier.is_some() {
                    return Err("Same command renamed multiple times with rename-command.");
                }
            }
            _ => return self.read_member(name, values, context),
        }
        Ok(())
    }

    /// A replica or another Sentinel that was known when the file was written.
    fn read_member(&mut self, name: &str, values: &[&str], context: &mut Context) -> Result<(), &'static str> {
        let port = values[1].parse().map_err(|_| "Invalid port number.")?;
        let address = context.address(values[0], port, true)?;
        let (added, duplicate) = match (name, values) {
            ("known-sentinel", [_, _, run_id]) => {
                (self.add_sentinel(&Name::from(*run_id), address, context), "Duplicate runid for sentinel.")
            }
            ("known-sentinel", _) => return Ok(()),
            _ => (self.add_replica(address, context), "Duplicate hostname and port for replica."),
        };
        added.map(drop).ok_or(duplicate)
    }
}

// ---- writing ----

/// The lines of one primary, or of the Sentinel itself.
struct Writer<'a> {
    lines: Vec<SentinelLine>,
    /// Prefix of each value: the primary's name and a space; empty for global directives.
    before: &'a str,
}

impl Writer<'_> {
    /// A line that is written if `is_wanted`.
    fn put(&mut self, option: &'static str, value: impl Display, is_wanted: bool) {
        if is_wanted {
            self.lines.push(SentinelLine { option, value: format!("{}{value}", self.before), is_required: true });
        }
    }

    /// Adds a yes/no directive. With its default value it only replaces an existing line, and is not appended to the file.
    fn put_switch(&mut self, option: &'static str, is_on: bool, default: bool) {
        let value = if is_on { "yes" } else { "no" }.to_owned();
        self.lines.push(SentinelLine { option, value, is_required: is_on != default });
    }
}

/// Quotes a value if needed, so that it parses as one argument.
fn word(value: &str) -> String {
    let is_plain = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte));
    if is_plain { value.to_owned() } else { String::from_utf8_lossy(&words::quote(value.as_bytes())).into_owned() }
}

impl Sentinel {
    /// The lines to write to the configuration file, without the leading `sentinel`.
    pub fn lines(&self) -> Vec<SentinelLine> {
        let Context { id, epoch, options, .. } = &self.context;
        let mut own = Writer { lines: Vec::new(), before: "" };
        own.put("myid", id, true);
        own.put_switch("deny-scripts-reconfig", options.denies_scripts, true);
        own.put_switch("resolve-hostnames", options.resolve_hostnames, false);
        own.put_switch("announce-hostnames", options.announce_hostnames, false);
        let mut lines = own.lines;
        lines.extend(self.groups.values().flat_map(|group| group.lines(&self.context)));
        let mut own = Writer { lines, before: "" };
        own.put("current-epoch", epoch, true);
        own.put("announce-ip", word(&options.announce_ip), !options.announce_ip.is_empty());
        own.put("announce-port", options.announce_port, options.announce_port != 0);
        own.put("sentinel-user", word(&options.user), !options.user.is_empty());
        own.put("sentinel-pass", word(&options.password), !options.password.is_empty());
        own.lines
    }
}

impl Group {
    fn lines(&self, context: &Context) -> Vec<SentinelLine> {
        let (by_name, options, timing) = (context.options.announce_hostnames, &self.options, &context.timing);
        let before = format!("{} ", word(&self.name));
        let mut file = Writer { lines: Vec::new(), before: &before };
        let current = self.current_address();
        // Host names and run ids come from peers, and may contain anything.
        let endpoint = |address: &Address| format!("{} {}", word(address.shown(by_name)), address.port);
        file.put("monitor", format!("{} {}", endpoint(current), options.quorum), true);
        let (down_after_ms, timeout_ms) = (options.down_after_ms, options.failover_timeout_ms);
        file.put("down-after-milliseconds", down_after_ms, down_after_ms != timing.default_down_after);
        file.put("failover-timeout", timeout_ms, timeout_ms != timing.default_failover_timeout);
        file.put("parallel-syncs", options.parallel_syncs, options.parallel_syncs != 1);
        for (option, value) in [
            ("notification-script", &options.notification_script),
            ("client-reconfig-script", &options.client_reconfig_script),
            ("auth-pass", &options.password),
            ("auth-user", &options.user),
            ("replication-group", &options.replication_group),
        ] {
            file.put(option, word(value), !value.is_empty());
        }
        let reboot_ms = options.reboot_down_after_ms;
        file.put("master-reboot-down-after-period", reboot_ms, reboot_ms != 0);
        file.put("master-empty-reboot-down", "yes", options.replaces_emptied);
        file.put("config-epoch", self.config_epoch, true);
        file.put("leader-epoch", self.vote_epoch, true);
        // Two names may resolve to one address by now, and a file with a duplicate is refused.
        let mut listed = BTreeSet::new();
        for replica in self.replicas.values() {
            // List the old primary as a replica as soon as the new primary's promotion is confirmed.
            let address = Some(&replica.instance.address).filter(|address| !address.is_same(current));
            let address = address.unwrap_or(&self.primary.address);
            file.put("known-replica", endpoint(address), listed.insert(endpoint(address)));
        }
        for (run_id, sentinel) in &self.sentinels {
            file.put("known-sentinel", format!("{} {}", endpoint(&sentinel.instance.address), word(run_id)), true);
        }
        for (name, new) in &options.renamed_commands {
            file.put("rename-command", format!("{} {}", word(name), word(new)), true);
        }
        file.lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_every_directive() {
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md")).expect("the page");
        for name in GENERAL.iter().chain(OF_A_PRIMARY.iter().map(|(name, _)| name)).chain(&["monitor"]) {
            assert!(page.contains(&format!("`sentinel {name} ")), "docs/configuration.md lacks `sentinel {name}`");
        }
    }
}
