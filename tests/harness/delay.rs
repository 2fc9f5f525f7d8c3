//! Holds single threads of a server back, as a crowded host does. A test that uses this needs `ptrace` in `tests/needs`.

use super::Server;
use nix::sys::ptrace::{self, Options};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The ids of a server's threads, by name. Those that the kernel starts for a ring are left out: they cannot be traced.
pub(crate) fn threads(server: &Server) -> BTreeMap<String, Vec<Pid>> {
    let mut threads = BTreeMap::<String, Vec<Pid>>::new();
    for entry in fs::read_dir(format!("/proc/{}/task", server.process_id())).expect("a running process").flatten() {
        let id = entry.file_name().to_string_lossy().parse().expect("a thread's id");
        if let Ok(name) = fs::read_to_string(entry.path().join("comm"))
            && !name.starts_with("iou-")
        {
            threads.entry(name.trim().to_owned()).or_default().push(Pid::from_raw(id));
        }
    }
    threads
}

/// The threads run freely again when this is dropped. Drop it before their server.
pub(crate) struct Delay(Vec<(Sender<()>, JoinHandle<()>)>);

impl Delay {
    /// Each system call of the threads with this name begins and returns `delay` late.
    pub(crate) fn new(server: &Server, name: &str, delay: Duration) -> Delay {
        let mut tracers = Vec::new();
        for id in threads(server).remove(name).unwrap_or_else(|| panic!("there is no thread {name}")) {
            let (end, ends) = mpsc::channel();
            let (traced, is_traced) = mpsc::channel();
            tracers.push((end, thread::spawn(move || trace(id, delay, &traced, &ends))));
            is_traced.recv().expect("the thread can be traced");
        }
        Delay(tracers)
    }

    /// The threads with this name stand still at a system call, where they hold no lock of the allocator.
    pub(crate) fn endless(server: &Server, name: &str) -> Delay {
        Delay::new(server, name, Duration::MAX)
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        for (end, tracer) in self.0.drain(..) {
            drop(end);
            let _has_panicked = tracer.join();
        }
    }
}

/// Returns when `ends` is disconnected. The kernel lets a thread go when its tracer ends.
fn trace(id: Pid, delay: Duration, traced: &Sender<()>, ends: &Receiver<()>) {
    let outlasts = |pause| ends.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
    ptrace::seize(id, Options::PTRACE_O_TRACESYSGOOD).and_then(|()| ptrace::interrupt(id)).expect("a child may be traced");
    while outlasts(Duration::from_millis(2)) {
        let signal = match waitpid(id, Some(WaitPidFlag::WNOHANG | WaitPidFlag::__WALL)).expect("the thread is traced") {
            WaitStatus::StillAlive => continue,
            WaitStatus::Stopped(_, signal) => Some(signal),
            WaitStatus::PtraceSyscall(_) => {
                let _is_known = traced.send(());
                if !outlasts(delay) {
                    return;
                }
                None
            }
            _ => None,
        };
        ptrace::syscall(id, signal).expect("the thread has stopped");
    }
}
