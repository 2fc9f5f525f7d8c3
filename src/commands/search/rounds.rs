//! Runs the rounds of a query: as sliced jobs on all cores, or at once on the shards that a transaction or script holds.

use super::context::Invocation;
use crate::core::command::{Call, Finish, Gather, JobResult, Needs, Sliced};
use crate::core::{Core, search};
use crate::observe::clock::wall_ms;
use kvguard::{Work, contain};
use kvheap::Account;
use kvsearch::command::{Round, Step, Task};
use kvshard::{Error, Reply, Shard, ShardId};
use std::sync::{Arc, Mutex};

const TIMED_OUT: Error = Error::Text("Timeout limit was reached");
const DROPPED: Error = Error::Text("ERR The index was dropped while the command ran");

/// What a core answers.
type Outcome = Result<Box<dyn Task>, Error>;

/// A task between its slices, with the nanoseconds that they have taken. Only its shard's core takes the lock.
type Parked = Mutex<Option<(Box<dyn Task>, u64)>>;

/// Sends a round to the cores. Its continuation writes the reply, or sends the next round.
pub fn scatter(mut invocation: Invocation, Round { tasks, then }: Round, own: ShardId) -> Gather {
    let (deadline_ms, is_pause) = (invocation.deadline_ms(), tasks.is_empty());
    let finish: Finish = Box::new(move |core, _, parts, reply| {
        let tasks = parts.into_iter().filter_map(|part| part.downcast::<Outcome>().ok()).map(|outcome| *outcome);
        let tasks = tasks.collect::<Result<_, _>>()?;
        reply.version = core.config.redis_version;
        match invocation.with_context(core, |context| then(tasks, context, reply))? {
            Step::Round(_) if is_pause && core.now > deadline_ms => Err(TIMED_OUT),
            Step::Round(next) => Ok(Some(scatter(invocation, next, core.id))),
            Step::Done => Ok(None),
            Step::Change(_) => unreachable!("only a handler changes the catalog"),
        }
    });
    if is_pause {
        return Gather::of_parts(Arc::new(|_| Box::new(())), finish).on(vec![own]).in_next_turn();
    }
    let parked: Vec<Parked> = tasks.into_iter().map(|task| Mutex::new(Some((task, 0)))).collect();
    let job = move |core: &mut Core| -> JobResult { Box::new(run_parked(core, &parked[core.id.index()], deadline_ms)) };
    Gather::of_parts(Arc::new(job), finish).needing(Needs::Shard).together()
}

fn run_parked(core: &mut Core, parked: &Parked, deadline_ms: i64) -> Sliced {
    let mut parked = parked.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let (mut task, earlier_nanos) = parked.take().expect("a finished job does not run again");
    let began = core.clock.nanos();
    let is_done = match core.whole_shard_mut() {
        Some(shard) => run_slice(shard, &mut *task, deadline_ms),
        None => Err(core.shard_away_error()),
    };
    if is_done == Ok(false) {
        *parked = Some((task, earlier_nanos + (core.clock.nanos() - began)));
        return Sliced::Unfinished;
    }
    Sliced::Finished { result: Box::<Outcome>::new(is_done.map(|_| task)), earlier_nanos }
}

/// Returns whether the task is done.
fn run_slice(shard: &mut Shard, task: &mut dyn Task, deadline_ms: i64) -> Result<bool, Error> {
    let _account = Account::Queries.enter();
    let before = Account::Queries.of_this_thread();
    let now = wall_ms();
    match search::run_slice(shard, now, |slice| contain(Work::Query, || task.run(slice))?).ok_or(DROPPED)? {
        Ok(false) if now > deadline_ms => Err(TIMED_OUT),
        Ok(false) if Account::Queries.of_this_thread() > before => kvsearch::memory::check().map(|()| false),
        is_done => is_done,
    }
}

/// Runs a round, and all that follow it, without a pause.
pub fn run_on_held_shards(
    c: &mut Call<'_>,
    mut invocation: Invocation,
    mut round: Round,
    reply: &mut Reply<'_>,
) -> Result<(), Error> {
    loop {
        let Round { mut tasks, then } = round;
        for (shard, task) in c.held_shards().iter_mut().zip(&mut tasks) {
            while !run_slice(shard, &mut **task, invocation.deadline_ms())? {}
        }
        round = match invocation.with_context(c.core, |context| then(tasks, context, reply))? {
            Step::Round(next) if next.tasks.is_empty() && wall_ms() > invocation.deadline_ms() => return Err(TIMED_OUT),
            Step::Round(next) => next,
            Step::Done => return Ok(()),
            Step::Change(_) => unreachable!("only a handler changes the catalog"),
        };
    }
}
