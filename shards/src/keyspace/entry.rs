//! An entry: a key, its expiry, its access clock and its value in ONE allocation. A large value has further allocations.
//!
//! ```text
//!  0        4          8          [16]         …
//!  ├─ meta ─┼─ lengths ┼─ expiry? ┼─ value ─┼─ key ─┤      narrow integer (0 bytes), integer (8), object (8 to 24)
//!  ├─ meta ─┼─ lengths ┼─ expiry? ┼─ key ─┼─ bytes ─┤      short string
//!
//!  meta      bits 0–3 kind, bit 4 has an expiry, bit 5 mark (see `cut`), bit 6 expires here (see `expire`),
//!            bit 7 idle (see `compression`), bits 8–31 access clock (LRU seconds, or LFU minutes and counter)
//!  lengths   short string: 16 bits key, 16 bits bytes; narrow integer: 8 bits key, 24 bits value; else 32 bits key
//!  expiry    i64, milliseconds since 1970
//! ```
//!
//! The size is rounded up to 8 bytes. [`OwnedEntry`] owns the allocation, in a table or outside. [`Entry`] is a handle that borrows
//! the owner or its table: it cannot outlive the entry, nor see its value change.

use super::view::{IntegerMut, NARROW_INTS, NewValue, Value, ValueMut, Width};
use crate::defrag::Mover;
use crate::table::{self, Pointer};
use crate::tier::{Stored, StoredType};
use crate::types::{DataType, Identity};
use crate::value::timed::Timed;
use crate::value::{Compressed, Hash, List, LongString, Object, Set, SortedSet, Stream};
use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

/// Longest string, in bytes, that is kept inside the entry. A longer one has an allocation of its own, so that it can grow.
pub const SHORT_MAX: usize = 8192;
/// Longest key, in bytes, of an entry with a string inside.
const SHORT_KEY_MAX: usize = u16::MAX as usize;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Kind {
    Integer = 0,
    Short = 1,
    Long = 2,
    List = 3,
    Hash = 4,
    Set = 5,
    SortedSet = 6,
    Stream = 7,
    Extension = 8,
    Compressed = 11,
    /// An integer inside the header.
    Narrow = 12,
    Stored = 13,
}

/// Added to [`Kind::Short`] and [`Kind::Long`] when compression has gained nothing.
const INCOMPRESSIBLE: u32 = 8;

/// The kind selects the type as which the value area is read, so bits that name no kind must not be taken for one.
#[cold]
#[inline(never)]
fn unknown_kind() -> ! {
    unreachable!("an entry has the kind that it was created with")
}

const HAS_EXPIRY: u32 = 1 << 4;
const MARK: u32 = 1 << 5;
const EXPIRES_HERE: u32 = 1 << 6;
const IDLE: u32 = 1 << 7;
const HEADER: usize = 8;
const OBJECT: usize = 16;

const _: () = assert!(align_of::<Hash>() <= 8 && align_of::<Set>() <= 8 && align_of::<SortedSet>() <= 8);
const _: () = assert!(size_of::<Box<dyn DataType>>() <= OBJECT && align_of::<Box<dyn DataType>>() <= 8);
const _: () = assert!(size_of::<Compressed>() <= OBJECT && align_of::<Compressed>() <= 8 && align_of::<List>() <= 8);
const _: () = assert!(size_of::<Stored>() <= OBJECT && align_of::<Stored>() <= 8);

/// A live entry, borrowed from its owner or from the database.
///
/// Header and time of expiry can be set through any handle, as those of a [`Cell`](std::cell::Cell): they are read and written by
/// value, and no other thread has a handle, as [`OwnedEntry`] is not `Sync`.
#[derive(Clone, Copy)]
pub struct Entry<'a>(NonNull<u8>, PhantomData<&'a OwnedEntry>);

/// The owner of an entry; frees it on drop. It may cross cores.
pub struct OwnedEntry(NonNull<u8>);

// SAFETY: an OwnedEntry is the only way to reach its allocation, and everything it holds (bytes, List, Hash, Set, SortedSet,
// Stream, Vec, and any DataType by the bound of that trait) is Send.
unsafe impl Send for OwnedEntry {}

/// The facts from which an entry's layout follows.
#[derive(Clone, Copy)]
struct Shape {
    kind: Kind,
    has_expiry: bool,
    key_len: usize,
    /// Short strings only.
    bytes_len: usize,
}

impl Shape {
    fn value_offset(self) -> usize {
        HEADER + if self.has_expiry { 8 } else { 0 }
    }

    fn key_offset(self) -> usize {
        self.value_offset()
            + match self.kind {
                Kind::Short | Kind::Narrow => 0,
                Kind::Integer | Kind::Long | Kind::Stream => 8,
                Kind::Compressed | Kind::Extension | Kind::Stored => OBJECT,
                Kind::Hash => size_of::<Hash>(),
                Kind::Set => size_of::<Set>(),
                Kind::SortedSet => size_of::<SortedSet>(),
                Kind::List => size_of::<List>(),
            }
    }

    fn size(self) -> usize {
        (self.key_offset() + self.key_len + self.bytes_len).next_multiple_of(8)
    }

    fn layout(self) -> Layout {
        Layout::from_size_align(self.size(), 8).expect("an entry is far smaller than the address space")
    }
}

/// The bit in a table's word that says that the entry has an expiry.
const VOLATILE: u64 = table::FLAG;
/// The bit that says that the entry's value may have further allocations.
pub const OWNS_BLOCKS: u64 = 4;

// SAFETY: the word is the allocation's address, which is a multiple of 8 and no more than 47 bits long, with flags in the low 3 bits.
// An entry keeps its size, its kind and whether it has an expiry, so the flags stay right.
unsafe impl Pointer for OwnedEntry {
    type Ref<'a> = Entry<'a>;

    fn into_payload(self) -> u64 {
        let (entry, start) = (self.entry(), self.0.as_ptr());
        let flags = if entry.has_expiry() { VOLATILE } else { 0 } | table::long_bit(start, entry.bytes());
        let owns =
            if matches!(entry.kind(), Kind::Narrow | Kind::Integer | Kind::Short | Kind::Stored) { 0 } else { OWNS_BLOCKS };
        std::mem::forget(self);
        start as u64 | flags | owns
    }

    #[inline]
    unsafe fn from_payload(payload: u64) -> Self {
        // SAFETY: a word without its flags is the entry's non-null address, and the caller guarantees that only one owner is
        // created from it.
        OwnedEntry(unsafe { NonNull::new_unchecked((payload & !7) as *mut u8) })
    }

    #[inline]
    unsafe fn borrow<'a>(payload: u64) -> Entry<'a> {
        // SAFETY: as above; the entry is live during 'a, as the caller promises.
        Entry(unsafe { NonNull::new_unchecked((payload & !7) as *mut u8) }, PhantomData)
    }
}

impl<'a> Entry<'a> {
    #[inline]
    fn meta(self) -> u32 {
        // SAFETY: every entry begins with its 4-byte meta word, aligned to 8.
        unsafe { self.0.cast::<u32>().read() }
    }

    fn set_meta(self, meta: u32) {
        // SAFETY: as in `meta`; nobody has a reference to the header, and no other thread a handle (see `Entry`).
        unsafe { self.0.cast::<u32>().write(meta) }
    }

    #[inline]
    fn lengths(self) -> u32 {
        // SAFETY: the 4 bytes after the meta word.
        unsafe { self.0.cast::<u32>().add(1).read() }
    }

    #[inline]
    fn kind(self) -> Kind {
        match self.meta() & 15 {
            code if code & !INCOMPRESSIBLE == 1 => Kind::Short,
            0 => Kind::Integer,
            2 | 10 => Kind::Long,
            3 => Kind::List,
            4 => Kind::Hash,
            5 => Kind::Set,
            6 => Kind::SortedSet,
            7 => Kind::Stream,
            8 => Kind::Extension,
            11 => Kind::Compressed,
            12 => Kind::Narrow,
            13 => Kind::Stored,
            _ => unknown_kind(),
        }
    }

    #[inline]
    fn shape(self) -> Shape {
        let (kind, lengths) = (self.kind(), self.lengths() as usize);
        let has_expiry = self.has_expiry();
        match kind {
            Kind::Short => Shape { kind, has_expiry, key_len: lengths & 0xFFFF, bytes_len: lengths >> 16 },
            Kind::Narrow => Shape { kind, has_expiry, key_len: lengths & 0xFF, bytes_len: 0 },
            Kind::Integer
            | Kind::Long
            | Kind::Compressed
            | Kind::List
            | Kind::Hash
            | Kind::Set
            | Kind::SortedSet
            | Kind::Stream
            | Kind::Stored
            | Kind::Extension => Shape { kind, has_expiry, key_len: lengths, bytes_len: 0 },
        }
    }

    /// # Safety
    /// The range must be that of the key or of a short string's bytes.
    #[inline]
    unsafe fn slice(self, offset: usize, len: usize) -> &'a [u8] {
        // SAFETY: those bytes are initialised. While a handle is borrowed, only `value_mut` and `overwrite` change them, and
        // their callers guarantee that nothing else is borrowed.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(offset), len) }
    }

    #[inline]
    fn area<T>(self) -> NonNull<T> {
        // SAFETY: the value area lies within the allocation.
        unsafe { self.0.add(self.shape().value_offset()) }.cast()
    }

    #[inline]
    pub fn has_expiry(self) -> bool {
        self.meta() & HAS_EXPIRY != 0
    }

    /// Milliseconds since 1970.
    #[inline]
    pub fn expiry(self) -> Option<i64> {
        // SAFETY: with the flag set, the 8 bytes after the header are the expiry.
        self.has_expiry().then(|| unsafe { self.0.add(HEADER).cast::<i64>().read() })
    }

    /// Changes the expiry, in milliseconds since 1970. The entry must have one already; to add one see
    /// [`OwnedEntry::with_expiry`].
    pub fn set_expiry(self, at_ms: i64) {
        assert!(self.has_expiry());
        // SAFETY: as in `expiry`.
        unsafe { self.0.add(HEADER).cast::<i64>().write(at_ms) }
    }

    /// The entry's mark, which tells whether a cut still has to write the entry; see [`super::cut`].
    #[inline]
    pub(super) fn mark(self) -> bool {
        self.meta() & MARK != 0
    }

    #[inline]
    pub(super) fn set_mark(self, mark: bool) {
        self.set_meta(self.meta() & !MARK | if mark { MARK } else { 0 });
    }

    /// On a writable replica: whether a client of the replica has set the expiry, so that the replica itself removes the key. A
    /// copy of the entry does not keep this.
    #[inline]
    pub fn expires_here(self) -> bool {
        self.meta() & EXPIRES_HERE != 0
    }

    #[inline]
    pub fn set_expires_here(self, here: bool) {
        self.set_meta(self.meta() & !EXPIRES_HERE | if here { EXPIRES_HERE } else { 0 });
    }

    /// Whether no command has used the entry since the walk for cold values came by. A compressed string stays idle.
    #[inline]
    pub(super) fn is_idle(self) -> bool {
        self.meta() & IDLE != 0
    }

    pub(super) fn set_idle(self, is_idle: bool) {
        if is_idle != self.is_idle() {
            self.set_meta(self.meta() ^ IDLE);
        }
    }

    #[inline]
    pub(super) fn is_incompressible(self) -> bool {
        matches!(self.meta() & 15, 9 | 10)
    }

    pub(super) fn set_incompressible(self) {
        assert!(matches!(self.kind(), Kind::Short | Kind::Long));
        self.set_meta(self.meta() | INCOMPRESSIBLE);
    }

    /// To be called when the value changes.
    #[inline]
    pub(super) fn clear_incompressible(self) {
        if self.is_incompressible() {
            self.set_meta(self.meta() & !INCOMPRESSIBLE);
        }
    }

    /// The access clock, 24 bits (see [`access`](super::access)).
    pub fn access(self) -> u32 {
        self.meta() >> 8
    }

    #[inline]
    pub fn set_access(self, access: u32) {
        self.set_meta(self.meta() & 0xFF | access << 8);
    }

    #[inline]
    pub fn key(self) -> &'a [u8] {
        let shape = self.shape();
        // SAFETY: the range is the key's.
        unsafe { self.slice(shape.key_offset(), shape.key_len) }
    }

    #[inline]
    pub fn value(self) -> Value<'a> {
        let shape = self.shape();
        // SAFETY: the kind says which type was written into the value area by `OwnedEntry::new`.
        unsafe {
            match shape.kind {
                Kind::Short => Value::Short(self.slice(shape.key_offset() + shape.key_len, shape.bytes_len)),
                Kind::Integer => Value::Integer(*self.area::<i64>().as_ref()),
                Kind::Narrow => Value::Integer((self.lengths() as i32 >> 8).into()),
                Kind::Compressed => Value::Compressed(self.area::<Compressed>().as_ref()),
                Kind::Stored => Value::Stored(self.area::<Stored>().as_ref()),
                Kind::Long => Value::Long(self.area::<Box<LongString>>().as_ref()),
                Kind::List => Value::List(self.area::<List>().as_ref()),
                Kind::Hash => Value::Hash(self.area::<Hash>().as_ref()),
                Kind::Set => Value::Set(self.area::<Set>().as_ref()),
                Kind::SortedSet => Value::SortedSet(self.area::<SortedSet>().as_ref()),
                Kind::Stream => Value::Stream(self.area::<Box<Stream>>().as_ref()),
                Kind::Extension => Value::Extension(&**self.area::<Box<dyn DataType>>().as_ref()),
            }
        }
    }

    /// See [`Value::timed`].
    #[inline]
    pub(super) fn timed(self) -> Option<&'a Timed> {
        if matches!(self.kind(), Kind::Hash | Kind::Set) { self.value().timed() } else { None }
    }

    /// For a value with expiring fields or members: the time under which its database indexes it.
    #[inline]
    pub(super) fn listed_ms(self) -> Option<i64> {
        match self.stored() {
            Some(stored) => stored.deadline_ms(),
            None => self.timed()?.listed_ms(),
        }
    }

    #[inline]
    pub(super) fn stored(self) -> Option<&'a Stored> {
        let Value::Stored(stored) = (self.kind() == Kind::Stored).then(|| self.value())? else { return None };
        Some(stored)
    }

    pub(super) fn is_set(self) -> bool {
        self.kind() == Kind::Set || self.stored().is_some_and(|stored| stored.of_type() == StoredType::Set)
    }

    /// Whether the value is a stream that has producers.
    #[inline]
    pub(super) fn has_producers(self) -> bool {
        self.kind() == Kind::Stream && matches!(self.value(), Value::Stream(stream) if stream.producers.is_some())
    }

    /// Whether the value is a stream that may need RDB version 14.
    #[inline]
    pub(super) fn may_need_version_14(self) -> bool {
        self.kind() == Kind::Stream && matches!(self.value(), Value::Stream(stream) if stream.may_need_version_14())
    }

    /// The type of the value, if it is an extension type.
    #[inline]
    pub(super) fn extension_type(self) -> Option<&'static Identity> {
        if self.kind() != Kind::Extension {
            return self.stored()?.identity();
        }
        if let Value::Extension(value) = self.value() { Some(value.identity()) } else { None }
    }

    /// As [`Entry::value`], to be changed.
    ///
    /// # Safety
    /// Owner or database must be borrowed mutably for `'a`, and nothing else that was borrowed from the entry may be used meanwhile.
    pub(super) unsafe fn value_mut(self) -> ValueMut<'a> {
        let shape = self.shape();
        // SAFETY: as in `value`; exclusive, as the caller promises.
        unsafe {
            match shape.kind {
                Kind::Short => {
                    let start = self.0.as_ptr().add(shape.key_offset() + shape.key_len);
                    ValueMut::Short(std::slice::from_raw_parts_mut(start, shape.bytes_len))
                }
                Kind::Integer => ValueMut::Integer(IntegerMut(Width::Wide(self.area::<i64>().as_mut()))),
                Kind::Narrow => ValueMut::Integer(IntegerMut(Width::Narrow(self.0.cast::<i32>().add(1).as_mut()))),
                Kind::Stored => ValueMut::Stored(self.area::<Stored>().as_mut()),
                Kind::Compressed => ValueMut::Compressed(self.area::<Compressed>().as_mut()),
                Kind::Long => ValueMut::Long(self.area::<Box<LongString>>().as_mut()),
                Kind::List => ValueMut::List(self.area::<List>().as_mut()),
                Kind::Hash => ValueMut::Hash(self.area::<Hash>().as_mut()),
                Kind::Set => ValueMut::Set(self.area::<Set>().as_mut()),
                Kind::SortedSet => ValueMut::SortedSet(self.area::<SortedSet>().as_mut()),
                Kind::Stream => ValueMut::Stream(self.area::<Box<Stream>>().as_mut()),
                Kind::Extension => ValueMut::Extension(&mut **self.area::<Box<dyn DataType>>().as_mut()),
            }
        }
    }

    /// Overwrites the value in place if `value` fits the entry's allocation exactly (same kind and rounded size, same
    /// presence of an expiry). The caller handles the expiry's time.
    ///
    /// # Safety
    /// `value` must not be borrowed from the entry, and no earlier borrow from the entry may be used afterwards.
    pub(super) unsafe fn overwrite(self, value: &NewValue<'_>, has_expiry: bool) -> bool {
        let shape = self.shape();
        if shape.has_expiry != has_expiry {
            return false;
        }
        match (shape.kind, value) {
            (Kind::Integer | Kind::Narrow, NewValue::Integer(number)) => {
                // SAFETY: no earlier borrow is used afterwards, as the caller promises.
                let ValueMut::Integer(mut old) = (unsafe { self.value_mut() }) else { unknown_kind() };
                old.set(*number)
            }
            (Kind::Short, NewValue::Bytes(bytes)) if bytes.len() <= SHORT_MAX => {
                let new = Shape { bytes_len: bytes.len(), ..shape };
                if new.size() != shape.size() {
                    return false;
                }
                // SAFETY: the new bytes end within the allocation, as the rounded sizes are equal; `bytes` are not the entry's
                // own, as the caller promises.
                unsafe {
                    let start = self.0.as_ptr().add(new.key_offset() + new.key_len);
                    std::ptr::copy_nonoverlapping(bytes.as_ptr(), start, bytes.len());
                    self.0.cast::<u32>().add(1).write((new.key_len | new.bytes_len << 16) as u32);
                }
                self.set_meta(self.meta() & !(INCOMPRESSIBLE | IDLE));
                true
            }
            _ => false,
        }
    }

    /// Heap bytes of the entry's own allocation.
    pub fn bytes(self) -> usize {
        self.shape().size()
    }
}

impl OwnedEntry {
    pub fn new(key: &[u8], value: NewValue<'_>, expiry: Option<i64>) -> Self {
        let (kind, bytes) = match &value {
            NewValue::Integer(number) if NARROW_INTS.contains(number) && key.len() <= 0xFF => (Kind::Narrow, &[][..]),
            NewValue::Integer(_) => (Kind::Integer, &[][..]),
            NewValue::Bytes(bytes) if bytes.len() <= SHORT_MAX && key.len() <= SHORT_KEY_MAX => (Kind::Short, *bytes),
            NewValue::Bytes(_) | NewValue::Object(Object::String(_)) => (Kind::Long, &[][..]),
            NewValue::Object(Object::Compressed(_)) => (Kind::Compressed, &[][..]),
            NewValue::Object(Object::Stored(_)) => (Kind::Stored, &[][..]),
            NewValue::Object(Object::List(_)) => (Kind::List, &[][..]),
            NewValue::Object(Object::Hash(_)) => (Kind::Hash, &[][..]),
            NewValue::Object(Object::Set(_)) => (Kind::Set, &[][..]),
            NewValue::Object(Object::SortedSet(_)) => (Kind::SortedSet, &[][..]),
            NewValue::Object(Object::Stream(_)) => (Kind::Stream, &[][..]),
            NewValue::Object(Object::Extension(_)) => (Kind::Extension, &[][..]),
        };
        let shape = Shape { kind, has_expiry: expiry.is_some(), key_len: key.len(), bytes_len: bytes.len() };
        let lengths = if kind == Kind::Short { key.len() | bytes.len() << 16 } else { key.len() };
        let lengths = u32::try_from(lengths).expect("a key is shorter than 4 GiB");
        // SAFETY: the layout is never of size 0; each write below is to the offset that `Shape` gives for it, inside the
        // allocation, and the value area gets exactly the type that `Entry::value` reads for this kind.
        unsafe {
            let Some(start) = NonNull::new(alloc(shape.layout())) else { handle_alloc_error(shape.layout()) };
            let entry = Entry(start, PhantomData);
            start.cast::<u32>().write(kind as u32 | if shape.has_expiry { HAS_EXPIRY } else { 0 });
            start.cast::<u32>().add(1).write(lengths);
            if let Some(at_ms) = expiry {
                start.add(HEADER).cast::<i64>().write(at_ms);
            }
            std::ptr::copy_nonoverlapping(key.as_ptr(), start.as_ptr().add(shape.key_offset()), key.len());
            let end_of_key = start.as_ptr().add(shape.key_offset() + key.len());
            match value {
                NewValue::Integer(number) if kind == Kind::Narrow => {
                    start.cast::<u32>().add(1).write(lengths | (number as u32) << 8)
                }
                NewValue::Integer(number) => entry.area::<i64>().write(number),
                NewValue::Bytes(_) if kind == Kind::Short => {
                    std::ptr::copy_nonoverlapping(bytes.as_ptr(), end_of_key, bytes.len());
                }
                NewValue::Bytes(bytes) => entry.area::<Box<LongString>>().write(Box::new(LongString::copy_of(bytes))),
                NewValue::Object(Object::String(string)) => entry.area::<Box<LongString>>().write(string),
                NewValue::Object(Object::Compressed(string)) => {
                    entry.area::<Compressed>().write(string);
                    entry.set_idle(true);
                }
                NewValue::Object(Object::Stored(stored)) => entry.area::<Stored>().write(stored),
                NewValue::Object(Object::List(list)) => entry.area::<List>().write(list),
                NewValue::Object(Object::Hash(hash)) => entry.area::<Hash>().write(hash),
                NewValue::Object(Object::Set(set)) => entry.area::<Set>().write(set),
                NewValue::Object(Object::SortedSet(zset)) => entry.area::<SortedSet>().write(zset),
                NewValue::Object(Object::Stream(stream)) => entry.area::<Box<Stream>>().write(stream),
                NewValue::Object(Object::Extension(value)) => entry.area::<Box<dyn DataType>>().write(value),
            }
            OwnedEntry(start)
        }
    }

    #[inline]
    pub(crate) fn entry(&self) -> Entry<'_> {
        Entry(self.0, PhantomData)
    }

    pub fn key(&self) -> &[u8] {
        self.entry().key()
    }

    pub fn value(&self) -> Value<'_> {
        self.entry().value()
    }

    pub fn value_mut(&mut self) -> ValueMut<'_> {
        // SAFETY: the owner is borrowed mutably, and with it all that could be borrowed from the entry.
        unsafe { self.entry().value_mut() }
    }

    /// See [`DataType::unshare`].
    pub fn unshare(&mut self) {
        match self.value_mut() {
            ValueMut::Long(string) => string.unshare(),
            ValueMut::Stream(stream) => stream.unshare(),
            ValueMut::Extension(value) => value.unshare(),
            ValueMut::Integer(_) | ValueMut::Short(_) | ValueMut::Compressed(_) | ValueMut::Stored(_) => {}
            ValueMut::List(_) | ValueMut::Hash(_) | ValueMut::Set(_) | ValueMut::SortedSet(_) => {}
        }
    }

    /// For a value with expiring fields or members: records the time under which a database indexes it, and returns that time.
    pub(super) fn list_fields(&mut self) -> Option<i64> {
        if self.entry().timed().is_none() {
            return self.entry().stored()?.deadline_ms();
        }
        self.value_mut().timed()?.list().1
    }

    pub fn expiry(&self) -> Option<i64> {
        self.entry().expiry()
    }

    pub fn access(&self) -> u32 {
        self.entry().access()
    }

    pub fn set_access(&mut self, access: u32) {
        self.entry().set_access(access);
    }

    /// The entry with another expiry or none, in a new allocation if the layout changes.
    pub fn with_expiry(self, expiry: Option<i64>) -> Self {
        if let (Some(at_ms), true) = (expiry, self.entry().has_expiry()) {
            self.entry().set_expiry(at_ms);
            return self;
        }
        if expiry.is_none() && !self.entry().has_expiry() {
            return self;
        }
        self.rebuilt(None, expiry)
    }

    /// The same value and expiry under another key.
    pub fn renamed(mut self, key: &[u8]) -> Self {
        self.extension_mut().into_iter().for_each(|value| value.rename(key));
        let expiry = self.expiry();
        self.rebuilt(Some(key), expiry)
    }

    #[inline]
    pub(crate) fn extension_mut(&mut self) -> Option<&mut dyn DataType> {
        let ValueMut::Extension(value) = matches!(self.value(), Value::Extension(_)).then(|| self.value_mut())? else {
            return None;
        };
        Some(value)
    }

    fn rebuilt(self, key: Option<&[u8]>, expiry: Option<i64>) -> Self {
        let access = self.access();
        let mut new = match self.value() {
            Value::Integer(number) => OwnedEntry::new(key.unwrap_or(self.key()), NewValue::Integer(number), expiry),
            Value::Short(bytes) => OwnedEntry::new(key.unwrap_or(self.key()), NewValue::Bytes(bytes), expiry),
            _ => {
                let own_key = self.key().to_vec();
                let object = self.into_object().expect("neither integer nor short string: an object");
                OwnedEntry::new(key.unwrap_or(&own_key), NewValue::Object(object), expiry)
            }
        };
        new.set_access(access);
        new
    }

    /// Replaces the value by another form of it. Key, expiry, mark and access clock stay.
    pub(super) fn replace_value(&mut self, value: NewValue<'_>) {
        self.exchange(OwnedEntry::new(self.key(), value, self.expiry()));
    }

    /// As [`OwnedEntry::replace_value`], for an entry with the same key and expiry. Returns the former entry.
    pub(super) fn exchange(&mut self, new: OwnedEntry) -> OwnedEntry {
        assert!(new.expiry() == self.expiry(), "only the form changes");
        new.entry().set_meta(new.entry().meta() & (15 | IDLE) | self.entry().meta() & !(15 | IDLE));
        std::mem::replace(self, new)
    }

    /// Moves the entry, a box in it, and a string's bytes.
    pub(super) fn defragment(&mut self, mover: &mut Mover) {
        if mover.examine(self.0.addr().get()) {
            let layout = self.entry().shape().layout();
            // SAFETY: both blocks have this layout. The value moves with its bytes, and the old block is freed without dropping it.
            unsafe {
                let Some(new) = NonNull::new(alloc(layout)) else { handle_alloc_error(layout) };
                new.copy_from_nonoverlapping(self.0, layout.size());
                dealloc(std::mem::replace(&mut self.0, new).as_ptr(), layout);
            }
            mover.moved(layout.size());
        }
        let entry = self.entry();
        // SAFETY: the value area has the type of its kind, and the owner is borrowed mutably. `rebox` only allocates, which never
        // unwinds, so the box that is read out is replaced.
        unsafe {
            match entry.kind() {
                Kind::Long => mover.boxed(entry.area::<Box<LongString>>().as_mut()).defragment(mover),
                Kind::Compressed => entry.area::<Compressed>().as_mut().defragment(mover),
                Kind::Stream => _ = mover.boxed(entry.area::<Box<Stream>>().as_mut()),
                Kind::Extension => {
                    let area = entry.area::<Box<dyn DataType>>();
                    if mover.wants(&**area.as_ref()) {
                        area.write(area.read().rebox());
                    }
                }
                Kind::Narrow | Kind::Integer | Kind::Short | Kind::List | Kind::Hash | Kind::Set | Kind::SortedSet => {}
                Kind::Stored => {}
            }
        }
    }

    /// Takes the object out and frees the entry; `None` for integers and short strings, which have none.
    pub fn into_object(self) -> Option<Object> {
        let owner = ManuallyDrop::new(self);
        let entry = owner.entry();
        // SAFETY: the value is read out once, by the type its kind says, and the allocation is freed without dropping it. Its owner is
        // not dropped, and no handle can have outlived it.
        unsafe {
            let object = match entry.kind() {
                Kind::Narrow | Kind::Integer | Kind::Short => None,
                Kind::Compressed => Some(Object::Compressed(entry.area::<Compressed>().read())),
                Kind::Stored => Some(Object::Stored(entry.area::<Stored>().read())),
                Kind::Long => Some(Object::String(entry.area::<Box<LongString>>().read())),
                Kind::List => Some(Object::List(entry.area::<List>().read())),
                Kind::Hash => Some(Object::Hash(entry.area::<Hash>().read())),
                Kind::Set => Some(Object::Set(entry.area::<Set>().read())),
                Kind::SortedSet => Some(Object::SortedSet(entry.area::<SortedSet>().read())),
                Kind::Stream => Some(Object::Stream(entry.area::<Box<Stream>>().read())),
                Kind::Extension => Some(Object::Extension(entry.area::<Box<dyn DataType>>().read())),
            };
            dealloc(entry.0.as_ptr(), entry.shape().layout());
            object
        }
    }

    pub fn bytes(&self) -> usize {
        self.entry().bytes()
    }
}

impl Value<'_> {
    /// A new entry with a copy of the value. `expiry`: milliseconds since 1970.
    pub fn to_entry(self, key: &[u8], expiry: Option<i64>) -> OwnedEntry {
        let value = match self {
            Value::Integer(number) => NewValue::Integer(number),
            Value::Short(bytes) => NewValue::Bytes(bytes),
            Value::Long(bytes) => NewValue::Object(Object::String(Box::new(bytes.clone()))),
            Value::Compressed(string) => NewValue::Object(Object::Compressed(string.clone())),
            Value::Stored(stored) => NewValue::Object(Object::Stored(stored.clone())),
            Value::List(list) => NewValue::Object(Object::List(list.clone())),
            Value::Hash(hash) => NewValue::Object(Object::Hash(hash.clone())),
            Value::Set(set) => NewValue::Object(Object::Set(set.clone())),
            Value::SortedSet(zset) => NewValue::Object(Object::SortedSet(zset.clone())),
            Value::Stream(stream) => NewValue::Object(Object::Stream(Box::new(stream.clone()))),
            Value::Extension(value) => NewValue::Object(Object::Extension(value.copy())),
        };
        OwnedEntry::new(key, value, expiry)
    }
}

impl Drop for OwnedEntry {
    fn drop(&mut self) {
        drop(OwnedEntry(self.0).into_object());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::tests::pile::Pile;

    #[test]
    fn another_form_of_the_value_keeps_mark_and_expiry() {
        for mark in [false, true] {
            let mut owned = OwnedEntry::new(b"k", NewValue::Bytes(b"70000"), Some(1_700_000_000_123));
            owned.entry().set_mark(mark);
            owned.replace_value(NewValue::Integer(70_000));
            assert_eq!((owned.entry().mark(), owned.expiry()), (mark, Some(1_700_000_000_123)));
        }
    }

    #[test]
    fn an_entry_keeps_what_it_was_made_from() {
        for expiry in [None, Some(1_700_000_000_123)] {
            for key in [&b""[..], b"k", b"a longer key than eight bytes", &[7; 300]] {
                let short = OwnedEntry::new(key, NewValue::Bytes(b"value"), expiry);
                assert!(matches!(short.value(), Value::Short(b"value")));
                let long = OwnedEntry::new(key, NewValue::Bytes(&[9; SHORT_MAX + 1]), expiry);
                assert!(matches!(long.value(), Value::Long(v) if v.len() == SHORT_MAX + 1));
                let integer = OwnedEntry::new(key, NewValue::Integer(-5), expiry);
                assert!(matches!(integer.value(), Value::Integer(-5)));
                for entry in [short, long, integer] {
                    assert_eq!((entry.key(), entry.expiry()), (key, expiry));
                    let mut moved = entry.with_expiry(Some(7)).renamed(b"other");
                    moved.set_access(0xABCDEF);
                    moved.defragment(&mut Mover::new(|_| true, 1));
                    assert_eq!((moved.key(), moved.expiry(), moved.access()), (&b"other"[..], Some(7), 0xABCDEF));
                    let plain = moved.with_expiry(None);
                    assert_eq!((plain.expiry(), plain.access()), (None, 0xABCDEF));
                }
            }
        }
    }

    #[test]
    fn an_entry_owns_a_value_of_an_extension_type() {
        let pile = Pile { label: 7, items: vec![b"item"[..].into()] };
        let mut entry = OwnedEntry::new(b"key", NewValue::Object(Object::Extension(Box::new(pile))), None);
        assert_eq!(entry.bytes(), 32);
        entry.defragment(&mut Mover::new(|_| true, 1));
        let ValueMut::Extension(value) = entry.value_mut() else { panic!("another kind") };
        value.downcast_mut::<Pile>().unwrap().label = 8;
        let copy = entry.value().to_entry(b"copy", None);
        for entry in [entry.with_expiry(Some(7)).renamed(b"other"), copy] {
            let Value::Extension(value) = entry.value() else { panic!("another kind") };
            assert_eq!(value.downcast::<Pile>().map(|pile| (pile.label, &*pile.items[0])), Some((8, &b"item"[..])));
        }
    }

    #[test]
    fn overwriting_in_place_needs_the_same_size() {
        let entry = OwnedEntry::new(b"key", NewValue::Bytes(b"12345"), None);
        // SAFETY: nothing is borrowed from the entry.
        let overwrite = |value, has_expiry| unsafe { entry.entry().overwrite(&value, has_expiry) };
        assert!(overwrite(NewValue::Bytes(b"abcd"), false));
        assert!(matches!(entry.value(), Value::Short(b"abcd")));
        assert!(!overwrite(NewValue::Bytes(b"123456"), false), "one byte over the rounded size");
        assert!(!overwrite(NewValue::Bytes(b"abcd"), true));
        assert!(!overwrite(NewValue::Integer(5), false));
    }

    #[test]
    fn a_small_entry_has_eight_bytes_of_overhead() {
        assert_eq!(OwnedEntry::new(&[b'k'; 14], NewValue::Bytes(&[b'v'; 16]), None).bytes(), 40);
        assert_eq!(OwnedEntry::new(&[b'k'; 14], NewValue::Integer(1 << 23), None).bytes(), 32);
        assert_eq!(OwnedEntry::new(&[b'k'; 14], NewValue::Integer(123), None).bytes(), 24);
        assert_eq!(OwnedEntry::new(&[b'k'; 15], NewValue::Object(Object::Set(Set::new())), None).bytes(), 32);
        assert_eq!(OwnedEntry::new(&[b'k'; 13], NewValue::Object(Object::Hash(Hash::new())), None).bytes(), 32);
    }

    #[test]
    fn an_integer_changes_in_place_while_it_fits() {
        for (key, first, is_wide) in [(&[b'k'; 255][..], -1, false), (&[b'k'; 256], -1, true), (b"", 1 << 23, true)] {
            for (new, is_narrow) in [(-(1 << 23), true), ((1 << 23) - 1, true), (1 << 23, false), (-(1 << 23) - 1, false)] {
                let mut entry = OwnedEntry::new(key, NewValue::Integer(first), None);
                let ValueMut::Integer(mut number) = entry.value_mut() else { panic!("another kind") };
                assert_eq!((number.get(), number.set(new)), (first, is_wide || is_narrow));
                let expected = if is_wide || is_narrow { new } else { first };
                assert!(entry.key() == key && matches!(entry.value(), Value::Integer(number) if number == expected));
            }
        }
    }
}
