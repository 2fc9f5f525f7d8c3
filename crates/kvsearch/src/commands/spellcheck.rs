//! FT.SPELLCHECK: corrections for the words of a query that an index does not have.
//!
//! The first round finds the words that no shard has. In the second, each shard walks its terms once for each of them, and the first
//! shard also walks the included dictionaries.

use super::spec::{INDEX, READS, string, switch};
use crate::arguments::Arguments;
use crate::catalog::Dictionary;
use crate::cluster::{Job, Transfer};
use crate::command::{Context, SearchAction, SearchCommand, Slice, Task};
use crate::index::FieldMask;
use crate::indexes::Reader;
use crate::query::{Options, Query};
use crate::text::{Pattern, fold};
use crate::wire::{Decoder, Encoder};
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::{Args, Error, Reply, ShardId, Spec};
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
struct Recognize {
    reader: Reader,
    words: Words,
    excluded: Vec<Dictionary>,
    is_known: Vec<bool>,
}

/// Finds corrections, in one walk for each word and source. The sources are the dictionaries, and then the shard's terms.
struct Correct {
    reader: Reader,
    words: Words,
    included: Vec<Dictionary>,
    finished_walks: usize,
    /// The current walk continues behind these bytes.
    last: Vec<u8>,
    corrections: Corrections,
    documents: usize,
}

fn spellcheck(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let job = Job::new(context, "ft.spellcheck", args, reply)?;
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
    let query = Query::parse(args.at(2), job.definition(), &options, context.settings)?;
    let words: Words =
        query.words().into_iter().map(|(word, fields)| (Pattern::Fuzzy(word.to_vec(), distance), fields)).collect();
    if let Some(mut step) = job.step() {
        return correct(context, &job, &words, step.list(Decoder::flag)?, included);
    }
    let task = move |reader| Recognize { reader, words: words.clone(), excluded: excluded.clone(), is_known: Vec::new() };
    job.clone().gather(context, Vec::new(), task, move |tasks, context, _| {
        let is_known =
            (0..tasks[0].words.len()).map(|at| tasks.iter().any(|task| task.is_known.get(at) == Some(&true))).collect();
        correct(context, &job, &tasks[0].words, is_known, included)
    })
}

fn correct(
    context: &Context<'_>,
    job: &Job,
    words: &Words,
    is_known: Vec<bool>,
    included: Vec<Dictionary>,
) -> Result<SearchAction, Error> {
    let words: Words = words.iter().zip(&is_known).filter(|(_, is_known)| !**is_known).map(|(word, _)| word.clone()).collect();
    let task = move |reader| Correct {
        reader,
        words: words.clone(),
        included: included.clone(),
        finished_walks: 0,
        last: Vec::new(),
        corrections: Corrections::new(),
        documents: 0,
    };
    job.at_step(|out| out.list(is_known, Encoder::flag)).gather(context, Vec::new(), task, merge)
}

impl Task for Recognize {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        let Some((view, budget)) = self.reader.open(slice)? else {
            return Ok(false);
        };
        for word in self.words[self.is_known.len()..].iter().map(|(pattern, _)| pattern.text()) {
            if budget.is_spent() {
                return Ok(false);
            }
            let is_indexed = view.index.word(word).is_some_and(|term| term.documents_in(FieldMask::MAX, view.foreign()) > 0);
            self.is_known.push(is_indexed || self.excluded.iter().any(|dictionary| dictionary.contains(word)));
            budget.spend(LOOKUP_NANOS * (1 + self.excluded.len()));
        }
        Ok(true)
    }
}

impl Task for Correct {
    fn run(&mut self, slice: &mut Slice<'_>) -> Result<bool, Error> {
        if slice.indexes.home() != ShardId::FIRST {
            self.included.clear();
        }
        let Some((view, budget)) = self.reader.open(slice)? else {
            return Ok(false);
        };
        self.documents = view.documents();
        let sources = self.included.len() + 1;
        while !budget.is_spent() {
            budget.spend(LOOKUP_NANOS);
            let at = self.finished_walks / sources;
            let Some((pattern, fields)) = self.words.get(at) else { return Ok(true) };
            let rest = (Bound::Excluded(&*self.last), Bound::Unbounded);
            let next = match self.included.get(self.finished_walks % sources) {
                Some(dictionary) => dictionary.range::<[u8], _>(rest).next().map(|word| (word.to_vec(), None)),
                None => view.index.words_after(&self.last).next().map(|(word, term)| (word.to_vec(), Some(term))),
            };
            let Some((mut word, term)) = next else {
                self.finished_walks += 1;
                self.last.clear();
                continue;
            };
            budget.spend(pattern.cost(&word));
            match (pattern.test(&fold(&word)), term) {
                (Ok(()), _) => match term.map(|term| term.documents_in(*fields, view.foreign())) {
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

impl Transfer for Recognize {
    fn encode_head(&self, out: &mut Encoder) {
        out.list(self.is_known.iter().copied(), Encoder::flag);
    }

    fn decode_head(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        input.list(Decoder::flag).map(|is_known| self.is_known = is_known)
    }
}

impl Transfer for Correct {
    fn encode_head(&self, out: &mut Encoder) {
        out.count(self.documents)
            .list(&self.corrections, |out, ((at, word), documents)| out.count(*at).bytes(word).count(*documents));
    }

    fn decode_head(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        self.documents = input.addend()?;
        self.corrections = input.list(|input| Ok(((input.count()?, input.bytes()?.to_vec()), input.addend()?)))?;
        Ok(())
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
