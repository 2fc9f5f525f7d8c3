//! The last events of the process, for the status page: failovers, role changes, full synchronizations, failed saves.
//!
//! Like the log, the list belongs to the process, so an embedded Sentinel's events stand among its node's. An event that repeats
//! takes one entry, so that a save that fails every five seconds does not push a failover out. A text names no key or value.

use super::clock;
use kvops::monitor::Event;
pub(crate) use kvops::monitor::EventKind as Kind;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// One more event makes the list forget the oldest.
const EVENTS_MAX: usize = 50;

static EVENTS: Mutex<Events> = Mutex::new(Events(VecDeque::new()));

/// The newest is first.
struct Events(VecDeque<Event>);

pub(crate) fn note(kind: Kind, text: impl Into<String>) {
    EVENTS.lock().unwrap_or_else(PoisonError::into_inner).add(kind, text.into(), clock::wall_ms());
}

/// The newest is first.
pub(crate) fn last() -> Vec<Event> {
    EVENTS.lock().unwrap_or_else(PoisonError::into_inner).0.iter().cloned().collect()
}

impl Events {
    fn add(&mut self, kind: Kind, text: String, at_ms: i64) {
        let earlier = self.0.iter().position(|event| event.text == text).and_then(|index| self.0.remove(index));
        self.0.truncate(EVENTS_MAX - 1);
        self.0.push_front(Event { kind, text, at_ms, count: earlier.map_or(1, |event| event.count + 1) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_events_push_older_ones_out() {
        let mut events = Events(VecDeque::new());
        events.add(Kind::Change, "failover".to_owned(), 0);
        (1..=1000).for_each(|at_ms| events.add(Kind::Trouble, format!("failure {}", at_ms % 2), at_ms));
        let listed: Vec<_> = events.0.iter().map(|event| (&*event.text, event.at_ms, event.count)).collect();
        assert_eq!(listed, [("failure 0", 1000, 500), ("failure 1", 999, 500), ("failover", 0, 1)]);
        (0..EVENTS_MAX).for_each(|number| events.add(Kind::Change, number.to_string(), 0));
        assert_eq!((events.0.len(), &*events.0[EVENTS_MAX - 1].text), (EVENTS_MAX, "0"));
    }
}
