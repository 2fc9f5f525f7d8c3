//! The peers thread of a node in virtual time, with a replica that takes whatever it is sent.

use super::{COSTS, charge};
use crate::core::shared::Node;
use crate::exchange::coordinator::ToCores;
use crate::exchange::peers::ToPeers;
use crate::observe::clock::wall_ms;
use crate::peers::Peers;
use crate::peers::executor::{REST_MAX, new_id};
use crate::peers::transport::{Owner, Post, Purpose, Transport};
use crate::persistence::disk::Disk;
use crate::wait;
use crossbeam_channel::Receiver;
use kvmachine::Address;
use kvshard::keyspace::ClientId;
use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

/// How many rounds of the thread pass between two of [`Peers::tick`].
const ROUNDS_A_TICK: u64 = 100;

thread_local! {
    static IS_ONLINE: Cell<bool> = const { Cell::new(false) };
}

/// Whether the replica has its snapshot.
pub(crate) fn is_online() -> bool {
    IS_ONLINE.get()
}

/// Keeps what was sent, and not yet reported as sent: connection and bytes.
struct Sink(Rc<RefCell<Vec<(ClientId, u64)>>>);

impl Transport for Sink {
    fn connect(&mut self, _: ClientId, _: &Address, _: Purpose) {}

    fn adopt(&mut self, _: ClientId, _: OwnedFd, _: Option<Box<crate::tls::Session>>) -> io::Result<()> {
        Ok(())
    }

    fn post(&mut self, connection: ClientId, post: Post) {
        IS_ONLINE.set(is_online() || matches!(post, Post::File { .. }));
        let bytes = match post {
            Post::Bytes(bytes) => bytes.len() as u64,
            Post::File { range, .. } => range.end - range.start,
            Post::End => 0,
        };
        charge(bytes as f64 * COSTS.get().send_byte);
        self.0.borrow_mut().push((connection, bytes));
    }

    fn shut_down(&mut self, _: ClientId) {
        panic!("the replica's connection is closed: the stream has outrun the peers thread");
    }
}

/// The counterpart of `peers::executor` under load.
pub(crate) fn run_peers(node: Arc<Node>, messages: &Receiver<ToPeers>, to_cores: ToCores) {
    IS_ONLINE.set(false);
    let sent = Rc::new(RefCell::new(Vec::new()));
    let mut peers = Peers::new(wall_ms(), node, to_cores, new_id, Sink(sent.clone()), Box::new(Disk), None);
    for round in 1.. {
        for message in messages.try_iter() {
            if let ToPeers::Feed { effects, .. } = &message {
                let bytes: usize = effects.iter().map(|ranked| ranked.effects.total_bytes()).sum();
                charge(COSTS.get().line + bytes as f64 * COSTS.get().streamed_byte);
            }
            peers.take(wall_ms(), message);
        }
        let awaited = peers.end_round();
        while !sent.borrow().is_empty() {
            // What was posted together leaves in one send.
            charge(COSTS.get().send);
            sent.take().into_iter().for_each(|(connection, bytes)| peers.sent(wall_ms(), connection, bytes));
        }
        if let Some(place) = awaited {
            peers.note_sent(place);
        }
        if round % ROUNDS_A_TICK == 0 {
            peers.tick(wall_ms());
        }
        wait::sleep(REST_MAX);
    }
}
