//! The keys that an action is about: those of `--keys` or `--history`, in the database of `--db`.

use kvshard::glob;

#[derive(Clone, Copy)]
pub(crate) struct Selection<'a> {
    pub pattern: &'a str,
    /// `None`: all.
    pub database: Option<u32>,
}

impl Selection<'_> {
    pub(crate) const ALL: Selection<'static> = Selection { pattern: "*", database: None };

    pub(crate) fn has_all_keys(self) -> bool {
        self.pattern == "*"
    }

    pub(crate) fn is_everything(self) -> bool {
        self.has_all_keys() && self.database.is_none()
    }

    pub(crate) fn has_database(self, database: u32) -> bool {
        self.database.is_none_or(|wanted| wanted == database)
    }

    pub(crate) fn matches(self, key: &[u8]) -> bool {
        self.has_all_keys() || glob::matches(self.pattern.as_bytes(), key, false)
    }

    /// Whether a key with this prefix may match.
    pub(crate) fn meets(self, prefix: &[u8]) -> bool {
        glob::plain_beginning(self.pattern.as_bytes()).zip(prefix).all(|(one, other)| one == other)
    }
}
