//! Keeps scripts that share a key in their recorded order, while all else in a measured run may overtake.
//!
//! What a script does depends on what it finds. If two workers of BullMQ take their jobs in the other order, each later call to finish
//! one fails at once and fetches no next job. The run would then measure almost no work.

use super::plan::Batch;
use crate::traffic::command::declared_keys;
use std::hash::{BuildHasher, RandomState};
use tokio::sync::watch::{Receiver, Sender};

/// Keys with the same remainder of their hash count as one. Far fewer are in use at a time.
const BUCKETS: usize = 1 << 16;

pub(super) struct Precedence {
    hasher: RandomState,
    /// For each bucket, the end of the newest batch with a script on one of its keys.
    newest: Vec<Option<Receiver<()>>>,
}

/// A batch's position in the order. Dropping it lets the later ones go.
#[derive(Default)]
pub(super) struct Ticket {
    earlier: Vec<Receiver<()>>,
    end: Option<Sender<()>>,
}

impl Precedence {
    pub(super) fn new() -> Precedence {
        Precedence { hasher: RandomState::new(), newest: vec![None; BUCKETS] }
    }

    /// Batches must come in the recorded order.
    pub(super) fn ticket(&mut self, batch: &Batch) -> Ticket {
        let mut ticket = Ticket::default();
        for key in batch.calls.iter().filter_map(|call| declared_keys(&call.words)).flatten() {
            let end = ticket.end.get_or_insert_default().subscribe();
            let bucket = &mut self.newest[self.hasher.hash_one(key) as usize % BUCKETS];
            if !bucket.as_ref().is_some_and(|newest| newest.same_channel(&end)) {
                ticket.earlier.extend(bucket.replace(end));
            }
        }
        ticket
    }
}

impl Ticket {
    /// Returns when the earlier batches have been answered.
    pub(super) async fn wait(&mut self) {
        for mut earlier in self.earlier.drain(..) {
            let _has_ended = earlier.changed().await;
        }
    }
}
