//! A role, as in Valkey 9.2: named selectors that users have in addition to their own.
//!
//! A user holds its roles by value. A change of a role therefore replaces its users too, and whatever follows a changed user
//! follows a changed role.

use super::commands::Commands;
use super::rules::{RuleError, apply_to_selectors, rules_of};
use super::selector::Selector;
use kvshard::Version;
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

pub(super) type Roles = RedBlackTreeMapSync<Box<[u8]>, Arc<AclRole>>;

#[derive(Clone, Debug)]
pub(crate) struct AclRole {
    name: Box<[u8]>,
    /// The first selector holds the rules outside of parentheses.
    selectors: Vec<Selector>,
}

impl AclRole {
    /// `Err`: the name would not survive in a file, or in the list of a rule `role=`.
    pub(super) fn new(name: &[u8], selector: Selector) -> Result<AclRole, &'static str> {
        match name {
            [] => Err("Role names can't be empty"),
            _ if !name.iter().all(u8::is_ascii_graphic) => {
                Err("Role names can only contain printable ASCII characters, without spaces")
            }
            _ if name.contains(&b',') => Err("Role names can't contain commas"),
            _ if name.iter().any(|byte| b"\"'\\".contains(byte)) => Err("Role names can't contain quotes or backslashes"),
            _ => Ok(AclRole { name: name.into(), selectors: vec![selector] }),
        }
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    pub(crate) fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// Changes the role by one rule. Rules about passwords, logging in and roles are syntax errors.
    pub(super) fn apply(&mut self, rule: &[u8], commands: &Commands, all_channels: bool) -> Result<(), RuleError> {
        apply_to_selectors(&mut self.selectors, rule, commands, all_channels)
    }

    /// The role as a line of a configuration file, without the word `role`.
    pub(super) fn line(&self, commands: &Commands, version: Version) -> Vec<u8> {
        [&*self.name, b" ", &rules_of(&self.selectors, commands, version)].concat()
    }
}

/// The roles that a rule `role=a,b` lists, each once.
pub(super) fn listed(roles: &Roles, list: &[u8]) -> Result<Vec<Arc<AclRole>>, RuleError> {
    let names = list.split(|&byte| byte == b',');
    if names.clone().any(<[u8]>::is_empty) {
        return Err(RuleError::Syntax);
    }
    let mut seen = std::collections::HashSet::new();
    names.filter(|name| seen.insert(*name)).map(|name| roles.get(name).cloned().ok_or(RuleError::NoSuchRole)).collect()
}
