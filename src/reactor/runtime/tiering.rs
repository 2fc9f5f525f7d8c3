//! A core's transfers of the tier: the reads that its commands wait for, and its share of the writes and compactions.

use super::kind;
use crate::core::Core;
use crate::core::tiering::file::DirectIo;
use crate::reactor::{Completion, Kernel, Token};
use kvshard::tier::{BLOCK_BYTES, Transfer};
use slab::Slab;
use std::collections::VecDeque;

/// Further reads of values wait until one has ended.
const READS_MAX: usize = 128;
const READ_BYTES_MAX: usize = 2 << 20;
/// Writes and compactions in flight.
const BACKGROUND_MAX: usize = 2;
/// Buffers up to this size are used again, as a new one costs page faults.
const SPARE_BYTES_MAX: usize = 3 * BLOCK_BYTES;

#[derive(Default)]
pub(super) struct Transfers {
    waiting: VecDeque<Transfer>,
    /// Each with its beginning on the core's clock.
    flights: Slab<(Transfer, u64)>,
    background: usize,
    read_bytes: usize,
    /// At most [`READS_MAX`].
    spare_buffers: Vec<Vec<u8>>,
}

impl Transfers {
    /// Begins the transfers that are due.
    #[inline]
    pub(super) fn begin(&mut self, ring: &mut impl Kernel, core: &mut Core) {
        let Some(tiering) = &core.view.node().tiering else { return };
        self.waiting.extend(core.store.reads.drain());
        while let Some(transfer) = self.next_read().or_else(|| {
            let is_due = self.background < BACKGROUND_MAX && tiering.tier.has_transfers();
            is_due.then(|| tiering.tier.next_transfer()).flatten().inspect(|_| self.background += 1)
        }) {
            let io = DirectIo::of(&transfer, self.spare_buffers.pop_if(|_| transfer.is_fetch()).unwrap_or_default());
            let index = self.flights.insert((transfer, core.view.time.nanos()));
            ring.transfer(&tiering.file, io, Token::new(kind::TIER, 0, index as u32));
        }
    }

    fn next_read(&mut self) -> Option<Transfer> {
        let has_room = self.flights.len() - self.background < READS_MAX && self.read_bytes < READ_BYTES_MAX;
        has_room.then(|| self.waiting.pop_front()).flatten().inspect(|read| self.read_bytes += read.bytes())
    }

    pub(super) fn complete(&mut self, core: &mut Core, completion: Completion) {
        let (transfer, began_nanos) = self.flights.remove(completion.token.index() as usize);
        match transfer.is_fetch() {
            true => self.read_bytes -= transfer.bytes(),
            false => self.background -= 1,
        }
        let file = &core.view.node().tiering.as_ref().expect("it has begun the transfer").file;
        let nanos = core.view.time.nanos() - began_nanos;
        let buffer = completion.bytes.unwrap_or_default();
        let is_spare = transfer.is_fetch() && buffer.capacity() <= SPARE_BYTES_MAX;
        file.finish(Some(core.view.id()), transfer, completion.result.map_err(Into::into), &buffer, nanos);
        self.spare_buffers.extend(is_spare.then_some(buffer));
        core.requests.is_turn_due = true;
    }
}
