//! Applies the primary's replication stream on a replica. The first core runs it through a client without a socket, so its
//! commands reach all cores like those of any other client.
//!
//! Parts of the stream start in order, each once the previous one has been consumed; other cores' replies to earlier parts may
//! still be outstanding. A part counts as applied when all its commands have completed, and is then reported to the peers
//! executor.
//!
//! A save needs the stream offset of its cut, so it pauses the stream between two parts until the cut is made.

use crate::core::Core;
use crate::core::connection::{Connection, Stall};
use crate::core::reorder::ReplyPlace;
use crate::dispatch::clients;
use crate::dispatch::clients::blocked::BlockedClients;
use crate::dispatch::host::Host;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use crate::exchange::phase::Phase;
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

/// Whole commands of the stream.
pub struct ReceivedPart {
    pub bytes: Vec<u8>,
    /// The stream offset after these commands; if they end inside a MULTI block, the offset before that block.
    pub end: u64,
}

#[derive(Default)]
pub struct Applier {
    /// The connection that runs the commands, with its generation.
    client: Option<(ConnectionId, u32)>,
    queue: VecDeque<ReceivedPart>,
    /// End offset of the part that is being consumed, if any.
    current: Option<u64>,
    /// Parts consumed but not yet applied: the last reply that each waits for, and its end offset.
    outstanding: VecDeque<(Option<ReplyPlace>, u64)>,
}

impl Applier {
    /// No part is queued or in progress.
    fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.is_between_parts()
    }

    /// Every part that was started has been applied.
    fn is_between_parts(&self) -> bool {
        self.current.is_none() && self.outstanding.is_empty()
    }

    /// Starts the next part if the previous one has been consumed. Returns its commands.
    fn begin_next(&mut self) -> Option<Vec<u8>> {
        if self.current.is_some() {
            return None;
        }
        let ReceivedPart { bytes, end } = self.queue.pop_front()?;
        self.current = Some(end);
        Some(bytes)
    }

    /// Checks the connection's progress. Returns the number of newly applied parts and the end offset of the last one.
    fn take_applied(&mut self, connection: &Connection) -> Option<(usize, u64)> {
        let reorder = &connection.link.reorder;
        if connection.link.pending_input() == 0
            && connection.stall == Stall::None
            && let Some(end) = self.current.take()
        {
            let last = (!reorder.is_empty()).then(|| reorder.youngest());
            self.outstanding.push_back((last, end));
        }
        let is_applied = |(last, _): &(Option<ReplyPlace>, u64)| last.is_none_or(|last| reorder.has_passed(last));
        let applied = self.outstanding.iter().take_while(|part| is_applied(part)).count();
        self.outstanding.drain(..applied).next_back().map(|(_, end)| (applied, end))
    }
}

impl Applier {
    /// Queues a received part of the stream.
    pub fn push(&mut self, part: ReceivedPart) {
        self.queue.push_back(part);
    }

    /// Ends the stream and discards the parts that have not been started.
    pub fn forget(&mut self, host: &mut Host, blocked: &mut BlockedClients) {
        if let Some(index) = self.client(&host.core) {
            clients::connection_ended(host, blocked, index);
        }
        *self = Applier::default();
        host.core.node.replication.is_within_part.store(false, Ordering::Release);
    }

    fn client(&self, core: &Core) -> Option<ConnectionId> {
        let (index, generation) = self.client?;
        core.connections.get(index).filter(|connection| connection.generation == generation).map(|_| index)
    }

    /// Continues applying the stream. Returns whether it has made progress, and the connection if that has new input.
    #[inline]
    pub fn advance(&mut self, core: &mut Core) -> (bool, Option<ConnectionId>) {
        let is_held = core.id == ShardId::FIRST && core.node.replication.stream_holds.load(Ordering::Acquire) > 0;
        if self.is_empty() && !is_held {
            return (false, None);
        }
        self.apply_parts(core, is_held)
    }

    fn apply_parts(&mut self, core: &mut Core, is_held: bool) -> (bool, Option<ConnectionId>) {
        let index = match self.client(core) {
            Some(index) => index,
            None => {
                let client = core.add_internal_client(ClientId::PRIMARY);
                self.client = Some(client);
                client.0
            }
        };
        let applied = self.take_applied(&core.connections[index]);
        if let Some((parts, end)) = applied {
            core.tell_peers(ToPeers::Applied { parts, end });
        }
        // During DEBUG RELOAD or DEBUG LOADAOF on a replica the next part must wait: the data set being loaded would not contain
        // it.
        let is_loading = core.node.persistence.phase() == Phase::Loading;
        let next = if is_held || is_loading { None } else { self.begin_next() };
        let (replication, is_between_parts) = (&core.node.replication, self.is_between_parts());
        replication.is_within_part.store(!is_between_parts, Ordering::Release);
        replication.is_stream_held.store(is_held && is_between_parts, Ordering::Release);
        let Some(bytes) = next else { return (applied.is_some(), None) };
        let link = &mut core.connections[index].link;
        (link.query, link.query_at) = (bytes, 0);
        (true, Some(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_applied_when_its_last_reply_has_come() {
        let mut applier = Applier::default();
        let mut connection = Connection::new(ClientId::PRIMARY, -1, 1, String::new(), String::new(), true, 0);
        applier.queue.extend([10, 20, 30].map(|end| ReceivedPart { bytes: vec![b'.'], end }));

        // The first part stalls, then is consumed; a reply from another core is outstanding.
        connection.link.query = applier.begin_next().expect("a part");
        assert!(applier.take_applied(&connection).is_none() && applier.begin_next().is_none());
        connection.link.query.clear();
        let owed = connection.link.reorder.await_reply();
        assert!(applier.take_applied(&connection).is_none() && !applier.is_between_parts());

        // The second part starts meanwhile. Its replies are ready, but queued behind the outstanding one.
        assert!(applier.begin_next().is_some() && applier.take_applied(&connection).is_none());
        connection.link.fill(owed, b"");
        assert_eq!(applier.take_applied(&connection), Some((2, 20)));
        assert!(applier.is_between_parts() && !applier.is_empty());

        assert!(applier.begin_next().is_some());
        assert_eq!((applier.take_applied(&connection), applier.is_empty()), (Some((1, 30)), true));
    }
}
