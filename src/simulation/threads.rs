//! Threads of a simulated node: coroutines, which take turns on one real thread.
//!
//! A thread runs until it has to wait. The simulation decides who goes on, so that a seed repeats every interleaving.

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::time::Duration;

/// Bytes of a thread's stack; only what is used takes memory.
const STACK_BYTES: usize = 4 << 20;

/// What a thread waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Nothing: it only lets others go on.
    Turn,
    /// Something that it looks for by itself, or this time (since 1970).
    Change(Option<Duration>),
    /// A completion or a wake of its kernel, or this time.
    Kernel(Option<Duration>),
}

type Way = *const Yielder<(), Wait>;

thread_local! {
    /// The way out of the coroutine that runs.
    static RUNNING: Cell<Way> = const { Cell::new(std::ptr::null()) };
    static FOLDER: RefCell<Option<Rc<File>>> = const { RefCell::new(None) };
}

/// Has the others go on.
pub fn pause(wait: Wait) {
    if std::thread::panicking() {
        // The thread is being killed, and drops what it has.
        return;
    }
    let way = RUNNING.get();
    assert!(!way.is_null(), "only a thread of a simulated node waits");
    // SAFETY: it was set by `Thread::run` to the yielder of the coroutine that runs now; the yielder lives on that coroutine's stack as long
    // as the coroutine does.
    unsafe { &*way }.suspend(wait);
}

/// Gives the real thread a current folder of its own, as a process has one.
pub fn have_own_folder() {
    // SAFETY: no memory is involved.
    let outcome = unsafe { libc::unshare(libc::CLONE_FS) };
    assert_eq!(outcome, 0, "a thread may have a folder of its own");
}

/// Goes to a folder of a simulated process, unless the real thread is there.
pub fn enter(folder: &Rc<File>) {
    if FOLDER.replace(Some(folder.clone())).is_none_or(|before| !Rc::ptr_eq(&before, folder)) {
        // SAFETY: no memory is involved.
        assert_eq!(unsafe { libc::fchdir(folder.as_raw_fd()) }, 0, "a folder");
    }
}

pub struct Thread {
    coroutine: Coroutine<(), Wait, ()>,
    way: Rc<Cell<Way>>,
    /// What it waits for.
    pub wait: Wait,
}

impl Thread {
    pub fn new(body: impl FnOnce() + 'static) -> Thread {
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

    pub fn has_ended(&self) -> bool {
        self.coroutine.done()
    }

    /// Goes on until it waits or ends. A panic of the thread comes out here.
    pub fn run(&mut self) {
        let before = RUNNING.replace(self.way.get());
        if let CoroutineResult::Yield(wait) = self.coroutine.resume(()) {
            self.wait = wait;
        }
        RUNNING.set(before);
    }
}

impl Drop for Thread {
    /// The thread is killed: what its stack holds is dropped. What that wants to wait for does not come.
    fn drop(&mut self) {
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
