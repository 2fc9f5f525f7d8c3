//! How the handlers of an extension type reach its values.
//!
//! The rest is as for any type. After a change a handler calls [`Exec::changed`], and [`Exec::event`] with the type's
//! [`event_class`](super::Identity::event_class). It removes a key with [`Exec::delete`], or with [`Exec::delete_emptied`] when the
//! last element is gone.

use super::DataType;
use crate::error::Error;
use crate::exec::Exec;
use crate::keyspace::{Expiry, Key, NewValue, Value, ValueMut};
use crate::value::Object;

impl Exec<'_> {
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
