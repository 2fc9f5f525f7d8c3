//! The fieldsets of a connection: the lists of field names that HIMPORT PREPARE has stored for HIMPORT SET.

use super::registry::Registered;
use kvshard::command::{ArgsBuf, FieldsetUse};
use kvshard::family::import::{FIELDSET_AT, Fieldset};
use kvshard::{Args, Error};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most memory that the fieldsets of one connection may take.
const BYTES_MAX: usize = 8 << 20;
/// The memory of a fieldset beside its name and its fields, roughly.
const OVERHEAD_BYTES: usize = 96;
/// The position of the fieldset's name in PREPARE and DISCARD.
const NAME_AT: usize = 2;

#[derive(Clone, Default)]
pub(crate) struct Fieldsets {
    by_name: BTreeMap<Arc<[u8]>, Arc<Fieldset>>,
    bytes: usize,
}

impl Fieldsets {
    /// Applies a command with this use and these arguments to the fieldsets. Returns the number of removed fieldsets.
    pub(crate) fn apply(&mut self, usage: FieldsetUse, args: Args<'_>) -> Result<usize, Error> {
        match usage {
            FieldsetUse::Prepares => self.prepare(args.at(NAME_AT), args.from(NAME_AT + 1)).map(|()| 0),
            FieldsetUse::Discards => {
                self.bytes -= self.bytes_of(args.at(NAME_AT));
                Ok(self.by_name.remove(args.at(NAME_AT)).is_some().into())
            }
            FieldsetUse::DiscardsAll => Ok(std::mem::take(self).by_name.len()),
            FieldsetUse::Needs | FieldsetUse::Bound => Ok(0),
        }
    }

    /// The bound form of a command, and its arguments. `None`: the command needs no fieldset, or needs one that does not exist.
    pub(crate) fn bind(&self, command: &Registered, args: Args<'_>) -> Option<(&'static Registered, ArgsBuf)> {
        let bound = command.bound?;
        let fieldset = self.by_name.get(args.at(FIELDSET_AT))?;
        let mut words = Vec::with_capacity(args.len() + 1);
        words.extend(args.iter());
        words.push(fieldset.as_bytes());
        Some((bound, ArgsBuf::from_slices(&words)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Heap bytes, roughly.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// After an error, an existing fieldset of that name is unchanged.
    fn prepare(&mut self, name: &[u8], fields: Args<'_>) -> Result<(), Error> {
        let bytes = self.bytes - self.bytes_of(name) + OVERHEAD_BYTES + name.len() + Fieldset::bytes_for(fields);
        if bytes > BYTES_MAX {
            return Err(Error::Owned(format!("ERR the fieldsets of a connection may take at most {BYTES_MAX} bytes")));
        }
        self.by_name.insert(name.into(), Arc::new(Fieldset::new(fields)?));
        self.bytes = bytes;
        Ok(())
    }

    /// 0 if there is no such fieldset.
    fn bytes_of(&self, name: &[u8]) -> usize {
        self.by_name.get(name).map_or(0, |fieldset| OVERHEAD_BYTES + name.len() + fieldset.as_bytes().len())
    }
}
