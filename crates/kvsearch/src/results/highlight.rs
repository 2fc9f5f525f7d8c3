//! HIGHLIGHT and SUMMARIZE. The index has no byte offsets: the text of a result is split into words again.

use crate::arguments::{Arguments, BadArgument};
use crate::budget::Budget;
use crate::index::terms_of_word;
use crate::matching::DOCUMENT_COST_MAX;
use crate::query::{Query, Source, Target};
use crate::schema::{Definition, FieldKind, Language};
use crate::text::{Pattern, is_separator, words};
use kvshard::Error;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

/// The longest tag or separator. Each is repeated for every matching word.
pub(crate) const MARK_BYTES_MAX: usize = 256;
/// LEN counts words of this many bytes.
const WORD_BYTES: usize = 6;
/// Matching words that are further apart are in different fragments.
const FRAGMENT_GAP_MAX: usize = 8;

#[derive(Default)]
pub(crate) struct Markup {
    /// Each with the positions of its fields in the schema; none stands for all.
    tags: Vec<(BTreeSet<usize>, [Vec<u8>; 2])>,
    summaries: Vec<(BTreeSet<usize>, Summary)>,
    terms: BTreeSet<Vec<u8>>,
    patterns: Vec<Pattern>,
}

struct Summary {
    fragments: usize,
    words: usize,
    separator: Vec<u8>,
}

/// A word that the query looks for.
struct Match {
    position: usize,
    span: Range<usize>,
}

impl Markup {
    /// Takes the next option if it is HIGHLIGHT or SUMMARIZE, and returns whether it was.
    pub(crate) fn read(&mut self, args: &mut Arguments<'_>, definition: &Definition) -> Result<bool, Error> {
        let Some(option) = ["HIGHLIGHT", "SUMMARIZE"].into_iter().find(|option| args.accept(option)) else { return Ok(false) };
        if definition.options.no_highlights {
            return Err(Error::Text("Cannot use HIGHLIGHT/SUMMARIZE because NOOFSETS was specified at index level"));
        }
        let bad = |_: BadArgument| Error::Owned(format!("Bad arguments for {option}"));
        let mark = |args: &mut Arguments<'_>| match args.word().map_err(bad)? {
            mark if mark.len() <= MARK_BYTES_MAX => Ok(mark.to_vec()),
            _ => Err(Error::Owned(format!("A tag or separator has more than {MARK_BYTES_MAX} bytes"))),
        };
        let mut fields = BTreeSet::new();
        if args.accept("FIELDS") {
            for name in args.counted().map_err(bad)?.iter() {
                fields.insert(position(definition, name).ok_or_else(|| Error::repeating("No such property `", name, "`"))?);
            }
        }
        if option == "HIGHLIGHT" {
            self.tags
                .push((fields, if args.accept("TAGS") { [mark(args)?, mark(args)?] } else { [b"<b>".into(), b"</b>".into()] }));
            return Ok(true);
        }
        let mut summary = Summary { fragments: 3, words: 20, separator: b"... ".into() };
        loop {
            if args.accept("FRAGS") {
                summary.fragments = args.unsigned().map_err(bad)?;
            } else if args.accept("LEN") {
                summary.words = args.unsigned().map_err(bad)?;
            } else if args.accept("SEPARATOR") {
                summary.separator = mark(args)?;
            } else {
                self.summaries.push((fields, summary));
                return Ok(true);
            }
        }
    }

    pub(crate) fn is_wanted(&self) -> bool {
        !self.tags.is_empty() || !self.summaries.is_empty()
    }

    /// Takes the terms to mark from the query.
    pub(crate) fn aim_at(&mut self, query: &Query) {
        if !self.is_wanted() {
            return;
        }
        for lookup in query.lookups.iter().filter(|lookup| !lookup.is_negated && matches!(lookup.source, Source::Text(_))) {
            match &lookup.target {
                Target::Term(term) => _ = self.terms.insert(term.clone()),
                Target::Pattern(pattern) => self.patterns.push(pattern.clone()),
            }
        }
    }

    /// The value of a field as the reply shows it. `None`: unchanged. Words beyond the limit of work stay unmarked.
    pub(crate) fn apply(
        &self,
        definition: &Definition,
        language: Language,
        name: &[u8],
        text: &[u8],
        budget: &mut Budget,
    ) -> Option<Vec<u8>> {
        let field = position(definition, name)?;
        let FieldKind::Text(options) = definition.fields[field].kind else { return None };
        let (tags, summary) = (choose(&self.tags, field), choose(&self.summaries, field));
        if tags.is_none() && summary.is_none() {
            return None;
        }
        let (mut matches, mut out, mut cost) = (Vec::new(), Vec::new(), 0);
        for (position, word) in words(text, language).filter(|word| !definition.is_stop_word(&word.text)).enumerate() {
            cost += 400 + self.patterns.iter().map(|pattern| pattern.cost(&word.text)).sum::<usize>();
            if cost > DOCUMENT_COST_MAX {
                break;
            }
            let mut is_match = self.patterns.iter().any(|pattern| pattern.matches(&word.text));
            terms_of_word(&word.text, definition, options, language, |term| is_match |= self.terms.contains(term));
            matches.extend(is_match.then_some(Match { position, span: word.span }));
        }
        budget.spend(cost);
        match summary {
            None => write_marked(text, 0..text.len(), &matches, tags, &mut out),
            Some(summary) if matches.is_empty() => out = squeezed(summary.beginning(text).to_vec()),
            Some(summary) => {
                for (span, matches) in summary.fragments(text, &matches) {
                    let mut fragment = Vec::new();
                    write_marked(text, span, matches, tags, &mut fragment);
                    out.extend(squeezed(fragment));
                    out.extend(&summary.separator);
                }
            }
        }
        Some(out)
    }
}

impl Summary {
    /// For a text without a match: as many whole words as all fragments would have.
    fn beginning<'a>(&self, text: &'a [u8]) -> &'a [u8] {
        let len = self.fragments.saturating_mul(self.words).saturating_add(1).saturating_mul(WORD_BYTES);
        if len >= text.len() { text } else { &text[..text[..len].iter().rposition(|&byte| is_separator(byte)).unwrap_or(0)] }
    }

    /// The fragments with the most matches, in the order of the text. Each has its context, which ends at the next fragment.
    fn fragments<'a>(&self, text: &[u8], matches: &'a [Match]) -> Vec<(Range<usize>, &'a [Match])> {
        let (mut fragments, mut previous_end) = (Vec::new(), 0);
        let mut groups = matches.chunk_by(|a, b| b.position - a.position <= FRAGMENT_GAP_MAX).peekable();
        while let Some(group) = groups.next() {
            let (first, last) = (&group[0], &group[group.len() - 1]);
            let others = last.position - first.position + 1 - group.len();
            let reach = (self.words.saturating_sub(others) / 2).saturating_mul(WORD_BYTES);
            let before = &text[previous_end.max(first.span.start.saturating_sub(reach))..first.span.start];
            let limit = groups.peek().map_or(text.len(), |next| next[0].span.start);
            let after = &text[last.span.end..limit.min(last.span.end.saturating_add(reach).saturating_add(1))];
            let after = whole_words(after.iter().rev()).max(usize::from(reach > 0 && !after.is_empty()));
            fragments.push((first.span.start - whole_words(before.iter())..last.span.end + after, group));
            previous_end = last.span.end;
        }
        fragments.sort_by_key(|(_, group)| Reverse(group.len()));
        fragments.truncate(self.fragments);
        fragments.sort_by_key(|(span, _)| span.start);
        fragments
    }
}

/// How many bytes remain without the first word, which may be cut, and the separators behind it.
fn whole_words<'a>(bytes: impl Iterator<Item = &'a u8>) -> usize {
    bytes.skip_while(|&&byte| !is_separator(byte)).skip_while(|&&byte| is_separator(byte)).count()
}

fn position(definition: &Definition, name: &[u8]) -> Option<usize> {
    definition
        .field(name)
        .map(|(at, _)| at)
        .or_else(|| definition.fields.iter().position(|field| *field.identifier.text == *name))
}

/// The last setting that names the field, or else the last one for all fields.
fn choose<T>(settings: &[(BTreeSet<usize>, T)], field: usize) -> Option<&T> {
    let named = settings.iter().rfind(|(fields, _)| fields.contains(&field));
    named.or_else(|| settings.iter().rfind(|(fields, _)| fields.is_empty())).map(|(_, setting)| setting)
}

fn write_marked(text: &[u8], mut rest: Range<usize>, matches: &[Match], tags: Option<&[Vec<u8>; 2]>, out: &mut Vec<u8>) {
    if let Some([open, close]) = tags {
        for Match { span, .. } in matches {
            [&text[rest.start..span.start], open, &text[span.clone()], close].into_iter().for_each(|part| out.extend(part));
            rest.start = span.end;
        }
    }
    out.extend(&text[rest]);
}

/// The text with one space for each run of white space.
fn squeezed(mut text: Vec<u8>) -> Vec<u8> {
    text.iter_mut().filter(|byte| byte.is_ascii_whitespace()).for_each(|byte| *byte = b' ');
    text.dedup_by(|a, b| (*a, *b) == (b' ', b' '));
    text
}
