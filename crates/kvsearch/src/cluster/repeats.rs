//! Lets a client send a change of an index with a hash tag to each primary in turn, as it does with a function library.
//!
//! The first primary spreads the change. Each other one then answers it once with OK, instead of "Index already exists".

use crate::arguments::Arguments;
use crate::catalog::Catalog;
use crate::schema::Definition;
use crate::wire::{Encoder, encode};
use kvshard::Args;
use std::collections::VecDeque;
use xxhash_rust::xxh3::xxh3_64;

/// Older changes are forgotten.
const CHANGES_MAX: usize = 4096;

/// The changes that other nodes' clients have made, and that none of this node's has sent.
#[derive(Default)]
pub struct Repeats {
    unclaimed: VecDeque<Fingerprint>,
    /// Sent by this node's clients, and on their way back to it.
    sent: VecDeque<Fingerprint>,
}

/// The same for a command and its effect.
#[derive(Clone, Copy, PartialEq)]
struct Fingerprint {
    verb: &'static str,
    name: u64,
    details: u64,
}

impl Repeats {
    /// This node spreads a client's command.
    pub fn note_sent(&mut self, command: Args<'_>) {
        Fingerprint::of(command).into_iter().for_each(|change| remember(&mut self.sent, change));
    }

    /// An effect has come from the cluster, and has turned the first catalog into the second.
    pub fn note_applied(&mut self, effect: Args<'_>, catalogs: [&Catalog; 2]) {
        let Some(change) = Fingerprint::of(effect) else { return };
        self.unclaimed.retain(|earlier| earlier.name != change.name || change.verb == "ALTER");
        let has_tag = catalogs.iter().filter_map(|catalog| catalog.find(effect.at(1))).any(|index| index.slot().is_some());
        if !forget(&mut self.sent, change) && has_tag {
            remember(&mut self.unclaimed, change);
        }
    }

    /// Whether a client's command has failed only because the cluster has made its change already.
    pub fn claim(&mut self, command: Args<'_>) -> bool {
        !self.unclaimed.is_empty() && Fingerprint::of(command).is_some_and(|change| forget(&mut self.unclaimed, change))
    }
}

impl Fingerprint {
    /// `None` for a command that can be repeated anyway.
    fn of(command: Args<'_>) -> Option<Fingerprint> {
        let name = String::from_utf8_lossy(command.at(0)).to_ascii_uppercase();
        let verb = ["CREATE", "ALTER", "DROP", "ALIASADD", "ALIASDEL"].into_iter().find(|verb| name.contains(verb))?;
        let details = match verb {
            "CREATE" => Definition::parse(command.at(1), &mut Arguments::new(command.from(2))).ok()?.commands(),
            "DROP" => Vec::new(),
            _ => vec![command.from(1).to_buf()],
        };
        Some(Fingerprint {
            verb,
            name: xxh3_64(command.at(1)),
            details: xxh3_64(&encode(|out| out.list(&details, Encoder::command))),
        })
    }
}

fn remember(changes: &mut VecDeque<Fingerprint>, change: Fingerprint) {
    changes.truncate(CHANGES_MAX - 1);
    changes.push_front(change);
}

/// Returns whether the change was there.
fn forget(changes: &mut VecDeque<Fingerprint>, change: Fingerprint) -> bool {
    changes.iter().position(|known| *known == change).and_then(|at| changes.remove(at)).is_some()
}
