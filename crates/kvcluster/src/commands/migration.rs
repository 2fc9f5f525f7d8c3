//! The commands that start, cancel and show atomic migrations: those of Valkey, and CLUSTER MIGRATION of Redis 8.4.

use crate::Cluster;
use crate::migration::job::{Job, Outcome};
use crate::node::NodeId;
use crate::requests::{Question, range, ranges_named};
use crate::slots::SlotSet;
use crate::topology::NodeKey;
use crate::view::View;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Error, Reply};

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
        let name = self.imports.request(&mut self.view, &mut self.bus, &mut self.out, source, slots);
        r.bulk(name.as_bytes());
        Ok(())
    }

    /// The node that owns all of these slots, if they can be imported from it. All errors except the last match Redis's.
    fn source_of(&self, slots: &SlotSet) -> Result<NodeKey, Error> {
        if self.view.is_replica() {
            return Err(Error::Text("ERR slot migration not allowed on replica."));
        }
        if self.imports.wanted().is_some() || self.imports.jobs().iter().any(|job| job.outcome.is_none()) || self.exports.is_any()
        {
            return Err(Error::Text("ERR another ASM task is already in progress"));
        }
        if !self.view.topology.importing.is_empty() || !self.view.topology.migrating.is_empty() {
            return Err(Error::Text("ERR all slot states must be STABLE to start a slot migration task."));
        }
        let mut source = None;
        for SlotId(slot) in slots.iter() {
            let owner =
                self.view.topology.owner(SlotId(slot)).ok_or_else(|| Error::Owned(format!("ERR slot has no owner: {slot}")))?;
            if *source.get_or_insert(owner) != owner {
                return Err(Error::Text("ERR slots belong to different source nodes"));
            }
        }
        match source.ok_or(WRONG_NUMBER)? {
            source if source == self.view.topology.own_key() => {
                Err(Error::Text("ERR this node is already the owner of the slot range"))
            }
            source if !self.view.topology.get(source).is_kvcore => {
                Err(Error::Text("ERR Source node does not give slots as a whole: move them with redis-cli --cluster reshard"))
            }
            source => Ok(source),
        }
    }

    /// Cancels the chosen migration (`None`: all). Returns the number cancelled.
    fn cancel_migration(&mut self, chosen: Option<&[u8]>) -> usize {
        const WHY: &str = "Cancelled due to user request";
        let is_chosen = |job: &Job| job.outcome.is_none() && chosen.is_none_or(|name| name == job.name.as_bytes());
        let cancelled = self.imports.cancel(&mut self.view, &mut self.bus, &mut self.out, is_chosen, WHY);
        cancelled + self.exports.cancel(&mut self.view, &mut self.out, is_chosen, WHY)
    }

    fn migration_status(&mut self, chosen: Option<&[u8]>, r: &mut Reply<'_>) -> Result<(), Error> {
        let own = self.view.topology.own().id;
        let come = self.imports.wanted().into_iter().chain(self.imports.jobs()).map(|job| (job, true));
        let all = come.chain(self.exports.jobs().iter().map(|job| (job, false)));
        let mut jobs: Vec<(&Job, bool)> = all.filter(|(job, _)| chosen.is_none_or(|name| name == job.name.as_bytes())).collect();
        // Running migrations first, then finished ones; most recently updated first.
        jobs.sort_by_key(|(job, _)| (job.outcome.is_some(), -job.updated_ms));
        r.array(jobs.len());
        for (job, comes) in jobs {
            let (source, dest) = if comes { (job.other, own) } else { (own, job.other) };
            let is_wanted = self.imports.wanted().is_some_and(|wanted| wanted.name == job.name);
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
                ("create_time", self.view.topology.wall_ms(job.created_ms)),
                ("start_time", self.view.topology.wall_ms(job.started_ms)),
                ("end_time", self.view.topology.wall_ms(ended_ms)),
                ("write_pause_ms", pause_ms),
            ] {
                r.integer_entry(name, value);
            }
        }
        Ok(())
    }

    pub fn migrate_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let mut at = 2;
        if self.view.is_replica() {
            return Err(Error::Text("ERR Slot migration can only be used on primary nodes."));
        }
        let mut wanted: Vec<(NodeKey, SlotSet)> = Vec::new();
        while at < args.len() {
            if !args.is(at, "slotsrange") {
                return Err(Error::Syntax);
            }
            let (slots, next) = exporting_slots(&self.view, args, at + 1)?;
            if !(next < args.len() && args.is(next, "node")) || next + 1 == args.len() {
                return Err(Error::Syntax);
            }
            let name = NodeId::parse(args.at(next + 1)).ok_or(Error::Text("ERR Invalid node name"))?;
            let to = self.view.topology.find(name).ok_or(Error::Text("ERR Unknown node name"))?;
            if wanted.iter().any(|(_, others)| !slots.is_disjoint(others)) {
                return Err(Error::Text("ERR Slot ranges in migrations overlap"));
            }
            self.exports.check(&self.view, &slots, to)?;
            wanted.push((to, slots));
            at = next + 2;
        }
        for (to, slots) in wanted {
            let name = self.view.new_id();
            let to = self.view.topology.get(to).id;
            self.exports.add(Job::new(self.view.now(), name, to, slots));
        }
        r.ok();
        Ok(())
    }

    pub fn cancel_migrations(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if self.exports.cancel(&mut self.view, &mut self.out, |job| job.outcome.is_none(), "Cancelled by user") == 0 {
            return Err(Error::Text("ERR No migrations ongoing"));
        }
        r.ok();
        Ok(())
    }

    pub fn slot_migrations(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let own = self.view.topology.own().id;
        let gone = self.exports.jobs().iter();
        let come = self.imports.jobs().iter();
        let jobs: Vec<(&Job, bool)> = gone.map(|job| (job, false)).chain(come.map(|job| (job, true))).collect();
        let left = self.exports.keys_left();
        r.array(jobs.len());
        for (job, comes) in jobs {
            let (source, target) = if comes { (job.other, own) } else { (own, job.other) };
            let state = if comes && job.outcome.is_none() { "snapshotting" } else { self.exports.state(job)[0] };
            r.map(12);
            for (name, value) in [
                ("name", job.name.to_string()),
                ("operation", if comes { "IMPORT" } else { "EXPORT" }.to_owned()),
                ("slot_ranges", job.ranges()),
                ("target_node", target.to_string()),
                ("source_node", source.to_string()),
                ("state", state.to_owned()),
                ("message", job.message.clone()),
            ] {
                r.text_entry(name, &value);
            }
            let is_current = !comes && self.exports.current().is_some_and(|current| current.name == job.name);
            for (name, value) in [
                ("create_time", self.view.topology.wall_ms(job.created_ms) / 1000),
                ("last_update_time", self.view.topology.wall_ms(job.updated_ms) / 1000),
                ("last_ack_time", self.view.topology.wall_ms(job.heard_ms) / 1000),
                // There is no forked child, so no copy-on-write memory.
                ("cow_size", 0),
                // Counted in keys, as far as the number is known.
                ("remaining_repl_size", if is_current { left as i64 } else { 0 }),
            ] {
                r.integer_entry(name, value);
            }
        }
        Ok(())
    }

    /// SYNCSLOTS BEGIN, KEEP, END or CANCEL, followed by the source node's id, the migration id and the slot ranges. END has the
    /// config epoch for this node before the ranges.
    ///
    /// The source retries after TRYAGAIN (BEGIN) and CLUSTERDOWN (END). `NO_SUCH_MIGRATION` tells it that the import has ended
    /// without the slots.
    pub fn sync_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let may_claim = self.check_epoch_may_rise().is_ok();
        self.imports.obey_source(&mut self.view, &mut self.bus, &mut self.out, question, may_claim)?;
        r.ok();
        Ok(())
    }
}

/// Parses slot ranges starting at argument `at`. Returns the slots and the index of the next argument.
fn exporting_slots(view: &View, args: Args<'_>, mut at: usize) -> Result<(SlotSet, usize), Error> {
    let mut slots = SlotSet::default();
    let mut ranges = Vec::new();
    let mut owner = None;
    while at < args.len() && kvshard::number::parse_i64(args.at(at)).is_some() {
        if at + 1 == args.len() {
            return Err(Error::Text("ERR No end slot for final slot range"));
        }
        let (first, last) = range(args.at(at), args.at(at + 1))?;
        let overlaps = |(other_first, other_last): &&(u16, u16)| first <= *other_last && *other_first <= last;
        if let Some((before_first, before_last)) = ranges.iter().find(overlaps) {
            return Err(Error::Owned(format!(
                "ERR Slot range {first}-{last} overlaps with previous range {before_first}-{before_last}"
            )));
        }
        ranges.push((first, last));
        for slot in (first..=last).map(SlotId) {
            let of = view.topology.owner(slot).ok_or_else(|| Error::Owned(format!("ERR Slot {} has no node served", slot.0)))?;
            if *owner.get_or_insert(of) != of {
                return Err(Error::Text("ERR Requested slots span multiple shards"));
            }
            slots.insert(slot);
        }
        at += 2;
    }
    if ranges.is_empty() { Err(Error::Text("ERR No slot ranges specified")) } else { Ok((slots, at)) }
}
