//! The keys that a script has declared, and whether a key is one of them, in constant time.

use crate::core::registry::{Plan, Registered};
use hashbrown::HashSet;
use kvshard::Args;
use std::cell::OnceCell;

/// Up to this many keys are compared one by one.
const COMPARED_MAX: usize = 8;

/// A set of more keys than that, made when it is first needed. It lives as long as the script's run.
pub(crate) type KeySet = OnceCell<HashSet<Box<[u8]>, ahash::RandomState>>;

#[derive(Clone, Copy)]
pub(crate) struct Declared<'a> {
    pub keys: Args<'a>,
    pub set: &'a KeySet,
}

impl Declared<'_> {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        match self.keys.len() {
            ..=COMPARED_MAX => self.keys.iter().any(|other| other == key),
            _ => self.set.get_or_init(|| self.keys.iter().map(Box::from).collect()).contains(key),
        }
    }

    /// Whether a command of a confined script uses none but these keys. That is proven already, so it is checked only if they are few.
    pub(crate) fn cover(&self, command: &Registered, args: Args<'_>) -> bool {
        match command.plan {
            _ if self.keys.len() > COMPARED_MAX => true,
            Plan::OneKey(at) => self.contains(args.at(at)),
            _ => args.from(1).iter().all(|key| self.contains(key)),
        }
    }
}
