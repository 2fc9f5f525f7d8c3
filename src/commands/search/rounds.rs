//! Runs the rounds of a query: as sliced jobs on all cores, or on the shards that a transaction or script holds.

use super::context::{Invocation, TimeLimit};
use crate::core::command::{Action, Call, Finish, Gather, JobResult, Needs, Sliced};
use crate::core::{Core, search};
use crate::exchange::peers::Question;
use crate::exchange::search::{SearchQuestion, decode_outcome};
use crate::observe::clock::{SteadyMs, wall_ms};
use crate::wait;
use kvguard::{Work, contain};
use kvheap::Account;
use kvsearch::cluster::Ask;
use kvsearch::command::{Round, SearchAction, Task};
use kvshard::tier::Fetches;
use kvshard::{Error, Reply, Shard, ShardId};
use std::sync::{Arc, Mutex};

const TIMED_OUT: Error = Error::Text(crate::exchange::search::TIMED_OUT);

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
    /// The last ones that a slice has waited for.
    fetches: Option<Arc<Fetches>>,
}

/// The gathering that a command waits for; `None` if its reply is complete.
pub(super) fn gather_for(invocation: Invocation, action: SearchAction, core: &Core) -> Option<Gather> {
    let may_overlap = invocation.may_overlap();
    let gather = match action {
        SearchAction::Done => return None,
        SearchAction::Round(round) => scatter(invocation, round, core),
        SearchAction::Ask(request) => ask(invocation, *request),
        SearchAction::Change(_) => unreachable!("only a handler changes the catalog"),
    };
    Some(Gather { may_overlap, ..gather })
}

/// Sends a request to the primaries.
fn ask(mut invocation: Invocation, Ask { request, then }: Ask) -> Gather {
    let question = Question::Search(SearchQuestion::Ask(invocation.inquiry(request)));
    let finish: Finish = Box::new(move |core, _, parts, reply| {
        let outcome = parts.first().and_then(|part| part.downcast_ref::<Vec<u8>>()).expect("the peers answer each question");
        let action = invocation.step(core, reply, |context, reply| then(decode_outcome(outcome), context, reply))?;
        Ok(gather_for(invocation, action, core))
    });
    // No job runs, so connections are free to move between the cores.
    Gather { finish, ..Gather::of_peers(question) }.needing(Needs::Input)
}

/// Sends a round to the cores. Its continuation writes the reply, or sends the next round.
fn scatter(mut invocation: Invocation, Round { tasks, then }: Round, core: &Core) -> Gather {
    let limit = invocation.limit();
    let is_pause = tasks.is_empty();
    let finish: Finish = Box::new(move |core, _, parts, reply| {
        let tasks = parts.into_iter().filter_map(|part| part.downcast::<Outcome>().ok()).map(|outcome| *outcome);
        let tasks = tasks.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect();
        match invocation.step(core, reply, |context, reply| then(tasks, context, reply))? {
            SearchAction::Round(_) if is_pause && invocation.limit().fails_at(core.view.steady()) => Err(TIMED_OUT),
            action => Ok(gather_for(invocation, action, core)),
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
    let job = move |core: &mut Core| -> JobResult { Box::new(run_parked(core, &mut wait::lock(&parked[core.view.id()]), limit)) };
    Gather::of_parts(Arc::new(job), finish).on(shards.collect()).needing(Needs::Shard).together()
}

fn run_parked(core: &mut Core, parked: &mut Parked, limit: TimeLimit) -> Sliced {
    let began = core.view.time.nanos();
    core.store.whole_shard_mut().into_iter().for_each(|shard| search::follow(core.view.node(), core.view.id(), shard));
    let outcome: Outcome = loop {
        let home = ShardId::at(core.view.id().index() + parked.done);
        let ran = core.store.run_slice(|shard| run_slice(shard, home, &mut *parked.tasks[parked.done], limit));
        let (is_done, awaited) = ran.unwrap_or_else(|| (Err(core.view.shard_away_error()), None));
        parked.done += usize::from(is_done == Ok(true));
        match is_done {
            Err(error) => break Err(error),
            Ok(true) if parked.done == parked.tasks.len() => break Ok(std::mem::take(&mut parked.tasks)),
            Ok(true) if core.view.time.nanos() - began < SLICE_NANOS => {}
            Ok(_) => {
                parked.nanos += core.view.time.nanos() - began;
                return awaited.map_or(Sliced::Unfinished, |new| Sliced::Fetching(parked.fetches.insert(Arc::new(new)).clone()));
            }
        }
    };
    parked.tasks.clear();
    parked.fetches = None;
    Sliced::Finished { result: Box::new(outcome), earlier_nanos: parked.nanos }
}

/// Returns whether the task is done.
fn run_slice(shard: &mut Shard, home: ShardId, task: &mut dyn Task, limit: TimeLimit) -> Result<bool, Error> {
    let _account = Account::Queries.enter();
    let before = Account::Queries.of_this_thread();
    let now = wall_ms();
    shard.fetcher.take_failure();
    let is_done = search::run_slice(shard, home, now, |slice| contain(Work::Query, || task.run(slice))?);
    match is_done.expect("the shard has a follower") {
        _ if shard.fetcher.take_failure() => Err(kvshard::tier::UNREADABLE),
        Ok(false) if SteadyMs::now() > limit.deadline_ms && !(limit.returns_partial && task.stop()) => Err(TIMED_OUT),
        Ok(false) if Account::Queries.of_this_thread() > before => kvsearch::memory::check().map(|()| false),
        is_done => is_done,
    }
}

/// Runs a round from its task `done` on, and all rounds that follow it. It pauses only for the tier.
pub(crate) fn run_on_held_shards(
    c: &mut Call<'_>,
    mut invocation: Invocation,
    (mut round, mut done): (Round, usize),
    reply: &mut Reply<'_>,
) -> Result<Action, Error> {
    loop {
        while let Some(task) = round.tasks.get_mut(done) {
            let (is_done, awaited) = run_held_slice(c, ShardId::at(done), &mut **task, invocation.limit());
            let is_done = is_done?;
            done += usize::from(is_done);
            if let Some(fetches) = awaited.filter(|_| !is_done) {
                return Ok(Action::Fetch(
                    fetches,
                    Box::new(move |c, reply| run_on_held_shards(c, invocation, (round, done), reply)),
                ));
            }
        }
        let Round { tasks, then } = round;
        round = match invocation.step(c.core, reply, |context, reply| then(tasks, context, reply))? {
            SearchAction::Round(next) if next.tasks.is_empty() && invocation.limit().fails_at(SteadyMs::now()) => {
                return Err(TIMED_OUT);
            }
            SearchAction::Round(next) => next,
            SearchAction::Done => return Ok(Action::Done),
            SearchAction::Change(_) | SearchAction::Ask(_) => unreachable!("a query in a transaction reads this node alone"),
        };
        done = 0;
    }
}

/// As [`run_slice`], with the reads that the next slice has to wait for.
fn run_held_slice(
    c: &mut Call<'_>,
    home: ShardId,
    task: &mut dyn Task,
    limit: TimeLimit,
) -> (Result<bool, Error>, Option<Fetches>) {
    let node = c.core.view.node().clone();
    let id = if c.core.view.hasher().is_merged() { ShardId::FIRST } else { home };
    let mut reads = std::mem::take(&mut c.core.store.reads);
    let shard = &mut c.held_shards()[id];
    search::follow(&node, id, shard);
    let ran = shard.without_blocking(&mut reads, |shard| run_slice(shard, home, task, limit));
    c.core.store.reads = reads;
    ran
}
