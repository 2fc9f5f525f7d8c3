//! All commands of the node, found by name.
//!
//! Built once at the start from the shard's and the node's definitions, with `rename-command` applied; it lives as long as the
//! process, so commands are referred to by `&'static`.

use super::command::{NodeCommand, ScriptCommand};
use crate::acl::{self, Denied, User};
use kvconfig::Mode;
use kvshard::command::{ArgsBuf, FieldsetUse, Merge};
use kvshard::command::{KeyUse, key_uses};
use kvshard::exec::ShardCommand;
use kvshard::family::import::HIMPORT_SET_BOUND;
use kvshard::{Args, Change, Flags, Route, Spec, Version};
use std::sync::Arc;

mod by_name;
use by_name::ByName;
use kvshard::command::{AclCategory, KeyAccess};

/// The types whose keys clients can wait for, and commands that move keys of any type.
const AWAITABLE: AclCategory =
    AclCategory::LIST.with(AclCategory::SORTEDSET).with(AclCategory::GEO).with(AclCategory::STREAM).with(AclCategory::KEYSPACE);
/// The uses of a key that can give it elements.
pub(crate) const FILLS: KeyAccess = KeyAccess::INSERT.with(KeyAccess::UPDATE);

/// A command as the dispatcher sees it.
pub(crate) struct Registered {
    /// The description in the version that the node reports.
    pub spec: &'static Spec,
    pub run: Run,
    /// Index of its statistics; each subcommand has an index of its own.
    pub index: usize,
    pub plan: Plan,
    /// The command runs on the shard of each key by itself, never blocks, and needs nothing else: no other key, subcommand or
    /// fieldset.
    pub is_plain: bool,
    /// The command may give a key elements for which clients can wait.
    pub may_fill: bool,
    /// The command can get an [audit line](super::audit).
    pub is_audited: bool,
    pub subcommands: Vec<&'static Registered>,
    /// For a command that needs a fieldset: the form that has one. It shares the command's statistics and permissions.
    pub bound: Option<&'static Registered>,
}

#[derive(Clone, Copy)]
pub(crate) enum Run {
    Shard(&'static ShardCommand),
    Node(&'static NodeCommand),
    Script(&'static ScriptCommand),
}

/// How the dispatcher finds the shards of a command, derived from its [`Route`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Plan {
    /// One key, always at this argument.
    OneKey(usize),
    Keys,
    AllShards(Merge),
    Cursor,
    Node,
}

#[derive(Clone)]
pub(crate) struct Registry {
    by_name: ByName,
    /// Every command under the name of its definition, whatever `rename-command` says.
    by_own_name: ByName,
    has_renamed: bool,
    /// Commands and subcommands by their index.
    all: Vec<&'static Registered>,
    for_rules: Arc<acl::Commands>,
    /// The index of EXEC. A Sentinel has none.
    exec: Option<usize>,
}

#[cold]
fn with_own_name(command: &Registered, args: Args<'_>) -> Option<ArgsBuf> {
    let name = command.spec.name.split('|').next()?;
    if !command.flags().has(Flags::WRITE) || args.is(0, name) {
        return None;
    }
    let mut own = ArgsBuf::from_slices(&[name.to_ascii_uppercase().as_bytes()]);
    for arg in args.from(1).iter() {
        own.push(arg);
    }
    Some(own)
}

/// Why `rename-command` was refused.
#[derive(Debug)]
pub(crate) enum RenameError {
    NoSuchCommand,
    NameTaken,
}

impl Registry {
    /// Registers the commands that exist in this mode: the shard commands, plus `node_commands` and `script_commands`, as
    /// `version` describes them.
    pub(crate) fn new(
        mode: Mode,
        version: Version,
        node_commands: impl Iterator<Item = &'static NodeCommand>,
        script_commands: &[&'static ScriptCommand],
    ) -> Self {
        let mut by_name = ByName::default();
        let mut all = Vec::new();
        let mut register = |spec: &Spec, run, subcommands| {
            let leak = |spec: &Spec, run, subcommands: Vec<_>, bound| -> &'static Registered {
                let spec: &'static Spec = Box::leak(Box::new(spec.in_version(version)));
                let is_plain = matches!(run, Run::Shard(_)) && subcommands.is_empty() && needs_only_its_keys(spec);
                let may_fill = (matches!(run, Run::Script(_)) || spec.acl.any(AWAITABLE))
                    && spec.keys.iter().any(|key| key.access.any(FILLS));
                Box::leak(Box::new(Registered {
                    spec,
                    run,
                    index: all.len(),
                    plan: plan(spec),
                    is_plain,
                    may_fill,
                    is_audited: super::audit::scope::is_audited(spec),
                    subcommands,
                    bound,
                }))
            };
            let bound = (spec.fieldset == Some(FieldsetUse::Needs))
                .then(|| leak(&HIMPORT_SET_BOUND.spec, Run::Shard(&HIMPORT_SET_BOUND), Vec::new(), None));
            let registered = leak(spec, run, subcommands, bound);
            all.push(registered);
            registered
        };
        let mut specs: Vec<(&'static Spec, Run)> = kvshard::family::commands().map(|c| (&c.spec, Run::Shard(c))).collect();
        specs.extend(node_commands.map(|c| (&c.spec, Run::Node(c))));
        specs.extend(script_commands.iter().map(|c| (&c.spec, Run::Script(c))));
        specs.retain(|(spec, _)| match mode {
            Mode::Standalone | Mode::Cluster => !spec.flags.has(Flags::ONLY_SENTINEL),
            Mode::Sentinel => spec.flags.has(Flags::SENTINEL),
        });
        let (subcommands, commands): (Vec<_>, Vec<_>) = specs.into_iter().partition(|(spec, _)| spec.name.contains('|'));
        for (spec, run) in commands {
            let prefix = format!("{}|", spec.name);
            let own = subcommands.iter().filter(|(sub, _)| sub.name.starts_with(&prefix));
            let own = own.map(|&(sub, run)| register(sub, run, Vec::new())).collect();
            let registered = register(spec, run, own);
            assert!(by_name.get(spec.name.as_bytes()).is_none(), "{} is defined twice", spec.name);
            by_name.insert(spec.name.as_bytes(), registered);
        }
        let for_rules = Arc::new(acl::Commands::new(&all.iter().map(|command| command.spec).collect::<Vec<_>>()));
        let exec = all.iter().position(|command| command.flags().has(Flags::RUNS_QUEUE));
        Registry { by_own_name: by_name.clone(), by_name, has_renamed: false, all, for_rules, exec }
    }

    /// For a transaction's statistics.
    #[inline]
    pub(crate) fn index_of_exec(&self) -> usize {
        self.exec.expect("EXEC has begun the transaction")
    }

    /// The command or subcommand that the arguments name. If the subcommand is unknown: its container.
    #[inline]
    pub(crate) fn find(&self, args: Args<'_>) -> Option<&'static Registered> {
        let command = self.by_word(args.at(0))?;
        if command.subcommands.is_empty() || args.len() < 2 {
            return Some(command);
        }
        Some(command.subcommand(args.at(1)).unwrap_or(command))
    }

    #[inline]
    pub(crate) fn by_word(&self, word: &[u8]) -> Option<&'static Registered> {
        self.by_name.get(word)
    }

    /// The command that these arguments name in an append-only file or in a primary's stream. kvcore writes original names there,
    /// also for commands that `rename-command` has renamed or removed.
    pub(crate) fn find_written(&self, args: Args<'_>) -> Option<&'static Registered> {
        self.find(args).or_else(|| self.by_own_name.get(args.at(0)))
    }

    pub(crate) fn has_renamed(&self) -> bool {
        self.has_renamed
    }

    /// Rewrites a write that was called by a new name to its original name, which files and the stream must use.
    #[inline]
    pub(crate) fn under_own_name(&self, command: &Registered, args: Args<'_>) -> Option<ArgsBuf> {
        if self.has_renamed { with_own_name(command, args) } else { None }
    }

    /// The registered command that has this definition.
    pub(crate) fn defined_by(&self, spec: &Spec) -> Option<&'static Registered> {
        self.by_own_name.get(spec.name.as_bytes())
    }

    /// The command with this full name, `container|sub` for a subcommand, as clients call it.
    pub(crate) fn by_full_name(&self, name: &[u8]) -> Option<&'static Registered> {
        match name.iter().position(|&b| b == b'|') {
            Some(bar) => self.by_word(&name[..bar])?.subcommand(&name[bar + 1..]),
            None => self.by_word(name),
        }
    }

    /// `rename-command`: an empty new name removes the command.
    pub(crate) fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<(), RenameError> {
        let from = from.to_ascii_lowercase();
        let to = to.to_ascii_lowercase();
        let command = self.by_name.remove(&from).ok_or(RenameError::NoSuchCommand)?;
        if self.by_name.get(&to).is_some() {
            return Err(RenameError::NameTaken);
        }
        if !to.is_empty() {
            self.by_name.insert(&to, command);
            self.has_renamed = true;
        }
        Ok(())
    }

    /// Commands (not subcommands) by the name they are called with now.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&[u8], &'static Registered)> {
        self.by_name.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// The commands as ACL rules name them.
    pub(crate) fn for_rules(&self) -> Arc<acl::Commands> {
        self.for_rules.clone()
    }

    /// Commands and subcommands, by index.
    pub(crate) fn all(&self) -> &[&'static Registered] {
        &self.all
    }
}

impl Registered {
    /// Whether the command reads or changes the data set.
    pub(crate) fn is_on_data(&self) -> bool {
        self.flags().any(Flags::READONLY | Flags::WRITE) || self.is_script()
    }

    /// All keys of a command.
    pub(crate) fn keys<'a>(&self, args: Args<'a>) -> Vec<&'a [u8]> {
        self.keys_in(args, &mut Vec::new()).collect()
    }

    /// Like [`Registered::keys`]. `uses` is scratch space.
    #[inline]
    pub(crate) fn keys_in<'a>(&self, args: Args<'a>, uses: &mut Vec<KeyUse>) -> impl Iterator<Item = &'a [u8]> {
        uses.clear();
        if key_uses(self.spec, args, uses).is_err() {
            uses.clear();
        }
        uses.iter().map(move |used| args.at(used.index))
    }

    /// Whether the command runs a script or a function.
    #[inline]
    pub(crate) fn is_script(&self) -> bool {
        matches!(self.run, Run::Script(_))
    }

    /// Checks whether a user may run the command with these arguments in database `db`. Used by the gate, by EXEC, and by code that runs commands
    /// on a client's behalf.
    #[inline]
    pub(crate) fn is_allowed(&self, user: &User, args: Args<'_>, db: u32) -> Result<(), Denied> {
        user.check(self.index, self.spec, args, db)
    }

    pub(crate) fn subcommand(&self, word: &[u8]) -> Option<&'static Registered> {
        let start = self.spec.name.len() + "|".len();
        self.subcommands.iter().copied().find(|sub| sub.spec.name.as_bytes()[start..].eq_ignore_ascii_case(word))
    }

    /// The command's name as people write it.
    pub(crate) fn shown(&self) -> String {
        shown(self.spec.name)
    }

    /// The name of the command's container, or the command's own name if it has no container.
    pub(crate) fn container(&self) -> &'static str {
        self.spec.name.split('|').next().unwrap_or(self.spec.name)
    }

    /// The arguments with secrets replaced by `(redacted)`, and without an appended fieldset; `None` if the command never has either.
    pub(crate) fn redacted(&self, args: Args<'_>, version: Version) -> Option<ArgsBuf> {
        if self.spec.fieldset == Some(FieldsetUse::Bound) {
            return Some(args.slice(0, args.len() - 1).to_buf());
        }
        let is_secret = match self.spec.names_users && version.has(Change::RedactsUserNames) {
            true => |_: Args<'_>, index| index > 1,
            false => self.spec.is_secret?,
        };
        let mut shown = ArgsBuf::default();
        for (index, arg) in args.iter().enumerate() {
            shown.push(if is_secret(args, index) { b"(redacted)" } else { arg });
        }
        Some(shown)
    }

    pub(crate) fn flags(&self) -> Flags {
        self.spec.flags
    }
}

/// A command's name as people write it.
pub(crate) fn shown(command: &str) -> String {
    command.replace('|', " ").to_uppercase()
}

fn needs_only_its_keys(spec: &Spec) -> bool {
    (matches!(plan(spec), Plan::OneKey(_)) || spec.fragments.is_some())
        && !spec.flags.has(Flags::BLOCKING)
        && spec.linking.is_none()
        && spec.dynamic_keys.is_none()
        && spec.fieldset.is_none()
}

fn plan(spec: &Spec) -> Plan {
    match spec.route {
        Route::Node => Plan::Node,
        Route::Cursor => Plan::Cursor,
        Route::AllShards(merge) => Plan::AllShards(merge),
        Route::Keys if spec.spans_databases || spec.decodes_value => Plan::Keys,
        Route::Keys => spec.only_key_at().map_or(Plan::Keys, Plan::OneKey),
    }
}
