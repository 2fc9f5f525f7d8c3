//! What the first word of a command in the stream means, also after `rename-command`.

use crate::report::{self, quoted};
use kvshard::{Args, Spec};
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

/// What a primary sends only to replicas, and not to its files.
pub(crate) const NOT_LOGGED: [&str; 5] = ["ping", "replconf", "publish", "spublish", "cluster"];
/// The other commands in a stream that no shard runs.
const OF_THE_NODE: [&str; 8] = ["select", "multi", "exec", "function", "script", "himport", "bless", "trimslots"];
/// The name that stands for all commands of search.
const SEARCH: &str = "ft";

#[derive(Clone, Copy)]
pub(crate) struct Meaning {
    /// The original name, in lower case. Empty: the command is unknown.
    pub name: &'static str,
    /// For a command that a shard runs.
    pub spec: Option<&'static Spec>,
    pub is_renamed: bool,
}

pub(crate) struct Vocabulary {
    /// By the words in lower case. A subcommand's are `container|subcommand`.
    meanings: HashMap<Vec<u8>, Meaning, ahash::RandomState>,
    /// The words of which the user has been warned.
    unknown: RefCell<HashSet<Vec<u8>>>,
}

impl Vocabulary {
    /// `renamed`: the original and the new name of each `rename-command`.
    pub(crate) fn new(renamed: &[[Vec<u8>; 2]]) -> Vocabulary {
        let others = NOT_LOGGED.into_iter().chain(OF_THE_NODE).map(|name| (name, None));
        let known = others.chain(kvshard::family::commands().map(|command| (command.spec.name, Some(&command.spec))));
        let mut meanings: HashMap<Vec<u8>, Meaning, _> =
            known.map(|(name, spec)| (name.into(), Meaning { name, spec, is_renamed: false })).collect();
        for [original, new] in renamed {
            if let Some(&meaning) = meanings.get(&original.to_ascii_lowercase()) {
                meanings.insert(new.to_ascii_lowercase(), Meaning { is_renamed: true, ..meaning });
            }
        }
        Vocabulary { meanings, unknown: RefCell::default() }
    }

    /// Warns of each unknown word once.
    pub(crate) fn look_up(&self, words: Args<'_>) -> Meaning {
        let word = words.at(0).to_ascii_lowercase();
        let Some(&meaning) = self.meanings.get(&word) else {
            let is_search = word.starts_with(b"ft.") || word.starts_with(b"_ft.");
            if !is_search && self.unknown.borrow_mut().insert(word) {
                let remedy = "If rename-command has made it, give the node's file with --node-config";
                report::say(&format!("The archive has the unknown command {}. {remedy}.", quoted(words.at(0))));
            }
            return Meaning { name: if is_search { SEARCH } else { "" }, spec: None, is_renamed: false };
        };
        let Some(second) = words.get(1).filter(|_| meaning.spec.is_some_and(|spec| spec.keys.is_empty())) else { return meaning };
        let subcommand = self.meanings.get(&[meaning.name.as_bytes(), b"|", &second.to_ascii_lowercase()].concat());
        Meaning { spec: subcommand.map_or(meaning.spec, |subcommand| subcommand.spec), ..meaning }
    }

    pub(crate) fn has_met_unknown(&self) -> bool {
        !self.unknown.borrow().is_empty()
    }
}
