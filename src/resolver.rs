//! Host name lookups, on threads of their own: `getaddrinfo` blocks for many seconds when a name server does not answer.
//!
//! The threads serve the whole process. Callers that ask for a name while it is being looked up share that lookup, so retries
//! do not pile up. While no name server answers, a name keeps the addresses that it had.

use crate::observe::watchdog::{Importance, WatchedQueue};
use crossbeam_channel::{Receiver, Sender, bounded};
use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// Lookups that can run at the same time.
pub(crate) const THREADS: usize = 4;
/// Names that may wait for a thread. Lookups of further names fail at once.
const WAITING_MAX: usize = 256;
/// Names whose latest answer is remembered.
const KNOWN_MAX: usize = 1024;
/// How long [`resolve_soon`] waits for a name that has no earlier answer; less than the pause that puts a Sentinel into TILT mode.
const FIRST_PATIENCE: Duration = Duration::from_secs(1);
/// How long it waits for a name that has one.
const PATIENCE: Duration = Duration::from_millis(100);

const NO_ANSWER: &str = "The name server does not answer";
/// The texts of glibc and of musl for EAI_AGAIN. The standard library keeps no code.
const TEMPORARY_FAILURES: [&str; 2] = ["Temporary failure in name resolution", "Try again"];

/// A name's addresses, or why it has none.
pub(crate) type Answer = Result<Vec<IpAddr>, String>;

#[derive(Default)]
struct Names {
    /// Names that are being looked up, with the callers that wait for them.
    pending: HashMap<String, Vec<Sender<Answer>>>,
    /// The latest answers.
    known: HashMap<String, Answer>,
}

static NAMES: LazyLock<Mutex<Names>> = LazyLock::new(Mutex::default);
/// Unset until [`open`] is called: lookups then run on the calling thread.
static QUEUE: OnceLock<(Sender<String>, Receiver<String>)> = OnceLock::new();

/// Sends all later lookups to the threads that run [`serve`].
pub(crate) fn open() {
    QUEUE.get_or_init(|| bounded(WAITING_MAX));
}

/// The body of each of the [`THREADS`]; to be called after [`open`]. Runs as long as the process.
pub(crate) fn serve() {
    let Some((_, queue)) = QUEUE.get() else { return };
    for host in WatchedQueue::new(Importance::Auxiliary, queue.clone()) {
        look_up(host);
    }
}

/// Begins a lookup. The answer arrives in the returned channel.
pub(crate) fn resolve(host: &str) -> Receiver<Answer> {
    let (sender, answer) = bounded(1);
    let is_first = {
        let mut names = names();
        let waiting = names.pending.entry(host.to_owned()).or_default();
        waiting.push(sender);
        waiting.len() == 1
    };
    match QUEUE.get() {
        _ if !is_first => {}
        None => look_up(host.to_owned()),
        Some((queue, _)) if queue.try_send(host.to_owned()).is_ok() => {}
        Some(_) => tell(host.to_owned(), Err(NO_ANSWER.to_owned())),
    }
    answer
}

/// Resolves a name for a thread that has other duties. If the name server is slow, the result is the name's latest answer.
pub(crate) fn resolve_soon(host: &str) -> Answer {
    let patience = match names() {
        names if names.pending.contains_key(host) => None,
        names if names.known.contains_key(host) => Some(PATIENCE),
        _ => Some(FIRST_PATIENCE),
    };
    let fresh = patience.and_then(|patience| resolve(host).recv_timeout(patience).ok());
    fresh.or_else(|| latest(host)).unwrap_or_else(|| Err(NO_ANSWER.to_owned()))
}

/// The name's latest answer, without a lookup.
pub(crate) fn latest(host: &str) -> Option<Answer> {
    names().known.get(host).cloned()
}

fn look_up(host: String) {
    let answer = match (host.as_str(), 0).to_socket_addrs() {
        Ok(addresses) => Ok(addresses.map(|address| address.ip()).collect()),
        Err(error) => Err(error.to_string().trim_start_matches("failed to lookup address information: ").to_owned()),
    };
    tell(host, answer);
}

fn tell(host: String, answer: Answer) {
    let mut names = names();
    let is_unanswered = answer.as_ref().is_err_and(|why| why == NO_ANSWER || TEMPORARY_FAILURES.contains(&why.as_str()));
    let answer = names.known.get(&host).filter(|known| is_unanswered && known.is_ok()).cloned().unwrap_or(answer);
    for waiting in names.pending.remove(&host).into_iter().flatten() {
        let _has_given_up = waiting.send(answer.clone());
    }
    if names.known.len() >= KNOWN_MAX {
        names.known.clear();
    }
    names.known.insert(host, answer);
}

fn names() -> MutexGuard<'static, Names> {
    NAMES.lock().unwrap_or_else(PoisonError::into_inner)
}
