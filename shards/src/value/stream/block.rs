//! A run of stream entries in one buffer.
//!
//! Most entries of a stream have the same fields, and many have values of the same lengths. So an entry repeats neither: it takes
//! its field names from the last entry that stores names (`FULL`), and the forms of its values (their length headers, see
//! [`item`](crate::value::item)) from the last entry that stores forms (`FULL` or `NAMED`).
//!
//! ```text
//! FULL    head  id?  number of fields  names …  values …
//! NAMED   head  id?                             values …
//! LIKE    head  id?                             values without their forms …
//!
//! head    bits 0–1 which of the three; bits 2–7 the id, seen from the entry before:
//!         0        the next sequence number
//!         1–62     so many milliseconds later, sequence number 0
//!         63       two numbers follow: the milliseconds between, and the sequence number (if it is the same millisecond: the difference)
//! ```
//!
//! Numbers use 7 bits per byte, lowest first. The first entry's id is relative to the predecessor of the block's id.
//!
//! Removing entries from the front only increments a counter; any other removal rewrites the block, which is cheap as blocks are
//! small.

use super::id::StreamId;
use super::sorted::HasId;
use crate::defrag::Mover;
use crate::settings::Settings;
use crate::value::item::{Encoded, Item, append_like, encoded_size, form_len};

const FULL: u8 = 0;
const NAMED: u8 = 1;
const LIKE: u8 = 2;
const FORM_BITS: u32 = 2;
const NEXT_SEQ: u8 = 0;
const ID_FOLLOWS: u8 = 63;

/// How large a block may become (`stream-node-max-bytes`, `stream-node-max-entries`). A single entry may be larger.
#[derive(Clone, Copy, Debug)]
pub struct BlockLimits {
    pub bytes: usize,
    /// 0: any number.
    pub entries: usize,
}

impl BlockLimits {
    const NONE: BlockLimits = BlockLimits { bytes: ENTRY_BYTES_MAX, entries: 0 };

    pub fn new(settings: &Settings) -> Self {
        let (bytes, entries) = (settings.stream_node_max_bytes, settings.stream_node_max_entries);
        BlockLimits { bytes: if bytes == 0 { ENTRY_BYTES_MAX } else { bytes.min(ENTRY_BYTES_MAX) }, entries }
    }
}

/// Maximum size of one entry's names and values together, so that offsets within a block fit 32 bits.
pub const ENTRY_BYTES_MAX: usize = 1 << 30;

#[derive(Clone)]
pub struct Block {
    /// The id of the first entry ever added to the block.
    id: StreamId,
    last: StreamId,
    data: Vec<u8>,
    /// The names and forms that the next entry can reuse.
    shared: Shared,
    /// Entries in `data`.
    count: u32,
    /// How many of them, from the first one on, are removed.
    removed: u32,
    /// Entries that were ever added.
    added: u32,
}

/// Locates the names and forms that an entry reuses from earlier entries.
#[derive(Clone, Copy, Default, Debug)]
struct Shared {
    names: u32,
    fields: u32,
    values: u32,
    /// Bytes of the values without their forms.
    like_size: u32,
}

impl HasId for Block {
    fn id(&self) -> StreamId {
        self.id
    }
}

impl Block {
    /// A block that will begin with the entry `id`, which is not 0-0.
    pub fn new(id: StreamId) -> Self {
        Block { id, last: before(id), data: Vec::new(), shared: Shared::default(), count: 0, removed: 0, added: 0 }
    }

    pub fn len(&self) -> usize {
        (self.count - self.removed) as usize
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        mover.vec(&mut self.data);
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The last entry's id.
    pub fn last(&self) -> StreamId {
        self.last
    }

    /// Adds an entry behind the others. False, and nothing is changed, if the block is full.
    pub fn push<'f>(
        &mut self,
        id: StreamId,
        fields: impl Iterator<Item = (Item<'f>, Item<'f>)> + Clone,
        limits: &BlockLimits,
    ) -> bool {
        if limits.entries != 0 && self.added as usize >= limits.entries {
            return false;
        }
        let plan = self.plan(fields.clone());
        let mut head = [0; HEAD_MAX];
        let head_len = write_head(&mut head, plan.form, self.last, id);
        let wanted = self.data.len() + head_len + plan.size;
        if self.count > 0 && wanted > limits.bytes {
            return false;
        }
        if wanted > self.data.capacity() {
            let room = wanted.next_power_of_two().min(limits.bytes).max(wanted);
            self.data.reserve_exact(room - self.data.len());
        }
        self.data.extend_from_slice(&head[..head_len]);
        if plan.form == FULL {
            write_number(&mut self.data, plan.fields.into());
            self.shared = Shared { names: self.data.len() as u32, fields: plan.fields, ..self.shared };
            fields.clone().for_each(|(name, _)| Encoded::of(name).append(0, &mut self.data));
        }
        if plan.form != LIKE {
            self.shared = Shared { values: self.data.len() as u32, like_size: plan.like_size, ..self.shared };
        }
        for (_, value) in fields {
            let value = Encoded::of(value);
            value.append(if plan.form == LIKE { value.form().len() } else { 0 }, &mut self.data);
        }
        debug_assert_eq!(self.data.len(), wanted);
        (self.last, self.count, self.added) = (id, self.count + 1, self.added + 1);
        true
    }

    /// Adds an entry with the same field names as the last one, in one pass. Returns false and changes nothing if its values have
    /// different forms or the block is full.
    #[inline]
    pub fn push_like(&mut self, id: StreamId, values: &[Item<'_>], limits: &BlockLimits) -> bool {
        debug_assert_eq!(values.len(), self.shared.fields as usize);
        let (start, mut head) = (self.data.len(), [0; HEAD_MAX]);
        let head_len = write_head(&mut head, LIKE, self.last, id);
        let has_room = start + head_len + self.shared.like_size as usize <= limits.bytes.min(self.data.capacity());
        if !has_room || (limits.entries != 0 && self.added as usize >= limits.entries) {
            return false;
        }
        head[..head_len].iter().for_each(|byte| self.data.push(*byte));
        let mut form_at = self.shared.values as usize;
        for value in values {
            let Some(size) = append_like(*value, form_at, &mut self.data) else {
                self.data.truncate(start);
                return false;
            };
            form_at += size;
        }
        (self.last, self.count, self.added) = (id, self.count + 1, self.added + 1);
        true
    }

    /// Makes room for so many more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.data.reserve_exact(bytes);
    }

    /// Finds the shortest form for an entry.
    fn plan<'f>(&self, fields: impl Iterator<Item = (Item<'f>, Item<'f>)>) -> Plan {
        let Shared { names, values, .. } = self.shared;
        let (mut name_at, mut value_at) = (names as usize, values as usize);
        let (mut has_names, mut has_forms) = (self.count > 0, true);
        let (mut plan, mut names_size) = (Plan { form: FULL, fields: 0, size: 0, like_size: 0 }, 0);
        let mut values_size = 0;
        for (name, value) in fields {
            plan.fields += 1;
            let (name, value) = (Encoded::of(name), Encoded::of(value));
            has_names = has_names && plan.fields <= self.shared.fields && name.starts(&self.data[name_at..]);
            has_forms = has_names && has_forms && value.has_form(&self.data[value_at..]);
            name_at += name.size();
            value_at += if has_forms { encoded_size(&self.data[value_at..]) } else { 0 };
            names_size += name.size();
            values_size += value.size();
            plan.like_size += (value.size() - value.form().len()) as u32;
        }
        has_names &= plan.fields == self.shared.fields;
        (plan.form, plan.size) = match (has_names, has_forms) {
            (true, true) => (LIKE, plan.like_size as usize),
            (true, false) => (NAMED, values_size),
            (false, _) => (FULL, number_size(plan.fields.into()) + names_size + values_size),
        };
        plan
    }

    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let all = Entries { data: &self.data, at: 0, last: before(self.id), shared: Shared::default() };
        all.skip(self.removed as usize)
    }

    /// Removes the first `count` entries.
    pub fn remove_first(&mut self, count: usize) {
        self.removed = (self.removed + count as u32).min(self.count);
    }

    /// Removes an entry; false if it is not there.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let position = self.entries().position(|entry| entry.id == id);
        match position {
            None => return false,
            Some(0) => self.remove_first(1),
            Some(_) => {
                let mut rest = Block::new(self.id);
                let others = self.entries().filter(|entry| entry.id != id);
                others.for_each(|entry| _ = rest.push(entry.id, entry.fields(), &BlockLimits::NONE));
                rest.added = self.added;
                *self = rest;
            }
        }
        true
    }

    /// Frees the spare capacity of a block that will get no more entries.
    pub fn finish(&mut self) {
        self.data.shrink_to_fit();
    }

    /// Heap bytes.
    pub fn bytes(&self) -> usize {
        self.data.capacity()
    }

    #[cfg(test)]
    pub fn check_invariants(&self) {
        let ids: Vec<StreamId> = self.entries().map(|entry| entry.id).collect();
        assert!(!ids.is_empty() && ids.len() == self.len() && ids.is_sorted_by(|a, b| a < b));
        assert!(ids[0] >= self.id && ids.last() == Some(&self.last) && self.added >= self.count);
    }
}

/// How an entry is to be written.
struct Plan {
    form: u8,
    fields: u32,
    /// Size of the entry in bytes, without its head and id.
    size: usize,
    like_size: u32,
}

/// The id to which a block's first entry is relative.
fn before(id: StreamId) -> StreamId {
    id.previous().unwrap_or_default()
}

/// An entry, in its block.
#[derive(Clone, Copy)]
pub struct Entry<'a> {
    pub id: StreamId,
    data: &'a [u8],
    shared: Shared,
    /// Where its own values begin.
    values: u32,
}

impl<'a> Entry<'a> {
    /// Names and values.
    pub fn fields(&self) -> Fields<'a> {
        let Shared { names, fields, values, .. } = self.shared;
        Fields {
            data: self.data,
            left: fields as usize,
            name_at: names as usize,
            form_at: values as usize,
            value_at: (self.values != values).then_some(self.values as usize),
        }
    }
}

#[derive(Clone)]
pub struct Fields<'a> {
    data: &'a [u8],
    left: usize,
    name_at: usize,
    form_at: usize,
    /// Offset of the next value, stored without its form. `None`: the whole value is at `form_at`.
    value_at: Option<usize>,
}

impl<'a> Iterator for Fields<'a> {
    type Item = (Item<'a>, Item<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let (name, name_size) = Item::decode(self.data.get(self.name_at..)?)?;
        let form = self.data.get(self.form_at..)?;
        let value = match &mut self.value_at {
            None => Item::decode(form)?.0,
            Some(at) => {
                let (value, size) = Item::decode_apart(form, self.data.get(*at..)?)?;
                *at += size;
                value
            }
        };
        self.name_at += name_size;
        self.form_at += encoded_size(form);
        Some((name, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Fields<'_> {}

struct Entries<'a> {
    data: &'a [u8],
    at: usize,
    last: StreamId,
    shared: Shared,
}

impl Entries<'_> {
    /// Skips `count` elements; returns their size in bytes without their forms.
    fn pass(&mut self, count: u32) -> u32 {
        let start = self.at;
        let mut forms = 0;
        for _ in 0..count {
            let rest = self.data.get(self.at..).unwrap_or_default();
            forms += rest.first().map_or(0, |first| form_len(*first));
            self.at += encoded_size(rest);
        }
        (self.at - start - forms) as u32
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let head = *self.data.get(self.at)?;
        self.at += 1;
        self.last = match head >> FORM_BITS {
            NEXT_SEQ => self.last.next()?,
            ID_FOLLOWS => {
                let (ms, seq) = (read_number(self.data, &mut self.at)?, read_number(self.data, &mut self.at)?);
                StreamId::new(self.last.ms + ms, if ms == 0 { self.last.seq + seq } else { seq })
            }
            ms => StreamId::new(self.last.ms + u64::from(ms), 0),
        };
        let form = head & ((1 << FORM_BITS) - 1);
        if form == FULL {
            self.shared.fields = read_number(self.data, &mut self.at)? as u32;
            self.shared.names = self.at as u32;
            self.pass(self.shared.fields);
        }
        let values = self.at as u32;
        if form == LIKE {
            self.at += self.shared.like_size as usize;
        } else {
            self.shared.values = values;
            self.shared.like_size = self.pass(self.shared.fields);
        }
        Some(Entry { id: self.last, data: self.data, shared: self.shared, values })
    }
}

/// A head and two numbers of 64 bits.
const HEAD_MAX: usize = 1 + 2 * 10;

/// Writes an entry's head, and its id if that does not fit in there. Returns their size.
#[inline]
fn write_head(out: &mut [u8; HEAD_MAX], form: u8, last: StreamId, id: StreamId) -> usize {
    let ms = id.ms - last.ms;
    let code = match (ms, id.seq) {
        (0, seq) if Some(seq) == last.seq.checked_add(1) => NEXT_SEQ,
        (1..63, 0) => ms as u8,
        _ => ID_FOLLOWS,
    };
    out[0] = form | code << FORM_BITS;
    let mut len = 1;
    if code == ID_FOLLOWS {
        for number in [ms, if ms == 0 { id.seq - last.seq } else { id.seq }] {
            len += encode_number(number, &mut out[len..]);
        }
    }
    len
}

fn encode_number(mut number: u64, out: &mut [u8]) -> usize {
    for (at, byte) in out.iter_mut().enumerate() {
        *byte = number as u8 & 0x7F | if number > 0x7F { 0x80 } else { 0 };
        number >>= 7;
        if number == 0 {
            return at + 1;
        }
    }
    unreachable!("10 bytes hold 64 bits")
}

fn write_number(out: &mut Vec<u8>, number: u64) {
    let mut bytes = [0; 10];
    let len = encode_number(number, &mut bytes);
    out.extend_from_slice(&bytes[..len]);
}

fn number_size(number: u64) -> usize {
    (64 - (number | 1).leading_zeros()).div_ceil(7) as usize
}

fn read_number(data: &[u8], at: &mut usize) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *data.get(*at)?;
        *at += 1;
        number |= u64::from(byte & 0x7F) << shift;
        shift += 7;
        if byte & 0x80 == 0 || shift > 63 {
            return Some(number);
        }
    }
}
