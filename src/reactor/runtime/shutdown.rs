//! The end of a core's loop: it finishes the work in flight, writes the rest of its log, and closes its connections.

use super::{Runtime, kind};
use crate::reactor::Kernel;
use std::os::fd::RawFd;
use std::time::Duration;

/// At shutdown, how long a core waits for the other cores to finish work that involves it.
const LAST_MAIL_NANOS: u64 = 2_000_000_000;
/// How long shutdown waits for the log to reach the disk.
const LAST_WRITES_NANOS: u64 = 30_000_000_000;

impl<K: Kernel> Runtime<K> {
    /// At shutdown, keeps serving the other cores until all have finished their work in flight. Every acknowledged write is then
    /// in a log.
    fn end_together(&mut self) -> std::io::Result<()> {
        let node = self.engine.host.core.view.node().clone();
        let until = self.engine.host.core.view.time.nanos() + LAST_MAIL_NANOS;
        let mut is_quiet = false;
        while node.shutdown.quiet() < node.cores && self.engine.host.core.view.time.nanos() < until {
            self.engine.resume_fetched();
            self.read_last_mail();
            self.transfers.begin(&mut self.ring, &mut self.engine.host.core);
            self.engine.host.post_requests();
            self.engine.host.deliver();
            self.serve_log(true);
            self.engine.host.post_all();
            self.engine.host.mesh.wake_sleepers();
            if !is_quiet && self.engine.has_finished_work() {
                is_quiet = true;
                node.shutdown.count_quiet();
            }
            self.ring.submit_and_wait(Some(Duration::from_micros(100)))?;
            self.complete_output();
        }
        self.read_last_mail();
        Ok(())
    }

    /// Handles the completions of log operations and sends during shutdown. Client input is ignored, because new commands would
    /// not be logged.
    fn complete_output(&mut self) {
        self.engine.host.core.view.time.refresh();
        while let Some(completion) = self.ring.next_completion() {
            match completion.token.kind() {
                kind::LOG => self.logged(completion),
                kind::SEND => self.sent(completion),
                kind::TIER => self.transfers.complete(&mut self.engine.host.core, completion),
                _ => {}
            }
        }
    }

    /// Shuts the core down: writes the rest of the log, sends the remaining output, and closes all connections.
    pub(super) fn finish(mut self) -> std::io::Result<()> {
        // After the last save all shards are still claimed, so no work is in flight between cores.
        if !self.engine.host.core.view.node().persistence.phase().is_last_save() {
            self.end_together()?;
        }
        self.engine.host.post_requests();
        self.engine.read_light_mail();
        self.engine.host.deliver();
        let core = &mut self.engine.host.core;
        core.journal.close_log(&core.view);
        let until = self.engine.host.core.view.time.nanos() + LAST_WRITES_NANOS;
        self.serve_log(true);
        while !self.engine.host.core.journal.log.is_idle(true) && self.engine.host.core.view.time.nanos() < until {
            self.ring.submit_and_wait(Some(Duration::from_millis(10)))?;
            self.complete_output();
            self.serve_log(true);
        }
        self.engine.host.post_all();
        self.flush_output();
        let fds: Vec<RawFd> =
            self.engine.host.core.connections.clients().map(|(_, connection)| connection.link.socket.fd()).collect();
        self.ring.submit_and_wait(Some(Duration::from_millis(1)))?;
        fds.into_iter().for_each(|fd| self.ring.close(fd));
        self.ring.submit();
        Ok(())
    }
}
