//! ARGREP: the elements of a range that satisfy predicates on their text.

use super::regex::{MEMORY_BYTES_MAX, Regex};
use super::syntax::{KEY, LIMIT, READING, parse_index, parse_limit, word, write_element, write_index};
use super::value::Array;
use crate::command::{Arg, ArgFlags, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::glob;
use crate::reply::{Aggregate, Reply};
use kvguard::{Work, contain};
use memchr::memmem::Finder;

const PREDICATES_MAX: usize = 250;
const REGEX_BYTES_MAX: usize = 2048;

const STRING: Arg = Arg::new("string", ArgKind::String);
const PATTERN: Arg = Arg::new("pattern", ArgKind::String);
const PREDICATES: &[Arg] = &[
    Arg::new("exact", ArgKind::Block(&[word("exact", "EXACT"), STRING])),
    Arg::new("match", ArgKind::Block(&[word("match", "MATCH"), STRING])),
    Arg::new("glob", ArgKind::Block(&[word("glob", "GLOB"), PATTERN])),
    Arg::new("re", ArgKind::Block(&[word("re", "RE"), PATTERN])),
];
const OPTIONS: &[Arg] =
    &[word("and", "AND"), word("or", "OR"), LIMIT, word("withvalues", "WITHVALUES"), word("nocase", "NOCASE")];

pub(crate) static ARGREP: ShardCommand = Command {
    spec: Spec {
        name: "argrep",
        summary: "Finds the elements in a range of an array that equal, contain or match texts.",
        complexity: "O(N*M) for N elements in the range and predicates that cost M",
        arity: -6,
        args: &[
            KEY,
            Arg::new("start", ArgKind::String),
            Arg::new("end", ArgKind::String),
            Arg::new("predicate", ArgKind::OneOf(PREDICATES)).flags(ArgFlags::MULTIPLE),
            Arg::new("options", ArgKind::OneOf(OPTIONS)).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
        ],
        ..READING
    },
    run: argrep,
};

fn argrep(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (from, to, query) = (parse_end(a.at(2))?, parse_end(a.at(3))?, Query::parse(a.from(4))?);
    let mut predicates = contain(Work::Query, || query.compile())??;
    let Some(array) = x.extension::<Array>(&x.key(a.at(1)))? else {
        r.array(0);
        return Ok(());
    };
    let last = array.length() - 1;
    let start = r.out.len();
    let header = r.deferred();
    let mut count = 0;
    let mut lowered = Vec::new();
    let mut is_wanted = |value: &[u8]| {
        lowered.clear();
        let mut results = predicates.iter_mut().map(|predicate| predicate.holds(value, query.ignores_case, &mut lowered));
        if query.needs_all { results.all(|holds| holds) } else { results.any(|holds| holds) }
    };
    let elements = array.walk(from.unwrap_or(last), to.unwrap_or(last));
    let mut wanted = elements.filter(|(_, value)| is_wanted(value)).take(query.limit);
    while let Some(element) = contain(Work::Query, || wanted.next()).inspect_err(|_| r.out.truncate(start))? {
        if query.with_values {
            write_element(element, r);
        } else {
            write_index(element.0, r);
        }
        count += 1;
    }
    r.finish(header, Aggregate::Array, count);
    Ok(())
}

/// An end of the range. `None`: the array's last index.
fn parse_end(text: &[u8]) -> Result<Option<u64>, Error> {
    match text {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => parse_index(text).map(Some),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    Substring,
    Glob,
    Regex,
}

const KINDS: [(&str, Kind); 4] = [("exact", Kind::Exact), ("match", Kind::Substring), ("glob", Kind::Glob), ("re", Kind::Regex)];

/// The predicates and options, which come in any order. Of AND and OR, and of several limits, the last counts.
struct Query<'a> {
    predicates: Vec<(Kind, &'a [u8])>,
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: usize,
}

impl<'a> Query<'a> {
    fn parse(words: Args<'a>) -> Result<Self, Error> {
        let mut query =
            Query { predicates: Vec::new(), needs_all: false, ignores_case: false, with_values: false, limit: usize::MAX };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            match KINDS.iter().find(|(name, _)| is(name)) {
                Some((_, kind)) => query.add(*kind, words.next().ok_or(Error::Syntax)?)?,
                None if is("limit") => query.limit = parse_limit(words.next().ok_or(Error::Syntax)?)?,
                None if is("and") || is("or") => query.needs_all = is("and"),
                None if is("nocase") => query.ignores_case = true,
                None if is("withvalues") => query.with_values = true,
                None => return Err(Error::Syntax),
            }
        }
        if query.predicates.is_empty() { Err(Error::Syntax) } else { Ok(query) }
    }

    fn add(&mut self, kind: Kind, text: &'a [u8]) -> Result<(), Error> {
        if self.predicates.len() == PREDICATES_MAX {
            return Err(Error::Owned(format!("ERR too many predicates, maximum is {PREDICATES_MAX}")));
        }
        if kind == Kind::Regex && text.len() > REGEX_BYTES_MAX {
            return Err(Error::Owned(format!("ERR regular expression is too long, maximum is {REGEX_BYTES_MAX} bytes")));
        }
        self.predicates.push((kind, text));
        Ok(())
    }

    fn compile(&self) -> Result<Vec<Predicate<'a>>, Error> {
        let mut budget_bytes = MEMORY_BYTES_MAX;
        let compile = |&(kind, text): &(Kind, &'a [u8])| {
            Ok(match kind {
                Kind::Exact => Predicate::Exact(text),
                Kind::Substring if self.ignores_case => {
                    Predicate::Substring(Box::new(Finder::new(&text.to_ascii_lowercase()).into_owned()))
                }
                Kind::Substring => Predicate::Substring(Box::new(Finder::new(text))),
                Kind::Glob => Predicate::Glob(text),
                Kind::Regex => Predicate::Regex(Box::new(Regex::new(text, self.ignores_case, &mut budget_bytes)?)),
            })
        };
        self.predicates.iter().map(compile).collect()
    }
}

enum Predicate<'a> {
    Exact(&'a [u8]),
    /// If case is ignored, the text is in lower case.
    Substring(Box<Finder<'a>>),
    Glob(&'a [u8]),
    Regex(Box<Regex>),
}

impl Predicate<'_> {
    /// If case is ignored, `lowered` is the value in lower case, or empty until a predicate needs it.
    fn holds(&mut self, value: &[u8], ignores_case: bool, lowered: &mut Vec<u8>) -> bool {
        match self {
            Predicate::Exact(text) if ignores_case => value.eq_ignore_ascii_case(text),
            Predicate::Exact(text) => value == *text,
            Predicate::Substring(finder) if ignores_case => {
                if lowered.is_empty() {
                    lowered.extend(value.iter().map(u8::to_ascii_lowercase));
                }
                finder.find(lowered).is_some()
            }
            Predicate::Substring(finder) => finder.find(value).is_some(),
            Predicate::Glob(pattern) => glob::matches(pattern, value, ignores_case),
            Predicate::Regex(regex) => regex.is_match(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn predicates_and_options_come_in_any_order() {
        Session::new().check(&[
            ("ARMSET a 0 boot 2 Error 5 error:net 9 warn", ":4"),
            ("ARGREP a - + EXACT error", "*0"),
            ("ARGREP a - + NOCASE EXACT error", "*1 :2"),
            ("ARGREP a - + MATCH rror", "*2 :2 :5"),
            ("ARGREP a + - MATCH ERR NOCASE", "*2 :5 :2"),
            ("ARGREP a 0 5 GLOB *t RE ^w", "*2 :0 :5"),
            ("ARGREP a - + GLOB *t AND RE r+ WITHVALUES", "*1 *2 :5 $9 error:net"),
            ("ARGREP a 99 + LIMIT 9 GLOB * LIMIT 1", "*1 :9"),
            ("ARGREP missing - + GLOB *", "*0"),
        ]);
    }

    #[test]
    fn a_query_has_limits() {
        let with_predicates = |count| format!("ARGREP a - +{}", " RE x".repeat(count));
        let with_length = |bytes| format!("ARGREP a - + RE {}", "x".repeat(bytes));
        Session::new().check(&[
            ("ARGREP a - + AND OR", "-ERR syntax error"),
            ("ARGREP a - + RE ( MATCH", "-ERR syntax error"),
            ("ARGREP a - + GLOB * LIMIT 0", "-ERR LIMIT must be positive"),
            (&with_predicates(250), "*0"),
            (&with_predicates(251), "-ERR too many predicates, maximum is 250"),
            (&with_length(2048), "*0"),
            (&with_length(2049), "-ERR regular expression is too long, maximum is 2048 bytes"),
        ]);
    }
}
