//! What the kernel and the caches of this machine cost, measured with real rings, sockets and threads on two CPUs.

use crate::observe::clock::thread_cpu_nanos;
use crate::reactor::features::Features;
use crate::reactor::{Output, Ring, Token, Wake};
use std::fs::File;
use std::hint::{black_box, spin_loop};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Two sizes of a message, from which follow a fixed cost and one for each byte.
const SIZES: [usize; 2] = [64, 8000];
const CONNECTIONS: usize = 16;
const ROUNDS: usize = 1000;

/// All in nanoseconds.
#[derive(Clone, Copy, Default, Debug)]
pub struct Costs {
    pub send: f64,
    pub send_byte: f64,
    pub receive: f64,
    pub receive_byte: f64,
    /// A write to a file, without a sync.
    pub write: f64,
    pub write_byte: f64,
    /// A wake for the core that sends it, the time until the sleeper runs, and what a sleep costs the sleeper.
    pub wake: f64,
    pub wake_delay: f64,
    pub sleep: f64,
    /// A cache line that another core has written; and a byte of many such lines in a row, which the processor prefetches.
    pub line: f64,
    pub streamed_byte: f64,
}

impl Costs {
    /// The costs with their names.
    pub fn fields(&mut self) -> [(&'static str, &mut f64); 11] {
        [
            ("send", &mut self.send),
            ("send_byte", &mut self.send_byte),
            ("receive", &mut self.receive),
            ("receive_byte", &mut self.receive_byte),
            ("write", &mut self.write),
            ("write_byte", &mut self.write_byte),
            ("wake", &mut self.wake),
            ("wake_delay", &mut self.wake_delay),
            ("sleep", &mut self.sleep),
            ("line", &mut self.line),
            ("streamed_byte", &mut self.streamed_byte),
        ]
    }

    /// Takes about a second. `folder` gets a temporary file.
    ///
    /// # Errors
    /// The process has fewer than two CPUs, or no io_uring.
    pub fn measure(folder: &Path) -> io::Result<Costs> {
        let [short, long] = [exchange(SIZES[0])?, exchange(SIZES[1])?];
        let ((send, send_byte), (receive, receive_byte)) = (fit([short.0, long.0]), fit([short.1, long.1]));
        let (write, write_byte) = fit([append(folder, SIZES[0])?, append(folder, SIZES[1])?]);
        let (wake, wake_delay, sleep) = wakes()?;
        let line = hand_over(0)?;
        let streamed_byte = (hand_over(SIZES[1])? - line).max(0.0) / SIZES[1] as f64;
        Ok(Costs { send, send_byte, receive, receive_byte, write, write_byte, wake, wake_delay, sleep, line, streamed_byte })
    }
}

/// The fixed cost and the cost of a byte, from the costs at [`SIZES`].
fn fit([short, long]: [f64; 2]) -> (f64, f64) {
    let byte = (long - short).max(0.0) / (SIZES[1] - SIZES[0]) as f64;
    (short - byte * SIZES[0] as f64, byte)
}

fn median(mut nanos: Vec<u64>) -> f64 {
    nanos.sort_unstable();
    nanos[nanos.len() / 2] as f64
}

fn timed(work: impl FnOnce()) -> u64 {
    let began = Instant::now();
    work();
    began.elapsed().as_nanos() as u64
}

fn ring() -> io::Result<Ring> {
    Features::probe(&[]).and_then(|features| Ring::new(&features)).map_err(|error| io::Error::other(error.to_string()))
}

/// Runs two functions at once, each on a CPU of its own. Returns the result of the first.
fn side_by_side<T: Send>(
    one: impl FnOnce() -> io::Result<T> + Send,
    other: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<T> {
    let cpus = core_affinity::get_core_ids().filter(|cpus| cpus.len() > 1).ok_or(io::Error::other("two CPUs are needed"))?;
    let (first, last) = (cpus[0], cpus[cpus.len() - 1]);
    thread::scope(|scope| {
        let other = scope.spawn(move || {
            core_affinity::set_for_current(last);
            other()
        });
        let one = scope.spawn(move || {
            core_affinity::set_for_current(first);
            one()
        });
        other.join().expect("a measurement does not panic")?;
        one.join().expect("a measurement does not panic")
    })
}

/// The costs of a send and of a receive of so many bytes, for a core that has several at hand.
fn exchange(bytes: usize) -> io::Result<(f64, f64)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let pair = |_| {
        let (client, (server, _)) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
        client.set_nodelay(true).and(server.set_nodelay(true)).map(|()| (client, server))
    };
    let (mut clients, servers): (Vec<_>, Vec<_>) = (0..CONNECTIONS).map(pair).collect::<io::Result<_>>()?;
    let (has_sent, sent) = mpsc::channel();
    let serve = move || {
        let (mut ring, mut sends, mut receives, token) = (ring()?, Vec::new(), Vec::new(), Token::new(0, 0, 0));
        servers.iter().for_each(|server| ring.recv(server.as_raw_fd(), token));
        ring.submit();
        let output = |server: &TcpStream| Output { fd: server.as_raw_fd(), bytes: vec![0; bytes], done: 0, token };
        let mut outputs: Vec<_> = servers.iter().map(output).collect();
        for () in sent {
            let (mut due, began) = (CONNECTIONS * bytes, Instant::now());
            while due > 0 {
                ring.submit_and_wait(None)?;
                while let Some(received) = ring.next_completion().and_then(|completion| completion.received) {
                    due -= ring.bytes(&received).len();
                    ring.recycle(received);
                }
            }
            receives.push(began.elapsed().as_nanos() as u64);
            sends.push(timed(|| ring.send_all_now(&mut outputs)));
        }
        Ok((median(sends) / CONNECTIONS as f64, median(receives) / CONNECTIONS as f64))
    };
    side_by_side(serve, move || {
        let mut buffer = vec![0; bytes];
        (0..ROUNDS).try_for_each(|_| {
            clients.iter_mut().try_for_each(|client| client.write_all(&buffer))?;
            has_sent.send(()).map_err(io::Error::other)?;
            clients.iter_mut().try_for_each(|client| client.read_exact(&mut buffer))
        })
    })
}

fn append(folder: &Path, bytes: usize) -> io::Result<f64> {
    let (path, buffer) = (folder.join("appended"), vec![0; bytes]);
    let (mut file, began) = (File::create(&path)?, thread_cpu_nanos());
    (0..ROUNDS).try_for_each(|_| file.write_all(&buffer))?;
    let nanos = (thread_cpu_nanos() - began) as f64 / ROUNDS as f64;
    std::fs::remove_file(path).map(|()| nanos)
}

/// Two rings wake each other in turn.
fn wakes() -> io::Result<(f64, f64, f64)> {
    let [(to_one, one), (to_other, other)] = [(); 2].map(|()| mpsc::channel::<Wake>());
    let turns = &AtomicU64::new(0);
    let play = move |parity: u64, tell: mpsc::Sender<Wake>, hear: mpsc::Receiver<Wake>| {
        let mut ring = ring()?;
        tell.send(ring.wake_handle()).map_err(io::Error::other)?;
        let (peer, mut wakes) = (hear.recv().map_err(io::Error::other)?, Vec::new());
        let (began, cpu) = (Instant::now(), thread_cpu_nanos());
        for round in 0..ROUNDS as u64 {
            while turns.load(Ordering::Acquire) != 2 * round + parity {
                ring.submit_and_wait(Some(Duration::from_millis(100)))?;
                while ring.next_completion().is_some() {}
            }
            turns.fetch_add(1, Ordering::Release);
            ring.wake(&peer);
            wakes.push(timed(|| ring.submit()));
        }
        let (wake, trip) = (median(wakes), began.elapsed().as_nanos() as f64 / (2 * ROUNDS) as f64);
        let sleep = ((thread_cpu_nanos() - cpu) as f64 / ROUNDS as f64 - wake).max(0.0);
        Ok((wake, (trip - wake - sleep).max(0.0), sleep))
    };
    side_by_side(move || play(0, to_other, one), move || play(1, to_one, other).map(drop))
}

/// The time that it takes one thread to see a flag that another has set, and so many `bytes` that it has written before.
fn hand_over(bytes: usize) -> io::Result<f64> {
    const TURNS: u64 = 20 * ROUNDS as u64;
    const WORDS_A_LINE: usize = 8;
    let turns = &crossbeam_utils::CachePadded::new(AtomicU64::new(0));
    let words: &Vec<AtomicU64> = &(0..bytes / 8).map(|_| AtomicU64::new(0)).collect();
    let play = move |parity: u64| {
        let began = Instant::now();
        for turn in (parity..TURNS).step_by(2) {
            while turns.load(Ordering::Acquire) != turn {
                spin_loop();
            }
            words
                .iter()
                .step_by(WORDS_A_LINE)
                .for_each(|word| word.store(black_box(word.load(Ordering::Relaxed)) + 1, Ordering::Relaxed));
            turns.store(turn + 1, Ordering::Release);
        }
        Ok(began.elapsed().as_nanos() as f64 / TURNS as f64)
    };
    side_by_side(move || play(0), move || play(1).map(drop))
}
