//! Applies the primary's replication stream on a replica. The first core runs it through a client without a socket, so its
//! commands reach all cores like those of any other client.
//!
//! Parts of the stream start in order, each once the previous one has been consumed; other cores' replies to earlier parts may
//! still be outstanding. A part counts as applied when all its commands have completed, and is then reported to the peers
//! executor.
//!
//! A save needs the stream offset of its cut, so it pauses the stream between two parts until the cut is made.

use crate::core::connection::{Connection, Stall};
use crate::core::reorder::Place;
use crate::dispatch::Engine;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use crate::exchange::phase::Phase;
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;

/// Whole commands of the stream.
pub struct Part {
    pub bytes: Vec<u8>,
    /// The stream offset after these commands; if they end inside a MULTI block, the offset before that block.
    pub end: u64,
}

#[derive(Default)]
pub struct Applier {
    /// The connection that runs the commands, with its generation.
    client: Option<(ConnectionId, u32)>,
    queue: VecDeque<Part>,
    /// End offset of the part that is being consumed, if any.
    current: Option<u64>,
    /// Parts consumed but not yet applied: the last reply that each waits for, and its end offset.
    outstanding: VecDeque<(Option<Place>, u64)>,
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
        let Part { bytes, end } = self.queue.pop_front()?;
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
        let is_applied = |(last, _): &(Option<Place>, u64)| last.is_none_or(|last| reorder.has_passed(last));
        let applied = self.outstanding.iter().take_while(|part| is_applied(part)).count();
        self.outstanding.drain(..applied).next_back().map(|(_, end)| (applied, end))
    }
}

impl Engine {
    /// Queues a received part of the stream.
    pub fn stream_part(&mut self, part: Part) {
        self.durability.applier.queue.push_back(part);
    }

    /// Ends the stream and discards the parts that have not been started.
    pub fn forget_stream(&mut self) {
        if let Some(index) = self.applying_client() {
            self.connection_ended(index);
        }
        self.durability.applier = Applier::default();
        self.core.node.replication.is_within_part.store(false, Ordering::Release);
    }

    fn applying_client(&self) -> Option<ConnectionId> {
        let (index, generation) = self.durability.applier.client?;
        self.core.connections.get(index).filter(|connection| connection.generation == generation).map(|_| index)
    }

    /// Continues applying the stream. True if it made progress.
    #[inline]
    pub fn apply_stream(&mut self) -> bool {
        let is_held = self.core.id == ShardId::FIRST && self.core.node.replication.stream_holds.load(Ordering::Acquire) > 0;
        if self.durability.applier.is_empty() && !is_held {
            return false;
        }
        self.apply_parts(is_held)
    }

    fn apply_parts(&mut self, is_held: bool) -> bool {
        let index = match self.applying_client() {
            Some(index) => index,
            None => {
                let client = self.inner_client(ClientId::PRIMARY);
                self.durability.applier.client = Some(client);
                client.0
            }
        };
        let applied = self.durability.applier.take_applied(&self.core.connections[index]);
        if let Some((parts, end)) = applied {
            self.core.tell_peers(ToPeers::Applied { parts, end });
        }
        // During DEBUG RELOAD or DEBUG LOADAOF on a replica the next part must wait: the data set being loaded would not contain
        // it.
        let is_loading = self.core.node.persistence.phase() == Phase::Loading;
        let next = if is_held || is_loading { None } else { self.durability.applier.begin_next() };
        let (replication, is_between_parts) = (&self.core.node.replication, self.durability.applier.is_between_parts());
        replication.is_within_part.store(!is_between_parts, Ordering::Release);
        replication.is_stream_held.store(is_held && is_between_parts, Ordering::Release);
        let any = applied.is_some() || next.is_some();
        if let Some(bytes) = next {
            let connection = &mut self.core.connections[index];
            (connection.link.query, connection.link.query_at) = (bytes, 0);
            self.continue_input(index);
        }
        any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::persistence::Saving;
    use crate::exchange::replication::Mode;
    use crate::simulation::node::lone_engine;

    /// A cut that was begun before the node became a replica has not paused the stream.
    #[test]
    fn a_cut_within_a_part_gets_no_offset() {
        for is_reported in [false, true] {
            let (mut engine, to_peers) = lone_engine();
            engine.core.node.replication.set_mode(Mode { feeds: false, is_replica: true });
            engine.stream_part(Part { bytes: b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n".to_vec(), end: 21 });
            engine.apply_stream();
            if is_reported {
                engine.apply_stream();
            }
            engine.begin_cut(Saving::Background);
            engine.finish_work();
            assert!(engine.core.shard.as_ref().is_some_and(|shard| shard.is_cutting() && shard.key_count() == 1));
            assert_eq!(to_peers.try_iter().any(|message| matches!(message, ToPeers::Cut { .. })), is_reported);
        }
    }

    #[test]
    fn a_part_is_applied_when_its_last_reply_has_come() {
        let mut applier = Applier::default();
        let mut connection = Connection::new(ClientId::PRIMARY, -1, 1, String::new(), String::new(), true, 0);
        applier.queue.extend([10, 20, 30].map(|end| Part { bytes: vec![b'.'], end }));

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

    #[test]
    fn the_stream_before_a_new_data_set_is_forgotten() {
        let (mut engine, _to_peers) = lone_engine();
        let part = |end| Part { bytes: b"*2\r\n$4\r\nINCR\r\n$1\r\na\r\n".to_vec(), end };
        [24, 48].map(part).into_iter().for_each(|part| engine.stream_part(part));
        assert!(engine.apply_stream(), "the first part is begun, the second one waits");
        engine.forget_stream();
        assert!(!engine.apply_stream());
    }
}
