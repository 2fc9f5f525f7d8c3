//! The regular expressions of `=~`, in the syntax of Rust's `regex` as in Redis. An invalid one matches nothing.

use crate::error::Error;
use regex_automata::meta::Regex;

const TEXT_BYTES_MAX: usize = 4096;
const AUTOMATON_BYTES_MAX: usize = 1 << 20;
/// The compiler is recursive.
const NESTING_MAX: u32 = 64;
/// What compiling costs at least, in steps of a [`Budget`](crate::Budget).
const COMPILE_STEPS_MIN: usize = 512;

#[derive(Clone, Debug)]
pub(super) struct Pattern {
    regex: Option<Regex>,
    /// The automaton's size.
    bytes: usize,
}

impl Pattern {
    pub fn new(text: &[u8]) -> Result<Pattern, Error> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::PathLimit { most: TEXT_BYTES_MAX, what: "bytes in a regular expression" });
        }
        let config = Regex::config().nfa_size_limit(Some(AUTOMATON_BYTES_MAX));
        let syntax = regex_automata::util::syntax::Config::new().nest_limit(NESTING_MAX);
        match Regex::builder().configure(config).syntax(syntax).build(&String::from_utf8_lossy(text)) {
            Ok(regex) => Ok(Pattern { bytes: regex.memory_usage(), regex: Some(regex) }),
            Err(error) if error.size_limit().is_none() => Ok(Pattern { regex: None, bytes: text.len() }),
            Err(_) => Err(Error::PathLimit { most: AUTOMATON_BYTES_MAX, what: "bytes in a compiled regular expression" }),
        }
    }

    pub fn compile_steps(&self) -> usize {
        COMPILE_STEPS_MIN + self.bytes / 2
    }

    /// At worst a search takes time by the product of the string's length and the automaton's size.
    pub fn search_steps(&self, string: &[u8]) -> usize {
        string.len() * (1 + self.bytes / (16 << 10))
    }

    pub fn is_in(&self, string: &[u8]) -> bool {
        self.regex.as_ref().is_some_and(|regex| regex.is_match(string))
    }
}
