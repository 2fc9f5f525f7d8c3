//! Rules: what `ACL SETUSER` reads, and what `ACL LIST` and `ACL GETUSER` show, in Redis's words and order.

use super::commands::Commands;
use super::selector::{Access, KeyPattern, Selector};
use kvshard::error::until_nul;

/// Why a rule was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleError {
    Syntax,
    UnknownCommand,
    AfterAllKeys,
    AfterAllChannels,
    NoSuchPassword,
    BadHash,
    FirstArgOfSubcommand,
}

impl RuleError {
    pub fn text(self) -> &'static str {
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
        }
    }
}

/// Whether a name or a pattern has bytes that would not survive in a line of rules.
pub fn has_spaces(word: &[u8]) -> bool {
    word.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}

/// Joins selectors that were given as several words: `(+get`, `~x)`. `Err` holds the word with an unclosed parenthesis.
pub fn join_selectors<'a>(words: &[&'a [u8]]) -> Result<Vec<Vec<u8>>, &'a [u8]> {
    let mut rules: Vec<Vec<u8>> = Vec::with_capacity(words.len());
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for &word in words {
        if word.starts_with(b"(") && !word.ends_with(b")") {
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

impl Selector {
    pub fn apply(&mut self, rule: &[u8], commands: &Commands) -> Result<(), RuleError> {
        match (&*until_nul(rule).to_ascii_lowercase(), rule) {
            (b"allkeys" | b"~*", _) => (self.all_keys, self.keys) = (true, Vec::new()),
            (b"resetkeys", _) => (self.all_keys, self.keys) = (false, Vec::new()),
            (b"allchannels" | b"&*", _) => (self.all_channels, self.channels) = (true, Vec::new()),
            (b"resetchannels", _) => (self.all_channels, self.channels) = (false, Vec::new()),
            (b"allcommands" | b"+@all", _) => self.begin_with(true, commands),
            (b"nocommands" | b"-@all", _) => self.begin_with(false, commands),
            (_, [b'~' | b'%', ..]) => self.add_keys(rule)?,
            (_, [b'&', pattern @ ..]) => self.add_channels(pattern)?,
            ([sign @ (b'+' | b'-'), b'@', name @ ..], _) => {
                let category = commands.category(name).ok_or(RuleError::UnknownCommand)?;
                self.commands.set_all(&category.covered, *sign == b'+');
                self.first_args.retain(|command, _| !category.members.has(*command));
            }
            (_, [b'+', name @ ..]) => self.allow(until_nul(name), commands)?,
            (_, [b'-', name @ ..]) => {
                self.change(commands.find(until_nul(name)).ok_or(RuleError::UnknownCommand)?, false, commands)
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn begin_with(&mut self, all: bool, commands: &Commands) {
        self.commands = if all { commands.all.clone() } else { commands.none.clone() };
        self.begins_with_all = all;
        self.first_args.clear();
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
        if first.is_empty() {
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
    pub fn rules(&self, commands: &Commands) -> Vec<u8> {
        let reset = if self.all_channels { Vec::new() } else { b"resetchannels".to_vec() };
        let parts = [self.key_rules(), reset, self.channel_rules(), self.command_rules(commands)];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(&b' ')
    }

    pub fn key_rules(&self) -> Vec<u8> {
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

    pub fn channel_rules(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        self.channels.iter().map(|pattern| [b"&", &**pattern].concat()).collect::<Vec<_>>().join(&b' ')
    }

    /// The shortest rules that redis-server finds for the allowed commands: all or none, then the categories that fit best, then single commands.
    pub fn command_rules(&self, commands: &Commands) -> Vec<u8> {
        let adds = !self.begins_with_all;
        let mut rules: Vec<u8> = if adds { b"-@all".to_vec() } else { b"+@all".to_vec() };
        // What the rules so far allow.
        let mut told = Selector::new(commands, false);
        told.begin_with(!adds, commands);
        // The selector's commands, except those that the categories chosen so far cover.
        let mut left = self.commands.clone();
        let mut categories: Vec<_> = commands.categories.iter().collect();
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
