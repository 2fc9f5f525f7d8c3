//! The regular expressions of `=~`, `match()` and `search()`, in the syntax of Rust's `regex` as in Redis. An invalid one matches nothing.

use crate::error::Error;
use crate::limits::Budget;
use crate::node::{Node, View};
use regex_automata::meta::Regex;

const TEXT_BYTES_MAX: usize = 4096;
const AUTOMATON_BYTES_MAX: usize = 1 << 20;
/// The compiler is recursive.
const NESTING_MAX: u32 = 64;
/// What compiling costs at least, in steps of a [`Budget`].
const COMPILE_STEPS_MIN: usize = 512;
const COMPILE_STEPS_PER_BYTE: usize = 32;
/// Ignoring case visits each character of a class, however small the automaton becomes.
const FOLDING_STEPS: usize = 200_000;
const AUTOMATON_BYTES_PER_STEP: usize = 16 << 10;

/// How much of a string must match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Part,
    Whole,
}

#[derive(Clone, Debug)]
pub(super) struct Pattern {
    regex: Option<Regex>,
    /// The automaton's size.
    bytes: usize,
}

impl Pattern {
    pub(crate) fn new(text: &[u8], extent: Extent, budget: &mut Budget) -> Result<Pattern, Error> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::PathLimit { most: TEXT_BYTES_MAX, what: "bytes in a regular expression" });
        }
        let steps = COMPILE_STEPS_MIN + COMPILE_STEPS_PER_BYTE * text.len() + FOLDING_STEPS * folded_classes(text);
        budget.spend(steps)?;
        let config = Regex::config().nfa_size_limit(Some(AUTOMATON_BYTES_MAX));
        let syntax = regex_automata::util::syntax::Config::new().nest_limit(NESTING_MAX);
        let mut text = String::from_utf8_lossy(text);
        // Anchors around an invalid pattern such as `a)(b` would make it valid.
        if extent == Extent::Whole && regex_automata::util::syntax::parse_with(&text, &syntax).is_ok() {
            budget.spend(steps)?;
            text = format!(r"\A(?:{text})\z").into();
        }
        let regex = match Regex::builder().configure(config).syntax(syntax).build(&text) {
            Err(error) if error.size_limit().is_some() => {
                return Err(Error::PathLimit { most: AUTOMATON_BYTES_MAX, what: "bytes in a compiled regular expression" });
            }
            built => built.ok(),
        };
        let bytes = regex.as_ref().map_or(0, Regex::memory_usage);
        budget.spend(bytes / 2)?;
        Ok(Pattern { regex, bytes })
    }

    /// Whether the node is a string with a match. At worst that takes time by the string's length times the automaton's size.
    pub(crate) fn is_in(&self, node: Node<'_>, budget: &mut Budget) -> Result<bool, Error> {
        let (Some(regex), View::Str(string)) = (&self.regex, node.view()) else { return Ok(false) };
        budget.spend(string.len() * (1 + self.bytes / AUTOMATON_BYTES_PER_STEP)).map(|()| regex.is_match(string))
    }
}

/// At most this many classes of characters ignore case.
fn folded_classes(text: &[u8]) -> usize {
    let sets_flag = |group: &[u8]| group.iter().take_while(|byte| !b":)".contains(byte)).any(|byte| *byte == b'i');
    if !text.split(|byte| *byte == b'?').skip(1).any(sets_flag) {
        return 0;
    }
    text.windows(2).filter(|pair| matches!(*pair, [b'[', _] | [b'\\', b'p' | b'P'] | b"&&" | b"--" | b"~~")).count()
}
