//! The unread rows of aggregations with WITHCURSOR. Any connection may read them, so all cores share them behind a lock.
//!
//! A cursor holds finished rows, the pass that fetches further ones, and nothing of an index. It ends with its last row, with
//! FT.CURSOR DEL, when it has been idle for too long, or when its memory is needed. Rows are freed outside the lock.

use crate::aggregate::Pass;
use crate::aggregate::table::Table;
use crate::arguments::{Arguments, BadArgument};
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

pub(crate) struct Cursor {
    index: IndexId,
    /// 0 until the cursor is first kept.
    id: i64,
    table: Table,
    next: Option<Pass>,
    count: usize,
    max_idle_ms: u64,
    /// See [`Context::steady_ms`](crate::command::Context::steady_ms).
    read_at: i64,
}

impl CursorOptions {
    pub(crate) fn read(arguments: &mut Arguments<'_>) -> Result<CursorOptions, Error> {
        let mut options = CursorOptions::default();
        let positive = |arguments: &mut Arguments<'_>, option| match arguments.unsigned() {
            Ok(0) => Err(BadArgument::OutOfBounds.of(option)),
            number => number.map_err(|bad| bad.of(option)),
        };
        loop {
            if arguments.accept("COUNT") {
                options.count = Some(positive(arguments, "COUNT")?);
            } else if arguments.accept("MAXIDLE") {
                options.max_idle_ms = Some(positive(arguments, "MAXIDLE")? as u64);
            } else {
                return Ok(options);
            }
        }
    }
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

    /// Removes the cursor that has been idle longest; false if there is none.
    pub fn evict(&self) -> bool {
        let oldest = self.lock().open.iter().min_by_key(|(_, cursor)| cursor.read_at).map(|(key, _)| *key);
        oldest.is_some_and(|(index, id)| self.delete(index, id))
    }

    /// Takes a cursor out, for [`Cursors::read`].
    pub(crate) fn take(&self, index: IndexId, id: i64, options: CursorOptions, now: i64) -> Option<Cursor> {
        let cursor = self.lock().open.remove(&(index, id));
        cursor.filter(|cursor| !cursor.is_expired(now)).map(|cursor| cursor.with(options))
    }

    /// The next rows, and the id under which the cursor is kept: 0 at the end.
    pub(crate) fn read(&self, mut cursor: Cursor, settings: &Settings, now: i64) -> Result<(Table, i64), Error> {
        let rows = cursor.table.take(cursor.count);
        if cursor.table.rows.is_empty() && cursor.next.is_none() {
            return Ok((rows, 0));
        }
        Ok((rows, self.keep(cursor, settings, now)?))
    }

    /// Returns the cursor's id.
    pub(crate) fn keep(&self, mut cursor: Cursor, settings: &Settings, now: i64) -> Result<i64, Error> {
        let mut state = self.lock();
        if cursor.id == 0 {
            let limit = settings.index_cursor_limit;
            if state.count_of(cursor.index) >= limit {
                return Err(Error::Owned(format!("INDEX_CURSOR_LIMIT of {limit} has been reached for an index")));
            }
            // Starts from the time, so that an id from before a restart does not find another client's rows.
            state.last_id = now.max(state.last_id + 1);
            cursor.id = state.last_id;
        }
        let id = cursor.id;
        state.open.insert((cursor.index, id), Cursor { read_at: now, ..cursor });
        Ok(id)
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
    pub(crate) fn new(index: IndexId, first: Option<Pass>, options: CursorOptions, settings: &Settings) -> Cursor {
        let max_idle_ms = settings.cursor_max_idle_ms;
        Cursor { index, id: 0, table: Table::default(), next: first, count: COUNT_DEFAULT, max_idle_ms, read_at: 0 }.with(options)
    }

    /// The pass that has to run before the next reply, with the number of missing rows. One more row shows whether the reply is the last.
    pub(crate) fn take_pass(&mut self) -> Option<(Pass, usize)> {
        let missing = (self.count + 1).saturating_sub(self.table.rows.len());
        self.next.take_if(|_| missing > 0).map(|pass| (pass, missing))
    }

    pub(crate) fn extend(&mut self, table: Table, next: Option<Pass>) {
        let unread = std::mem::replace(&mut self.table, table);
        unread.rows.into_iter().rev().for_each(|row| self.table.rows.push_front(row));
        self.next = next;
    }

    fn with(self, options: CursorOptions) -> Cursor {
        let max_idle_ms = self.max_idle_ms.min(options.max_idle_ms.unwrap_or(u64::MAX));
        Cursor { count: options.count.unwrap_or(self.count), max_idle_ms, ..self }
    }

    fn is_expired(&self, now: i64) -> bool {
        now > self.read_at.saturating_add_unsigned(self.max_idle_ms)
    }
}
