//! The writes and syncs of a core's log where there is no ring to do them: epoll cannot wait for a file.
//!
//! Writes and syncs each have a thread, so that a slow sync holds up no write. A thread is started by its first task.

use super::{Completion, Errno, Token, Wake};
use crate::core::tiering::file::{DirectIo, TierFile};
use crate::observe::watchdog::{Importance, WatchedQueue};
use crossbeam_channel::{Receiver, Sender, unbounded};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

pub(crate) struct FileTask {
    pub file: Arc<File>,
    /// Bytes, and their offset in the file.
    pub write: Option<(Vec<u8>, u64)>,
    /// The file's data is synced, after the write.
    pub syncs: bool,
    pub token: Token,
}

impl FileTask {
    fn run(self) -> Completion {
        let FileTask { file, write, syncs, token } = self;
        let written = write.as_ref().map_or(Ok(0), |(bytes, offset)| file.write_all_at(bytes, *offset).map(|()| bytes.len()));
        let result = written.and_then(|len| if syncs { file.sync_data().map(|()| len) } else { Ok(len) });
        Completion::last(token, result.map_err(|error| Errno::of(&error)), write.map(|(bytes, _)| bytes))
    }
}

/// Where completions go, and the core that waits for them.
#[derive(Clone)]
struct Reporter(Sender<Completion>, Wake);

impl Reporter {
    fn run(&self, task: FileTask) {
        self.report(task.run());
    }

    fn report(&self, completion: Completion) {
        // The core may have ended.
        let _ended = self.0.send(completion);
        self.1.wake_from_outside();
    }
}

pub(crate) struct FileThreads {
    writer: Option<Sender<FileTask>>,
    syncer: Option<Sender<FileTask>>,
    reporter: Reporter,
    completions: Receiver<Completion>,
}

impl FileThreads {
    pub(crate) fn new(wake: Wake) -> FileThreads {
        let (report, completions) = unbounded();
        FileThreads { writer: None, syncer: None, reporter: Reporter(report, wake), completions }
    }

    /// If no thread can be started, the task is done at once: that stalls the core, and loses nothing.
    pub(crate) fn begin(&mut self, task: FileTask) {
        let (thread, name) = if task.write.is_some() { (&mut self.writer, "write") } else { (&mut self.syncer, "sync") };
        if thread.is_none() {
            let (tasks, queue) = unbounded();
            let reporter = self.reporter.clone();
            let serve = move || {
                for task in WatchedQueue::new(Importance::Auxiliary, queue) {
                    reporter.run(task);
                }
            };
            *thread = std::thread::Builder::new().name(format!("kvcore-{name}")).spawn(serve).ok().map(|_| tasks);
        }
        match thread {
            Some(tasks) => tasks.send(task).expect("the thread runs as long as its queue is open"),
            None => self.reporter.run(task),
        }
    }

    /// The tier's file has threads of its own.
    pub(crate) fn transfer(&self, file: &TierFile, io: DirectIo, token: Token) {
        let reporter = self.reporter.clone();
        file.begin(io, move |result, buffer| {
            reporter.report(Completion::last(token, result.map_err(|error| Errno::of(&error)), Some(buffer)))
        });
    }

    pub(crate) fn completions(&self) -> impl Iterator<Item = Completion> {
        self.completions.try_iter()
    }
}
