//! Finds the index that a command names, and checks that the client may use it.

use crate::command::Context;
use crate::schema::Definition;
use kvshard::Error;
use std::sync::Arc;

impl<'a> Context<'a> {
    /// The index with this name or alias.
    pub fn index(&self, name: &[u8]) -> Result<&'a Arc<Definition>, Error> {
        self.find_index(name)?.ok_or_else(|| Error::repeating("", name, ": no such index"))
    }

    /// As [`Context::index`], for a command whose answer comes from the documents. In a cluster the node must have them all.
    pub fn whole_index(&self, name: &[u8]) -> Result<&'a Arc<Definition>, Error> {
        let definition = self.index(name)?;
        definition.prefixes.iter().try_for_each(|prefix| (self.covers)(prefix))?;
        Ok(definition)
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
