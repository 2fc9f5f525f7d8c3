//! Rules: what `ACL SETUSER` reads, and what `ACL LIST` and `ACL GETUSER` show, in Redis's words and order.

use super::commands::Commands;
use super::databases::DatabaseSet;
use super::foreign;
use super::selector::{Access, KeyPattern, Selector};
use kvconfig::words;
use kvshard::error::until_nul;
use kvshard::{Change, Version};

/// Why a rule was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RuleError {
    Syntax,
    UnknownCommand,
    AfterAllKeys,
    AfterAllChannels,
    NoSuchPassword,
    BadHash,
    FirstArgOfSubcommand,
    DatabaseOutOfRange,
    NoSuchRole,
}

impl RuleError {
    pub(crate) fn text(self) -> &'static str {
        match self {
            RuleError::Syntax => "Syntax error",
            RuleError::UnknownCommand => "Unknown command or category name in ACL",
            RuleError::AfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. Try 'resetkeys' to \
                 start with an empty list of patterns"
            }
            RuleError::AfterAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any effect. Try \
                 'resetchannels' to start with an empty list of channels"
            }
            RuleError::NoSuchPassword => "The password you are trying to remove from the user does not exist",
            RuleError::BadHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            RuleError::FirstArgOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            RuleError::DatabaseOutOfRange => "The provided database ID is out of range",
            RuleError::NoSuchRole => "The role does not exist",
        }
    }
}

/// Whether a name or a pattern has bytes that would not survive in a line of rules.
pub(crate) fn has_spaces(word: &[u8]) -> bool {
    word.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}

/// Joins selectors that were given as several words: `(+get`, `~x)`. `Err` holds the word with an unclosed parenthesis.
pub(crate) fn join_selectors<'a>(words: &[&'a [u8]]) -> Result<Vec<Vec<u8>>, &'a [u8]> {
    let mut rules: Vec<Vec<u8>> = Vec::with_capacity(words.len());
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for &word in words {
        if open.is_none() && word.starts_with(b"(") && !word.ends_with(b")") {
            open = Some((word, word.to_vec()));
            continue;
        }
        match &mut open {
            None => rules.push(word.to_vec()),
            Some((_, selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(until_nul(word));
                if word.ends_with(b")") {
                    rules.extend(open.take().map(|(_, selector)| selector));
                }
            }
        }
    }
    open.map_or(Ok(rules), |(first, _)| Err(first))
}

/// Changes the selectors of a user or a role by one rule. `all_channels`: new selectors allow all channels.
pub(super) fn apply_to_selectors(
    selectors: &mut Vec<Selector>,
    rule: &[u8],
    commands: &Commands,
    all_channels: bool,
) -> Result<(), RuleError> {
    match rule {
        [] => {}
        [b'(', rules @ .., b')'] => {
            let mut selector = Selector::new(commands, all_channels);
            let rules = words::split(rules).unwrap_or_default();
            rules.iter().try_for_each(|rule| selector.apply(rule, commands))?;
            selectors.push(selector);
        }
        _ if until_nul(rule).eq_ignore_ascii_case(b"clearselectors") => selectors.truncate(1),
        _ => selectors[0].apply(rule, commands)?,
    }
    Ok(())
}

/// The rules that give a new user or role these selectors.
pub(super) fn rules_of(selectors: &[Selector], commands: &Commands, version: Version) -> Vec<u8> {
    let rules = |(at, selector): (usize, &Selector)| match at {
        0 => selector.rules(commands, version),
        _ => [b"(", &*selector.rules(commands, version), b")"].concat(),
    };
    selectors.iter().enumerate().map(rules).collect::<Vec<_>>().join(&b' ')
}

/// Whether a name in lower case is that of a command which only other servers have.
fn is_foreign(name: &[u8], commands: &Commands) -> bool {
    foreign::is_command(name) && !has_spaces(name) && commands.find(name).is_none()
}

/// The command that the rule `-name` denies. The commands of built-in modules are not divided into subcommands, so a rule
/// against one, such as `-ft.config|set`, denies the whole command.
fn denied_by(name: &[u8], commands: &Commands) -> Option<usize> {
    let container = name.split(|&byte| byte == b'|').next()?;
    let is_of_module = || [name, container].iter().all(|name| foreign::is_command(&name.to_ascii_lowercase()));
    commands.find(name).or_else(|| commands.find(container).filter(|_| is_of_module() && !has_spaces(name)))
}

impl Selector {
    pub(crate) fn apply(&mut self, rule: &[u8], commands: &Commands) -> Result<(), RuleError> {
        match (&*until_nul(rule).to_ascii_lowercase(), rule) {
            (b"allkeys" | b"~*", _) => (self.all_keys, self.keys) = (true, Vec::new()),
            (b"resetkeys", _) => (self.all_keys, self.keys) = (false, Vec::new()),
            (b"allchannels" | b"&*", _) => (self.all_channels, self.channels) = (true, Vec::new()),
            (b"resetchannels", _) => (self.all_channels, self.channels) = (false, Vec::new()),
            (b"allcommands" | b"+@all", _) => self.begin_with(true, commands),
            (b"nocommands" | b"-@all", _) => self.begin_with(false, commands),
            (_, [b'~' | b'%', ..]) => self.add_keys(rule)?,
            (_, [b'&', pattern @ ..]) => self.add_channels(pattern)?,
            (b"alldbs", _) => self.databases = None,
            (b"resetdbs", _) => self.databases = Some(DatabaseSet::default()),
            ([b'd', b'b', b'=', list @ ..], _) => self.databases = Some(DatabaseSet::parse(list)?),
            (lower @ [b'+' | b'-', name @ ..], _) => {
                match self.apply_to_commands(until_nul(rule), commands) {
                    Err(RuleError::UnknownCommand) if is_foreign(name, commands) => {}
                    result => result?,
                }
                // A rule about a command supersedes those about its subcommands and first arguments.
                self.given.retain(|old| !matches!(old[1..].strip_prefix(name), Some([] | [b'|', ..])));
                self.given.push(lower.into());
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    /// A rule that begins with `+` or `-`.
    fn apply_to_commands(&mut self, rule: &[u8], commands: &Commands) -> Result<(), RuleError> {
        let (allows, name) = (rule[0] == b'+', &rule[1..]);
        match name {
            [b'@', name @ ..] => {
                let category = commands.category(name).ok_or(RuleError::UnknownCommand)?;
                self.commands.set_all(&category.covered, allows);
                self.first_args.retain(|command, _| !category.members.has(*command));
            }
            _ if allows => self.allow(name, commands)?,
            _ => self.change(denied_by(name, commands).ok_or(RuleError::UnknownCommand)?, false, commands),
        }
        Ok(())
    }

    fn begin_with(&mut self, all: bool, commands: &Commands) {
        self.commands = if all { commands.all.clone() } else { commands.none.clone() };
        self.begins_with_all = all;
        self.first_args.clear();
        self.given.clear();
    }

    /// Allows a command with its subcommands, or forbids it.
    fn change(&mut self, command: usize, on: bool, commands: &Commands) {
        self.commands.set(command, on);
        self.first_args.remove(&command);
        commands.subcommands(command).iter().for_each(|&sub| self.commands.set(sub, on));
    }

    /// `+name`, `+container|subcommand` and `+name|first-argument`.
    fn allow(&mut self, name: &[u8], commands: &Commands) -> Result<(), RuleError> {
        let command = |name| commands.find(name).ok_or(RuleError::UnknownCommand);
        let Some(bar) = name.iter().rposition(|&byte| byte == b'|') else {
            self.change(command(name)?, true, commands);
            return Ok(());
        };
        let (before, first) = (&name[..bar], &name[bar + 1..]);
        let parent = command(before)?;
        if before.contains(&b'|') {
            return Err(RuleError::FirstArgOfSubcommand);
        }
        // A first argument with a space would read as several rules in a file.
        if first.is_empty() || has_spaces(first) {
            return Err(RuleError::Syntax);
        }
        if !commands.subcommands(parent).is_empty() {
            self.change(command(name)?, true, commands);
            return Ok(());
        }
        let allowed = self.first_args.entry(parent).or_default();
        if !allowed.iter().any(|known| known.eq_ignore_ascii_case(first)) {
            allowed.push(first.into());
        }
        Ok(())
    }

    /// `~pattern`, `%R~pattern`, `%W~pattern`, `%RW~pattern`.
    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AfterAllKeys);
        }
        let (mut access, mut pattern) = (Access::default(), &rule[1..]);
        if rule[0] == b'~' {
            access = Access::ALL;
        } else {
            loop {
                let (kind, rest) = match pattern {
                    [b'~', rest @ ..] => {
                        pattern = rest;
                        break;
                    }
                    [] => break,
                    [b'R' | b'r', rest @ ..] => (Access::READ, rest),
                    [b'W' | b'w', rest @ ..] => (Access::WRITE, rest),
                    _ => return Err(RuleError::Syntax),
                };
                if access.has(kind) {
                    return Err(RuleError::Syntax);
                }
                (access, pattern) = (access.with(kind), rest);
            }
        }
        // redis-server accepts `%~x`, and crashes when it shows the user.
        if access == Access::default() || has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        match self.keys.iter_mut().find(|known| *known.pattern == *pattern) {
            Some(known) => known.access = known.access.with(access),
            None => self.keys.push(KeyPattern::new(pattern, access)),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AfterAllChannels);
        }
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        if !self.channels.iter().any(|known| **known == *pattern) {
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    /// All rules of the selector, as ACL LIST shows them.
    pub(crate) fn rules(&self, commands: &Commands, version: Version) -> Vec<u8> {
        let reset = if self.all_channels { Vec::new() } else { b"resetchannels".to_vec() };
        // Never `alldbs`: it is the default, and Redis can't read it.
        let databases = self.databases.as_ref().map(|allowed| allowed.rule().unwrap_or_else(|| "resetdbs".to_owned()));
        let databases = databases.unwrap_or_default().into_bytes();
        let parts = [self.key_rules(), reset, self.channel_rules(), databases, self.command_rules(commands, version)];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(&b' ')
    }

    pub(crate) fn key_rules(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let rule = |key: &KeyPattern| {
            let sign: &[u8] = match key.access {
                Access::READ => b"%R~",
                Access::WRITE => b"%W~",
                _ => b"~",
            };
            [sign, &key.pattern].concat()
        };
        self.keys.iter().map(rule).collect::<Vec<_>>().join(&b' ')
    }

    pub(crate) fn channel_rules(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        self.channels.iter().map(|pattern| [b"&", &**pattern].concat()).collect::<Vec<_>>().join(&b' ')
    }

    /// The field `databases` of ACL GETUSER.
    pub(crate) fn database_rules(&self) -> Vec<u8> {
        self.databases.as_ref().map_or_else(|| b"alldbs".to_vec(), |allowed| allowed.rule().unwrap_or_default().into_bytes())
    }

    pub(crate) fn command_rules(&self, commands: &Commands, version: Version) -> Vec<u8> {
        let as_given = version.has(Change::AclRulesAsGiven);
        let mut rules = match (as_given, self.begins_with_all) {
            (true, true) => b"+@all".to_vec(),
            (true, false) => b"-@all".to_vec(),
            (false, _) => self.shortest_rules(commands),
        };
        for rule in self.given.iter().filter(|rule| as_given || is_foreign(&rule[1..], commands)) {
            rules.push(b' ');
            rules.extend_from_slice(rule);
        }
        rules
    }

    /// The shortest rules that Redis 7.0 finds for the allowed commands: all or none, then the categories that fit best, then single commands.
    fn shortest_rules(&self, commands: &Commands) -> Vec<u8> {
        let adds = !self.begins_with_all;
        let mut rules: Vec<u8> = if adds { b"-@all".to_vec() } else { b"+@all".to_vec() };
        // What the rules so far allow.
        let mut told = Selector::new(commands, false);
        told.begin_with(!adds, commands);
        // The selector's commands, except those that the categories chosen so far cover.
        let mut left = self.commands.clone();
        let mut categories: Vec<_> = commands.categories_in(Version::BASE).collect();
        loop {
            let fits = |at: &usize| {
                let members = &categories[*at].members;
                let allowed = left.shared(members);
                let forbidden = members.shared(members) - allowed;
                let (same, different) = if adds { (allowed, forbidden) } else { (forbidden, allowed) };
                (same > different).then_some((different, usize::MAX - same, *at))
            };
            let Some((.., best)) = (0..categories.len()).filter_map(|at| fits(&at)).min() else { break };
            let category = categories.remove(best);
            rules.extend_from_slice(if adds { b" +@" } else { b" -@" });
            rules.extend_from_slice(category.name.as_bytes());
            told.commands.set_all(&category.covered, adds);
            left.set_all(&category.covered, !adds);
        }
        for (name, command) in commands.names() {
            let is_allowed = self.commands.has(command);
            if is_allowed != told.commands.has(command) {
                rules.extend_from_slice(if is_allowed { b" +" } else { b" -" });
                rules.extend_from_slice(name.as_bytes());
                told.change(command, is_allowed, commands);
            }
            for first in self.first_args.get(&command).filter(|_| !is_allowed).into_iter().flatten() {
                rules.extend([b" +", name.as_bytes(), b"|", first].concat());
            }
        }
        rules
    }
}
