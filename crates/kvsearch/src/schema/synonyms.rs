//! The groups of synonyms of an index. Versions share what has not changed, so an update costs only its terms.

use kvshard::Error;
use rpds::RedBlackTreeMapSync;
use std::sync::Arc;

/// In how many groups a term can be. A document is indexed under each of them.
pub const GROUPS_OF_TERM_MAX: usize = 1024;

/// The longest name of a group. Files and FT.SYNDUMP repeat it for each term.
pub const GROUP_BYTES_MAX: usize = 1024;

/// The groups of each term, in the order in which the term has joined them.
#[derive(Clone, Debug, Default)]
pub struct Synonyms(RedBlackTreeMapSync<Box<[u8]>, Vec<Arc<[u8]>>>);

impl Synonyms {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds `term`, which is in lower case, to `group`.
    pub fn add(&mut self, group: &Arc<[u8]>, term: &[u8]) -> Result<(), Error> {
        if group.len() > GROUP_BYTES_MAX {
            return Err(Error::Owned(format!("The name of a group of synonyms is limited to {GROUP_BYTES_MAX} bytes")));
        }
        match self.0.get_mut(term) {
            None => self.0.insert_mut(term.into(), vec![group.clone()]),
            Some(groups) if groups.contains(group) => {}
            Some(groups) if groups.len() < GROUPS_OF_TERM_MAX => groups.push(group.clone()),
            Some(_) => return Err(Error::Owned(format!("A term is limited to {GROUPS_OF_TERM_MAX} groups of synonyms"))),
        }
        Ok(())
    }

    pub fn groups_of<'a>(&'a self, term: &[u8]) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.0.get(term).into_iter().flatten().map(|group| &**group)
    }

    /// Each term with its groups.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[Arc<[u8]>])> {
        self.0.iter().map(|(term, groups)| (&**term, &groups[..]))
    }
}
