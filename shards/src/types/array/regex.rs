//! The regular expressions of ARGREP.
//!
//! Redis takes POSIX's extended syntax on bytes, with the escapes and flags of the TRE library. The syntax of `regex-automata`
//! gives other meanings to many of the same patterns (`[\d]`, `[a&&b]`, `\A`, a lone `)`), so a pattern is translated: each byte
//! becomes an escape, and each class a list of ranges. Only whether a value matches is asked, so groups capture nothing and lazy
//! repetitions are plain ones.
//!
//! Matching takes time linear in the value. A pattern whose automaton would be too large is refused.

use crate::error::Error;
use regex_automata::nfa::thompson::WhichCaptures;
use regex_automata::util::syntax;
use regex_automata::{Input, meta};

/// Most memory for the automata of all expressions of one command.
pub(crate) const MEMORY_BYTES_MAX: usize = 16 << 20;
/// Most memory for one automaton. This also bounds the work for each byte of a value.
const AUTOMATON_BYTES_MAX: usize = 1 << 20;
/// Most memory for the states that one expression caches while it searches.
const CACHE_BYTES_MAX: usize = 128 << 10;
/// Most levels of groups, sequences, alternatives and repetitions; the compiler recurses through them.
const NESTING_MAX: u32 = 128;
const REPETITIONS_MAX: u32 = 255;

const EMPTY: &str = "(?:)";

pub(crate) struct Regex {
    automaton: meta::Regex,
    cache: meta::Cache,
}

impl Regex {
    /// Compiles a pattern, and takes its memory from `budget_bytes`.
    pub(crate) fn new(pattern: &[u8], ignores_case: bool, budget_bytes: &mut usize) -> Result<Regex, Error> {
        if pattern.is_empty() {
            return Err(Error::Text("ERR regular expression is empty"));
        }
        let translated = Translator::new(pattern, ignores_case).translate().map_err(Fault::error)?;
        let config = meta::Config::new()
            .utf8_empty(false)
            .which_captures(WhichCaptures::Implicit)
            .nfa_size_limit(Some(AUTOMATON_BYTES_MAX))
            .hybrid_cache_capacity(CACHE_BYTES_MAX);
        let syntax = syntax::Config::new().unicode(false).utf8(false).dot_matches_new_line(true).nest_limit(NESTING_MAX);
        // The translation is valid, so only a limit can refuse it.
        let automaton =
            meta::Builder::new().configure(config).syntax(syntax).build(&translated).map_err(|_| Fault::TooLarge.error())?;
        *budget_bytes = budget_bytes.checked_sub(automaton.memory_usage()).ok_or_else(|| Fault::TooLarge.error())?;
        Ok(Regex { cache: automaton.create_cache(), automaton })
    }

    pub(crate) fn is_match(&mut self, value: &[u8]) -> bool {
        self.automaton.search_half_with(&mut self.cache, &Input::new(value).earliest(true)).is_some()
    }
}

/// Why a pattern is refused.
#[derive(Clone, Copy)]
enum Fault {
    Flags,
    Collating,
    ClassName,
    TrailingBackslash,
    NoSuchGroup,
    BackReference,
    OpenBracket,
    OpenParenthesis,
    OpenBrace,
    Bounds,
    BoundTooLarge,
    Range,
    Repetition,
    TooLarge,
}

impl Fault {
    fn error(self) -> Error {
        let reason = match self {
            Fault::BackReference => return Error::Text("ERR regular expression backreferences are not supported"),
            Fault::Flags => "Invalid regexp",
            Fault::Collating => "Unknown collating element",
            Fault::ClassName => "Unknown character class name",
            Fault::TrailingBackslash => "Trailing backslash",
            Fault::NoSuchGroup => "Invalid back reference",
            Fault::OpenBracket => "Missing ']'",
            Fault::OpenParenthesis => "Missing ')'",
            Fault::OpenBrace => "Missing '}'",
            Fault::Bounds => "Invalid contents of {}",
            Fault::BoundTooLarge => "Maximum repetition in {} larger than 255",
            Fault::Range => "Invalid character range",
            Fault::Repetition => "Invalid use of repetition operators",
            Fault::TooLarge => "Out of memory",
        };
        Error::Owned(format!("ERR invalid regular expression: {reason}"))
    }
}

#[derive(Clone, Copy)]
struct Mode {
    /// The flag `i`.
    ignores_case: bool,
    /// The flag `n`: a dot does not match a line feed.
    minds_lines: bool,
}

/// A group that is open.
struct Group {
    outer_mode: Mode,
    /// Opened by flags such as `(?i)`, it ends with the group around it.
    is_implicit: bool,
}

/// For each byte, whether it is in a class.
type Class = [bool; 256];

struct Translator<'a> {
    /// The part of the pattern that is not translated yet.
    rest: &'a [u8],
    out: String,
    mode: Mode,
    open: Vec<Group>,
    /// The numbered groups so far.
    groups: usize,
    /// The greatest number in a back reference.
    referenced: Option<usize>,
}

impl<'a> Translator<'a> {
    fn new(pattern: &'a [u8], ignores_case: bool) -> Self {
        let mode = Mode { ignores_case, minds_lines: false };
        Translator { rest: pattern, out: String::new(), mode, open: Vec::new(), groups: 0, referenced: None }
    }

    fn translate(mut self) -> Result<String, Fault> {
        while let Some(&byte) = self.rest.first() {
            if matches!(byte, b'*' | b'+' | b'?' | b'{') {
                self.out.push_str(EMPTY);
                self.repetitions()?;
                continue;
            }
            self.rest = &self.rest[1..];
            match byte {
                b'|' => self.out.push('|'),
                b'(' => self.open_group()?,
                _ => {
                    self.atom(byte)?;
                    self.repetitions()?;
                }
            }
        }
        if self.close_group() {
            return Err(Fault::OpenParenthesis);
        }
        match self.referenced {
            None => Ok(self.out),
            Some(number) => Err(if number > self.groups { Fault::NoSuchGroup } else { Fault::BackReference }),
        }
    }

    /// Translates what begins with `byte` and can be repeated.
    fn atom(&mut self, byte: u8) -> Result<(), Fault> {
        match byte {
            b')' if self.open.iter().any(|group| !group.is_implicit) => _ = self.close_group(),
            b'.' if self.mode.minds_lines => self.out.push_str(r"[^\n]"),
            b'.' | b'^' | b'$' => self.out.push(char::from(byte)),
            b'[' => self.bracket()?,
            b'\\' => self.escape()?,
            _ => self.literal(byte),
        }
        Ok(())
    }

    fn open_group(&mut self) -> Result<(), Fault> {
        let (outer_mode, mut is_implicit, mut is_on) = (self.mode, false, true);
        if self.skip(b"?") {
            loop {
                match self.next().ok_or(Fault::Flags)? {
                    b'i' => self.mode.ignores_case = is_on,
                    b'n' => self.mode.minds_lines = is_on,
                    // These choose among several matches.
                    b'r' | b'U' => {}
                    b'-' => is_on = false,
                    b':' => break,
                    end @ (b')' | b'#') => {
                        if end == b'#' {
                            self.take_until(b")").ok_or(Fault::Flags)?;
                        }
                        is_implicit = true;
                        break;
                    }
                    _ => return Err(Fault::Flags),
                }
            }
        } else {
            self.groups += 1;
        }
        self.open.push(Group { outer_mode, is_implicit });
        self.out.push_str("(?:");
        Ok(())
    }

    /// Closes the innermost group that a parenthesis has opened, and the implicit groups in it. False if there is no such group.
    fn close_group(&mut self) -> bool {
        while let Some(group) = self.open.pop() {
            self.out.push(')');
            self.mode = group.outer_mode;
            if !group.is_implicit {
                return true;
            }
        }
        false
    }

    fn repetitions(&mut self) -> Result<(), Fault> {
        while let Some(&operator @ (b'*' | b'+' | b'?' | b'{')) = self.rest.first() {
            self.rest = &self.rest[1..];
            if operator == b'{' {
                self.bounds()?;
            } else {
                self.out.push(char::from(operator));
            }
            if !self.skip(b"?") && matches!(self.rest, [b'*' | b'+', ..]) {
                return Err(Fault::Repetition);
            }
            // Marks the repetition as lazy, so that a `?` after it is read as a further one.
            self.out.push('?');
        }
        Ok(())
    }

    /// Translates what follows `{`.
    fn bounds(&mut self) -> Result<(), Fault> {
        let least = self.number(10, usize::MAX);
        let has_comma = self.skip(b",");
        let most = if has_comma { self.number(10, usize::MAX) } else { least };
        if most.is_some() && least > most {
            return Err(Fault::Bounds);
        }
        if least.max(most) > Some(REPETITIONS_MAX) {
            return Err(Fault::BoundTooLarge);
        }
        if self.next().ok_or(Fault::OpenBrace)? != b'}' || least.is_none() && !has_comma {
            return Err(Fault::Bounds);
        }
        let most = most.map(|most| most.to_string()).unwrap_or_default();
        self.out.push_str(&format!("{{{},{most}}}", least.unwrap_or(0)));
        Ok(())
    }

    /// Translates what follows a backslash.
    fn escape(&mut self) -> Result<(), Fault> {
        match self.next().ok_or(Fault::TrailingBackslash)? {
            letter @ (b'd' | b'D' | b's' | b'S' | b'w' | b'W' | b'B' | b'<' | b'>' | b't' | b'n' | b'r' | b'f' | b'a') => {
                self.out.extend(['\\', char::from(letter)]);
            }
            // Both ends of a value count as boundaries, whatever it begins and ends with.
            b'b' => self.out.push_str(r"(?:\b|^|$)"),
            b'e' => self.literal(0x1b),
            b'x' => {
                let has_braces = self.skip(b"{");
                let code = self.number(16, if has_braces { usize::MAX } else { 2 }).unwrap_or(0);
                if has_braces && !self.skip(b"}") {
                    return Err(Fault::OpenBrace);
                }
                match u8::try_from(code) {
                    Ok(byte) => self.literal(byte),
                    Err(_) => self.class([false; 256], false),
                }
            }
            b'Q' => {
                let quoted = self.take_until(br"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
                quoted.iter().for_each(|&byte| self.literal(byte));
                // A repetition behind the quotation does not apply to it.
                self.out.push_str(EMPTY);
            }
            digit @ b'0'..=b'9' => self.referenced = self.referenced.max(Some(usize::from(digit - b'0'))),
            byte => self.literal(byte),
        }
        Ok(())
    }

    /// Translates what follows `[`. A backslash is an ordinary byte there, and so is `]` as the first.
    fn bracket(&mut self) -> Result<(), Fault> {
        let (is_negated, mut class, mut is_first) = (self.skip(b"^"), [false; 256], true);
        loop {
            match *self.rest {
                [] => return Err(Fault::OpenBracket),
                [b']', ..] if !is_first => break,
                [low, b'-', high, ..] if high != b']' => {
                    class.get_mut(usize::from(low)..=usize::from(high)).filter(|_| low <= high).ok_or(Fault::Range)?.fill(true);
                    self.rest = &self.rest[3..];
                }
                [b'[', b'.' | b'=', ..] => return Err(Fault::Collating),
                [b'[', b':', ..] => {
                    self.rest = &self.rest[2..];
                    let is_member = self.take_until(b":").and_then(named_class).ok_or(Fault::ClassName)?;
                    (0..=u8::MAX).filter(is_member).for_each(|byte| class[usize::from(byte)] = true);
                    self.next();
                }
                [b'-', next, ..] if next != b']' && !is_first => return Err(Fault::Range),
                [byte, ..] => {
                    class[usize::from(byte)] = true;
                    self.next();
                }
            }
            is_first = false;
        }
        self.next();
        self.class(class, is_negated);
        Ok(())
    }

    fn literal(&mut self, byte: u8) {
        match char::from(byte) {
            letter if letter.is_ascii_alphabetic() && self.mode.ignores_case => {
                self.out.extend(['[', letter.to_ascii_lowercase(), letter.to_ascii_uppercase(), ']']);
            }
            plain if plain.is_ascii_alphanumeric() => self.out.push(plain),
            _ => self.out.push_str(&format!(r"\x{byte:02x}")),
        }
    }

    fn class(&mut self, mut class: Class, is_negated: bool) {
        for lower in (b'a'..=b'z').filter(|_| self.mode.ignores_case) {
            let cases = [lower, lower.to_ascii_uppercase()].map(usize::from);
            let has_either = class[cases[0]] || class[cases[1]];
            cases.into_iter().for_each(|case| class[case] = has_either);
        }
        let (mut ranges, mut start) = (String::new(), 0);
        for run in class.chunk_by(|left, right| left == right) {
            if run[0] != is_negated {
                ranges.push_str(&format!(r"\x{start:02x}-\x{:02x}", start + run.len() - 1));
            }
            start += run.len();
        }
        self.out.extend(["[", if ranges.is_empty() { r"^\x00-\xff" } else { &ranges }, "]"]);
    }

    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn skip(&mut self, prefix: &[u8]) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Takes the bytes before `end`, and skips that. `None`, and nothing is taken, if it is missing.
    fn take_until(&mut self, end: &[u8]) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at(memchr::memmem::find(self.rest, end)?);
        self.rest = &rest[end.len()..];
        Some(taken)
    }

    /// Takes a number of at most `digits_max` digits, saturated. `None`: no digit follows.
    fn number(&mut self, radix: u32, digits_max: usize) -> Option<u32> {
        let digits = self.rest.iter().take(digits_max).map_while(|&byte| char::from(byte).to_digit(radix));
        self.rest = &self.rest[digits.clone().count()..];
        digits.reduce(|number, digit| number.saturating_mul(radix).saturating_add(digit))
    }
}

fn named_class(name: &[u8]) -> Option<fn(&u8) -> bool> {
    Some(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"blank" => |byte| matches!(byte, b' ' | b'\t'),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => |byte| matches!(byte, b' ' | b'\t'..=b'\r'),
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn compile(pattern: &str) -> Result<Regex, String> {
        Regex::new(pattern.as_bytes(), false, &mut { MEMORY_BYTES_MAX }).map_err(|error| error.text().into_owned())
    }

    #[test]
    fn patterns_have_the_meaning_that_redis_gives_them() {
        for (pattern, matching, other) in [
            ("^a.b$", "a\nb", "a\nb\n"),
            ("^..$", "é", "e"),
            ("(?n)a.b", "a b", "a\nb"),
            (r"[\d]", "\\", "1"),
            (r"^\d+\s\w$", "12 _", "12 -"),
            ("[a&&b]", "&", "c"),
            ("[]-a]", "_", "-"),
            ("[^[:alpha:]-]", "1", "a-"),
            (r"\A\x41\x{41}\e", "AAA\x1b", "AA\x1b"),
            (r"\Q.*\E", "a.*", "a"),
            (r"\<b\>", "a b", "ab"),
            ("a)", "a)", "a"),
            ("*a", "a", "*"),
            ("^a{,2}$", "aa", "aaa"),
            ("^a{2}{2}$", "aaaa", "aa"),
            ("^a+??$", "", "b"),
            ("a(?i)x|B", "ab", "b"),
            ("((?i)a)B", "AB", "Ab"),
            ("(?i)[^a]", "b", "A"),
            ("(?#note)a", "a", "note"),
        ] {
            let mut regex = compile(pattern).unwrap();
            assert!(regex.is_match(matching.as_bytes()) && !regex.is_match(other.as_bytes()), "{pattern}");
        }
    }

    #[test]
    fn faults_have_the_texts_of_redis() {
        for (pattern, reason) in [
            ("", "is empty"),
            ("(a", "Missing ')'"),
            ("[]", "Missing ']'"),
            ("a{1", "Missing '}'"),
            ("a{2,1}", "Invalid contents of {}"),
            ("a{256}", "larger than 255"),
            ("a**", "Invalid use of repetition operators"),
            ("[b-a]", "Invalid character range"),
            ("[[:word:]]", "Unknown character class name"),
            ("[[.a.]]", "Unknown collating element"),
            ("(?=a)", "Invalid regexp"),
            ("a\\", "Trailing backslash"),
            (r"(a)\1", "backreferences are not supported"),
            (r"(a)\2", "Invalid back reference"),
        ] {
            assert!(compile(pattern).is_err_and(|text| text.ends_with(reason)), "{pattern}");
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn size_and_depth_are_limited() {
        let nested = |depth| format!("{}a{}", "(b".repeat(depth), ")*".repeat(depth));
        assert!(compile(&nested(40)).is_ok() && compile("(a{255}){20}").is_ok());
        for pattern in [&nested(500), "((a{255}){255}){255}", &format!("a{}", "{2}".repeat(100))] {
            assert!(compile(pattern).is_err_and(|text| text.ends_with("Out of memory")), "{pattern}");
        }
        assert!(Regex::new(b"(a{255}){20}", false, &mut 10_000).is_err());
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn every_translation_is_valid() {
        const BYTES: &[u8] = br"ab12,-:#^$.|*+?(())[[]]{{}}\\\QExiB<";
        let mut random = Random::new(1);
        for _ in 0..5000 {
            let pattern: String =
                (0..=random.below(8)).map(|_| char::from(BYTES[random.below(BYTES.len() as u64) as usize])).collect();
            assert!(!compile(&pattern).is_err_and(|text| text.ends_with("Out of memory")), "{pattern}");
        }
    }
}
