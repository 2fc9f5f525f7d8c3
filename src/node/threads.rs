//! The threads of a node. Each obtains what it needs of the system before the node serves, so a limit that is too low ends the
//! start. The node needs all of them: clients would wait forever for one that has died, so its death ends the process.

use crate::observe::log;
use crate::system::cpu_set::CpuSet;
use crate::system::limits;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

pub(crate) struct Thread(JoinHandle<Result<(), String>>);

/// Lets a thread report that it has all that it needs, with a value for its starter.
pub(crate) struct Ready<'a, T>(&'a mpsc::Sender<Result<T, String>>);

impl<T> Ready<'_, T> {
    pub(crate) fn tell(self, value: T) {
        let _starter_gone = self.0.send(Ok(value));
    }
}

impl Thread {
    /// Starts a thread, pinned to `cpu` if that is given, and waits until `body` tells that it is ready. An error before that
    /// is the result; a later one is returned by [`Thread::join`].
    pub(crate) fn start<T: Send + 'static>(
        name: String,
        cpu: Option<CpuSet>,
        body: impl FnOnce(Ready<'_, T>) -> Result<(), String> + Send + 'static,
    ) -> Result<(Thread, T), String> {
        let (sender, ready) = mpsc::channel();
        let pinned = move || {
            if let Some(cpu) = cpu {
                cpu.confine_thread();
            }
            body(Ready(&sender)).inspect_err(|cause| drop(sender.send(Err(cause.clone()))))
        };
        let started = thread::Builder::new().name(name.clone()).spawn(pinned).map_err(|error| limits::explain(&error));
        let ready = started.and_then(|handle| Ok((Thread(handle), ready.recv().map_err(|error| error.to_string())??)));
        ready.map_err(|cause| format!("Can't start the thread {name}: {cause}"))
    }

    /// Starts a thread that needs nothing else, and whose failure ends the process.
    pub(crate) fn start_plain(
        name: String,
        cpu: Option<CpuSet>,
        body: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) -> Result<Thread, String> {
        let started = Thread::start(name, cpu, |ready| {
            ready.tell(());
            exit_on_error(body())
        });
        started.map(|(thread, ())| thread)
    }

    pub(crate) fn join(self) -> Result<(), String> {
        self.0.join().expect("a panic ends the process")
    }
}

/// Checks that `count` more threads can exist at once. The kernel starts one for a ring when it needs it for a file, and counts it
/// against the process's limit.
pub(crate) fn check_spare(count: usize) -> Result<(), String> {
    let (keep, kept) = crossbeam_channel::bounded::<()>(0);
    let started = thread::scope(|scope| {
        let _keep = keep;
        (0..count).try_for_each(|_| thread::Builder::new().spawn_scoped(scope, || kept.recv()).map(drop))
    });
    started.map_err(|error| format!("Can't leave the kernel {count} threads for file operations: {}", limits::explain(&error)))
}

/// Ends the process if the calling thread has failed. An orderly shutdown would need that thread.
pub(crate) fn exit_on_error(result: Result<(), String>) -> Result<(), String> {
    if let Err(cause) = result {
        log::thread_failure(&cause);
        std::process::exit(1);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// The test runs itself in a second process, in which the thread dies.
    #[test]
    fn a_thread_that_dies_ends_the_process() {
        if let Ok(how) = std::env::var("KVCORE_THREAD_DIES") {
            crate::observe::panics::install_hook();
            let body = move || if how == "panic" { panic!("on purpose") } else { Err(how) };
            let _ = Thread::start_plain("unlucky".to_owned(), None, body).expect("a thread").0.join();
            return;
        }
        for (how, cause) in [("panic", "it has panicked"), ("no luck", "no luck")] {
            let output = Command::new(std::env::current_exe().expect("this program"))
                .args(["--exact", "node::threads::tests::a_thread_that_dies_ends_the_process", "--nocapture"])
                .env("KVCORE_THREAD_DIES", how)
                .output()
                .expect("a second process");
            let printed = String::from_utf8_lossy(&output.stdout);
            assert!(!output.status.success() && !printed.contains("test result"), "{printed}");
            assert!(printed.contains(&format!("Fatal: the thread unlucky has failed: {cause}. Exiting.")), "{printed}");
        }
    }
}
