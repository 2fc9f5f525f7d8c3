//! Whether redis-server, from 7.2 on, would call a list `listpack` or `quicklist`.
//!
//! That depends on the list's past. A listpack becomes a quicklist when a command brings more than fits, even if the command then
//! adds nothing. A quicklist becomes a listpack again when a command shrinks it to one node that is at most half full.
//!
//! A single chunk is a listpack, so a quicklist of one chunk is a ring. A ring is a listpack only by its flag: redis-server counts new
//! elements without their headers, so its listpack may be larger than a chunk.
//!
//! Chunks stand in for redis-server's nodes. They differ from these by a few bytes for some elements, and where they are split and
//! joined after an edit in the middle. The name may then change some commands earlier or later.

use super::{BLOCK_HEADER, List, ListLimit, Repr, Ring};
use std::collections::VecDeque;

/// Bytes of an empty listpack.
const LISTPACK_OVERHEAD: usize = 7;

impl ListLimit {
    /// Whether one listpack holds `items` elements that take `bytes`.
    fn holds(self, bytes: usize, items: usize) -> bool {
        bytes + LISTPACK_OVERHEAD <= self.bytes + BLOCK_HEADER && items <= self.items
    }

    /// Half of the number or of the bytes, whichever `list-max-listpack-size` names.
    fn halved(self) -> ListLimit {
        match self.items {
            usize::MAX => ListLimit { bytes: (self.bytes - BLOCK_HEADER) / 2, ..self },
            items => ListLimit { items: items / 2, ..self },
        }
    }
}

impl List {
    #[inline]
    pub fn is_listpack(&self) -> bool {
        match &self.0 {
            Repr::One(_) => true,
            Repr::Many(ring) => ring.is_listpack,
        }
    }

    /// Runs `edit`, which is a command's attempt to put these elements into the list.
    #[inline]
    pub fn grow<'a, R>(
        &mut self,
        elements: impl Iterator<Item = &'a [u8]>,
        limit: ListLimit,
        edit: impl FnOnce(&mut List) -> R,
    ) -> R {
        let stays_listpack = self.is_listpack() && {
            let mut bytes: usize = (0..self.chunks()).map(|index| self.chunk(index).used()).sum();
            let mut items = self.len();
            for element in elements {
                bytes += element.len();
                items += 1;
            }
            limit.holds(bytes, items)
        };
        let result = edit(self);
        if self.is_listpack() != stays_listpack {
            self.set_listpack(stays_listpack);
        }
        result
    }

    /// To be called when a command has removed or replaced elements.
    #[inline]
    pub fn after_shrinking(&mut self, limit: ListLimit) {
        if let Repr::Many(ring) = &self.0
            && ring.chunks.len() == 1
            && (ring.is_listpack || limit.halved().holds(ring.chunks[0].used(), ring.len))
        {
            self.set_listpack(true);
        }
    }

    /// To be called for a new list that has been filled without [`List::grow`].
    pub fn after_building(&mut self, limit: ListLimit) {
        self.set_listpack(self.chunks() <= 1 && limit.holds(self.chunk(0).used(), self.len()));
    }

    #[cold]
    pub fn set_listpack(&mut self, is_listpack: bool) {
        match &mut self.0 {
            Repr::One(chunk) if is_listpack || chunk.count() == 0 => {}
            Repr::One(chunk) => {
                chunk.open();
                let len = chunk.count();
                let chunks = VecDeque::from([std::mem::take(chunk)]);
                self.0 = Repr::Many(Box::new(Ring { chunks, len, depth: 0, is_listpack }));
            }
            Repr::Many(ring) if is_listpack && ring.chunks.len() == 1 => {
                self.0 = Repr::One(ring.chunks.pop_front().unwrap_or_default());
            }
            Repr::Many(ring) => ring.is_listpack = is_listpack,
        }
    }
}
