//! A trace of a simulated node's events, for diagnosing failures. Lines are built only while a story is being recorded.

use super::clock::simulated;
use std::cell::{Cell, RefCell};

thread_local! {
    /// The simulated thread that is running.
    static ACTOR: Cell<Option<usize>> = const { Cell::new(None) };
    static STORY: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Begins a new story.
pub(crate) fn begin() {
    STORY.set(Some(Vec::new()));
}

/// Ends the story, and returns its lines.
pub(crate) fn end() -> Vec<String> {
    STORY.take().unwrap_or_default()
}

/// Attributes later lines to this thread; `None` for an actor outside the node.
pub(crate) fn acts(thread: Option<usize>) {
    ACTOR.set(thread);
}

/// Notes a line with the simulated time, milliseconds.
pub(crate) fn note(line: impl FnOnce() -> String) {
    STORY.with_borrow_mut(|story| {
        if let Some(story) = story {
            let now = simulated::now().saturating_sub(simulated::BEGINNING).as_secs_f64() * 1000.0;
            let actor = ACTOR.get().map_or(String::new(), |thread| format!("  {thread}: "));
            story.push(format!("{now:10.4} {actor}{}", line()));
        }
    });
}
