//! The requests of commands and of other threads to a core's loop.

use crate::exchange::coordinator::ToCore;
use crate::exchange::persistence::Saving;
use crossbeam_channel::Receiver;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Requests {
    /// Messages from the coordinator.
    inbox: Receiver<ToCore>,
    /// Saves that were requested on this core and wait for their cut.
    to_save: Vec<Saving>,
    /// A rewrite of the append-only file was requested on this core.
    to_rewrite: bool,
    /// DEBUG AOF-FLUSH-SLEEP: delay of each write to this core's segment. The core sleeps during the delay, except under
    /// `always`.
    pub flush_sleep: Duration,
    /// DEBUG PAUSE-CRON: the periodic work is left out.
    pub is_cron_paused: bool,
    /// An event may have left work for the next turn, so the core must not sleep.
    pub is_turn_due: bool,
    /// The content of the latest [`ToCore::ReadLinks`], until the reactor takes it.
    pub links_to_read: Option<Option<Arc<OwnedFd>>>,
}

impl Requests {
    pub(crate) fn new(inbox: Receiver<ToCore>) -> Requests {
        Requests {
            inbox,
            to_save: Vec::new(),
            to_rewrite: false,
            flush_sleep: Duration::ZERO,
            is_cron_paused: false,
            is_turn_due: false,
            links_to_read: None,
        }
    }

    pub(crate) fn save(&mut self, saving: Saving) {
        self.to_save.push(saving);
    }

    pub(crate) fn rewrite(&mut self) {
        self.to_rewrite = true;
    }

    /// Whether a save or a rewrite waits for all shards.
    pub(crate) fn has_saves(&self) -> bool {
        self.to_rewrite || !self.to_save.is_empty()
    }

    pub(crate) fn take_saves(&mut self) -> Vec<Saving> {
        std::mem::take(&mut self.to_save)
    }

    pub(crate) fn take_rewrite(&mut self) -> bool {
        std::mem::take(&mut self.to_rewrite)
    }

    /// The next message from the coordinator, if one has arrived.
    pub(crate) fn next_message(&self) -> Option<ToCore> {
        self.inbox.try_recv().ok()
    }

    pub(crate) fn has_messages(&self) -> bool {
        !self.inbox.is_empty()
    }
}
