//! The node's definitions, aliases and dictionaries: all that files and replicas get.
//!
//! A command changes a clone, which then replaces the catalog. Versions share what has not changed.

mod rdb;
mod rewrite;
#[cfg(test)]
mod tests;
pub(crate) mod versions;

use crate::schema::Definition;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use std::sync::Arc;

pub use crate::schema::IndexId;
pub use rdb::LoadError;

/// The words of FT.DICTADD.
pub type Dictionary = RedBlackTreeSetSync<Box<[u8]>>;

#[derive(Clone, Default, Debug)]
pub struct Catalog {
    indexes: RedBlackTreeMapSync<IndexId, Arc<Definition>>,
    names: RedBlackTreeMapSync<Box<[u8]>, IndexId>,
    aliases: RedBlackTreeMapSync<Box<[u8]>, IndexId>,
    aliases_by_index: RedBlackTreeSetSync<(IndexId, Box<[u8]>)>,
    /// Each has at least one word.
    dictionaries: RedBlackTreeMapSync<Box<[u8]>, Dictionary>,
    /// Empty outside a cluster.
    versions: RedBlackTreeMapSync<versions::Entry, u64>,
    /// The greatest id that this catalog or one before it has given.
    last_id: IndexId,
}

impl Catalog {
    pub fn is_empty(&self) -> bool {
        !self.has_definitions() && self.versions.is_empty()
    }

    /// Whether there is an index or a dictionary.
    pub fn has_definitions(&self) -> bool {
        !self.indexes.is_empty() || !self.dictionaries.is_empty()
    }

    /// An empty successor, which gives none of this catalog's ids again.
    pub fn cleared(&self) -> Catalog {
        Catalog { last_id: self.last_id, ..Catalog::default() }
    }

    /// In the order of their ids, which is the order of creation.
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = &Arc<Definition>> {
        self.indexes.values()
    }

    pub fn get(&self, id: IndexId) -> Option<&Arc<Definition>> {
        self.indexes.get(&id)
    }

    /// The index with this name, or else with this alias.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<Definition>> {
        self.named(name).or_else(|| self.aliased(name))
    }

    pub fn named(&self, name: &[u8]) -> Option<&Arc<Definition>> {
        self.get(*self.names.get(name)?)
    }

    pub fn aliased(&self, alias: &[u8]) -> Option<&Arc<Definition>> {
        self.get(*self.aliases.get(alias)?)
    }

    pub fn aliases_of(&self, id: IndexId) -> impl Iterator<Item = &[u8]> {
        let from_first = self.aliases_by_index.range((id, Box::default())..);
        from_first.take_while(move |(owner, _)| *owner == id).map(|(_, alias)| &**alias)
    }

    pub fn dictionary(&self, name: &[u8]) -> Option<&Dictionary> {
        self.dictionaries.get(name)
    }

    pub fn dictionaries(&self) -> impl ExactSizeIterator<Item = (&[u8], &Dictionary)> {
        self.dictionaries.iter().map(|(name, words)| (&**name, words))
    }

    /// Adds an index whose name is free, and gives it an id.
    pub(crate) fn add(&mut self, mut definition: Definition) -> IndexId {
        assert!(self.named(&definition.name).is_none(), "the name of a new index is free");
        self.last_id.0 += 1;
        definition.id = self.last_id;
        self.names.insert_mut(definition.name.clone(), definition.id);
        self.indexes.insert_mut(definition.id, Arc::new(definition));
        self.last_id
    }

    /// Stores a changed copy of a definition as its next revision.
    pub(crate) fn revise(&mut self, mut definition: Definition) {
        definition.revision += 1;
        assert_eq!(self.names.get(&definition.name), Some(&definition.id), "an index keeps its name and its id");
        self.indexes.insert_mut(definition.id, Arc::new(definition));
    }

    /// Removes an index and its aliases.
    pub(crate) fn remove(&mut self, definition: &Definition) {
        self.indexes.remove_mut(&definition.id);
        self.names.remove_mut(&definition.name);
        self.clone().aliases_of(definition.id).for_each(|alias| self.remove_alias(alias));
    }

    pub(crate) fn set_alias(&mut self, alias: &[u8], id: IndexId) {
        assert!(self.indexes.contains_key(&id), "an alias names an index");
        self.remove_alias(alias);
        self.aliases.insert_mut(alias.into(), id);
        self.aliases_by_index.insert_mut((id, alias.into()));
    }

    pub(crate) fn remove_alias(&mut self, alias: &[u8]) {
        if let Some(&id) = self.aliases.get(alias) {
            self.aliases.remove_mut(alias);
            self.aliases_by_index.remove_mut(&(id, alias.into()));
        }
    }

    pub(crate) fn set_dictionary(&mut self, name: &[u8], words: Dictionary) {
        if name == versions::DICTIONARY {
            self.set_versions(words.iter().map(|word| &**word));
        } else if words.is_empty() {
            self.dictionaries.remove_mut(name);
        } else {
            self.dictionaries.insert_mut(name.into(), words);
        }
    }
}
