//! Turns a panic in a pure computation into an error (`docs/design/panics.md`).
//!
//! The process's panic hook decides: [`contain`] catches only a panic for which the hook has called [`claim`]. Unit tests,
//! simulations and fuzzers have no such hook, and so see every panic. A guard costs a read and two writes of a thread-local byte.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU8, Ordering};

/// The kinds of guarded computations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// Reads a value or a definition from its stored form, or JSON from its text.
    Decoder = 1,
    /// Reads and analyses a document for an index.
    Document,
    /// Parses or evaluates a JSON path.
    Path,
    Query,
    /// Stems one word.
    Word,
}

/// The computation has panicked, and has changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Panicked;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unguarded,
    Guarded(Work),
    /// A claimed panic is on its way to the guard.
    Unwinding,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Unguarded) };
}

/// The kind of [`Work`] that panics on purpose; 0: none.
static INJECTED: AtomicU8 = AtomicU8::new(0);

impl Work {
    pub const ALL: [Work; 5] = [Work::Decoder, Work::Document, Work::Path, Work::Query, Work::Word];

    pub fn name(self) -> &'static str {
        match self {
            Work::Decoder => "decoder",
            Work::Document => "document",
            Work::Path => "path",
            Work::Query => "query",
            Work::Word => "word",
        }
    }
}

impl Panicked {
    pub const TEXT: &str = "internal error; see the server's log";
}

/// Runs `compute`. It may change only what the caller discards after an error, and must not call Lua, whose errors would jump over
/// the guard.
///
/// Of nested guards the outermost one catches, so that a query fails and does not take a failed path for a missing field.
#[inline]
pub fn contain<T>(work: Work, compute: impl FnOnce() -> T) -> Result<T, Panicked> {
    let is_outermost = STATE.get() == State::Unguarded;
    if is_outermost {
        STATE.set(State::Guarded(work));
    }
    let result = catch_unwind(AssertUnwindSafe(|| {
        injection_point(work);
        compute()
    }));
    let is_claimed = is_outermost && STATE.replace(State::Unguarded) == State::Unwinding;
    result.map_err(|payload| if is_claimed { Panicked } else { resume_unwind(payload) })
}

/// Runs a change of lasting data inside a guard. A panic in `change` is not contained.
#[inline]
pub fn unguarded<T>(change: impl FnOnce() -> T) -> T {
    let outer = STATE.replace(State::Unguarded);
    let result = change();
    STATE.set(outer);
    result
}

/// For the panic hook: has the thread's guard catch the panic that begins. `None`: there is no guard, or a destructor has panicked
/// on the way to it.
pub fn claim() -> Option<Work> {
    let State::Guarded(work) = STATE.get() else { return None };
    STATE.set(State::Unwinding);
    Some(work)
}

/// For tests of a node: makes all work of this kind panic, on every thread.
pub fn inject(work: Option<Work>) {
    INJECTED.store(work.map_or(0, |work| work as u8), Ordering::Relaxed);
}

/// Panics if [`inject`] asks for it. Every guard begins with this.
#[inline]
pub fn injection_point(work: Work) {
    assert!(INJECTED.load(Ordering::Relaxed) != work as u8, "an injected panic");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Panics as under the node's hook.
    fn fail() {
        claim();
        panic!("on purpose");
    }

    #[test]
    fn the_outermost_guard_catches() {
        assert_eq!(contain(Work::Query, || contain(Work::Path, fail)), Err(Panicked));
        assert_eq!(contain(Work::Query, || contain(Work::Path, || 7).map(|_| fail())), Err(Panicked));
        assert_eq!(claim(), None);
    }

    #[test]
    fn a_panic_that_no_hook_claims_passes() {
        assert!(catch_unwind(|| contain(Work::Query, || panic!("on purpose"))).is_err());
        assert_eq!(claim(), None);
    }

    #[test]
    fn a_change_inside_a_guard_has_only_its_own_guards() {
        assert!(catch_unwind(|| contain(Work::Query, || unguarded(fail))).is_err());
        let backfill = || (unguarded(|| contain(Work::Document, fail)), claim());
        assert_eq!(contain(Work::Query, backfill), Ok((Err(Panicked), Some(Work::Query))));
    }
}
