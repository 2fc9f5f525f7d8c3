//! Holds one shard's objects until the store has them.

use crate::archiver::Archiver;
use crate::object::{Kind, Name};
use futures_util::{StreamExt, stream};
use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::RwLock;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

struct Spooled {
    name: Name,
    frame: Vec<u8>,
    restorable: Option<i64>,
}

pub(crate) struct Spool {
    queue: UnboundedSender<Spooled>,
    bytes: Rc<Cell<usize>>,
}

impl Spool {
    /// The uploads end when the spool is dropped, and the store has all objects.
    pub(crate) fn new(archiver: Rc<Archiver>) -> (Spool, impl Future<Output = ()>) {
        let (queue, queued) = unbounded_channel();
        let bytes = Rc::new(Cell::new(0));
        (Spool { queue, bytes: bytes.clone() }, upload(archiver, queued, bytes))
    }

    /// `restorable`: the moment that can be restored once the store has this object, and all earlier ones.
    pub(crate) fn add(&self, name: Name, frame: Vec<u8>, restorable: Option<i64>) {
        self.bytes.update(|bytes| bytes + frame.len());
        self.queue.send(Spooled { name, frame, restorable }).unwrap_or_else(|_| unreachable!("the uploads outlive the spool"));
    }

    /// The compressed bytes that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }
}

/// Several objects are on their way at once, and each counts as stored only when all earlier ones are.
async fn upload(archiver: Rc<Archiver>, mut queued: UnboundedReceiver<Spooled>, waiting_bytes: Rc<Cell<usize>>) {
    // Only logs overtake each other, so the store never has a history's logs without its fork. The lock is fair.
    let turn = RwLock::new(());
    let put = async |Spooled { name, frame, restorable }| {
        let _turn = match name.kind {
            Kind::Log(_) => (Some(turn.read().await), None),
            _ => (None, Some(turn.write().await)),
        };
        let bytes = frame.len();
        archiver.store.put(&name, frame).await;
        (name, bytes, restorable)
    };
    let objects = stream::poll_fn(|context| queued.poll_recv(context));
    let mut stored = objects.map(&put).buffered(archiver.store.uploads_at_once());
    while let Some((name, bytes, restorable)) = stored.next().await {
        waiting_bytes.update(|waiting| waiting - bytes);
        archiver.metrics.note_upload(&name.shard, bytes, restorable);
    }
}
