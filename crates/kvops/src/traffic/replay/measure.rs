//! A measured run of a recording on one server. Each recorded client is a task, and has one batch under way at a time.
//!
//! Batches are handed out in the recorded order. At the recorded pace they wait for their time, and a slow client holds up no other.
//! At full speed the next batch waits until its client is free, so no client gets far ahead of the others.
//!
//! A client that is still blocked when its next batch is due had timed out in the recording. It is unblocked, after all earlier
//! batches have had the chance to serve it.

use super::figures::{Figures, Meter};
use super::plan::{Batch, Call, Kind, Plan, Step};
use super::precedence::{Precedence, Ticket};
use super::resp;
use super::server::{PATIENCE, Server};
use super::session::Session;
use crate::Trouble;
use crate::client::within;
use crate::traffic::options::Pace;
use indicatif::ProgressBar;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// Most batches that have been handed out and not answered. A long one counts once for each [`WINDOW_UNIT_BYTES`].
pub(super) const WINDOW: u32 = 1024;
const WINDOW_UNIT_BYTES: usize = 16 << 10;
/// Most batches at full speed. Clients that connect for each command are always free, and would all connect at once.
const FAST_BATCHES_MAX: usize = 64;

/// A batch, with its permit in the window and, at full speed, its client's turn.
struct Job {
    batch: Batch,
    ticket: Ticket,
    permits: (OwnedSemaphorePermit, Option<OwnedSemaphorePermit>),
}

/// The way to a client's task.
struct Lane {
    jobs: UnboundedSender<Job>,
    turn: Arc<Semaphore>,
    /// Its blocking calls that have been handed out and not answered.
    blocking: Rc<Cell<usize>>,
}

/// What a client's task works with.
struct Player {
    server: Rc<Server>,
    meter: Rc<RefCell<Meter>>,
    jobs: UnboundedReceiver<Job>,
    blocking: Rc<Cell<usize>>,
}

/// `length`: that of the recording.
pub(super) async fn run(
    mut plan: Plan<'_>,
    server: Server,
    cores: Option<usize>,
    pace: Pace,
    length: Duration,
    bar: &ProgressBar,
) -> Result<Figures, Trouble> {
    let server = Rc::new(server);
    let meter = Rc::new(RefCell::new(Meter::start(&server, length).await?));
    let window = Arc::new(Semaphore::new(WINDOW as usize));
    let mut lanes: HashMap<u16, Lane> = HashMap::new();
    let mut tasks = JoinSet::new();
    let mut precedence = Precedence::new();
    let start = bar.position();
    let began = Instant::now();
    while let Some(step) = plan.next_step()? {
        let batch = match step {
            Step::Send(batch) => batch,
            Step::Close(client) => {
                lanes.remove(&client);
                continue;
            }
        };
        if pace == Pace::Recorded
            && let Some(wait) = Duration::from_micros(batch.at_us).checked_sub(began.elapsed())
        {
            tokio::time::sleep(wait).await;
        }
        let lane = lanes.entry(batch.client).or_insert_with(|| {
            let (sender, jobs) = unbounded_channel();
            let blocking = Rc::new(Cell::new(0));
            tasks.spawn_local(Player { server: server.clone(), meter: meter.clone(), jobs, blocking: blocking.clone() }.play());
            Lane { jobs: sender, turn: Arc::new(Semaphore::new(1)), blocking }
        });
        let ticket = precedence.ticket(&batch);
        lane.hand_out(batch, ticket, &window, pace).await;
        bar.set_position(start + plan.position());
        while let Some(ended) = tasks.try_join_next() {
            ended.unwrap_or_else(|error| Err(error.into())).map_err(|error| server.fault(error))?;
        }
    }
    drop(take(&window, WINDOW).await);
    // The connections stay open, as their buffers are part of the server's memory.
    let counted = meter.borrow().clone();
    let figures = counted.finish(&server, cores).await?;
    drop(lanes);
    while let Some(ended) = tasks.join_next().await {
        ended.unwrap_or_else(|error| Err(error.into())).map_err(|error| server.fault(error))?;
    }
    Ok(figures)
}

async fn take(semaphore: &Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
    semaphore.clone().acquire_many_owned(permits).await.expect("nothing closes it")
}

impl Lane {
    async fn hand_out(&self, batch: Batch, ticket: Ticket, window: &Arc<Semaphore>, pace: Pace) {
        if self.blocking.get() > 0 {
            drop(take(window, WINDOW).await);
        }
        let turn = if pace == Pace::Fast { Some(take(&self.turn, 1).await) } else { None };
        let least = if pace == Pace::Fast { WINDOW as usize / FAST_BATCHES_MAX } else { 1 };
        let permit = take(window, (least + batch.bytes / WINDOW_UNIT_BYTES).min(WINDOW as usize) as u32).await;
        self.blocking.update(|count| count + usize::from(batch.calls.last().is_some_and(|call| call.kind == Kind::Blocking)));
        let _its_task_tells_why = self.jobs.send(Job { batch, ticket, permits: (permit, turn) });
    }
}

impl Player {
    /// Ends when its lane is dropped.
    async fn play(mut self) -> io::Result<()> {
        let mut session = Session::open(&self.server).await?;
        let mut next = self.jobs.recv().await;
        while let Some(Job { mut batch, mut ticket, permits }) = next {
            ticket.wait().await;
            let sent = Instant::now();
            session.send(&batch.calls).await?;
            let blocking = batch.calls.pop_if(|call| call.kind == Kind::Blocking);
            for call in &batch.calls {
                let frame = within(PATIENCE, session.reply(call)).await?;
                if call.position.is_some() {
                    self.meter.borrow_mut().count(batch.at_us, Some(sent.elapsed()), resp::is_error(&frame));
                }
            }
            if blocking.is_some() {
                self.meter.borrow_mut().count(batch.at_us, None, false);
            }
            drop((ticket, permits));
            next = self.wait(&mut session, blocking).await?;
        }
        Ok(())
    }

    /// Waits for the next job, and has the reply to a blocking call by then.
    async fn wait(&mut self, session: &mut Session, blocking: Option<Call>) -> io::Result<Option<Job>> {
        if let Some(call) = blocking {
            tokio::select! {
                biased;
                reply = session.reply(&call) => drop(reply?),
                job = self.jobs.recv() => {
                    if job.is_some() {
                        within(PATIENCE, session.unblock(&call, &self.server)).await?;
                        self.blocking.update(|count| count - 1);
                    }
                    return Ok(job);
                }
            }
            self.blocking.update(|count| count - 1);
        }
        tokio::select! {
            biased;
            job = self.jobs.recv() => Ok(job),
            dropped = session.drop_messages() => dropped.and(Err(io::Error::other("it has sent a reply to no command"))),
        }
    }
}
