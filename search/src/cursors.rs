//! The unread rows of aggregations with WITHCURSOR. Any connection may read them, so all cores share them behind a lock.
//!
//! A cursor holds finished rows and nothing of an index. It ends with its last row, with FT.CURSOR DEL, or when it has been idle for
//! too long. Rows are freed outside the lock.

use crate::aggregate::table::Table;
use crate::schema::IndexId;
use crate::settings::Settings;
use kvshard::Error;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Default)]
pub struct Cursors(Mutex<State>);

/// The rows of a reply without COUNT, as in Redis.
const COUNT_DEFAULT: usize = 1000;

/// The options of WITHCURSOR and FT.CURSOR READ. They also hold for later reads.
#[derive(Clone, Copy, Default)]
pub(crate) struct CursorOptions {
    /// The rows of a reply.
    pub count: Option<usize>,
    /// Can only shorten the time.
    pub max_idle_ms: Option<u64>,
}

#[derive(Default)]
struct State {
    /// A cursor is found only through its index, for which the client needs the permission.
    open: BTreeMap<(IndexId, i64), Cursor>,
    last_id: i64,
}

struct Cursor {
    table: Table,
    count: usize,
    max_idle_ms: u64,
    /// Milliseconds since 1970.
    read_at: i64,
}

impl Cursors {
    pub fn len(&self) -> usize {
        self.lock().open.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes the cursors that have been idle for too long, and returns their number.
    pub fn expire(&self, now: i64) -> usize {
        let idle: Vec<_> = self.lock().open.iter().filter(|(_, cursor)| cursor.is_expired(now)).map(|(key, _)| *key).collect();
        idle.into_iter().filter(|(index, id)| self.delete(*index, *id)).count()
    }

    pub(crate) fn count_of(&self, index: IndexId) -> usize {
        self.lock().count_of(index)
    }

    /// The first rows, and the id of a new cursor for the others: 0 if there are none.
    pub(crate) fn open(
        &self,
        index: IndexId,
        table: Table,
        options: CursorOptions,
        settings: &Settings,
        now: i64,
    ) -> Result<(Table, i64), Error> {
        let mut cursor = Cursor { table, count: COUNT_DEFAULT, max_idle_ms: settings.cursor_max_idle_ms, read_at: now };
        let rows = cursor.read(options, now);
        if cursor.table.rows.is_empty() {
            return Ok((rows, 0));
        }
        let (mut state, limit) = (self.lock(), settings.index_cursor_limit);
        if state.count_of(index) >= limit {
            return Err(Error::Owned(format!("INDEX_CURSOR_LIMIT of {limit} has been reached for an index")));
        }
        // Starts from the time, so that an id from before a restart does not find another client's rows.
        let id = now.max(state.last_id + 1);
        state.last_id = id;
        state.open.insert((index, id), cursor);
        Ok((rows, id))
    }

    /// The next rows, and the id to go on with: 0 at the end.
    pub(crate) fn read(&self, index: IndexId, id: i64, options: CursorOptions, now: i64) -> Option<(Table, i64)> {
        let mut state = self.lock();
        let cursor = state.open.get_mut(&(index, id)).filter(|cursor| !cursor.is_expired(now))?;
        let rows = cursor.read(options, now);
        if cursor.table.rows.is_empty() {
            state.open.remove(&(index, id));
            return Some((rows, 0));
        }
        Some((rows, id))
    }

    /// Returns whether there was such a cursor.
    pub(crate) fn delete(&self, index: IndexId, id: i64) -> bool {
        let cursor = self.lock().open.remove(&(index, id));
        cursor.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn count_of(&self, index: IndexId) -> usize {
        self.open.range((index, 0)..=(index, i64::MAX)).count()
    }
}

impl Cursor {
    fn read(&mut self, options: CursorOptions, now: i64) -> Table {
        self.count = options.count.unwrap_or(self.count);
        self.max_idle_ms = self.max_idle_ms.min(options.max_idle_ms.unwrap_or(u64::MAX));
        self.read_at = now;
        self.table.take(self.count)
    }

    fn is_expired(&self, now: i64) -> bool {
        now > self.read_at.saturating_add_unsigned(self.max_idle_ms)
    }
}
