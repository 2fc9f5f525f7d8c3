//! Pipelining for code that is written for one key at a time.
//!
//! Each key has a future, which queues commands and awaits their replies. A round polls all futures, sends what they have queued as
//! one pipeline to each node, and hands out the replies. So these futures need no wakers, and may await nothing but this module.

use super::Trouble;
use super::node::Command;
use super::side::Side;
use crate::client::Value;
use futures_lite::future::{poll_fn, poll_once, try_zip};
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

/// Most bytes of large replies that a round expects from one side.
const ROUND_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct Rounds {
    queues: [RefCell<Queue>; 2],
    /// The sum of all reservations.
    reserved_bytes: Cell<usize>,
}

#[derive(Default)]
struct Queue {
    commands: Vec<Command>,
    /// Where the reply to each command goes.
    replies: Vec<Rc<Cell<Option<Value>>>>,
}

/// The right to ask for so many bytes in each round, until this is dropped.
pub(crate) struct Reservation<'a> {
    rounds: &'a Rounds,
    bytes: usize,
}

impl Rounds {
    /// Runs the futures to their ends, and returns their results in order.
    pub(crate) async fn run<T>(
        &self,
        [a, b]: &mut [Side<'_>; 2],
        database: u32,
        futures: impl Iterator<Item = impl Future<Output = T>>,
    ) -> Result<Vec<T>, Trouble> {
        let mut all = pin!(join_all(futures));
        loop {
            if let Some(results) = poll_once(&mut all).await {
                return Ok(results);
            }
            try_zip(self.queues[0].take().send(a, database), self.queues[1].take().send(b, database)).await?;
        }
    }

    /// Queues a command at once, so that several can go in one round before the first is awaited.
    pub(crate) fn ask(&self, side: usize, command: Command) -> impl Future<Output = Value> + use<> {
        let (reply, mut queue) = (Rc::new(Cell::new(None)), self.queues[side].borrow_mut());
        queue.commands.push(command);
        queue.replies.push(reply.clone());
        poll_fn(move |_| reply.take().map_or(Poll::Pending, Poll::Ready))
    }

    /// Waits until the rounds have room for so many bytes. More than a round holds are granted when nothing else is reserved.
    pub(crate) async fn reserve(&self, bytes: usize) -> Reservation<'_> {
        let bytes = bytes.min(ROUND_BYTES_MAX);
        poll_fn(|_| if self.reserved_bytes.get() + bytes <= ROUND_BYTES_MAX { Poll::Ready(()) } else { Poll::Pending }).await;
        self.reserved_bytes.set(self.reserved_bytes.get() + bytes);
        Reservation { rounds: self, bytes }
    }
}

impl Queue {
    async fn send(self, side: &mut Side<'_>, database: u32) -> Result<(), Trouble> {
        let replies = side.ask(database, &self.commands).await?;
        self.replies.iter().zip(replies).for_each(|(cell, reply)| cell.set(Some(reply)));
        Ok(())
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.rounds.reserved_bytes.set(self.rounds.reserved_bytes.get() - self.bytes);
    }
}

/// The results of all futures, in order. Each poll polls every future that has not ended, woken or not.
pub(crate) async fn join_all<T>(futures: impl Iterator<Item = impl Future<Output = T>>) -> Vec<T> {
    let mut running: Vec<_> = futures.map(Box::pin).enumerate().collect();
    let mut results: Vec<Option<T>> = running.iter().map(|_| None).collect();
    poll_fn(|context| {
        running.retain_mut(|(index, future)| {
            future.as_mut().poll(context).map(|result| results[*index] = Some(result)).is_pending()
        });
        if running.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results.into_iter().flatten().collect()
}
