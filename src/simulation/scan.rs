//! A client's SCAN iteration, and its guarantee: it returns every key that exists from its first call to its last, and no key
//! that is absent all that time.

use super::history::History;
use super::session::{Command, Does};
use super::state::State;
use super::workload;
use crate::observe::clock;
use kvshard::Args;

pub(crate) struct Iteration {
    db: usize,
    /// Length of the history when the first call was sent.
    began: usize,
    cursor: String,
    found: Vec<Vec<u8>>,
}

impl Iteration {
    pub(crate) fn new(db: usize, history: &History) -> Iteration {
        Iteration { db, began: history.len(), cursor: "0".to_owned(), found: Vec::new() }
    }

    pub(crate) fn next_call(&self) -> Command {
        Command::new((&format!("SCAN {} COUNT 1", self.cursor), Does::Scans))
    }

    /// Takes the reply to a call that has run in database `db`. `None`: the iteration is over.
    pub(crate) fn answered(mut self, db: usize, reply: &[u8], history: &History) -> Result<Option<Iteration>, String> {
        let parts = workload::items(reply).unwrap_or_default();
        let [cursor, keys] = &parts[..] else { return Err(format!("SCAN is answered {}", workload::text(reply))) };
        self.cursor = workload::text(workload::bulk(cursor).unwrap_or_default());
        self.found.extend(workload::items(keys).iter().flatten().filter_map(|key| workload::bulk(key)).map(<[u8]>::to_vec));
        match () {
            () if db != self.db => Ok(None),
            () if self.cursor == "0" => self.check(history).map(|()| None),
            () => Ok(Some(self)),
        }
    }

    fn check(&self, history: &History) -> Result<(), String> {
        for (at, (db, key)) in workload::all_keys().enumerate().filter(|(_, (db, _))| *db == self.db) {
            let (is_found, mut states) = (self.found.iter().any(|found| found == key.as_bytes()), history.since(at, self.began));
            let is_right = match is_found {
                true => states.any(|state| *state != State::default()),
                false => states.any(|state| state.allows(&State::default(), clock::wall_ms())),
            };
            if !is_right {
                return Err(format!(
                    "a SCAN iteration is wrong about {key} in database {db}; it has returned the key: {is_found}"
                ));
            }
        }
        Ok(())
    }
}

/// Whether this is a call of an iteration. Its cursor means nothing to the oracle's shard.
pub(crate) fn is_call(args: Args<'_>) -> bool {
    args.is(0, "scan") && args.is(3, "1")
}
