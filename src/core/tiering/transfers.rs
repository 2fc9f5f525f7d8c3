//! A core's transfers to and from the tier's file: the reads that its commands wait for, and its share of the writes and
//! compactions.

use super::file::{ALIGNMENT, DirectIo, TierFile};
use crate::core::requests::Requests;
use crate::core::store::Store;
use crate::core::view::CoreView;
use kvshard::tier::{BLOCK_BYTES_MIN, Transfer};
use slab::Slab;
use std::io;
use std::sync::Arc;

/// Most writes and compactions in flight.
const BACKGROUND_MAX: usize = 2;
/// Buffers up to this size are used again, because a new buffer costs page faults.
const SPARE_BYTES_MAX: usize = 2 * BLOCK_BYTES_MIN + ALIGNMENT;

#[derive(Default)]
pub(crate) struct Transfers {
    /// The transfers that have a piece in the kernel, each with the time at which it began, in nanoseconds of the core's clock.
    flights: Slab<(Transfer, u64)>,
    /// The transfers whose next piece has yet to begin, with the same time.
    continued: Vec<(Transfer, u64)>,
    /// The number of writes and compactions in flight.
    background: usize,
    /// Buffers for reads: at most as many as reads have been in flight at once.
    spare_buffers: Vec<Vec<u8>>,
}

impl Transfers {
    /// Passes each piece that is due to `begin`, with the id that [`Transfers::complete`] expects.
    #[inline]
    pub(crate) fn begin(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        requests: &mut Requests,
        mut begin: impl FnMut(&Arc<TierFile>, DirectIo, u32),
    ) {
        let Some(tiering) = &view.node().tiering else { return };
        while let Some((transfer, began_nanos)) = self.continued.pop().or_else(|| {
            let transfer = store.reads.next_transfer(&tiering.tier, || requests.is_turn_due = true).or_else(|| {
                let is_due = self.background < BACKGROUND_MAX && tiering.tier.has_transfers();
                is_due.then(|| tiering.tier.next_transfer()).flatten().inspect(|_| self.background += 1)
            });
            transfer.map(|transfer| (transfer, view.time.nanos()))
        }) {
            let io = DirectIo::of(&transfer, self.spare_buffers.pop_if(|_| transfer.is_fetch()).unwrap_or_default());
            let id = self.flights.insert((transfer, began_nanos));
            begin(&tiering.file, io, id as u32);
        }
    }

    /// Takes the result of a piece. The transfer then ends, or goes on in the next [`Transfers::begin`].
    pub(crate) fn complete(&mut self, view: &CoreView, store: &mut Store, id: u32, result: io::Result<usize>, buffer: Vec<u8>) {
        let (transfer, began_nanos) = self.flights.remove(id as usize);
        let is_fetch = transfer.is_fetch();
        let bytes = transfer.bytes();
        let file = &view.node().tiering.as_ref().expect("only a node with a tier begins transfers").file;
        let nanos = view.time.nanos() - began_nanos;
        match file.advance(Some(view.id()), transfer, result, &buffer, nanos) {
            Some(transfer) => self.continued.push((transfer, began_nanos)),
            None if is_fetch => store.reads.end(bytes),
            None => self.background -= 1,
        }
        self.spare_buffers.extend((is_fetch && buffer.capacity() <= SPARE_BYTES_MAX).then_some(buffer));
    }
}
