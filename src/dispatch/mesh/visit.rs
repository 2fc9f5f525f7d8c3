//! Visits: a core that has sent work to a sleeping core does that work itself, with the sleeper's engine.
//!
//! Waking a core and waiting for its answer costs more than dozens of commands, and under light load most cores sleep most of the
//! time. A visitor reads the sleeper's mailbox and writes its log exactly as the sleeper would, so a visit adds no rule to the
//! protocol. It leaves alone what needs the sleeper's own thread (Lua, jobs, sockets, the ring), and wakes the sleeper for that.
//! A sleeper that wakes meanwhile waits until the visit is over, so a visit lasts one [slice](super::slice).

use super::Sleeper;
use super::message::Message;
use super::slice::SLICE_NANOS_MIN;
use crate::config::values::AppendFsync;
use crate::dispatch::Engine;
use crate::dispatch::txn::participant::Queued;
use kvshard::ShardId;
use std::sync::atomic::Ordering;

impl Engine {
    /// The next sleeper with new messages that is to be woken, and not visited. `has_work`: this core has more to do at once.
    ///
    /// A wake pays only if this core can do something else meanwhile, and if the messages take longer than the wake does or this
    /// core has no time to spare.
    pub fn next_to_wake(&mut self, has_work: bool) -> Option<ShardId> {
        let (command, has_clients) = (self.slice.command, self.background.load.has_several_clients(self.last_stamp));
        let is_full = has_work && self.background.load.is_full();
        let is_worth_it = |sleeper: Sleeper, has_others: bool| {
            let is_long = command.of(sleeper.commands) >= SLICE_NANOS_MIN;
            !sleeper.may_visit || (is_long && (has_work || has_clients || has_others)) || (is_full && !has_others)
        };
        self.mesh.next_sleeper_if(is_worth_it).map(|sleeper| sleeper.core)
    }

    /// Whether other cores may visit this one during the sleep that it is about to begin.
    pub fn may_be_visited(&self) -> bool {
        let log = &self.core.log;
        // Such work needs the shard in place when the core is awake, so the core must see it come back.
        let has_steps = self.has_slices() || self.is_cutting() || self.durability.is_loading() || self.cluster.is_exporting();
        let has_own_work = has_steps || (!self.locks.is_quiet() && self.locks.waiting().any(Queued::needs_own_thread));
        self.core.node.cores > 1 && log.is_idle(false) && !log.is_failing() && !has_own_work
    }

    pub fn read_mail_as_visitor(&mut self) {
        self.begin_slice();
        self.look_at_node();
        // An allowance goes by the counter of one thread.
        let own = std::mem::take(&mut self.background.allowance);
        let end = self.mesh.receive();
        self.read_messages(end, Message::suits_visitor);
        self.background.allowance = own;
        self.tell_caches();
    }

    /// Sends the answers of a visit, after the visitor has written what it can of the log. False: the core has to wake up.
    pub fn end_visit(&mut self) -> bool {
        let is_written = self.core.log.is_idle(false);
        // With `always` the answers are held until the disk has their changes.
        if is_written || self.core.config.appendfsync == AppendFsync::Always {
            self.publish_candidate();
            self.send_feed();
            self.post_all();
        }
        let core = &self.core;
        let must_evict = self.special.memory_limited && core.node.per_core[core.id].asked_bytes.load(Ordering::Relaxed) > 0;
        let has_work = self.has_turns_due() || self.mesh.has_received() || self.has_slices() || self.locks.has_backlog();
        is_written && !core.io.needs_ring() && !must_evict && !has_work && !self.is_cutting()
    }
}
