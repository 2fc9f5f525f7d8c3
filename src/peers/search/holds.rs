//! Keeps the node's keys from moving to another node while searches read both.
//!
//! Searches and moves take turns. Once a move waits, no further hold is granted, and the moves then get as much time as the holds
//! have had. A key that leaves all the same breaks the holds, which their owners learn when they release them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The bounds of the moves' turn, milliseconds.
const TURN_MS: RangeInclusive<i64> = 5..=1000;
/// No hold delays moves for longer.
const HELD_MS_MAX: i64 = 10_000;
/// A hold whose owner has gone is forgotten after so long.
const FORGOTTEN_MS: i64 = 600_000;

/// `W` is who waits for a hold.
pub(super) struct Holds<W> {
    /// By token: until when each delays moves.
    granted: BTreeMap<Vec<u8>, i64>,
    waiting: Vec<(Vec<u8>, i64, W)>,
    turn: Turn,
}

#[derive(Clone, Copy)]
enum Turn {
    Moves {
        until_ms: i64,
    },
    /// Waits for the keys that are under way.
    Closing,
    Searches {
        since_ms: i64,
    },
}

#[derive(Clone, Copy)]
pub(super) enum Moves {
    None,
    Waiting,
    Running,
}

impl<W> Holds<W> {
    pub(super) fn new() -> Self {
        Holds { granted: BTreeMap::new(), waiting: Vec::new(), turn: Turn::Moves { until_ms: 0 } }
    }

    pub(super) fn delays_moves(&self) -> bool {
        !matches!(self.turn, Turn::Moves { .. })
    }

    pub(super) fn request(&mut self, now: i64, token: Vec<u8>, for_ms: i64, waiter: W) {
        self.waiting.push((token, now + for_ms.clamp(0, HELD_MS_MAX), waiter));
    }

    /// Returns whether no key has left since the hold was granted.
    pub(super) fn release(&mut self, token: &[u8]) -> bool {
        self.granted.remove(token).is_some()
    }

    /// Call this after every event. Returns those who have got their holds.
    pub(super) fn advance(&mut self, now: i64, moves: Moves) -> Vec<W> {
        self.granted.retain(|_, until_ms| !matches!(moves, Moves::Running) && now < *until_ms + FORGOTTEN_MS);
        if let Turn::Searches { since_ms } = self.turn
            && self.granted.values().all(|&until_ms| until_ms <= now)
        {
            let turn_ms = if let Moves::Waiting = moves { (now - since_ms).clamp(*TURN_MS.start(), *TURN_MS.end()) } else { 0 };
            self.turn = Turn::Moves { until_ms: now + turn_ms };
        }
        match (self.turn, moves) {
            _ if self.waiting.is_empty() => return Vec::new(),
            // The clock may have been set back.
            (Turn::Moves { until_ms }, _) if (1..=*TURN_MS.end()).contains(&(until_ms - now)) => return Vec::new(),
            (Turn::Searches { .. }, Moves::Waiting) => return Vec::new(),
            (_, Moves::Running) => {
                self.turn = Turn::Closing;
                return Vec::new();
            }
            (Turn::Searches { .. }, Moves::None) => {}
            (Turn::Moves { .. } | Turn::Closing, _) => self.turn = Turn::Searches { since_ms: now },
        }
        let (granted, waiters): (Vec<_>, _) =
            self.waiting.drain(..).map(|(token, until_ms, waiter)| ((token, until_ms), waiter)).unzip();
        self.granted.extend(granted);
        waiters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_and_moves_take_turns() {
        let mut holds = Holds::new();
        holds.request(0, b"a".into(), 5000, 'a');
        assert!(holds.advance(0, Moves::Running).is_empty() && holds.delays_moves());
        assert_eq!(holds.advance(10, Moves::Waiting), ['a']);
        holds.request(20, b"b".into(), 5000, 'b');
        assert!(holds.advance(20, Moves::Waiting).is_empty() && holds.release(b"a"));
        assert!(holds.advance(60, Moves::Waiting).is_empty() && !holds.delays_moves());
        assert!(holds.advance(109, Moves::None).is_empty());
        assert_eq!(holds.advance(110, Moves::None), ['b']);
        assert!(holds.advance(5020, Moves::Waiting).is_empty() && !holds.delays_moves());
        holds.advance(5021, Moves::Running);
        assert!(!holds.release(b"b"));
    }
}
