//! What one selector of a user allows: commands, keys, channels and databases.

use super::commands::{CommandSet, Commands};
use super::databases::{DatabaseSet, Selected};
use kvshard::command::{BeginSearch, Channels, FindKeys, KeyAccess, KeyUse, key_uses};
use kvshard::{Args, Change, Error, Flags, Spec, Version, glob};
use std::collections::BTreeMap;

/// Why a user may not run a command. If selectors give different reasons, the greatest is reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Denied {
    /// The position of the database among the arguments; 0 if none names it.
    Database(usize),
    Command,
    /// The position of the key, or the channel, among the arguments.
    Key(usize),
    Channel(usize),
}

impl Denied {
    /// What was refused, as ACL LOG names it.
    pub(crate) fn object<'a>(self, spec: &Spec, args: Args<'a>) -> &'a [u8] {
        match self {
            Denied::Command => spec.name.as_bytes(),
            Denied::Database(at) | Denied::Key(at) | Denied::Channel(at) => args.at(at),
        }
    }

    /// The reply to the command of the user with the name `user`.
    pub(crate) fn error(self, spec: &Spec, user: &[u8], version: Version) -> Error {
        match self {
            _ if self.has_unified_text(version) => self.unified("NOPERM ", spec, user),
            Denied::Key(_) => Error::Text("NOPERM this user has no permissions to access one of the keys used as arguments"),
            Denied::Channel(_) => {
                Error::Text("NOPERM this user has no permissions to access one of the channels used as arguments")
            }
            _ => Error::Owned(format!("NOPERM this user has no permissions to run the '{}' command", spec.name)),
        }
    }

    /// The reply to a script's command.
    pub(crate) fn error_in_script(self, spec: &Spec, user: &[u8], version: Version) -> Error {
        Error::Text(match self {
            _ if self.has_unified_text(version) => return self.unified("ERR ACL failure in script: ", spec, user),
            Denied::Key(_) => {
                "ERR The user executing the script can't access at least one of the keys mentioned in the command arguments"
            }
            Denied::Channel(_) => "ERR The user executing the script can't publish to the channel mentioned in the command",
            _ => "ERR The user executing the script can't run this command or subcommand",
        })
    }

    fn has_unified_text(self, version: Version) -> bool {
        version.has(Change::UnifiedAclErrors) || matches!(self, Denied::Database(_))
    }

    fn unified(self, start: &str, spec: &Spec, user: &[u8]) -> Error {
        let object = match self {
            Denied::Database(_) => "database",
            Denied::Key(_) => "a key",
            Denied::Channel(_) => "a channel",
            Denied::Command => {
                let end = format!(" has no permissions to run the '{}' command", spec.name);
                return Error::Bytes([start.as_bytes(), b"User ", user, end.as_bytes()].concat());
            }
        };
        Error::Owned(format!("{start}No permissions to access {object}"))
    }

    /// What ACL DRYRUN answers.
    pub(crate) fn explanation(self, spec: &Spec, args: Args<'_>, user: &[u8], version: Version) -> Vec<u8> {
        let (before, after) = match self {
            Denied::Database(_) => ("access database ", ""),
            Denied::Command => ("run the '", "' command"),
            Denied::Key(_) => ("access the '", "' key"),
            Denied::Channel(_) => ("access the '", "' channel"),
        };
        let who = if self.has_unified_text(version) { [b"User ", user].concat() } else { b"This user".to_vec() };
        [&who[..], b" has no permissions to ", before.as_bytes(), self.object(spec, args), after.as_bytes()].concat()
    }

    /// The reply to a command of a transaction that was allowed when it was queued.
    pub(crate) fn error_in_exec(self) -> Error {
        let reason = match self {
            Denied::Database(_) => "no permission",
            Denied::Command => "no permission to execute the command or subcommand",
            Denied::Key(_) => "no permission to touch the specified keys",
            Denied::Channel(_) => "no permission to access one of the channels used as arguments",
        };
        Error::Owned(format!(
            "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer \
             allowed for the following reason: {reason}"
        ))
    }
}

/// Key permissions, as a bit set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Access(u8);

impl Access {
    pub(crate) const READ: Access = Access(1);
    pub(crate) const WRITE: Access = Access(2);
    pub(crate) const ALL: Access = Access(3);

    /// The permissions that a command needs to use a key in this way.
    fn needed(used: KeyAccess) -> Access {
        const WRITES: KeyAccess = KeyAccess::INSERT.with(KeyAccess::DELETE).with(KeyAccess::UPDATE);
        let reads = if used.has(KeyAccess::ACCESS) { Access::READ.0 } else { 0 };
        Access(reads | if used.0 & WRITES.0 != 0 { Access::WRITE.0 } else { 0 })
    }

    pub(crate) fn with(self, other: Access) -> Access {
        Access(self.0 | other.0)
    }

    pub(crate) fn has(self, other: Access) -> bool {
        self.0 & other.0 == other.0
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyPattern {
    pub pattern: Box<[u8]>,
    pub access: Access,
    /// The pattern's literal prefix as packed by [`head`], and its bit mask. Rejects most non-matching keys quickly.
    head: (u64, u64),
}

impl KeyPattern {
    pub(crate) fn new(pattern: &[u8], access: Access) -> KeyPattern {
        let plain: Vec<u8> = glob::plain_beginning(pattern).copied().collect();
        KeyPattern { pattern: pattern.into(), access, head: (head(&plain), head(&vec![0xFF; plain.len()])) }
    }
}

/// The first eight bytes as a number, padded with zeros.
#[inline]
fn head(bytes: &[u8]) -> u64 {
    let short = || bytes.iter().rev().fold(0, |head, &byte| head << 8 | u64::from(byte));
    bytes.first_chunk().map_or_else(short, |first| u64::from_le_bytes(*first))
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Selector {
    pub commands: CommandSet,
    /// `+@all` was given, and no `-@all` since: the rules are displayed as removals from all commands.
    pub begins_with_all: bool,
    /// For otherwise forbidden commands: the first arguments with which they are allowed.
    pub first_args: BTreeMap<usize, Vec<Box<[u8]>>>,
    /// The rules about commands since the last `+@all` or `-@all`, in lower case, without those that later ones have superseded.
    pub given: Vec<Box<[u8]>>,
    /// `None`: all databases.
    pub databases: Option<DatabaseSet>,
    pub all_keys: bool,
    pub keys: Vec<KeyPattern>,
    pub all_channels: bool,
    pub channels: Vec<Box<[u8]>>,
}

impl Selector {
    /// Allows nothing but, with `all_channels`, every channel.
    pub(crate) fn new(commands: &Commands, all_channels: bool) -> Selector {
        Selector {
            commands: commands.none.clone(),
            begins_with_all: false,
            first_args: BTreeMap::new(),
            given: Vec::new(),
            databases: None,
            all_keys: false,
            keys: Vec::new(),
            all_channels,
            channels: Vec::new(),
        }
    }

    pub(crate) fn allows_everything(&self, commands: &Commands) -> bool {
        self.all_keys && self.all_channels && self.databases.is_none() && self.commands == commands.all
    }

    /// Whether every key may be read.
    pub(crate) fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|key| key.access.has(Access::READ) && *key.pattern == *b"*")
    }

    /// `keys` lists the command's keys and how it accesses them.
    pub(crate) fn check(
        &self,
        command: usize,
        spec: &Spec,
        args: Args<'_>,
        keys: &Keys,
        selected: Selected,
    ) -> Result<(), Denied> {
        if let Some(at) = self.databases.as_ref().and_then(|allowed| allowed.refused(spec, args, selected)) {
            return Err(Denied::Database(at));
        }
        if !self.commands.has(command) && !spec.flags.has(Flags::NO_AUTH) && !self.allows_by_first_arg(command, args) {
            return Err(Denied::Command);
        }
        if !self.all_keys {
            let denied = keys.uses().iter().find(|used| !self.allows_key(args.at(used.index), Access::needed(used.access)));
            denied.map_or(Ok(()), |used| Err(Denied::Key(used.index)))?;
        }
        if self.all_channels {
            return Ok(());
        }
        let (last, is_pattern) = match spec.channels {
            Channels::None => return Ok(()),
            Channels::First => (1, false),
            Channels::All => (args.len() - 1, false),
            Channels::Patterns => (args.len() - 1, true),
        };
        let denied = (1..=last).find(|&at| !allows_channel(&self.channels, args.at(at), is_pattern));
        denied.map_or(Ok(()), |at| Err(Denied::Channel(at)))
    }

    /// See [`User::may_use_prefix`](super::User::may_use_prefix).
    pub(crate) fn allows_prefix(&self, command: usize, prefix: &[u8], access: Access) -> bool {
        // A pattern that ends with a wildcard matches all that begins with one of its matches.
        let is_open = |pattern: &[u8]| pattern.ends_with(b"*") && !pattern.ends_with(b"\\*");
        let covers = |key: &KeyPattern| {
            key.access.has(access)
                && is_open(&key.pattern)
                && (*key.pattern == *b"*" || glob::matches(&key.pattern, prefix, false))
        };
        self.allows_in(command, 0) && (self.all_keys || self.keys.iter().any(covers))
    }

    pub(crate) fn allows_reading(&self, command: usize, db: u32, key: &[u8]) -> bool {
        self.allows_in(command, db) && (self.all_keys || self.allows_key(key, Access::READ))
    }

    pub(super) fn allows_every_database(&self) -> bool {
        self.databases.is_none()
    }

    fn allows_in(&self, command: usize, db: u32) -> bool {
        (self.commands.has(command) || self.first_args.contains_key(&command))
            && self.databases.as_ref().is_none_or(|allowed| allowed.has(db))
    }

    fn allows_by_first_arg(&self, command: usize, args: Args<'_>) -> bool {
        let Some((allowed, first)) = self.first_args.get(&command).zip(args.get(1)) else { return false };
        allowed.iter().any(|allowed| allowed.eq_ignore_ascii_case(first))
    }

    fn allows_key(&self, key: &[u8], access: Access) -> bool {
        let found = head(key);
        let mut likely = self.keys.iter().filter(|KeyPattern { head: (wanted, bits), .. }| found & bits == *wanted);
        likely.any(|allowed| allowed.access.has(access) && glob::matches(&allowed.pattern, key, false))
    }
}

/// Whether one of the `allowed` patterns permits a channel. A channel pattern must equal one of them literally.
pub(crate) fn allows_channel(allowed: &[Box<[u8]>], channel: &[u8], is_pattern: bool) -> bool {
    let allows = |allowed: &[u8]| if is_pattern { allowed == channel } else { glob::matches(allowed, channel, false) };
    allowed.iter().any(|allowed| allows(allowed))
}

/// The keys of a command. Most commands have one key, which needs no allocation.
pub(crate) enum Keys {
    One([KeyUse; 1]),
    Several(Vec<KeyUse>),
}

impl Keys {
    pub(crate) fn of(spec: &Spec, args: Args<'_>) -> Keys {
        if let ([key], None) = (spec.keys, spec.find_keys)
            && let (BeginSearch::Index(index), FindKeys::Range { last: 0, .. }) = (key.begin, key.find)
            && !key.access.has(KeyAccess::NOT_KEY)
            && (index as usize) < args.len()
        {
            return Keys::One([KeyUse { index: index as usize, access: key.access }]);
        }
        let mut uses = Vec::new();
        // With arguments that name no valid keys the command can only answer an error.
        if key_uses(spec, args, &mut uses).is_err() {
            uses.clear();
        }
        uses.retain(|used| !used.access.has(KeyAccess::NOT_KEY));
        Keys::Several(uses)
    }

    pub(crate) fn uses(&self) -> &[KeyUse] {
        match self {
            Keys::One(one) => one,
            Keys::Several(uses) => uses,
        }
    }
}
