//! CLUSTER MIGRATION, as in Redis 8.4: atomic slot migration, requested on the target node.
//!
//! The target repeats its request to the source once a second in a PONG, until the source sends CLUSTER SYNCSLOTS BEGIN with the
//! migration's id. From then on the migration proceeds as if CLUSTER MIGRATESLOTS had been run on the source.

use super::export::{Job, Outcome, forget_old};
use super::node::NodeId;
use super::packet::Kind;
use super::requests::{Question, ranges_named};
use super::slots::SlotSet;
use super::topology::NodeKey;
use super::{Cluster, random_id};
use kvmachine::Level;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Error, Reply};

/// How long the source node has to start the migration.
const PATIENCE_MS: i64 = 30_000;
const UNKNOWN_ARGUMENT: Error = Error::Text("ERR unknown argument");
const WRONG_NUMBER: Error = Error::Text("ERR wrong number of arguments for 'cluster|migration' command");

/// The migration that `ID <name>` is about, or `None` for `ALL`.
fn chosen(args: Args<'_>) -> Result<Option<&[u8]>, Error> {
    match (args.at(3).to_ascii_lowercase().as_slice(), args.len()) {
        (b"id", 5) => Ok(Some(args.at(4))),
        (b"all", 4) => Ok(None),
        (b"id" | b"all", _) => Err(WRONG_NUMBER),
        _ if args.len() > 5 => Err(WRONG_NUMBER),
        _ => Err(UNKNOWN_ARGUMENT),
    }
}

impl Cluster {
    pub fn migration(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        match args.at(2).to_ascii_lowercase().as_slice() {
            b"import" => self.import_slots(args, r),
            b"status" => self.migration_status(chosen(args)?, r),
            b"cancel" => {
                let cancelled = self.cancel_migration(chosen(args)?);
                r.integer(cancelled as i64);
                Ok(())
            }
            _ => Err(UNKNOWN_ARGUMENT),
        }
    }

    // ---- on the target node ----

    fn import_slots(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if args.len().is_multiple_of(2) {
            return Err(WRONG_NUMBER);
        }
        let mut slots = SlotSet::default();
        for slot in ranges_named(args, 3)? {
            if !slots.insert(slot) {
                return Err(Error::Owned(format!("ERR Slot {} specified multiple times", slot.0)));
            }
        }
        let source = self.source_of(&slots)?;
        let (name, source) = (random_id(&mut self.random), self.topology.get(source).id);
        self.log(Level::Notice, format!("Node {source} is asked for slots{slots:?}."));
        self.wanted = Some(Job::new(self.now, name, source, slots));
        self.ask_for_slots();
        r.bulk(name.as_bytes());
        Ok(())
    }

    /// The node that owns all of these slots, if they can be imported from it. All errors except the last match Redis's.
    fn source_of(&self, slots: &SlotSet) -> Result<NodeKey, Error> {
        if self.is_replica() {
            return Err(Error::Text("ERR slot migration not allowed on replica."));
        }
        if self.wanted.is_some() || self.imports.iter().any(|job| job.outcome.is_none()) || self.exports.is_any() {
            return Err(Error::Text("ERR another ASM task is already in progress"));
        }
        if !self.topology.importing.is_empty() || !self.topology.migrating.is_empty() {
            return Err(Error::Text("ERR all slot states must be STABLE to start a slot migration task."));
        }
        let mut source = None;
        for SlotId(slot) in slots.iter() {
            let owner =
                self.topology.owner(SlotId(slot)).ok_or_else(|| Error::Owned(format!("ERR slot has no owner: {slot}")))?;
            if *source.get_or_insert(owner) != owner {
                return Err(Error::Text("ERR slots belong to different source nodes"));
            }
        }
        match source.ok_or(WRONG_NUMBER)? {
            source if source == self.topology.own_key() => {
                Err(Error::Text("ERR this node is already the owner of the slot range"))
            }
            source if !self.topology.get(source).is_kvcore => {
                Err(Error::Text("ERR Source node does not give slots as a whole: move them with redis-cli --cluster reshard"))
            }
            source => Ok(source),
        }
    }

    /// Repeats the pending import request, or gives up if the source does not start. Call this once a second.
    pub(super) fn ask_for_slots(&mut self) {
        let Some(job) = &self.wanted else { return };
        let source = self.topology.find(job.other);
        if self.is_replica() || source.is_none() || self.now - job.created_ms > PATIENCE_MS {
            return self
                .give_up_wanted(Outcome::Failed, "The source node has not begun. Its CLUSTER MIGRATION STATUS may say why");
        }
        if let Some(link) = source.and_then(|source| self.topology.get(source).link) {
            self.beat(link, Kind::Pong);
        }
    }

    fn give_up_wanted(&mut self, outcome: Outcome, why: &str) {
        let Some(mut job) = self.wanted.take() else { return };
        job.end(self.now, outcome, why);
        self.log(Level::Warning, format!("Slots{:?} do not come: {why}.", job.slots));
        self.imports.push(job);
        forget_old(&mut self.imports);
    }

    // ---- on the source node ----

    /// Handles another node's request to import slots from this node.
    pub(super) fn export_as_asked(&mut self, to: NodeKey, name: NodeId, slots: SlotSet) {
        // The target repeats its request while another migration is running, and until it learns that this one has started.
        if self.exports.is_any() || self.exports.jobs().iter().any(|job| job.name == name) {
            return;
        }
        let refusal = match self.is_replica() || slots.is_empty() {
            true => Some("This node has no such slots".to_owned()),
            false => self.check_export(&slots, to).err().map(|error| error.text().into_owned()),
        };
        let mut job = Job::new(self.now, name, self.topology.get(to).id, slots);
        if let Some(why) = refusal {
            self.log(Level::Warning, format!("Node {} does not get slots{:?}: {why}", job.other, job.slots));
            job.end(self.now, Outcome::Failed, &why);
        }
        self.exports.add(job);
    }

    // ---- on both nodes ----

    /// Cancels the chosen migration (`None`: all). Returns the number cancelled.
    fn cancel_migration(&mut self, chosen: Option<&[u8]>) -> usize {
        const WHY: &str = "Cancelled due to user request";
        let is_chosen = |job: &Job| job.outcome.is_none() && chosen.is_none_or(|name| name == job.name.as_bytes());
        let mut cancelled = 0;
        if self.wanted.as_ref().is_some_and(is_chosen) {
            self.give_up_wanted(Outcome::Cancelled, WHY);
            cancelled += 1;
        }
        while let Some(at) = self.imports.iter().position(is_chosen) {
            // The source finds out when its next SYNCSLOTS command is refused.
            self.drop_import(at, Outcome::Cancelled, WHY);
            cancelled += 1;
        }
        cancelled + self.cancel_exports(is_chosen, WHY)
    }

    fn migration_status(&mut self, chosen: Option<&[u8]>, r: &mut Reply<'_>) -> Result<(), Error> {
        let own = self.topology.own().id;
        let come = self.wanted.iter().chain(&self.imports).map(|job| (job, true));
        let all = come.chain(self.exports.jobs().iter().map(|job| (job, false)));
        let mut jobs: Vec<(&Job, bool)> = all.filter(|(job, _)| chosen.is_none_or(|name| name == job.name.as_bytes())).collect();
        // Running migrations first, then finished ones; most recently updated first.
        jobs.sort_by_key(|(job, _)| (job.outcome.is_some(), -job.updated_ms));
        r.array(jobs.len());
        for (job, comes) in jobs {
            let (source, dest) = if comes { (job.other, own) } else { (own, job.other) };
            let is_wanted = self.wanted.as_ref().is_some_and(|wanted| wanted.name == job.name);
            let state =
                if comes && job.outcome.is_none() && !is_wanted { "accumulate-buffer" } else { self.exports.state(job)[1] };
            r.map(12);
            for (name, value) in [
                ("id", job.name.to_string()),
                ("slots", job.ranges()),
                ("source", source.to_string()),
                ("dest", dest.to_string()),
                ("operation", if comes { "import" } else { "migrate" }.to_owned()),
                ("state", state.to_owned()),
                ("last_error", job.message.clone()),
            ] {
                r.text_entry(name, &value);
            }
            let ended_ms = job.outcome.map_or(-1, |_| job.updated_ms);
            let pause_ms = if job.outcome == Some(Outcome::Success) && job.paused_ms > 0 { ended_ms - job.paused_ms } else { 0 };
            for (name, value) in [
                // Failed migrations are not retried.
                ("retries", 0),
                ("create_time", job.created_ms),
                ("start_time", job.started_ms),
                ("end_time", ended_ms),
                ("write_pause_ms", pause_ms),
            ] {
                r.integer_entry(name, value);
            }
        }
        Ok(())
    }
}
