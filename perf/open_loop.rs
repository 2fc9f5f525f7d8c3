//! An open-loop load generator: `open_loop PORT CONNECTIONS FILE REQUESTS_PER_SECOND SECONDS`.
//!
//! A closed loop (redis-benchmark) sends the next request when the last is answered, so a slow server gets fewer. Here each
//! request is due at a random moment (exponential gaps), however slow the server is, and its latency counts from that moment.
//! The file has the requests as `load.c` reads them: each follows its length, and ends with a PING. The program is one thread that never
//! sleeps: give it a CPU of its own.
//!
//! Prints `requests mean p50 p99 p99.9`, latencies in microseconds.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const PONG: &[u8] = b"+PONG\r\n";

struct Connection {
    stream: TcpStream,
    /// How many bytes of [`PONG`] the input so far ends with.
    matched: usize,
    /// The moments of requests that are not answered.
    sent: VecDeque<Instant>,
}

impl Connection {
    fn open(port: u16) -> std::io::Result<Self> {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_nodelay(true)?;
        stream.write_all(b"PING\r\n")?;
        stream.read_exact(&mut [0; PONG.len()])?;
        stream.set_nonblocking(true)?;
        Ok(Connection { stream, matched: 0, sent: VecDeque::new() })
    }

    /// Reads the replies that have come, and notes their latencies.
    fn receive(&mut self, room: &mut [u8], latencies: &mut Vec<Duration>) -> std::io::Result<()> {
        let len = match self.stream.read(room) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            result => result?,
        };
        for &byte in &room[..len] {
            self.matched = if byte == PONG[self.matched] { self.matched + 1 } else { usize::from(byte == PONG[0]) };
            if self.matched == PONG.len() {
                self.matched = 0;
                latencies.extend(self.sent.pop_front().map(|moment| moment.elapsed()));
            }
        }
        Ok(())
    }
}

/// Numbers between 0 and 1, neither of them included (xorshift).
fn draw(state: &mut u64) -> f64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    ((*state >> 11) as f64 + 0.5) / (1u64 << 53) as f64
}

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [port, count, path, rate, seconds] = &words[..] else {
        return Err("PORT CONNECTIONS FILE REQUESTS_PER_SECOND SECONDS".into());
    };
    let port = port.parse()?;
    let rate: f64 = rate.parse()?;
    let file = std::fs::read(path)?;
    let mut rest = &file[..];
    let mut connections = (0..count.parse::<usize>()?).map(|_| Connection::open(port)).collect::<Result<Vec<_>, _>>()?;
    // The connections with unanswered requests, each once.
    let mut waiting = VecDeque::new();
    let mut room = vec![0; 1 << 16];
    let mut latencies = Vec::new();
    let mut random = 0x9E37_79B9_7F4A_7C15;
    let mut due = Instant::now();
    let end = due + Duration::from_secs_f64(seconds.parse()?);
    while due < end || !waiting.is_empty() {
        if due < end && due <= Instant::now() {
            let (len, after) = if rest.is_empty() { &file[..] } else { rest }.split_first_chunk().ok_or("no request")?;
            let (request, after) = after.split_at(u32::from_le_bytes(*len) as usize);
            rest = after;
            let at = (draw(&mut random) * connections.len() as f64) as usize;
            waiting.extend(connections[at].sent.is_empty().then_some(at));
            connections[at].stream.write_all(request)?;
            connections[at].sent.push_back(due);
            due += Duration::from_secs_f64(-draw(&mut random).ln() / rate);
        }
        if let Some(at) = waiting.pop_front() {
            connections[at].receive(&mut room, &mut latencies)?;
            waiting.extend((!connections[at].sent.is_empty()).then_some(at));
        }
    }
    latencies.sort_unstable();
    let micros = |latency: Duration| latency.as_secs_f64() * 1e6;
    let at = |share: f64| micros(latencies[(latencies.len() as f64 * share) as usize]);
    let mean = latencies.iter().map(|latency| micros(*latency)).sum::<f64>() / latencies.len() as f64;
    println!("{} {mean:.1} {:.1} {:.1} {:.1}", latencies.len(), at(0.5), at(0.99), at(0.999));
    Ok(())
}
