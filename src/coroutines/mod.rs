//! Threads as coroutines, which take turns on one real thread, for the simulated node.
//!
//! A thread runs until it has to wait. The caller picks the next thread, so a seed can reproduce the exact interleaving.

pub(crate) mod node;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use kvheap::Account;
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::time::Duration;

/// Bytes of a thread's stack; only what is used takes memory.
const STACK_BYTES: usize = 4 << 20;

/// What a thread waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wait {
    /// Nothing: the thread only yields.
    Turn,
    /// A condition that the thread polls for, or this deadline (time since 1970).
    Change(Option<Duration>),
    /// A completion or a wake from the thread's kernel, or this deadline.
    Kernel(Option<Duration>),
}

type Way = *const Yielder<(), Wait>;

thread_local! {
    /// The yielder of the running coroutine.
    static RUNNING: Cell<Way> = const { Cell::new(std::ptr::null()) };
    static FOLDER: RefCell<Option<Rc<File>>> = const { RefCell::new(None) };
}

/// Suspends the current thread, so that others can run.
pub(crate) fn pause(wait: Wait) {
    if std::thread::panicking() {
        // The thread is being killed and is running its destructors.
        return;
    }
    let way = RUNNING.get();
    assert!(!way.is_null(), "only a thread of a simulated node waits");
    // Each thread has its own account.
    let _account = Account::Other.enter();
    // SAFETY: it was set by `Thread::run` to the yielder of the coroutine that runs now; the yielder lives on that coroutine's stack as long
    // as the coroutine does.
    unsafe { &*way }.suspend(wait);
}

/// Gives the real thread its own working directory, as a process has.
pub(crate) fn have_own_folder() {
    // SAFETY: no memory is involved.
    let outcome = unsafe { libc::unshare(libc::CLONE_FS) };
    assert_eq!(outcome, 0, "a thread may have a folder of its own");
}

/// Changes to a simulated process's working directory, unless the real thread is already there.
pub(crate) fn enter(folder: &Rc<File>) {
    if FOLDER.replace(Some(folder.clone())).is_none_or(|before| !Rc::ptr_eq(&before, folder)) {
        // SAFETY: no memory is involved.
        assert_eq!(unsafe { libc::fchdir(folder.as_raw_fd()) }, 0, "a folder");
    }
}

pub(crate) struct Thread {
    coroutine: Coroutine<(), Wait, ()>,
    way: Rc<Cell<Way>>,
    /// What the thread waits for.
    pub wait: Wait,
}

impl Thread {
    pub(crate) fn new(body: impl FnOnce() + 'static) -> Thread {
        let way = Rc::new(Cell::new(std::ptr::null()));
        let own = way.clone();
        let stack = DefaultStack::new(STACK_BYTES).expect("memory for a stack");
        let coroutine = Coroutine::with_stack(stack, move |yielder: &Yielder<(), Wait>, ()| {
            own.set(yielder);
            RUNNING.set(yielder);
            body();
        });
        Thread { coroutine, way, wait: Wait::Turn }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.coroutine.done()
    }

    /// Resumes the thread until it waits or ends. A panic in the thread propagates to the caller.
    pub(crate) fn run(&mut self) {
        let _account = Account::Other.enter();
        let before = RUNNING.replace(self.way.get());
        if let CoroutineResult::Yield(wait) = self.coroutine.resume(()) {
            self.wait = wait;
        }
        RUNNING.set(before);
    }
}

impl Drop for Thread {
    /// Kills the thread by unwinding its stack. A destructor that tries to wait is not suspended.
    fn drop(&mut self) {
        let _account = Account::Other.enter();
        RUNNING.set(self.way.get());
        self.coroutine.force_unwind();
        RUNNING.set(std::ptr::null());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn threads_take_turns_and_can_be_killed() {
        struct Noted(Rc<RefCell<Vec<&'static str>>>, &'static str);
        impl Drop for Noted {
            fn drop(&mut self) {
                self.0.borrow_mut().push(self.1);
            }
        }
        let seen = Rc::new(RefCell::new(Vec::new()));
        let thread = |name, end| {
            let noted = Noted(seen.clone(), end);
            Thread::new(move || {
                for _ in 0..2 {
                    noted.0.borrow_mut().push(name);
                    pause(Wait::Change(None));
                }
            })
        };
        let (mut a, mut b) = (thread("a", "end of a"), thread("b", "end of b"));
        a.run();
        b.run();
        a.run();
        a.run();
        assert!(a.has_ended() && !b.has_ended() && b.wait == Wait::Change(None));
        drop(b);
        assert_eq!(*seen.borrow(), ["a", "b", "a", "end of a", "end of b"]);
    }
}
