//! Runs the rounds of a query: as sliced jobs on all cores, or at once on the shards that a transaction or script holds.

use super::context::Invocation;
use crate::core::command::{Call, Finish, Gather, JobResult, Needs, Sliced};
use crate::core::{Core, search};
use crate::observe::clock::wall_ms;
use crate::wait;
use kvguard::{Work, contain};
use kvheap::Account;
use kvsearch::command::{Round, SearchAction, Task};
use kvshard::{Error, Reply, Shard, ShardId};
use std::sync::{Arc, Mutex};

const TIMED_OUT: Error = Error::Text("Timeout limit was reached");
const DROPPED: Error = Error::Text("ERR The index was dropped while the command ran");

/// What a core answers: the tasks of its shard's homes.
type Outcome = Result<Vec<Box<dyn Task>>, Error>;

/// A merged shard begins a further task of a round at once, unless it has worked on that for so long.
const SLICE_NANOS: u64 = 250_000;

/// A shard's tasks between their slices.
#[derive(Default)]
struct Parked {
    tasks: Vec<Box<dyn Task>>,
    done: usize,
    /// The time that the slices have taken.
    nanos: u64,
}

/// Sends a round to the cores. Its continuation writes the reply, or sends the next round.
pub(crate) fn scatter(mut invocation: Invocation, Round { tasks, then }: Round, core: &Core) -> Gather {
    let (deadline_ms, is_pause) = (invocation.deadline_ms(), tasks.is_empty());
    let finish: Finish = Box::new(move |core, _, parts, reply| {
        let tasks = parts.into_iter().filter_map(|part| part.downcast::<Outcome>().ok()).map(|outcome| *outcome);
        let tasks = tasks.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        reply.version = core.view.config().redis_version;
        match invocation.with_context(core, |context| then(tasks, context, reply))? {
            SearchAction::Round(_) if is_pause && core.view.now() > deadline_ms => Err(TIMED_OUT),
            SearchAction::Round(next) => Ok(Some(scatter(invocation, next, core))),
            SearchAction::Done => Ok(None),
            SearchAction::Change(_) => unreachable!("only a handler changes the catalog"),
        }
    });
    if is_pause {
        return Gather::of_parts(Arc::new(|_| Box::new(())), finish).on(vec![core.view.id()]).in_next_turn();
    }
    let shards = ShardId::all(core.view.hasher().shards().into());
    let mut tasks = tasks.into_iter();
    let park =
        |shard| Parked { tasks: tasks.by_ref().take(core.view.hasher().homes_in(shard).count()).collect(), ..Parked::default() };
    // Only a shard's own core takes its lock.
    let parked: Vec<_> = shards.clone().map(park).map(Mutex::new).collect();
    let job =
        move |core: &mut Core| -> JobResult { Box::new(run_parked(core, &mut wait::lock(&parked[core.view.id()]), deadline_ms)) };
    Gather::of_parts(Arc::new(job), finish).on(shards.collect()).needing(Needs::Shard).together()
}

fn run_parked(core: &mut Core, parked: &mut Parked, deadline_ms: i64) -> Sliced {
    let began = core.view.time.nanos();
    let outcome: Outcome = loop {
        let home = ShardId::at(core.view.id().index() + parked.done);
        let is_done = match core.store.whole_shard_mut() {
            Some(shard) => run_slice(shard, home, &mut *parked.tasks[parked.done], deadline_ms),
            None => Err(core.view.shard_away_error()),
        };
        parked.done += usize::from(is_done == Ok(true));
        match is_done {
            Err(error) => break Err(error),
            Ok(true) if parked.done == parked.tasks.len() => break Ok(std::mem::take(&mut parked.tasks)),
            Ok(true) if core.view.time.nanos() - began < SLICE_NANOS => {}
            Ok(_) => {
                parked.nanos += core.view.time.nanos() - began;
                return Sliced::Unfinished;
            }
        }
    };
    parked.tasks.clear();
    Sliced::Finished { result: Box::new(outcome), earlier_nanos: parked.nanos }
}

/// Returns whether the task is done.
fn run_slice(shard: &mut Shard, home: ShardId, task: &mut dyn Task, deadline_ms: i64) -> Result<bool, Error> {
    let _account = Account::Queries.enter();
    let before = Account::Queries.of_this_thread();
    let now = wall_ms();
    match search::run_slice(shard, home, now, |slice| contain(Work::Query, || task.run(slice))?).ok_or(DROPPED)? {
        Ok(false) if now > deadline_ms => Err(TIMED_OUT),
        Ok(false) if Account::Queries.of_this_thread() > before => kvsearch::memory::check().map(|()| false),
        is_done => is_done,
    }
}

/// Runs a round, and all that follow it, without a pause.
pub(crate) fn run_on_held_shards(
    c: &mut Call<'_>,
    mut invocation: Invocation,
    mut round: Round,
    reply: &mut Reply<'_>,
) -> Result<(), Error> {
    loop {
        let Round { mut tasks, then } = round;
        for (home, task) in ShardId::all(tasks.len()).zip(&mut tasks) {
            let shard = if c.core.view.hasher().is_merged() { ShardId::FIRST } else { home };
            while !run_slice(&mut c.held_shards()[shard], home, &mut **task, invocation.deadline_ms())? {}
        }
        round = match invocation.with_context(c.core, |context| then(tasks, context, reply))? {
            SearchAction::Round(next) if next.tasks.is_empty() && wall_ms() > invocation.deadline_ms() => return Err(TIMED_OUT),
            SearchAction::Round(next) => next,
            SearchAction::Done => return Ok(()),
            SearchAction::Change(_) => unreachable!("only a handler changes the catalog"),
        };
    }
}
