//! The interface of a shard's indexes. Nothing is indexed yet.
use crate::{Catalog, IndexId, budget::Budget, index::Figures, schema::Definition};
use kvshard::{
    Error, Shard,
    keyspace::feed::{FeedEvent, Follower},
};
#[derive(Default)]
pub struct Indexes {
    pub is_out_of_memory: bool,
}
impl Follower for Indexes {
    fn follow(&mut self, _: FeedEvent<'_>) {}
}
impl Indexes {
    pub fn adopt(&mut self, _: &Catalog) {}
    pub fn is_empty(&self) -> bool {
        true
    }
    pub fn has_upkeep(&self) -> bool {
        false
    }
    pub fn upkeep(&mut self, _: &Shard, _: i64, _: &mut Budget) {}
    pub fn bytes(&self) -> usize {
        0
    }
    pub fn figures(&self, _: IndexId) -> Option<Figures> {
        None
    }
    pub fn keys(&self, _: IndexId) -> impl Iterator<Item = &[u8]> {
        std::iter::empty()
    }
    pub fn ready(&mut self, _: &Definition, _: &Shard, _: i64, _: &mut Budget) -> Result<Option<&()>, Error> {
        Ok(None)
    }
}
