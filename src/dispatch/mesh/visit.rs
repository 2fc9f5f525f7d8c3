//! Visits: a core that has sent work to a sleeping core does that work itself, with the sleeper's engine.
//!
//! Waking a core and waiting for its answer costs more than dozens of commands, and under light load most cores sleep most of the
//! time. A visitor reads the sleeper's mailbox and writes its log exactly as the sleeper would, so a visit adds no rule to the
//! protocol. It leaves alone what needs the sleeper's own thread (Lua, jobs, sockets, the ring), and wakes the sleeper for that.
//! A sleeper that wakes meanwhile waits until the visit is over.

use super::Sleeper;
use super::message::Message;
use crate::config::values::AppendFsync;
use crate::dispatch::Engine;
use crate::dispatch::background::balance::FULL_PERCENT;
use crate::dispatch::txn::participant::Queued;
use crate::observe::clock::wall_ms;
use std::sync::atomic::Ordering;

/// A core without time to spare wakes another one for this many commands, as the two then work side by side.
const WORTH_WAKING: usize = 64;

impl Engine {
    /// Whether this core would rather handle a sleeper's new messages than wake it.
    pub fn wants_to_visit(&self, sleeper: Sleeper) -> bool {
        let is_full = || self.core.node.per_core[self.core.id].load_percent.load(Ordering::Relaxed) >= FULL_PERCENT;
        sleeper.may_visit && !(sleeper.commands >= WORTH_WAKING && is_full())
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
        self.core.now = wall_ms();
        self.look_at_node();
        // An allowance goes by the counter of one thread.
        let own = std::mem::take(&mut self.background.allowance);
        self.read_messages(Message::suits_visitor);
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
