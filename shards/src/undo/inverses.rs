//! How handlers report what no image can know beforehand: a removed entry, a random member, the matches of a path.

use super::image::Image;
use crate::keyspace::{KeyName, OwnedEntry};

/// Takes back one change of a key.
pub(super) enum Inverse {
    Part(Image),
    /// `None`: the key did not exist.
    Copy(Option<OwnedEntry>),
    /// The entry that a command has removed or replaced.
    Removed(OwnedEntry),
    /// The value has moved to this key.
    Renamed(KeyName),
}

/// The inverses on their way to the [`Undo`](super::Undo) log, each with its database and key.
#[derive(Default)]
pub(crate) struct Inverses(Option<Vec<(usize, KeyName, Inverse)>>);

impl Inverses {
    /// Whether the running command may be rolled back.
    #[inline]
    pub(crate) fn are_wanted(&self) -> bool {
        self.0.is_some()
    }

    /// Reports a change in place, with the image that takes it back.
    #[inline]
    pub(crate) fn changed(&mut self, db: usize, key: &[u8], image: impl FnOnce() -> Image) {
        if let Some(list) = &mut self.0 {
            list.push((db, key.into(), Inverse::Part(image())));
        }
    }

    /// Reports that a value has moved, after the removal of what was in its way.
    pub(crate) fn renamed(&mut self, db: usize, from: &[u8], to: &[u8]) {
        if let Some(list) = &mut self.0 {
            list.push((db, from.into(), Inverse::Renamed(to.into())));
        }
    }

    /// Takes an entry that a command has removed or replaced. Returns it if no rollback can need it.
    #[inline]
    pub(crate) fn removed(&mut self, db: usize, entry: OwnedEntry) -> Option<OwnedEntry> {
        let Some(list) = &mut self.0 else { return Some(entry) };
        list.push((db, entry.key().into(), Inverse::Removed(entry)));
        None
    }

    pub(super) fn begin(&mut self) {
        self.0.get_or_insert_default();
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = (usize, KeyName, Inverse)> {
        self.0.iter_mut().flat_map(|list| list.drain(..))
    }

    pub(super) fn end(&mut self) {
        self.0 = None;
    }
}
