//! Applies the primary's replication stream on a replica. The first core runs it through a client without a socket, so its
//! commands reach all cores like those of any other client. With split shards, all cores [`divide`] long parts beforehand.
//!
//! Parts of the stream start in order, each once the previous one has been consumed; other cores' replies to earlier parts may
//! still be outstanding. A part counts as applied when all its commands have completed, and is then reported to the peers
//! executor.
//!
//! A save needs the stream offset of its cut, so it pauses the stream between two parts until the cut is made.

use crate::core::Core;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::journal::Journal;
use crate::core::reorder::ReplySeq;
use crate::core::session::Session;
use crate::core::view::CoreView;
use crate::dispatch::clients;
use crate::dispatch::clients::blocked::BlockedClients;
use crate::dispatch::group::{Stretch, divide};
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::MeshRequest;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::upkeep::spill::Spiller;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Mark;
use crate::exchange::peers::ToPeers;
use crate::exchange::phase::Phase;
use crate::persistence::checkpoint::Checkpoint;
use bytes::Bytes;
use crossbeam_channel::{Receiver, bounded};
use kvreplication::applying::GIVEN_MAX;
use kvshard::ShardId;
use kvshard::keyspace::ClientId;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The lengths of the parts that are divided in advance. A shorter part is not worth a message to another core, and a longer one
/// has a huge command. Tests have a low minimum, so that the simulated node has such parts.
const DIVIDED_BYTES: Range<usize> = if cfg!(test) { 100 } else { 8 << 10 }..256 << 10;

/// Whole commands of the stream.
pub(crate) struct ReceivedPart {
    pub bytes: Vec<u8>,
    /// The database that is selected before them.
    pub db: u32,
    /// The stream offset after these commands; if they end inside a MULTI block, the offset before that block.
    pub end: u64,
}

enum QueuedPart {
    Whole(Vec<u8>),
    Dividing(Receiver<Vec<Stretch>>),
    /// No commands, but a mark for all logs. It waits until the earlier parts are applied.
    Mark(Arc<Mark>, Option<Checkpoint>),
}

#[derive(Default)]
pub(crate) struct Applier {
    /// The connection that runs the commands, with its generation.
    client: Option<(ConnectionId, u32)>,
    /// The parts that have not been started, each with its end offset.
    queue: VecDeque<(QueuedPart, u64)>,
    /// See [`Mesh::delegate`](crate::dispatch::mesh::Mesh::delegate).
    turn: usize,
    /// End offset of the part that is being consumed, if any.
    current: Option<u64>,
    /// The stretches of the current part that the connection has not got yet.
    stretches: VecDeque<Stretch>,
    /// Parts consumed but not yet applied: the last reply that each waits for, and its end offset.
    outstanding: VecDeque<(Option<ReplySeq>, u64)>,
    /// See [`Journal::marks_taken`].
    marks_posted: u64,
}

impl Applier {
    /// No part is queued or in progress.
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.is_between_parts()
    }

    /// Every part that was started has been applied.
    fn is_between_parts(&self) -> bool {
        self.current.is_none() && self.outstanding.is_empty()
    }

    /// Whether a posted mark is still in this core's mailbox. The next part must wait then, because its first command could run
    /// on this core's shard at once, ahead of the mark.
    fn awaits_mark(&self, journal: &Journal) -> bool {
        journal.marks_taken() < self.marks_posted
    }

    /// Starts the next part if it is ready, and the previous one has been consumed.
    fn begin_next(&mut self) -> Option<()> {
        let (part, end) = self.queue.front_mut().filter(|_| self.current.is_none())?;
        match part {
            QueuedPart::Whole(bytes) => self.stretches.push_back(Stretch { bytes: std::mem::take(bytes).into(), divided: None }),
            QueuedPart::Mark(..) => return None,
            QueuedPart::Dividing(stretches) => self.stretches.extend(stretches.try_recv().ok()?),
        }
        self.current = Some(*end);
        self.queue.pop_front().map(drop)
    }

    /// Checks the connection's progress. Returns the number of newly applied parts and the end offset of the last one.
    fn take_applied(&mut self, connection: &Connection) -> Option<(usize, u64)> {
        let reorder = &connection.link.output.reorder;
        if has_consumed(connection)
            && self.stretches.is_empty()
            && let Some(end) = self.current.take()
        {
            let last = (!reorder.is_empty()).then(|| reorder.youngest());
            self.outstanding.push_back((last, end));
        }
        let is_applied = |(last, _): &(Option<ReplySeq>, u64)| last.is_none_or(|last| reorder.has_passed(last));
        let applied = self.outstanding.iter().take_while(|part| is_applied(part)).count();
        self.outstanding.drain(..applied).next_back().map(|(_, end)| (applied, end))
    }
}

impl Applier {
    /// Queues a received part of the stream.
    pub(crate) fn push(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        mesh: &mut Mesh,
        ReceivedPart { bytes, db, end }: ReceivedPart,
    ) {
        if view.has_all_keys() || !DIVIDED_BYTES.contains(&bytes.len()) {
            return self.queue.push_back((QueuedPart::Whole(bytes), end));
        }
        let index = self.connect(view, connections);
        let session = Session { db, ..connections[index].client.session };
        let (sender, stretches) = bounded(1);
        mesh.delegate(&mut self.turn, move |core, mesh| {
            let _stream_has_ended = sender.send(divide(&core.view, session, &Bytes::from(bytes)));
            mesh.nudge(ShardId::FIRST);
        });
        self.queue.push_back((QueuedPart::Dividing(stretches), end));
    }

    pub(crate) fn push_mark(&mut self, mark: Arc<Mark>, checkpoint: Option<Checkpoint>) {
        self.queue.push_back((QueuedPart::Mark(mark, checkpoint), 0));
    }

    /// Posts the mark that is due. All cores put it into their logs after the same window.
    fn place_mark(&mut self, Core { view, journal, .. }: &Core, mesh: &mut Mesh) -> bool {
        let Some((QueuedPart::Mark(mark, checkpoint), _)) =
            self.queue.front().filter(|_| self.is_between_parts() && !self.awaits_mark(journal))
        else {
            return false;
        };
        let replication = &view.node().replication;
        let is_valid = replication.is_replica() && !replication.has_gap.load(Ordering::Acquire);
        mesh.request(view.id(), MeshRequest::Mark(mark.clone(), checkpoint.filter(|_| is_valid).map(Box::new)));
        mesh.require_place();
        self.marks_posted = journal.marks_taken() + 1;
        self.queue.pop_front();
        true
    }

    /// Ends the stream and discards the parts that have not been started.
    pub(crate) fn forget(&mut self, core: &mut Core, mesh: &mut Mesh, blocked: &mut BlockedClients) {
        if let Some(index) = self.client(&core.connections) {
            clients::connection_ended(core, mesh, blocked, index);
        }
        *self = Applier::default();
        core.view.node().replication.set_stream_behind(false);
        core.view.node().replication.is_within_part.store(false, Ordering::Release);
    }

    fn client(&self, connections: &Connections) -> Option<ConnectionId> {
        let (index, generation) = self.client?;
        connections.get(index).filter(|connection| connection.generation == generation).map(|_| index)
    }

    fn connect(&mut self, view: &CoreView, connections: &mut Connections) -> ConnectionId {
        self.client(connections)
            .unwrap_or_else(|| self.client.insert(connections.add_internal_client(ClientId::PRIMARY, view.steady())).0)
    }

    /// Reports work as due if answers that came late in the turn let the stream continue.
    #[inline]
    pub(crate) fn outlook(&self, connections: &Connections, mesh: &Mesh) -> Outlook {
        let Some(connection) = self.client(connections).map(|index| &connections[index]) else { return Outlook::IDLE };
        let is_applied =
            |(last, _): &(Option<ReplySeq>, u64)| last.is_none_or(|last| connection.link.output.reorder.has_passed(last));
        let may_go_on = self.current.is_some() && has_consumed(connection) && !mesh.is_full();
        Outlook::DUE_NOW.when(may_go_on || self.outstanding.front().is_some_and(is_applied))
    }

    /// Continues applying the stream. Returns whether it has made progress, and the connection's next commands.
    #[inline]
    pub(crate) fn advance(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        spiller: &mut Spiller,
    ) -> (bool, Option<(ConnectionId, Stretch)>) {
        let is_held = core.view.id() == ShardId::FIRST && core.view.node().replication.stream_holds.load(Ordering::Acquire) > 0;
        if self.is_empty() && !is_held {
            return (false, None);
        }
        let awaits_tier = spiller.holds_writers(&core.view);
        let (has_advanced, next) = self.apply_parts(core, is_held, mesh.is_full(), awaits_tier);
        core.view.node().replication.is_stream_held.store(is_held && self.is_between_parts(), Ordering::Release);
        (self.place_mark(core, mesh) || has_advanced, next)
    }

    fn apply_parts(
        &mut self,
        core: &mut Core,
        is_held: bool,
        is_mesh_full: bool,
        awaits_tier: bool,
    ) -> (bool, Option<(ConnectionId, Stretch)>) {
        let Core { view, journal, connections, .. } = core;
        let index = self.connect(view, connections);
        let applied = self.take_applied(&connections[index]);
        if let Some((parts, end)) = applied {
            view.node().replication.mailbox().tell_on(view.id(), ToPeers::Applied { parts, end });
        }
        // During DEBUG RELOAD or DEBUG LOADAOF on a replica the next part must wait: the data set being loaded would not contain
        // it.
        let is_loading = view.node().persistence.phase() == Phase::Loading;
        if !is_held && !is_loading && !awaits_tier && !self.awaits_mark(journal) {
            self.begin_next();
        }
        let replication = &view.node().replication;
        let parts = self.queue.len() + self.outstanding.len() + usize::from(self.current.is_some());
        // The replica counts as behind from when it has as many parts as the link hands out at once, until it has none.
        replication.set_stream_behind(parts >= GIVEN_MAX || (parts > 0 && replication.is_stream_behind()));
        replication.is_within_part.store(!self.is_between_parts(), Ordering::Release);
        let may_go = |next: &mut Stretch| has_consumed(&connections[index]) && !(is_mesh_full && next.divided.is_some());
        let next = self.stretches.pop_front_if(may_go);
        (applied.is_some() || next.is_some(), next.map(|next| (index, next)))
    }
}

fn has_consumed(connection: &Connection) -> bool {
    connection.link.input.pending() == 0 && connection.stall == Stall::None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::clock::SteadyMs;

    #[test]
    fn a_part_is_applied_when_its_last_reply_has_come() {
        let mut applier = Applier::default();
        let mut connection = Connection::new(ClientId::PRIMARY, -1, 1, String::new(), String::new(), true, SteadyMs(0));
        applier.queue.extend([10, 20, 30].map(|end| (QueuedPart::Whole(vec![b'.']), end)));
        let next = |applier: &mut Applier| applier.begin_next().and_then(|()| applier.stretches.pop_front());

        // The first part stalls, then is consumed; a reply from another core is outstanding.
        connection.link.input.replace(next(&mut applier).expect("a part").bytes.into());
        assert!(applier.take_applied(&connection).is_none() && next(&mut applier).is_none());
        connection.link.input.discard();
        let owed = connection.link.output.reorder.await_reply();
        assert!(applier.take_applied(&connection).is_none() && !applier.is_between_parts());

        // The second part starts meanwhile. Its replies are ready, but queued behind the outstanding one.
        assert!(next(&mut applier).is_some() && applier.take_applied(&connection).is_none());
        connection.link.output.fill(owed, b"");
        assert_eq!(applier.take_applied(&connection), Some((2, 20)));
        assert!(applier.is_between_parts() && !applier.is_empty());

        assert!(next(&mut applier).is_some());
        assert_eq!((applier.take_applied(&connection), applier.is_empty()), (Some((1, 30)), true));
    }
}
