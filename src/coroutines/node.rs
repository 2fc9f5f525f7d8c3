//! Starts a node's threads as coroutines: what `node::run_cores` does, with the kernel, the disk and the peers' driver as arguments.

use super::Thread;
use crate::coordinator::Coordinator;
use crate::core::Core;
use crate::core::shared::Node;
use crate::dispatch::Engine;
use crate::dispatch::mesh::{Mailbox, Mesh};
use crate::exchange::coordinator::{Order, ToCores};
use crate::persistence::disk::FileLayer;
use crate::reactor::idle::IdleHosts;
use crate::reactor::listener::{self, ListenOptions};
use crate::reactor::listening::Listening;
use crate::reactor::runtime::{Entrance, Runtime};
use crate::reactor::{Kernel, Wake};
use crossbeam_channel::Receiver;
use kvshard::ShardId;
use kvshard::keyspace::KeyHasher;
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// What surrounds a node.
pub(crate) struct Surroundings<K, D, P> {
    /// Makes the kernel of a core.
    pub kernel: K,
    /// The coordinator's disk.
    pub disk: D,
    /// The body of the peers thread.
    pub peers: P,
    pub entrances: Vec<Entrance>,
    /// For the hashes of keys.
    pub seeds: [u64; 4],
}

pub(crate) struct Started {
    /// The cores' threads, then those of the peers, the worker and the coordinator.
    pub threads: Vec<Thread>,
    pub wakes: Vec<Wake>,
    /// The error with which the coordinator has stopped the node, if any.
    pub failure: Rc<RefCell<Option<String>>>,
}

pub(crate) fn start<K: Kernel + 'static>(
    node: &Arc<Node>,
    orders: Receiver<Order>,
    surroundings: Surroundings<impl Fn(ShardId) -> K, impl FileLayer + 'static, impl FnOnce(Arc<Node>, ToCores) + 'static>,
) -> Started {
    let Surroundings { kernel, mut disk, peers, mut entrances, seeds } = surroundings;
    let wakes: Vec<Wake> = (0..node.cores).map(|_| Wake::simulated()).collect();
    let (mailboxes, idle): (Arc<[Mailbox]>, _) = (wakes.iter().cloned().map(Mailbox::new).collect(), IdleHosts::new(node.cores));
    let (barrier, passed) = crossbeam_channel::bounded(0);
    let (hasher, mut inboxes, mut threads) = (KeyHasher::new(seeds, node.partition), Vec::new(), Vec::new());
    for id in ShardId::all(node.cores) {
        let (to_core, inbox) = crossbeam_channel::unbounded();
        inboxes.push(to_core);
        let (node, hasher, kernel, entrances) = (node.clone(), hasher.clone(), kernel(id), std::mem::take(&mut entrances));
        let (passed, mesh, idle) = (passed.clone(), Mesh::new(id, mailboxes.clone()), idle.clone());
        threads.push(Thread::new(move || {
            let _dropped = crate::wait::receive(&passed);
            let engine = Engine::new(Core::new(id, &node, hasher, seeds[0], inbox), mesh);
            Runtime::new(kernel, engine, idle, entrances).run().expect("a simulated kernel refuses nothing");
            node.shutdown.request();
        }));
    }
    let to_cores = ToCores::new(inboxes, Arc::new(move |core: ShardId| mailboxes[core].ring_from_outside()));
    let (of_node, to_all) = (node.clone(), to_cores.clone());
    threads.push(Thread::new(move || {
        let _dropped = crate::wait::receive(&passed);
        peers(of_node, to_all)
    }));
    let (of_node, to_all) = (node.clone(), to_cores.clone());
    threads.push(Thread::new(move || of_node.worker.run(&to_all)));
    let (coordinator, failure) = (Coordinator::new(node.clone(), orders, to_cores), Rc::new(RefCell::new(None)));
    let why = failure.clone();
    threads.push(Thread::new(move || *why.borrow_mut() = coordinator.run(&mut disk, barrier, || {}).err()));
    Started { threads, wakes, failure }
}

/// Opens a Unix socket in the current folder, on which a simulated kernel accepts its connections.
pub(crate) fn listen(path: &str) -> Arc<Listening> {
    let _none_yet = std::fs::remove_file(path);
    let unix_socket = Some(Path::new(path));
    let options = ListenOptions { bind: &[], port: 0, backlog: 1, mark: 0, unix_socket, unix_socket_mode: 0o700 };
    Arc::new(Listening::new(0, listener::listen(&options, &mut |_| {}).expect("a socket")))
}
