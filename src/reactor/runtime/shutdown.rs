//! The end of a core's loop: the kernel's part of the engine's [shutdown](crate::dispatch::engine::shutdown).

use super::{Runtime, kind, serve_log};
use crate::reactor::Kernel;
use std::time::Duration;

impl<K: Kernel> Runtime<K> {
    /// Finishes the work in flight, writes the rest of the log, sends the remaining output, and closes all connections.
    pub(super) fn finish(mut self) -> std::io::Result<()> {
        if let Some(mut last) = self.engine.begin_last_mail() {
            while self.engine.serve_last_mail(&last) {
                self.begin_transfers();
                self.engine.post_last_mail(&mut last, |host| serve_log(&mut self.ring, host, true));
                self.ring.submit_and_wait(Some(Duration::from_micros(100)))?;
                self.complete_output();
            }
        }
        let until_nanos = self.engine.close_log();
        serve_log(&mut self.ring, self.engine.host(), true);
        while self.engine.awaits_log(until_nanos) {
            self.ring.submit_and_wait(Some(Duration::from_millis(10)))?;
            self.complete_output();
            serve_log(&mut self.ring, self.engine.host(), true);
        }
        self.engine.host().post_all();
        self.flush_output();
        let fds = self.engine.sockets().all();
        self.ring.submit_and_wait(Some(Duration::from_millis(1)))?;
        for fd in fds {
            self.ring.close(fd);
        }
        self.ring.submit();
        Ok(())
    }

    /// Handles the completions of the log, of sends and of the tier. Ignores client input, because new commands would not be
    /// logged.
    fn complete_output(&mut self) {
        self.engine.refresh_time();
        while let Some(completion) = self.ring.next_completion() {
            if matches!(completion.token.kind(), kind::LOG | kind::SEND | kind::TIER) {
                self.complete(completion);
            }
        }
    }
}
