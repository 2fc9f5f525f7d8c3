//! FT.SPELLCHECK: corrections for the words of a query that an index does not have.
//!
//! The first round finds the words that no shard has. In the second, each shard walks its terms once for each of them, and the first
//! shard also walks the included dictionaries.

use super::spec::{INDEX, READS, string, switch};
use crate::arguments::Arguments;
use crate::catalog::Dictionary;
use crate::command::{Context, SearchAction, SearchCommand, Slice, Task};
use crate::index::FieldMask;
use crate::query::{Options, Query};
use crate::schema::Definition;
use crate::text::{Pattern, fold};
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::{Args, Error, Reply, Spec};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

pub(crate) const COMMANDS: &[&SearchCommand] = &[&SPELLCHECK];

/// For all words of a query together.
const CORRECTIONS_MAX: usize = 10_000;
const DICTIONARIES_MAX: usize = 64;
const LOOKUP_NANOS: usize = 300;

const MODES: &[Arg] = &[switch("include", "INCLUDE"), switch("exclude", "EXCLUDE")];

static SPELLCHECK: SearchCommand = Command {
    spec: Spec {
        name: "ft.spellcheck",
        summary: "Suggests corrections for the words of a query that an index does not have.",
        arity: -3,
        args: &[
            INDEX,
            string("query"),
            Arg::option("distance", "DISTANCE", ArgKind::Integer),
            Arg::option("terms", "TERMS", ArgKind::Block(&[Arg::new("mode", ArgKind::OneOf(MODES)), string("dictionary")]))
                .flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
            Arg::option("dialect", "DIALECT", ArgKind::Integer),
        ],
        ..READS
    },
    run: spellcheck,
};

/// The words of the query as fuzzy patterns, each with the fields in which the query looks for it.
type Words = Arc<[(Pattern, FieldMask)]>;

/// How many documents have a correction, by the word's position in [`Words`] and the correction.
type Corrections = BTreeMap<(usize, Vec<u8>), usize>;

/// Finds the words that a shard or an excluded dictionary has.
#[derive(Clone)]
struct Recognize {
    definition: Arc<Definition>,
    words: Words,
    excluded: Vec<Dictionary>,
    is_known: Vec<bool>,
}

/// Finds corrections, in one walk for each word and source. The sources are the dictionaries, and then the shard's terms.
struct Correct {
    definition: Arc<Definition>,
    words: Words,
    included: Vec<Dictionary>,
    finished_walks: usize,
    /// The current walk continues behind these bytes.
    last: Vec<u8>,
    corrections: Corrections,
    documents: usize,
}

fn spellcheck(context: &mut Context<'_>, args: Args<'_>, _: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let definition = Arc::clone(context.whole_index(args.at(1))?);
    let (mut arguments, mut options) = (Arguments::new(args.from(3)), Options::new(context.settings));
    let (mut distance, mut included, mut excluded) = (1, Vec::new(), Vec::new());
    while let Some(word) = arguments.peek() {
        if arguments.accept("DISTANCE") {
            arguments.peek().ok_or(Error::Text("DISTANCE arg is given but no DISTANCE comes after"))?;
            let given = arguments.unsigned().ok().filter(|distance| (1..=4).contains(distance));
            distance = given.ok_or(Error::Text("bad distance given, distance must be a natural number between 1 to 4"))?;
        } else if arguments.accept("TERMS") {
            let (Ok(mode), Ok(name)) = (arguments.word(), arguments.word()) else {
                return Err(Error::Text("TERM arg is given but no TERM params comes after"));
            };
            let list = match &*mode.to_ascii_uppercase() {
                b"INCLUDE" => &mut included,
                b"EXCLUDE" => &mut excluded,
                _ => return Err(Error::Text("bad format, exclude/include operation was not given")),
            };
            list.push(
                context.catalog.dictionary(name).ok_or_else(|| Error::repeating("Dict does not exist: ", name, ""))?.clone(),
            );
            if included.len() + excluded.len() > DICTIONARIES_MAX {
                return Err(Error::Owned(format!("ERR more than {DICTIONARIES_MAX} dictionaries")));
            }
        } else if !(word.eq_ignore_ascii_case(b"DIALECT") && options.read(&mut arguments)?) {
            return Err(Error::repeating("Unknown argument `", word, "`"));
        }
    }
    let query = Query::parse(args.at(2), &definition, &options, context.settings)?;
    let words: Words =
        query.words().into_iter().map(|(word, fields)| (Pattern::Fuzzy(word.to_vec(), distance), fields)).collect();
    let task = Recognize { definition, words, excluded, is_known: Vec::new() };
    Ok(SearchAction::scatter(vec![task; context.shards], move |tasks, _, _| {
        let unknown = tasks[0].words.iter().enumerate().filter(|(at, _)| !tasks.iter().any(|task| task.is_known[*at]));
        let words: Words = unknown.map(|(_, word)| word.clone()).collect();
        let tasks = tasks.into_iter().map(|task| Correct {
            definition: task.definition,
            words: Arc::clone(&words),
            included: std::mem::take(&mut included),
            finished_walks: 0,
            last: Vec::new(),
            corrections: Corrections::new(),
            documents: 0,
        });
        Ok(SearchAction::scatter(tasks, merge))
    }))
}

impl Task for Recognize {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some(index) = slice.indexes.ready(&self.definition, slice.shard, slice.now, &mut slice.budget)? else {
            return Ok(false);
        };
        for word in self.words[self.is_known.len()..].iter().map(|(pattern, _)| pattern.text()) {
            if slice.budget.is_spent() {
                return Ok(false);
            }
            self.is_known.push(index.word(word).is_some() || self.excluded.iter().any(|dictionary| dictionary.contains(word)));
            slice.budget.spend(LOOKUP_NANOS * (1 + self.excluded.len()));
        }
        Ok(true)
    }
}

impl Task for Correct {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some(index) = slice.indexes.ready(&self.definition, slice.shard, slice.now, &mut slice.budget)? else {
            return Ok(false);
        };
        self.documents = index.len();
        let sources = self.included.len() + 1;
        while !slice.budget.is_spent() {
            slice.budget.spend(LOOKUP_NANOS);
            let at = self.finished_walks / sources;
            let Some((pattern, fields)) = self.words.get(at) else { return Ok(true) };
            let rest = (Bound::Excluded(&*self.last), Bound::Unbounded);
            let next = match self.included.get(self.finished_walks % sources) {
                Some(dictionary) => dictionary.range::<[u8], _>(rest).next().map(|word| (word.to_vec(), None)),
                None => index.words_after(&self.last).next().map(|(word, term)| (word.to_vec(), Some(term))),
            };
            let Some((mut word, term)) = next else {
                self.finished_walks += 1;
                self.last.clear();
                continue;
            };
            slice.budget.spend(pattern.cost(&word));
            match (pattern.test(&fold(&word)), term) {
                (Ok(()), _) => match term.map(|term| term.documents_in(*fields)) {
                    Some(0) => {}
                    documents => add(&mut self.corrections, (at, word.clone()), documents.unwrap_or(0))?,
                },
                // Terms are in lower case, so all those with a hopeless prefix follow each other.
                (Err(Some(len)), Some(_)) => word = [word.get(..len).unwrap_or(&word), &[u8::MAX]].concat().max(word),
                (Err(_), _) => {}
            }
            self.last = word;
        }
        Ok(false)
    }
}

fn add(corrections: &mut Corrections, correction: (usize, Vec<u8>), documents: usize) -> Result<(), Error> {
    *corrections.entry(correction).or_default() += documents;
    if corrections.len() > CORRECTIONS_MAX {
        return Err(Error::Owned(format!("ERR more than {CORRECTIONS_MAX} corrections; use fewer words or a smaller DISTANCE")));
    }
    Ok(())
}

fn merge(tasks: Vec<Correct>, _: &mut Context<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let (words, total) = (Arc::clone(&tasks[0].words), tasks.iter().map(|task| task.documents).sum::<usize>().max(1));
    let mut all = Corrections::new();
    for (correction, documents) in tasks.into_iter().flat_map(|task| task.corrections) {
        add(&mut all, correction, documents)?;
    }
    if reply.resp3 {
        reply.map(1);
        reply.simple("results");
        reply.map(words.len());
    } else {
        reply.array(words.len());
    }
    for (at, (pattern, _)) in words.iter().enumerate() {
        let mut corrections = Vec::from_iter(all.range((at, Vec::new())..(at + 1, Vec::new())));
        corrections.sort_by_key(|(_, documents)| Reverse(**documents));
        if !reply.resp3 {
            reply.array(3);
            reply.simple("TERM");
        }
        reply.bulk(pattern.text());
        reply.array(corrections.len());
        for ((_, word), documents) in corrections {
            let score = *documents as f64 / total as f64;
            reply.map(1);
            if reply.resp3 {
                reply.bulk(word);
                reply.double(score);
            } else {
                reply.double(score);
                reply.bulk(word);
            }
        }
    }
    Ok(SearchAction::Done)
}

#[cfg(test)]
mod tests {
    use super::{CORRECTIONS_MAX, DICTIONARIES_MAX};
    use crate::testing::Node;

    fn node(shards: usize) -> Node {
        let mut node = Node::new(shards);
        for line in
            ["FT.CREATE i SCHEMA t TEXT u TEXT", "HSET a t 'hello zoo' u held", "HSET b t hello", "FT.DICTADD d hell hello"]
        {
            node.run(line);
        }
        node
    }

    #[test]
    fn corrections_are_ranked_by_their_share_of_all_documents() {
        for shards in [1, 4] {
            node(shards).check(&[
                ("FT.SPELLCHECK i 'HELL zoo xyz'", "[[TERM hell [[1 hello] [0.5 held]]] [TERM xyz []]]"),
                ("FT.SPELLCHECK i @u:hell DIALECT 2", "[[TERM hell [[0.5 held]]]]"),
                ("FT.SPELLCHECK i oz DISTANCE 2", "[[TERM oz [[0.5 zoo]]]]"),
                ("FT.SPELLCHECK i hellx TERMS INCLUDE d", "[[TERM hellx [[1 hello] [0 hell]]]]"),
                ("FT.SPELLCHECK i hell TERMS EXCLUDE d", "[]"),
                ("FT.SPELLCHECK i hell TERMS EXCLUDE e", "-Dict does not exist: e"),
                ("FT.SPELLCHECK i hell FULLSCOREINFO", "-Unknown argument `FULLSCOREINFO`"),
            ]);
        }
    }

    #[test]
    fn corrections_and_dictionaries_are_limited() {
        let mut node = node(2);
        let terms = " TERMS INCLUDE d".repeat(DICTIONARIES_MAX + 1);
        assert_eq!(node.run(&format!("FT.SPELLCHECK i x{terms}")), "-ERR more than 64 dictionaries");
        node.run(&format!("FT.DICTADD d {}", Vec::from_iter((0..CORRECTIONS_MAX).map(|word| word.to_string())).join(" ")));
        assert!(node.run("FT.SPELLCHECK i x DISTANCE 4 TERMS INCLUDE d").starts_with("-ERR more than 10000 corrections"));
    }
}
