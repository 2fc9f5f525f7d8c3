//! The two values that the bitmap commands work on, a string and a Roaring bitmap, and the conversion of the first into the second.

use crate::command::{AclCategory, Arg, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::string::{StringBuffer, admit_padding, grow, string_bytes, string_mut};
use crate::keyspace::{Expiry, Key, NewValue, Value};
use crate::reply::Reply;
use crate::types::bitmap::Bitmap;
use crate::undo::{Image, Recorder, reported};
use crate::value::Object;
use crate::vector::{Level, bits};

/// The most bytes that an integer of 64 bits lies in.
pub(super) const WINDOW_BYTES: usize = 9;

/// A row of bits, for reading.
#[derive(Clone, Copy)]
pub(super) enum Row<'a> {
    String(&'a [u8]),
    Roaring(&'a Bitmap),
}

impl<'a> Row<'a> {
    /// The row of a key's value. That of a missing key is empty.
    #[inline]
    pub(super) fn of(value: Option<Value<'a>>, buffer: &'a mut StringBuffer) -> Result<Self, Error> {
        match value {
            None => Ok(Row::String(&[])),
            Some(Value::Extension(value)) => value.downcast().map(Row::Roaring).ok_or(Error::WrongType),
            Some(value) => string_bytes(value, buffer).map(Row::String),
        }
    }

    /// In bytes.
    pub(super) fn len(self) -> usize {
        match self {
            Row::String(bytes) => bytes.len(),
            Row::Roaring(bitmap) => bitmap.len(),
        }
    }

    /// Zeros follow the row's end.
    pub(super) fn get(self, at: usize) -> bool {
        match self {
            Row::String(bytes) => bytes.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0),
            Row::Roaring(bitmap) => bitmap.get(at),
        }
    }

    /// Set bits from bit `first` to bit `last`, which lie within the row.
    pub(super) fn count_ones(self, first: usize, last: usize) -> u64 {
        match self {
            Row::String(bytes) => count_ones(bytes, first, last),
            Row::Roaring(bitmap) => bitmap.count_ones(first, last),
        }
    }

    /// The first bit from `first` to `last`, which lie within the row, that is `bit`.
    pub(super) fn find(self, first: usize, last: usize, bit: bool) -> Option<usize> {
        match self {
            Row::String(bytes) => find_bit(bytes, first, last, bit),
            Row::Roaring(bitmap) => bitmap.find(first, last, bit),
        }
    }
}

/// A row of bits, for changing it.
pub(super) enum RowMut<'a> {
    String(&'a mut [u8]),
    Roaring(&'a mut Bitmap),
}

impl RowMut<'_> {
    /// Sets or clears a bit within the row, and returns what it was.
    pub(super) fn set(&mut self, at: usize, bit: bool) -> bool {
        match self {
            RowMut::String(bytes) => {
                let byte = &mut bytes[at / 8];
                let mask = 0x80 >> (at % 8);
                let was = *byte & mask != 0;
                *byte = if bit { *byte | mask } else { *byte & !mask };
                was
            }
            RowMut::Roaring(bitmap) => bitmap.set(at, bit),
        }
    }
}

/// Lets `change` work on the row of a key, which is first created or lengthened to have `len` bytes. `change` is told whether the row
/// has grown. `a`: the command that does all this.
#[inline]
pub(super) fn edit<R>(
    x: &mut Exec<'_>,
    a: Args<'_>,
    key: &Key<'_>,
    len: usize,
    change: impl FnOnce(RowMut<'_>, bool) -> R,
) -> Result<R, Error> {
    if makes_roaring(x) && convert(x, key)? {
        x.effect(&[b"BITCONVERT", key.bytes]);
        x.effect(&a.iter().collect::<Vec<_>>());
    }
    let on_string = admit_padding(x, key, len - 1).and_then(|()| string_mut(x, key));
    match on_string {
        Ok(bytes) => {
            let grows = len > bytes.len();
            if grows {
                grow(bytes, len);
            }
            Ok(change(RowMut::String(bytes), grows))
        }
        Err(error) => {
            let Ok(Some(bitmap)) = x.extension_mut::<Bitmap>(key) else { return Err(error) };
            let grows = len > bitmap.len();
            bitmap.set_len(len.max(bitmap.len()));
            Ok(change(RowMut::Roaring(bitmap), grows))
        }
    }
}

/// The before-image for a command that lengthens a row, or changes [`WINDOW_BYTES`] from each of these bytes on.
pub(super) fn image(before: &mut Recorder<'_>, firsts: impl IntoIterator<Item = usize>) -> Option<Image> {
    let Some(bitmap) = before.extension::<Bitmap>() else {
        return before.bytes(firsts.into_iter().map(|first| first..first + WINDOW_BYTES));
    };
    let len = bitmap.len();
    let window = |first| before.spend(WINDOW_BYTES).map(|()| (first, bitmap.read::<WINDOW_BYTES>(first)));
    let windows = firsts.into_iter().map(window).collect::<Option<Vec<_>>>()?;
    Some(Image::of_extension(0, move |bitmap: &mut Bitmap| {
        windows.iter().for_each(|(first, bytes)| bitmap.write(*first, bytes));
        bitmap.set_len(len);
    }))
}

/// Whether `bitmap-default-roaring` applies to the command. Where it has applied on a primary, the stream says so.
#[inline]
pub(super) fn makes_roaring(x: &Exec<'_>) -> bool {
    x.settings().bitmap_default_roaring && !x.is_replayed()
}

pub(crate) static BITCONVERT: ShardCommand = Command {
    spec: Spec {
        name: "bitconvert",
        group: Group::Bitmap,
        since: "8.12.0",
        summary: "Turns a string into a Roaring bitmap, or creates an empty one.",
        complexity: "O(N) with N bytes",
        arity: 2,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::SYSTEM),
        acl: AclCategory::BITMAP,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::UPDATE))],
        args: &[Arg::new("key", ArgKind::Key(0))],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: bitconvert,
};

fn bitconvert(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    convert(x, &x.key(a.at(1)))?;
    r.ok();
    Ok(())
}

/// Makes the key a Roaring bitmap, and reports that change. False: it is one already.
#[cold]
fn convert(x: &mut Exec<'_>, key: &Key<'_>) -> Result<bool, Error> {
    let mut buffer = StringBuffer::default();
    let Row::String(bytes) = Row::of(x.peek(key), &mut buffer)? else { return Ok(false) };
    let bitmap = Box::new(Bitmap::of_string(bytes));
    x.overwrite(key, NewValue::Object(Object::Extension(bitmap)), Expiry::Keep);
    x.changed(key);
    Ok(true)
}

fn count_ones(bytes: &[u8], first: usize, last: usize) -> u64 {
    let edges = (bytes[first / 8] & !(0xFF >> (first % 8))).count_ones() + (bytes[last / 8] & (0x7F >> (last % 8))).count_ones();
    bits::count_ones(Level::new(), &bytes[first / 8..=last / 8]) - u64::from(edges)
}

fn find_bit(bytes: &[u8], first: usize, last: usize, bit: bool) -> Option<usize> {
    let wanted = |byte: u8| if bit { byte } else { !byte };
    let within = |at: usize, byte: u8| (byte != 0).then(|| at * 8 + byte.leading_zeros() as usize);
    let (head, tail) = (first / 8, last / 8);
    let (head_mask, tail_mask) = (0xFF >> (first % 8), !(0x7F >> (last % 8)));
    if head == tail {
        return within(head, wanted(bytes[head]) & head_mask & tail_mask);
    }
    within(head, wanted(bytes[head]) & head_mask)
        .or_else(|| find_byte(&bytes[head + 1..tail], bit).and_then(|at| within(head + 1 + at, wanted(bytes[head + 1 + at]))))
        .or_else(|| within(tail, wanted(bytes[tail]) & tail_mask))
}

/// The first byte that has a bit equal to `bit`.
fn find_byte(bytes: &[u8], bit: bool) -> Option<usize> {
    bits::find_other(Level::new(), bytes, if bit { 0 } else { 0xFF })
}
