//! Handlers for client commands: SENTINEL and its subcommands, ROLE and PUBLISH. The command definitions refer to these
//! functions.

use super::context::Context;
use super::directives::{canonical, yes_or_no};
use super::failover::State;
use super::group::Group;
use super::hello::HELLO_CHANNEL;
use super::instance::Member;
use super::scripts::JobState;
use super::{Name, Sentinel, timing};
use kvmachine::Level;
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Reply, glob};

/// How the caller completes the reply after a request was handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The handler has written the complete reply.
    Whole,
    /// The reply is OK if the state can be saved, and an error if not.
    OnceSaved,
}

pub(super) type Outcome = Result<Answer, Error>;

/// A request handler. The arguments start with the command and subcommand names.
pub type SentinelHandler = fn(&mut Sentinel, Args<'_>, &mut Reply<'_>) -> Outcome;

const NO_SUCH_PRIMARY: Error = Error::Text("ERR No such master with that name");

pub(super) fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

fn positive(word: &[u8]) -> Option<i64> {
    parse_i64(word).filter(|number| *number > 0).map(|number| number.min(kvmachine::LONGEST_MS))
}

impl Sentinel {
    /// Handles a request. An error has changed nothing, unless it says which part was not done.
    pub fn request(&mut self, now: i64, request: SentinelHandler, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        self.context.now = now;
        request(self, args, r)
    }

    /// The group that the argument at `index` names.
    fn named(&self, args: Args<'_>, index: usize) -> Result<&Group, Error> {
        self.groups.get(&*text(args.at(index))).ok_or(NO_SUCH_PRIMARY)
    }

    // ---- showing ----

    pub fn masters(&mut self, _args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        r.array(self.groups.len());
        self.groups.values().for_each(|group| group.show(&Member::Primary, &self.context, r));
        Ok(Answer::Whole)
    }

    pub fn master(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        self.named(args, 2)?.show(&Member::Primary, &self.context, r);
        Ok(Answer::Whole)
    }

    pub fn replicas(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let group = self.named(args, 2)?;
        let members: Vec<Member> = group.replicas.keys().cloned().map(Member::Replica).collect();
        group.show_all(&members, &self.context, r);
        Ok(Answer::Whole)
    }

    pub fn sentinels(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let group = self.named(args, 2)?;
        let members: Vec<Member> = group.sentinels.keys().cloned().map(Member::Sentinel).collect();
        group.show_all(&members, &self.context, r);
        Ok(Answer::Whole)
    }

    pub fn primary_address(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        match self.named(args, 2) {
            Err(_) => r.null_array(),
            Ok(group) => {
                let address = group.current_address();
                r.array(2);
                r.bulk(address.shown(self.context.options.announce_hostnames).as_bytes());
                r.bulk_integer(address.port.into());
            }
        }
        Ok(Answer::Whole)
    }

    pub fn my_id(&mut self, _args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        r.bulk(self.context.id.as_bytes());
        Ok(Answer::Whole)
    }

    pub fn role(&mut self, _args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        self.show_role(r);
        Ok(Answer::Whole)
    }

    pub fn check_quorum(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let (usable, has_quorum, has_majority) = self.named(args, 2)?.usable();
        if has_quorum && has_majority {
            r.simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
            return Ok(Answer::Whole);
        }
        let lacks = [
            (has_quorum, "Not enough available Sentinels to reach the specified quorum for this master"),
            (has_majority, "Not enough available Sentinels to reach the majority and authorize a failover"),
        ];
        let lacks: Vec<&str> = lacks.into_iter().filter(|(is_there, _)| !is_there).map(|(_, what)| what).collect();
        Err(Error::Owned(format!("NOQUORUM {usable} usable Sentinels. {}", lacks.join(". "))))
    }

    /// The last INFO of the primaries named, or of all, and of their replicas.
    pub fn info_cache(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let names: Vec<Name> = match args.len() {
            2 => self.groups.keys().cloned().collect(),
            _ => args.from(2).iter().map(|name| Name::from(text(name))).filter(|name| self.groups.contains_key(name)).collect(),
        };
        let now = self.context.now;
        r.array(names.len() * 2);
        for group in names.iter().filter_map(|name| self.groups.get(name)) {
            r.bulk(group.name.as_bytes());
            r.array(group.replicas.len() + 1);
            let replicas = group.replicas.values().map(|replica| &replica.instance);
            for instance in std::iter::once(&group.primary).chain(replicas) {
                let report = &instance.report;
                r.array(2);
                r.integer(if report.at_ms == 0 { 0 } else { now - report.at_ms });
                match &report.text {
                    Some(info) => r.bulk(info),
                    None => r.null(),
                }
            }
        }
        Ok(Answer::Whole)
    }

    pub fn pending_scripts(&mut self, _args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let now = self.context.now;
        let jobs = self.context.scripts.jobs();
        r.array(jobs.len());
        for job in jobs {
            let (state, process, time_name, time_ms) = match job.state {
                JobState::Waits(until_ms) => ("scheduled", 0, "run-delay", (until_ms - now).max(0)),
                JobState::Runs { since_ms, process, .. } => ("running", process, "run-time", now - since_ms),
            };
            r.map(5);
            r.bulk(b"argv");
            r.array(job.words.len());
            job.words.iter().for_each(|word| r.bulk(word.as_bytes()));
            r.bulk(b"flags");
            r.bulk(state.as_bytes());
            for (name, value) in [("pid", process.into()), (time_name, time_ms), ("retry-num", job.runs.into())] {
                r.bulk(name.as_bytes());
                r.bulk_integer(value);
            }
        }
        Ok(Answer::Whole)
    }

    // ---- other Sentinels ----

    /// Another Sentinel asks whether a primary is down, and for a vote unless the candidate is `*`.
    pub fn is_primary_down(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let (port, epoch) = (parse_i64(args.at(3)).ok_or(Error::NotInteger)?, parse_i64(args.at(4)).ok_or(Error::NotInteger)?);
        let (host, candidate) = (text(args.at(2)), text(args.at(5)));
        let address = u16::try_from(port).ok().and_then(|port| self.context.address(&host, port, true).ok());
        let group = self.groups.values_mut().find(|group| address.as_ref().is_some_and(|a| group.primary.address.is_same(a)));
        let is_down = self.context.tilt_since_ms.is_none() && group.as_ref().is_some_and(|group| group.primary.down.is_down);
        let (vote, vote_epoch) = match group {
            Some(group) if candidate != "*" => group.vote_for(&candidate, epoch.max(0).cast_unsigned(), &mut self.context),
            _ => (None, 0),
        };
        r.array(3);
        r.integer(is_down.into());
        r.bulk(vote.as_deref().unwrap_or("*").as_bytes());
        r.integer(vote_epoch.cast_signed());
        Ok(Answer::Whole)
    }

    /// PUBLISH: other Sentinels send their hello messages by it.
    pub fn publish(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        if args.at(1) != HELLO_CHANNEL {
            return Err(Error::Text("ERR Only HELLO messages are accepted by Sentinel instances."));
        }
        self.take_hello(args.at(2));
        r.integer(1);
        Ok(Answer::Whole)
    }

    // ---- orders ----

    pub fn monitor_new(&mut self, args: Args<'_>, _r: &mut Reply<'_>) -> Outcome {
        let quorum = parse_i64(args.at(5)).ok_or(Error::Text("ERR Invalid quorum"))?;
        let port = parse_i64(args.at(4)).ok_or(Error::Text("ERR Invalid port"))?;
        let quorum = u64::try_from(quorum).ok().filter(|quorum| *quorum > 0);
        let quorum = quorum.ok_or(Error::Text("ERR Quorum must be 1 or greater."))?;
        let (name, host) = (text(args.at(2)), text(args.at(3)));
        if self.context.address(&host, 0, false).is_err() {
            return Err(Error::Text("ERR Invalid IP address or hostname specified"));
        }
        self.monitor(&name, &host, port, quorum).map_err(|reason| Error::Owned(format!("ERR {reason}")))?;
        self.context.save();
        self.groups.get(&*name).into_iter().for_each(|group| group.say_monitored(&mut self.context));
        Ok(Answer::OnceSaved)
    }

    pub fn remove(&mut self, args: Args<'_>, _r: &mut Reply<'_>) -> Outcome {
        let group = self.groups.remove(&*text(args.at(2))).ok_or(NO_SUCH_PRIMARY)?;
        group.event(Level::Warning, "-monitor", &Member::Primary, "", &mut self.context);
        group.release(&mut self.context);
        self.context.save();
        Ok(Answer::OnceSaved)
    }

    pub fn reset_matching(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let (pattern, context) = (args.at(2), &mut self.context);
        let mut count = 0;
        for group in
            self.groups.values_mut().filter(|group| pattern == b"*" || glob::matches(pattern, group.name.as_bytes(), false))
        {
            group.reset(false, context);
            group.event(Level::Warning, "+reset-master", &Member::Primary, "", context);
            count += 1;
        }
        r.integer(count);
        Ok(Answer::Whole)
    }

    pub fn force_failover(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let (group, context) = (self.groups.get_mut(&*text(args.at(2))).ok_or(NO_SUCH_PRIMARY)?, &mut self.context);
        let is_coordinated = match args.len() {
            3 => false,
            4 if args.is(3, "coordinated") => true,
            4 => return Err(Error::Text("ERR Unknown failover option specified")),
            _ => return Err(Error::wrong_arity("sentinel|failover")),
        };
        if is_coordinated && group.primary.report.is_failing_over.is_none() {
            return Err(Error::Text("NOGOODPRIMARY Primary does not support FAILOVER command"));
        }
        if is_coordinated && group.primary.down.is_down {
            return Err(Error::Text("NOGOODPRIMARY Primary is down and can't hand over"));
        }
        if group.failover.state != State::None {
            return Err(Error::Text("INPROG Failover already in progress"));
        }
        if group.best_replica(context).is_none() {
            return Err(Error::Text("NOGOODSLAVE No suitable replica to promote"));
        }
        context.log(Level::Warning, format!("Executing user requested FAILOVER of '{}'", group.name));
        (group.failover.is_forced, group.failover.is_coordinated) = (!is_coordinated, is_coordinated);
        group.begin_failover(context);
        r.ok();
        Ok(Answer::Whole)
    }

    pub fn flush_config(&mut self, _args: Args<'_>, _r: &mut Reply<'_>) -> Outcome {
        self.context.save();
        Ok(Answer::OnceSaved)
    }

    pub fn simulate_failure(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        self.context.crashes = super::context::Crashes::default();
        for index in 2..args.len() {
            if args.is(index, "crash-after-election") {
                self.context.crashes.after_election = true;
                let line = "Failure simulation: this Sentinel will crash after being successfully elected as failover leader";
                self.context.log(Level::Warning, line.to_owned());
            } else if args.is(index, "crash-after-promotion") {
                self.context.crashes.after_promotion = true;
                let line = "Failure simulation: this Sentinel will crash after promoting the selected replica to master";
                self.context.log(Level::Warning, line.to_owned());
            } else if args.is(index, "help") {
                r.array(2);
                r.bulk(b"crash-after-election");
                r.bulk(b"crash-after-promotion");
                return Ok(Answer::Whole);
            } else {
                return Err(Error::Text("ERR Unknown failure simulation specified"));
            }
        }
        r.ok();
        Ok(Answer::Whole)
    }

    // ---- settings ----

    /// SENTINEL DEBUG: shows the periods, or changes some.
    pub fn debug(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        let timing = &mut self.context.timing;
        if args.len() == 2 {
            r.map(timing::FIELDS.len());
            for (name, field) in timing::FIELDS {
                r.bulk(name.as_bytes());
                r.bulk_integer(*field(timing));
            }
            return Ok(Answer::Whole);
        }
        let words: Vec<&[u8]> = args.from(2).iter().collect();
        for pair in words.chunks(2) {
            let name = text(pair[0]);
            let known = timing::FIELDS.iter().find(|(known, _)| known.eq_ignore_ascii_case(&name));
            let (Some((_, field)), Some(value)) = (known, pair.get(1)) else {
                return Err(Error::repeating("ERR Unknown option or number of arguments for SENTINEL DEBUG '", pair[0], "'"));
            };
            *field(timing) = positive(value).ok_or_else(|| invalid(value, "SENTINEL DEBUG", &name))?;
        }
        r.ok();
        Ok(Answer::Whole)
    }

    /// SENTINEL SET. Options before a bad one stay set, as in redis-sentinel.
    pub fn set(&mut self, args: Args<'_>, _r: &mut Reply<'_>) -> Outcome {
        let (group, context) = (self.groups.get_mut(&*text(args.at(2))).ok_or(NO_SUCH_PRIMARY)?, &mut self.context);
        let mut words = args.from(3);
        let mut outcome = Ok(Answer::OnceSaved);
        while !words.is_empty() {
            match group.set(words, context) {
                Ok(taken) => words = words.from(taken),
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            }
        }
        if words.len() < args.len() - 3 {
            context.save();
        }
        outcome
    }
}

fn invalid(value: &[u8], command: &str, option: &str) -> Error {
    Error::repeating("ERR Invalid argument '", value, &format!("' for {command} '{option}'"))
}

const SCRIPTS_DENIED: Error = Error::Text(
    "ERR Reconfiguration of scripts path is denied for security reasons. Check the deny-scripts-reconfig configuration directive in your \
     Sentinel configuration",
);

impl Group {
    /// Sets the first option in `words`. Returns the number of arguments consumed.
    fn set(&mut self, words: Args<'_>, context: &mut Context) -> Result<usize, Error> {
        let (option, value) = (text(words.at(0)), words.at(1));
        let name = canonical(&option);
        let unknown = || Error::repeating("ERR Unknown option or number of arguments for SENTINEL SET '", words.at(0), "'");
        let taken = if name == "rename-command" { 3 } else { 2 };
        if words.len() < taken {
            return Err(unknown());
        }
        let number = || positive(value).ok_or_else(|| invalid(value, "SENTINEL SET", &option));
        let options = &mut self.options;
        match &*name {
            "down-after-milliseconds" => options.down_after_ms = number()?,
            "failover-timeout" => options.failover_timeout_ms = number()?,
            "parallel-syncs" => options.parallel_syncs = number()?,
            "quorum" => options.quorum = number()?.cast_unsigned(),
            "master-reboot-down-after-period" if value == b"0" => options.reboot_down_after_ms = 0,
            "master-reboot-down-after-period" => options.reboot_down_after_ms = number()?,
            "master-empty-reboot-down" => {
                let is_on = yes_or_no(&text(value), "").map_err(|_| invalid(value, "SENTINEL SET", &option))?;
                options.replaces_emptied = is_on;
            }
            "notification-script" => options.notification_script = script(value, "Notification script", context)?,
            "client-reconfig-script" => options.client_reconfig_script = script(value, "Client reconfiguration script", context)?,
            "auth-pass" => options.password = text(value),
            "auth-user" => options.user = text(value),
            "replication-group" => {
                kvconfig::group_name(value).map_err(|_| invalid(value, "SENTINEL SET", &option))?;
                options.replication_group = text(value);
            }
            "rename-command" => self.rename(words.at(1), words.at(2), &option)?,
            _ => return Err(unknown()),
        }
        if name.starts_with("auth-") {
            self.reconnect_nodes(context);
        }
        let shown: Vec<String> = match &*name {
            "auth-pass" => vec![option, "******".to_owned()],
            _ => words.slice(0, taken).iter().map(text).collect(),
        };
        self.event(Level::Warning, "+set", &Member::Primary, &shown.join(" "), context);
        Ok(taken)
    }

    fn rename(&mut self, old: &[u8], new: &[u8], option: &str) -> Result<(), Error> {
        if old.is_empty() || new.is_empty() {
            return Err(invalid(b"", "SENTINEL SET", option));
        }
        let old = text(old).to_ascii_uppercase();
        self.options.renamed_commands.remove(&old);
        if !new.eq_ignore_ascii_case(old.as_bytes()) {
            self.options.renamed_commands.insert(old, text(new));
        }
        Ok(())
    }
}

/// The path of a script that SENTINEL SET names; empty: none.
fn script(path: &[u8], what: &str, context: &Context) -> Result<String, Error> {
    let path = text(path);
    if context.options.denies_scripts {
        return Err(SCRIPTS_DENIED);
    }
    if !path.is_empty() && !(context.outside.is_executable)(&path) {
        return Err(Error::Owned(format!("ERR {what} seems non existing or non executable")));
    }
    Ok(path)
}
