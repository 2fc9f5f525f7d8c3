//! Matches a pattern by backtracking, as Lua does. The time can grow with a power of the text's length, so the matcher yields to
//! the host periodically.

use crate::host::{Host, count_steps, is_deep};
use crate::stack::raise;
use mlua_sys::lua_State;
use std::ffi::CStr;

/// Captures that a pattern may have.
const CAPTURES_MAX: usize = 32;

/// The result of one capture.
pub(super) enum Capture<'a> {
    Text(&'a [u8]),
    /// A position capture, `()`; counts from 1.
    Position(usize),
}

#[derive(Clone, Copy)]
enum Bracket {
    Open { start: usize },
    Closed { start: usize, end: usize },
    Position { start: usize },
}

/// Needs no destructor. Positions are indices of the source and of the pattern; behind the end of either is a zero byte, as in C.
pub(super) struct Matcher<'a> {
    lua: *mut lua_State,
    host: *const Host,
    pub source: &'a [u8],
    /// Without its anchor.
    pattern: &'a [u8],
    brackets: [Bracket; CAPTURES_MAX],
    count: usize,
}

impl<'a> Matcher<'a> {
    /// # Safety
    /// Called by Lua. Each method can raise an error, so while the `Matcher` lives, the Rust frames up to Lua must hold nothing
    /// that needs to be dropped.
    pub(crate) unsafe fn new(lua: *mut lua_State, source: &'a [u8], pattern: &'a [u8]) -> Matcher<'a> {
        // SAFETY: the caller's promise.
        let host = unsafe { Host::of(lua) };
        Matcher { lua, host, source, pattern, brackets: [Bracket::Open { start: 0 }; CAPTURES_MAX], count: 0 }
    }

    /// Where the match that begins at `start` ends.
    pub(crate) fn match_at(&mut self, start: usize) -> Option<usize> {
        self.count = 0;
        self.matches(start, 0)
    }

    /// Captures of the last match.
    pub(crate) fn captures(&self) -> usize {
        self.count
    }

    /// A capture of the last match; the first one of a pattern without any is the whole match.
    pub(crate) fn capture(&self, index: usize, start: usize, end: usize) -> Capture<'a> {
        match self.brackets[..self.count].get(index) {
            None if index == 0 => Capture::Text(&self.source[start..end]),
            None => self.fail(c"invalid capture index"),
            Some(&Bracket::Open { .. }) => self.fail(c"unfinished capture"),
            Some(&Bracket::Closed { start, end }) => Capture::Text(&self.source[start..end]),
            Some(&Bracket::Position { start }) => Capture::Position(start + 1),
        }
    }

    fn fail(&self, text: &'static CStr) -> ! {
        // SAFETY: as promised to `new`.
        unsafe { raise(self.lua, text) }
    }

    /// Lets the host look at the clock from time to time.
    pub(crate) fn count_steps(&mut self, steps: usize) {
        // SAFETY: as promised to `new`.
        unsafe { count_steps(self.lua, steps) }
    }

    /// A byte of the pattern.
    fn item(&self, at: usize) -> u8 {
        self.pattern.get(at).copied().unwrap_or(0)
    }

    /// Matches the pattern from `item` on with the source from `at` on.
    fn matches(&mut self, mut at: usize, mut item: usize) -> Option<usize> {
        // SAFETY: as promised to `new`.
        if unsafe { is_deep(self.host) } {
            self.fail(c"pattern too complex");
        }
        loop {
            self.count_steps(1);
            match (self.item(item), self.item(item + 1)) {
                (b'(', b')') => return self.with_bracket(Bracket::Position { start: at }, at, item + 2),
                (b'(', _) => return self.with_bracket(Bracket::Open { start: at }, at, item + 1),
                (b')', _) => return self.close_bracket(at, item + 1),
                (b'%', b'b') => {
                    at = self.balanced(at, item + 2)?;
                    item += 4;
                    continue;
                }
                (b'%', b'f') => {
                    item = self.frontier(at, item + 2)?;
                    continue;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    at = self.same_again(at, digit)?;
                    item += 2;
                    continue;
                }
                (0, _) => return Some(at),
                (b'$', 0) => return (at == self.source.len()).then_some(at),
                _ => {}
            }
            let end = self.item_end(item);
            let fits = self.fits(at, item, end);
            match self.item(end) {
                b'?' => {
                    if fits && let Some(found) = self.matches(at + 1, end + 1) {
                        return Some(found);
                    }
                    item = end + 1;
                }
                b'*' => return self.longest(at, item, end),
                b'+' if fits => return self.longest(at + 1, item, end),
                b'-' => return self.shortest(at, item, end),
                _ if !fits => return None,
                _ => {
                    at += 1;
                    item = end;
                }
            }
        }
    }

    /// Repeats an item as often as it fits, then less often until the rest of the pattern matches.
    fn longest(&mut self, at: usize, item: usize, end: usize) -> Option<usize> {
        let mut last = at;
        while self.fits(last, item, end) {
            last += 1;
        }
        (at..=last).rev().find_map(|at| self.matches(at, end + 1))
    }

    /// Repeats an item until the rest of the pattern matches.
    fn shortest(&mut self, mut at: usize, item: usize, end: usize) -> Option<usize> {
        loop {
            if let Some(found) = self.matches(at, end + 1) {
                return Some(found);
            }
            if !self.fits(at, item, end) {
                return None;
            }
            at += 1;
        }
    }

    /// Opens a capture, and matches the rest of the pattern.
    fn with_bracket(&mut self, bracket: Bracket, at: usize, item: usize) -> Option<usize> {
        if self.count == CAPTURES_MAX {
            self.fail(c"too many captures");
        }
        self.brackets[self.count] = bracket;
        self.count += 1;
        let found = self.matches(at, item);
        if found.is_none() {
            self.count -= 1;
        }
        found
    }

    /// Closes the last open capture, and matches the rest of the pattern.
    fn close_bracket(&mut self, at: usize, item: usize) -> Option<usize> {
        let open = self.brackets[..self.count].iter().enumerate().rev().find_map(|(index, bracket)| match *bracket {
            Bracket::Open { start } => Some((index, start)),
            _ => None,
        });
        let Some((index, start)) = open else { self.fail(c"invalid pattern capture") };
        self.brackets[index] = Bracket::Closed { start, end: at };
        let found = self.matches(at, item);
        if found.is_none() {
            self.brackets[index] = Bracket::Open { start };
        }
        found
    }

    /// `%1`: matches the text of an earlier capture again. Returns the end of the match.
    fn same_again(&mut self, at: usize, digit: u8) -> Option<usize> {
        let index = usize::from(digit).wrapping_sub(usize::from(b'1'));
        let (start, end) = match self.brackets[..self.count].get(index) {
            None | Some(Bracket::Open { .. }) => self.fail(c"invalid capture index"),
            Some(Bracket::Position { .. }) => return None,
            Some(&Bracket::Closed { start, end }) => (start, end),
        };
        self.count_steps(end - start);
        self.source[at..].starts_with(&self.source[start..end]).then_some(at + end - start)
    }

    /// `%bxy`: matches from an x to its balancing y. Returns the end of the match.
    fn balanced(&mut self, at: usize, item: usize) -> Option<usize> {
        let (opens, closes) = (self.item(item), self.item(item + 1));
        if opens == 0 || closes == 0 {
            self.fail(c"unbalanced pattern");
        }
        if self.source.get(at) != Some(&opens) {
            return None;
        }
        let mut depth = 1;
        let len = self.source[at + 1..].iter().position(|&byte| {
            if byte == closes {
                depth -= 1;
            } else if byte == opens {
                depth += 1;
            }
            depth == 0
        });
        self.count_steps(len.unwrap_or(self.source.len() - at));
        len.map(|len| at + len + 2)
    }

    /// `%f[set]`: matches a position where the set starts to match. Returns the next item.
    fn frontier(&mut self, at: usize, item: usize) -> Option<usize> {
        if self.item(item) != b'[' {
            self.fail(c"missing '[' after '%f' in pattern");
        }
        let end = self.item_end(item);
        self.count_steps(end - item);
        let before = if at == 0 { 0 } else { self.source[at - 1] };
        let after = self.source.get(at).copied().unwrap_or(0);
        (!self.is_in_set(before, item, end - 1) && self.is_in_set(after, item, end - 1)).then_some(end)
    }

    /// Where the item ends that begins at `item`: a byte, a class, or a set.
    fn item_end(&self, item: usize) -> usize {
        match self.item(item) {
            b'%' if self.item(item + 1) == 0 => self.fail(c"malformed pattern (ends with '%')"),
            b'%' => item + 2,
            b'[' => {
                let mut at = item + 1 + usize::from(self.item(item + 1) == b'^');
                // The first byte belongs to the set, even if it is a bracket.
                loop {
                    let byte = self.item(at);
                    if byte == 0 {
                        self.fail(c"malformed pattern (missing ']')");
                    }
                    at += 1 + usize::from(byte == b'%' && self.item(at + 1) != 0);
                    if self.item(at) == b']' {
                        return at + 1;
                    }
                }
            }
            _ => item + 1,
        }
    }

    /// Whether the byte of the source fits the item that goes from `item` to `end`.
    fn fits(&mut self, at: usize, item: usize, end: usize) -> bool {
        self.count_steps(end - item);
        let Some(&byte) = self.source.get(at) else { return false };
        match self.item(item) {
            b'.' => true,
            b'%' => is_in_class(byte, self.item(item + 1)),
            b'[' => self.is_in_set(byte, item, end - 1),
            own => own == byte,
        }
    }

    /// `set` and `end`: where the brackets of the set are.
    fn is_in_set(&self, byte: u8, set: usize, end: usize) -> bool {
        let is_negated = self.item(set + 1) == b'^';
        let mut at = set + 1 + usize::from(is_negated);
        while at < end {
            let (first, last) = (self.item(at), self.item(at + 2));
            let is_found = if first == b'%' {
                at += 2;
                is_in_class(byte, self.item(at - 1))
            } else if self.item(at + 1) == b'-' && at + 2 < end {
                at += 3;
                (first..=last).contains(&byte)
            } else {
                at += 1;
                first == byte
            };
            if is_found {
                return !is_negated;
            }
        }
        is_negated
    }
}

/// `%a` and the like. An upper-case letter means the complement; a byte that names no class matches itself.
fn is_in_class(byte: u8, class: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member == class.is_ascii_lowercase()
}
