//! A core's transfers of the tier: the reads that its commands wait for, and its share of the writes and compactions.

use super::kind;
use crate::core::Core;
use crate::core::tiering::file::{ALIGNMENT, DirectIo};
use crate::reactor::{Completion, Kernel, Token};
use kvshard::tier::{BLOCK_BYTES_MIN, Transfer};
use slab::Slab;

/// Writes and compactions in flight.
const BACKGROUND_MAX: usize = 2;
/// Buffers up to this size are used again, as a new one costs page faults.
const SPARE_BYTES_MAX: usize = 2 * BLOCK_BYTES_MIN + ALIGNMENT;

#[derive(Default)]
pub(super) struct Transfers {
    /// Each with its beginning on the core's clock.
    flights: Slab<(Transfer, u64)>,
    /// Those whose next piece is to begin.
    continued: Vec<(Transfer, u64)>,
    background: usize,
    /// At most as many as reads have been in flight.
    spare_buffers: Vec<Vec<u8>>,
}

impl Transfers {
    /// Begins the transfers that are due.
    #[inline]
    pub(super) fn begin(&mut self, ring: &mut impl Kernel, core: &mut Core) {
        let Core { view, store, requests, .. } = core;
        let Some(tiering) = &view.node().tiering else { return };
        while let Some((transfer, began_nanos)) = self.continued.pop().or_else(|| {
            let transfer = store.reads.next_transfer(&tiering.tier, || requests.is_turn_due = true).or_else(|| {
                let is_due = self.background < BACKGROUND_MAX && tiering.tier.has_transfers();
                is_due.then(|| tiering.tier.next_transfer()).flatten().inspect(|_| self.background += 1)
            });
            transfer.map(|transfer| (transfer, view.time.nanos()))
        }) {
            let io = DirectIo::of(&transfer, self.spare_buffers.pop_if(|_| transfer.is_fetch()).unwrap_or_default());
            let index = self.flights.insert((transfer, began_nanos));
            ring.transfer(&tiering.file, io, Token::new(kind::TIER, 0, index as u32));
        }
    }

    pub(super) fn complete(&mut self, core: &mut Core, completion: Completion) {
        let (transfer, began_nanos) = self.flights.remove(completion.token.index() as usize);
        let is_fetch = transfer.is_fetch();
        let bytes = transfer.bytes();
        let file = &core.view.node().tiering.as_ref().expect("it has begun the transfer").file;
        let nanos = core.view.time.nanos() - began_nanos;
        let buffer = completion.bytes.unwrap_or_default();
        match file.advance(Some(core.view.id()), transfer, completion.result.map_err(Into::into), &buffer, nanos) {
            Some(transfer) => self.continued.push((transfer, began_nanos)),
            None if is_fetch => core.store.reads.end(bytes),
            None => self.background -= 1,
        }
        self.spare_buffers.extend((is_fetch && buffer.capacity() <= SPARE_BYTES_MAX).then_some(buffer));
        core.requests.is_turn_due = true;
    }
}
