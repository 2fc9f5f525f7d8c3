//! Counts the tasks of glommio's executor that were woken and have not run since, so that the thread does not sleep on them.
//!
//! glommio 0.9 takes a round in which it has run no task for one in which it has none. But a round also ends before its first task
//! if anything has completed in the latency ring meanwhile, such as the timer for preemption when the thread has lost its CPU. The
//! woken tasks have no timer or read armed, so no completion may ever end the sleep that follows. `src/syscall.rs` refuses that sleep.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    static RUNNABLE: Cell<usize> = const { Cell::new(0) };
}

/// Whether the calling thread has a runnable task.
pub(super) fn exist() -> bool {
    RUNNABLE.get() > 0
}

/// Makes `task` count. The result has to be a whole task, which only its own thread wakes.
pub(super) async fn counted<T>(task: impl Future<Output = T>) -> T {
    let executor_waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
    let state = Running(Arc::new(CountingWaker { executor_waker, is_woken: AtomicBool::new(false) }));
    let waker = Waker::from(state.0.clone());
    let mut task = pin!(task);
    poll_fn(|_| {
        state.0.set_woken_uncounted(false);
        task.as_mut().poll(&mut Context::from_waker(&waker))
    })
    .await
}

struct CountingWaker {
    executor_waker: Waker,
    /// Further wakes do not count: the task is counted already, or has ended.
    is_woken: AtomicBool,
}

impl CountingWaker {
    /// Takes the task out of the count, and sets `is_woken`.
    fn set_woken_uncounted(&self, is_woken: bool) {
        if self.is_woken.swap(is_woken, Ordering::Relaxed) {
            RUNNABLE.set(RUNNABLE.get() - 1);
        }
    }
}

impl Wake for CountingWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::Relaxed) {
            RUNNABLE.set(RUNNABLE.get() + 1);
            self.executor_waker.wake_by_ref();
        }
    }
}

/// Dropped with its task. A timer or socket may keep the waker for longer.
struct Running(Arc<CountingWaker>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.set_woken_uncounted(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn a_task_counts_from_its_wake_until_it_runs_or_ends() {
        let waker = RefCell::new(Waker::noop().clone());
        let mut task = Box::pin(counted(poll_fn(|context| {
            waker.replace(context.waker().clone());
            Poll::<()>::Pending
        })));
        let context = &mut Context::from_waker(Waker::noop());
        for _ in 0..2 {
            assert!(task.as_mut().poll(context).is_pending());
            assert!(!exist());
            waker.borrow().wake_by_ref();
            waker.borrow().wake_by_ref();
            assert!(exist());
        }
        drop(task);
        assert!(!exist());
        waker.borrow().wake_by_ref();
        assert!(!exist());
    }
}
