//! How the handlers of an extension type reach its values.
//!
//! The rest is as for any type. After a change a handler calls [`Exec::changed`], and [`Exec::event`] with the type's
//! [`event_class`](super::Identity::event_class). It removes a key with [`Exec::delete`], or with [`Exec::delete_emptied`] when the
//! last element is gone.

use super::{DataType, RESERVED_BYTES_MAX};
use crate::error::Error;
use crate::exec::Exec;
use crate::keyspace::{Expiry, Key, NewValue, Value, ValueMut};
use crate::value::Object;

/// How much a command may reserve. A handler takes it before it borrows a value that may grow.
#[derive(Clone, Copy)]
pub struct Allowance {
    /// 0: no limit.
    maxmemory: u64,
}

impl Allowance {
    /// For a value that exists already: only the fixed limit applies.
    pub const LOADING: Allowance = Allowance { maxmemory: 0 };

    pub(crate) fn is_limited(self) -> bool {
        self.maxmemory > 0
    }

    /// Checks a reservation of `bytes` for a value that has `held` bytes already, and returns `bytes`.
    pub fn admit(self, held: usize, bytes: u64) -> Result<usize, Error> {
        if bytes > RESERVED_BYTES_MAX {
            return Err(Error::Owned(format!("ERR cannot reserve more than {RESERVED_BYTES_MAX} bytes at once")));
        }
        if self.is_limited() && held as u64 + bytes > self.maxmemory {
            return Err(Error::Text("OOM the value would be larger than 'maxmemory'"));
        }
        Ok(bytes as usize)
    }
}

impl Exec<'_> {
    /// Checks the size of a new value before anything is allocated, and returns it.
    pub fn admit(&self, bytes: u64) -> Result<usize, Error> {
        self.allowance().admit(0, bytes)
    }

    /// A replayed command was admitted under another `maxmemory`.
    pub fn allowance(&self) -> Allowance {
        Allowance { maxmemory: if self.is_replayed() { 0 } else { self.settings().maxmemory } }
    }

    /// The value of a key for reading, as [`Exec::get`]. `None`: the key does not exist. WRONGTYPE if the value is no `T`.
    pub fn extension<T: DataType>(&mut self, key: &Key<'_>) -> Result<Option<&T>, Error> {
        match self.get(key) {
            None => Ok(None),
            Some(Value::Extension(value)) => value.downcast().map(Some).ok_or(Error::WrongType),
            Some(_) => Err(Error::WrongType),
        }
    }

    /// The value of a key for changing it, as [`Exec::get_mut`]. `None`: the key does not exist. WRONGTYPE if the value is no `T`.
    pub fn extension_mut<T: DataType>(&mut self, key: &Key<'_>) -> Result<Option<&mut T>, Error> {
        match self.get_mut(key) {
            None => Ok(None),
            Some(ValueMut::Extension(value)) => value.downcast_mut().map(Some).ok_or(Error::WrongType),
            Some(_) => Err(Error::WrongType),
        }
    }

    /// As [`Exec::extension_mut`], but a key that does not exist is created with the value that `new` returns. The handler must
    /// not fail afterwards, and must not leave a value that its decoder would refuse as empty.
    pub fn extension_or_create<T: DataType>(&mut self, key: &Key<'_>, new: impl FnOnce() -> T) -> Result<&mut T, Error> {
        if self.exists(key) {
            return self.extension_mut(key)?.ok_or(Error::NoSuchKey);
        }
        self.store_extension(key, new(), Expiry::Clear);
        // Not `get_mut`: creating the key is its first access, and this must not count as a second one.
        match self.database().value_mut(key) {
            Some(ValueMut::Extension(value)) => value.downcast_mut().ok_or(Error::WrongType),
            _ => Err(Error::NoSuchKey),
        }
    }

    /// Sets the value of a key, of whatever type the old value was, as [`Exec::store`].
    pub fn store_extension<T: DataType>(&mut self, key: &Key<'_>, value: T, expiry: Expiry) {
        self.store(key, NewValue::Object(Object::Extension(Box::new(value))), expiry);
    }

    /// Frees a value that no key holds, such as a range that was split off; later, in slices, if it is large.
    pub fn discard_extension<T: DataType>(&mut self, value: T) {
        self.shard.trash.discard_object(Object::Extension(Box::new(value)));
    }
}
