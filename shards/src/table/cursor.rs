//! How far a scan has come, in a form that stays valid while pages grow, shrink, split and merge.

use crate::defrag::Progress;

/// Everything before the cursor has been visited. A scan begins at [`Cursor::START`]; at its end there is no cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// A position in the page that is visited next.
    pub position: u64,
    /// Orders below this one have been visited within that page.
    pub order: u16,
    /// How many top bits the positions of that page shared. If they share fewer now, it has been merged, and is visited anew.
    pub depth: u8,
}

impl Cursor {
    pub const START: Cursor = Cursor::at(0);
    /// Bits of a cursor that clients get. Lua and its cjson print numbers with 14 digits, and 2^46 has no more.
    pub const BITS: u32 = 46;
    /// A scan stops only at orders that are multiples of `1 << (16 - ORDER_BITS)`.
    pub(super) const ORDER_BITS: u32 = 9;

    /// The beginning of the page that has this position.
    pub const fn at(position: u64) -> Cursor {
        Cursor { position, order: 0, depth: 0 }
    }

    /// The cursor as a number below 2^`bits`; the start is 0.
    ///
    /// ```text
    /// position                           │ 0          at the beginning of a page
    /// `depth` bits of position │ 1 │ 0…0 │ order      within a page
    /// ```
    ///
    /// The order takes 9 bits. The others must suffice for the deepest page: they allow a depth of 35 for the members of a value, and
    /// at least 20 within a slot ([`KeyHasher::cursor_bits`](crate::keyspace::KeyHasher::cursor_bits)), enough for a million pages.
    pub fn to_number(self, bits: u32) -> u64 {
        let order = u64::from(self.order >> (u16::BITS - Self::ORDER_BITS));
        let position = if order == 0 { self.position } else { (self.position >> (63 - self.depth) | 1) << (63 - self.depth) };
        (position >> (64 - (bits - Self::ORDER_BITS))) << Self::ORDER_BITS | order
    }

    /// The cursor for a number. Any number gives a valid cursor; bits above the lowest `bits` are ignored.
    pub fn from_number(number: u64, bits: u32) -> Self {
        let order = (number << (u16::BITS - Self::ORDER_BITS)) as u16;
        match (number >> Self::ORDER_BITS) << (64 - (bits - Self::ORDER_BITS)) {
            position if order == 0 || position == 0 => Cursor::at(position),
            // No page is that deep. As in Redis, the greatest number is at the end.
            position if position.leading_ones() == bits - Self::ORDER_BITS => Cursor { position, order, depth: 0 },
            marked => Cursor { position: marked & (marked - 1), order, depth: 63 - marked.trailing_zeros() as u8 },
        }
    }

    /// The cursor for a scan of the positions from `first` to `last`: their beginning, unless this one's page has some of them.
    pub fn within(self, (first, last): (u64, u64)) -> Cursor {
        match self.position {
            position if (first..=last).contains(&position) => self,
            position if (position..=last_position(position, self.depth)).contains(&first) => Cursor { position: first, ..self },
            _ => Cursor::at(first),
        }
    }

    /// The order at which the scan goes on, if the page has this depth now.
    pub(super) fn order_at(self, depth: u8) -> u16 {
        if depth < self.depth { 0 } else { self.order }
    }

    pub(super) fn to_index(self) -> u128 {
        u128::from(self.position) << 24 | u128::from(self.order) << 8 | u128::from(self.depth)
    }

    pub(super) fn of_progress(Progress { index, .. }: Progress) -> Cursor {
        Cursor { position: (index >> 24) as u64, order: (index >> 8) as u16, depth: index as u8 }
    }
}

/// The last position that shares the top `bits` bits with `position`.
pub(super) fn last_position(position: u64, bits: u8) -> u64 {
    position | u64::MAX >> bits
}
