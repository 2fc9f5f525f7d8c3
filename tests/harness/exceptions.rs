//! The exceptions of a test. An entry that excuses nothing any more fails the test, so that the list stays short.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// A list of exceptions. An entry that ends with `*` excuses all that begins with the rest of it. Dropping the list checks that
/// each entry was needed.
pub(crate) struct Exceptions {
    entries: Vec<&'static str>,
    needed: RefCell<BTreeSet<&'static str>>,
}

impl Exceptions {
    pub(crate) fn new(entries: &[&'static str]) -> Exceptions {
        Exceptions { entries: entries.to_vec(), needed: RefCell::default() }
    }

    /// Whether something that is wrong is excused.
    pub(crate) fn excuse(&self, wrong: &str) -> bool {
        let fits = |entry: &&&str| entry.strip_suffix('*').map_or(**entry == wrong, |beginning| wrong.starts_with(beginning));
        let Some(entry) = self.entries.iter().find(fits) else { return false };
        self.needed.borrow_mut().insert(entry);
        true
    }
}

impl Drop for Exceptions {
    fn drop(&mut self) {
        let needed = self.needed.borrow();
        let stale: Vec<_> = self.entries.iter().filter(|entry| !needed.contains(*entry)).collect();
        assert!(stale.is_empty() || std::thread::panicking(), "these exceptions are no longer needed: {stale:?}");
    }
}
