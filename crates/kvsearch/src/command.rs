//! The interface between the FT.* commands and the node.
//!
//! A handler runs on the client's core and touches no shard. It returns a [`SearchAction`]. Work on the indexes is a [`Round`]: a task for
//! each shard, which the node runs in slices, and a continuation that gets the finished tasks. One shard is no special case.

use crate::catalog::{Catalog, IndexId};
use crate::cluster::{Ask, Role};
use crate::cursors::Cursors;
use crate::indexes::Indexes;
use crate::settings::Settings;
use kvshard::command::{ArgsBuf, Command};
use kvshard::{Args, Error, Reply, Shard};
use std::any::Any;

pub use crate::budget::Budget;

pub type Handler = fn(&mut Context<'_>, Args<'_>, &mut Reply<'_>) -> Result<SearchAction, Error>;
pub type SearchCommand = Command<Handler>;

/// What a handler or a continuation knows of the node and the client.
#[derive(Clone)]
pub struct Context<'a> {
    pub catalog: &'a Catalog,
    pub settings: &'a Settings,
    /// Shared by all cores, as any connection may read a cursor.
    pub cursors: &'a Cursors,
    pub shards: usize,
    /// The client's database.
    pub db: usize,
    /// Milliseconds since 1970.
    pub now: i64,
    /// On a clock that is never stepped, for the idle time of cursors.
    pub steady_ms: i64,
    /// The time since the command began.
    pub elapsed_ms: f64,
    /// Whether the client's user may read every key with this prefix.
    pub may_read: &'a dyn Fn(&[u8]) -> bool,
    pub may_write: &'a dyn Fn(&[u8]) -> bool,
    /// Whether the user may read a key of a database.
    pub may_read_key: &'a dyn Fn(usize, &[u8]) -> bool,
    /// The command has been accepted before: it comes from the log, the primary or another node's catalog.
    pub is_replay: bool,
    pub role: Role,
    /// Fails if other nodes of a cluster may have keys with this prefix.
    pub covers: &'a dyn Fn(&[u8]) -> Result<(), Error>,
    /// See [`memory::batch_bytes`](crate::memory::batch_bytes).
    pub batch_bytes: fn() -> usize,
    /// How long the whole command may take; 0: no limit. Starts as the setting, and a handler replaces it for the option TIMEOUT.
    /// The node checks it between slices, and fails the command.
    pub timeout_ms: u64,
    /// `search-on-timeout`: a late query answers with the matches that it has.
    pub returns_partial: bool,
    /// Set by a handler that has taken a cursor out. The client's next command must wait for this one.
    pub holds_cursor: bool,
}

/// What the node does after a handler or a continuation has returned.
pub enum SearchAction {
    /// The reply is complete.
    Done,
    /// The reply is complete, and the catalog changes. Only the handler of a command with the flag WRITE returns this.
    Change(Box<CatalogChange>),
    /// Nothing is written yet.
    Round(Round),
    /// Nothing is written yet. Only for a [`Role::Coordinator`].
    Ask(Box<Ask>),
}

pub struct CatalogChange {
    pub catalog: Catalog,
    /// The commands for the log and for replicas.
    pub effects: Vec<ArgsBuf>,
    /// An index of the former catalog whose documents the node deletes.
    pub deletes: Option<IndexId>,
}

/// What a command does with a result that it has waited for.
pub trait Then<T>: FnOnce(T, &mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error> + 'static {}

impl<T, F: FnOnce(T, &mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error> + 'static> Then<T> for F {}

pub type Continuation = Box<dyn FnOnce(Vec<Box<dyn Task>>, &mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error>>;

pub struct Round {
    /// One for each shard, in their order; or none.
    pub tasks: Vec<Box<dyn Task>>,
    /// Runs on the client's core once all tasks are done. Not called if one fails, the time is up or the client has gone.
    pub then: Continuation,
}

impl SearchAction {
    /// Runs a task on each shard, and then gives the tasks to `then`.
    pub fn scatter<T: Task>(tasks: impl IntoIterator<Item = T>, then: impl Then<Vec<T>>) -> SearchAction {
        let own = |task: Box<dyn Task>| *(task as Box<dyn Any>).downcast::<T>().expect("a round returns its own tasks");
        SearchAction::Round(Round {
            tasks: tasks.into_iter().map(|task| Box::new(task) as Box<dyn Task>).collect(),
            then: Box::new(move |tasks, context, reply| then(tasks.into_iter().map(own).collect(), context, reply)),
        })
    }

    /// Lets the core serve other clients before `then` runs: for a long merge.
    pub fn pause(then: impl FnOnce(&mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error> + 'static) -> SearchAction {
        SearchAction::Round(Round { tasks: Vec::new(), then: Box::new(move |_, context, reply| then(context, reply)) })
    }
}

/// One shard's part of a round. It owns its state and its results, and may be dropped between any two slices.
pub trait Task: Any + Send {
    /// Runs one slice, and returns whether the task is done. Between slices keys and indexes may change or go.
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error>;

    /// The time is up. Returns whether the task will end soon with the part that it has.
    fn stop(&mut self) -> bool {
        false
    }
}

/// A shard for one slice of work. None of its keys is away in a transaction.
pub struct Slice<'a> {
    pub indexes: &'a mut Indexes,
    pub shard: &'a Shard,
    /// Milliseconds since 1970.
    pub now: i64,
    pub budget: Budget,
}
