//! Finds the index that a command names, and checks that the client may use it.

use crate::command::Context;
use crate::schema::Definition;
use kvshard::Error;
use std::sync::Arc;

impl<'a> Context<'a> {
    /// The index with this name or alias.
    pub fn index(&self, name: &[u8]) -> Result<&'a Arc<Definition>, Error> {
        self.find_index(name)?.ok_or_else(|| no_such_index(name))
    }

    /// Fails if other nodes of a cluster may have documents of the index.
    pub(crate) fn check_whole(&self, definition: &Definition) -> Result<(), Error> {
        definition.prefixes.iter().try_for_each(|prefix| (self.covers)(prefix))
    }

    pub(crate) fn check_deletion(&self, definition: &Definition) -> Result<(), Error> {
        if definition.prefixes.iter().all(|prefix| (self.may_write)(prefix)) {
            return Ok(());
        }
        Err(Error::Text("NOPERM User does not have the required permissions to delete the index's documents"))
    }

    /// As [`Context::index`], for commands that have another error for a missing index.
    pub fn find_index(&self, name: &[u8]) -> Result<Option<&'a Arc<Definition>>, Error> {
        self.catalog.find(name).map(|definition| self.check_access(definition).map(|()| definition)).transpose()
    }

    /// An index is open to a user who may read all keys that it can cover.
    pub fn check_access(&self, definition: &Definition) -> Result<(), Error> {
        if definition.prefixes.iter().all(|prefix| (self.may_read)(prefix)) {
            return Ok(());
        }
        Err(Error::Text("NOPERM User does not have the required permissions to query the index"))
    }
}

pub(crate) fn no_such_index(name: &[u8]) -> Error {
    Error::repeating("", name, ": no such index")
}
