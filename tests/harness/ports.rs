//! TCP ports for the servers of a test, which no other test and no outgoing connection takes before the server binds them.

use std::net::{TcpStream, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// Below Linux's ephemeral ports (32768 and above), also with the 10000 that a cluster bus adds.
const PORTS: Range<u16> = 10_000..20_000;

/// A test process reserves so many ports at a time.
const BLOCK: u16 = 20;

/// The ports of this process.
struct Reserved {
    /// For each block, a UDP socket on its first port. The socket is the lock: the kernel releases it when the process ends.
    locks: Vec<UdpSocket>,
    /// The ports of the newest block that have not been handed out.
    unused: Range<u16>,
}

impl Reserved {
    fn reserve_block(&mut self) {
        let firsts = PORTS.step_by(BLOCK.into());
        // Processes begin at different blocks, so that a port rests between two tests.
        let begin = std::process::id() as usize % firsts.len();
        let mut order = firsts.clone().skip(begin).chain(firsts.take(begin));
        let (first, lock) =
            order.find_map(|first| Some((first, UdpSocket::bind(("127.0.0.1", first)).ok()?))).expect("a free block");
        self.locks.push(lock);
        self.unused = first..first + BLOCK;
    }
}

/// A port on which nobody listens. It belongs to this process until the process ends, and is handed out once.
pub(crate) fn free_port() -> u16 {
    free_ports(1)
}

/// The first of `count` consecutive ports, each as from [`free_port`]. Panics if they do not fit into a block, or if no block is
/// left.
pub(crate) fn free_ports(count: u16) -> u16 {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { locks: Vec::new(), unused: 0..0 });
    assert!(count <= BLOCK, "{count} ports do not fit into a block");
    let mut reserved = RESERVED.lock().expect("no test has run out of ports");
    loop {
        if reserved.unused.len() < count.into() {
            reserved.reserve_block();
        }
        let first = reserved.unused.start;
        reserved.unused.start += count;
        // Other programs of the machine may listen in this range.
        if (first..first + count).all(|port| TcpStream::connect(("127.0.0.1", port)).is_err()) {
            return first;
        }
    }
}
