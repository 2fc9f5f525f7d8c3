//! The node's commands as ACL rules name them, and sets of commands.
//!
//! Rules refer to a command by its original name, regardless of `rename-command`. A command's number is its index in the node's
//! registry.

use kvshard::command::AclCategory;
use kvshard::{Change, Spec, Version};
use std::collections::BTreeMap;

/// Some of the node's commands: a bit for each.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct CommandSet(Box<[u64]>);

impl CommandSet {
    fn none(len: usize) -> CommandSet {
        CommandSet(vec![0; len.div_ceil(64)].into())
    }

    #[inline]
    pub(crate) fn has(&self, command: usize) -> bool {
        self.0.get(command / 64).is_some_and(|word| word >> (command % 64) & 1 != 0)
    }

    pub(crate) fn set(&mut self, command: usize, on: bool) {
        let bit = 1 << (command % 64);
        if on { self.0[command / 64] |= bit } else { self.0[command / 64] &= !bit }
    }

    /// Adds all of `others`, or removes them.
    pub(crate) fn set_all(&mut self, others: &CommandSet, on: bool) {
        for (word, other) in self.0.iter_mut().zip(&others.0) {
            if on { *word |= other } else { *word &= !other }
        }
    }

    /// How many commands are in both sets.
    pub(crate) fn shared(&self, other: &CommandSet) -> usize {
        self.0.iter().zip(&other.0).map(|(word, other)| (word & other).count_ones() as usize).sum()
    }
}

/// An ACL category.
pub(crate) struct Category {
    pub name: &'static str,
    pub members: CommandSet,
    /// The members, plus the subcommands of members that are containers. A rule about the category changes this set.
    pub covered: CommandSet,
}

/// All commands of a node.
pub(crate) struct Commands {
    by_name: BTreeMap<&'static str, usize>,
    /// Subcommands by the number of their container.
    subcommands: Vec<Vec<usize>>,
    /// In the order in which ACL CAT lists them.
    categories: Vec<Category>,
    pub all: CommandSet,
    pub none: CommandSet,
    /// Commands whose keys depend on the data (SORT).
    pub with_dynamic_keys: CommandSet,
}

impl Commands {
    /// `specs`: all commands and subcommands, by number.
    pub(crate) fn new(specs: &[&'static Spec]) -> Commands {
        let set_of = |is_in: &dyn Fn(usize, &Spec) -> bool| {
            let mut set = CommandSet::none(specs.len());
            specs.iter().enumerate().for_each(|(command, spec)| set.set(command, is_in(command, spec)));
            set
        };
        let by_name: BTreeMap<&'static str, usize> =
            specs.iter().enumerate().map(|(command, spec)| (spec.name, command)).collect();
        let container_of = |spec: &Spec| spec.name.split_once('|').and_then(|(container, _)| by_name.get(container)).copied();
        let mut subcommands = vec![Vec::new(); specs.len()];
        for (command, spec) in specs.iter().enumerate() {
            container_of(spec).into_iter().for_each(|container| subcommands[container].push(command));
        }
        let of_commands: Vec<(Vec<&str>, Option<usize>)> =
            specs.iter().map(|spec| (spec.acl_names().collect(), container_of(spec))).collect();
        let category = |name: &'static str| {
            let members = set_of(&|command, _| of_commands[command].0.contains(&name));
            let covered = set_of(&|command, _| {
                members.has(command) || of_commands[command].1.is_some_and(|container| members.has(container))
            });
            Category { name, members, covered }
        };
        Commands {
            categories: kvshard::types::acl_categories().map(category).collect(),
            all: set_of(&|_, _| true),
            none: set_of(&|_, _| false),
            with_dynamic_keys: set_of(&|_, spec| spec.dynamic_keys.is_some()),
            by_name,
            subcommands,
        }
    }

    /// The number of the command with this name, in any case; a subcommand's name is `container|name`.
    pub(crate) fn find(&self, name: &[u8]) -> Option<usize> {
        let name = name.to_ascii_lowercase();
        self.by_name.get(std::str::from_utf8(&name).ok()?).copied()
    }

    pub(crate) fn category(&self, name: &[u8]) -> Option<&Category> {
        self.categories.iter().find(|category| category.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// The categories that a version of Redis names in its replies. Rules may use all.
    pub(crate) fn categories_in(&self, version: Version) -> impl Iterator<Item = &Category> {
        let is_classic = |category: &Category| {
            AclCategory::NAMES.iter().any(|(bit, name)| *name == category.name && *bit != AclCategory::SEARCH)
        };
        self.categories.iter().filter(move |category| version.has(Change::ExtensionCategories) || is_classic(category))
    }

    /// Commands and subcommands with their numbers, by name: a container comes before its subcommands.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&'static str, usize)> {
        self.by_name.iter().map(|(name, command)| (*name, *command))
    }

    pub(crate) fn subcommands(&self, command: usize) -> &[usize] {
        &self.subcommands[command]
    }
}
