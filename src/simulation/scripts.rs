//! Errors that scripts and functions cause. A client may get one only if its cause existed after the command was sent.

use super::workload;
use kvshard::ShardId;
use std::collections::BTreeSet;

/// The last moment at which each cause existed, by the logical clock of [`Channels`](super::channels::Channels). `None`: never.
#[derive(Default)]
pub(crate) struct ScriptErrors {
    /// The cores whose scripts have exceeded `busy-reply-threshold`.
    busy_cores: BTreeSet<ShardId>,
    busy: Option<usize>,
    killed: Option<usize>,
    no_library: Option<usize>,
}

/// The last moment of a cause that still exists.
const LASTS: Option<usize> = Some(usize::MAX);

impl ScriptErrors {
    pub(crate) fn set_busy(&mut self, core: ShardId, is_busy: bool, moment: usize) {
        self.busy_cores.remove(&core);
        self.busy_cores.extend(is_busy.then_some(core));
        self.busy = if self.busy_cores.is_empty() { Some(moment) } else { LASTS };
    }

    pub(crate) fn kill(&mut self, moment: usize) {
        self.killed = Some(moment);
    }

    pub(crate) fn set_library(&mut self, exists: bool, moment: usize) {
        self.no_library = if exists { self.no_library.min(Some(moment)) } else { LASTS };
    }

    /// Checks the reply to the command `words`, which was sent at the moment `sent`.
    pub(crate) fn check(&self, words: &[Vec<u8>], sent: usize, reply: &[u8]) -> Result<(), String> {
        let Some(error) = reply.strip_prefix(b"-") else { return Ok(()) };
        let error = error.strip_prefix(b"EXECABORT Transaction discarded because of: ").unwrap_or(error);
        // SCRIPT KILL gets BUSY while any function runs, and FUNCTION KILL while any script does.
        let busy = if words.get(1).is_some_and(|word| word == b"KILL") { LASTS } else { self.busy };
        let causes = [("BUSY ", busy), ("ERR Script killed", self.killed), ("ERR Function not found", self.no_library)];
        if causes.iter().any(|(start, last)| error.starts_with(start.as_bytes()) && *last < Some(sent)) {
            return Err(format!("an error without a cause: {} for {}", workload::text(reply), workload::shown(words)));
        }
        Ok(())
    }
}
