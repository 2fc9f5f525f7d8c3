//! Predicts the outcome of a GET and a SET on this core's shard, for the probes and the status page.
//!
//! The two commands pass the checks of a client's command in the same order (slot, gate, busy script, memory), but are not run. They
//! change no counter and evict no key.

use crate::core::connection::Connection;
use crate::core::view::conditions::Conditions;
use crate::dispatch::Engine;
use crate::dispatch::admission::gate::{self, Verdict};
use crate::dispatch::upkeep::evict;
use kvcluster::slot_map::SlotAccess;
use kvops::monitor::{Admission, Outcome, Wait};
use kvshard::command::ArgsBuf;
use kvshard::keyspace::ClientId;
use kvshard::{Error, Flags};

impl Engine {
    #[cold]
    pub(super) fn admission(&mut self) -> Admission {
        self.host.core.refresh_conditions();
        evict::publish_candidate(&self.host.core.view, &self.host.core.store);
        let outcome = |words: &[&[u8]]| self.outcome(words).unwrap_or_else(|error| Outcome::Refused(error.text().into_owned()));
        Admission { read: outcome(&[b"get", b"key"]), write: outcome(&[b"set", b"key", b"value"]) }
    }

    fn outcome(&self, words: &[&[u8]]) -> Result<Outcome, Error> {
        let core = &self.host.core;
        let node = core.view.node();
        let args = ArgsBuf::from_slices(words);
        // A Sentinel has no such commands.
        let Some(command) = node.registry.find_written(args.args()) else { return Ok(Outcome::Runs) };
        let wanted = SlotAccess { writes: command.flags().has(Flags::WRITE), reads_replica: true, ..SlotAccess::default() };
        core.view.slots().and_then(|map| map.refusal_in_shard(wanted)).map_or(Ok(()), Err)?;
        let client = Connection::new(ClientId(0), -1, 1, String::new(), String::new(), false, core.view.steady());
        let is_paused = match gate::check(
            &client,
            command,
            args.args(),
            Conditions { loads_briefly: false, ..self.host.core.view.conditions() },
        ) {
            Verdict::Refuse(error) => return Err(error),
            Verdict::Pause | Verdict::Soon => true,
            // The latter three are for clients in a state of their own.
            Verdict::Run | Verdict::Queue | Verdict::Deny(_) | Verdict::Redirect => false,
        };
        if node.per_core[core.view.id()].is_busy() {
            return Err(core.view.busy_error());
        }
        if command.flags().has(Flags::DENYOOM) {
            evict::refusal_for(core.view.node(), evict::forecast(&core.view)).map_or(Ok(()), Err)?;
        }
        let wait = if core.view.conditions().is_throttled { Wait::Throttle } else { Wait::Pause };
        Ok(if is_paused { Outcome::Waits(wait) } else { Outcome::Runs })
    }
}
