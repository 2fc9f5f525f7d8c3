//! The synonyms of an index (FT.SYNUPDATE, FT.SYNDUMP), and the dictionaries for FT.SPELLCHECK (FT.DICTADD, DICTDEL, DICTDUMP).

use super::change::{change, variant};
use super::spec::{ADDS, INDEX, READS, REMOVES, string, switch};
use crate::arguments::Arguments;
use crate::catalog::Dictionary;
use crate::command::{Context, SearchAction, SearchCommand};
use crate::schema::Definition;
use crate::text::fold;
use kvshard::command::{Arg, ArgFlags, Command};
use kvshard::{Args, Error, Reply, Spec};

pub(crate) const COMMANDS: &[&SearchCommand] = &[
    &SYNUPDATE,
    &variant(&SYNUPDATE, "_ft.synupdate", add_synonyms),
    &SYNDUMP,
    &DICTADD,
    &variant(&DICTADD, "_ft.dictadd", add_words),
    &DICTDEL,
    &variant(&DICTDEL, "_ft.dictdel", delete_words),
    &DICTDUMP,
];

const TERMS: Arg = string("term").flags(ArgFlags::MULTIPLE);
const BY_TERMS: &str = "O(N) where N is the number of terms";

static SYNUPDATE: SearchCommand = Command {
    spec: Spec {
        name: "ft.synupdate",
        summary: "Adds terms to a group of synonyms.",
        complexity: "O(N) in the background, where N is the number of keys",
        arity: -4,
        args: &[INDEX, string("group"), switch("skipinitialscan", "SKIPINITIALSCAN"), TERMS],
        ..ADDS
    },
    run: add_synonyms,
};

fn add_synonyms(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let mut definition = Definition::clone(context.index(args.at(1))?);
    let (group, mut arguments) = (args.at(2).into(), Arguments::new(args.from(3)));
    definition.options.skip_initial_scan = args.len() > 4 && arguments.accept("SKIPINITIALSCAN");
    arguments.rest().iter().try_for_each(|term| definition.synonyms.add(&group, &fold(term)))?;
    let mut catalog = context.catalog.clone();
    catalog.revise(definition);
    reply.ok();
    Ok(change(catalog, "_FT.SYNUPDATE", args))
}

static SYNDUMP: SearchCommand = Command {
    spec: Spec {
        name: "ft.syndump",
        summary: "Lists the synonyms of an index with their groups.",
        complexity: BY_TERMS,
        arity: 2,
        args: &[INDEX],
        ..READS
    },
    run: dump_synonyms,
};

fn dump_synonyms(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let terms = context.index(args.at(1))?.synonyms.iter();
    reply.map(terms.len());
    for (term, groups) in terms {
        reply.bulk(term);
        reply.array(groups.len());
        groups.iter().for_each(|group| reply.bulk(group));
    }
    Ok(SearchAction::Done)
}

static DICTADD: SearchCommand = Command {
    spec: Spec {
        name: "ft.dictadd",
        summary: "Adds terms to a dictionary.",
        complexity: BY_TERMS,
        arity: -3,
        args: &[string("dictionary"), TERMS],
        ..ADDS
    },
    run: add_words,
};

fn add_words(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    if args.at(1) == crate::catalog::versions::DICTIONARY && !context.is_replay {
        return Err(Error::Text("ERR The name of this dictionary is reserved"));
    }
    Ok(edit(context, args, reply, "_FT.DICTADD", |words, word| words.insert_mut(word.into())))
}

static DICTDEL: SearchCommand = Command {
    spec: Spec { name: "ft.dictdel", summary: "Removes terms from a dictionary.", flags: REMOVES.flags, ..DICTADD.spec },
    run: delete_words,
};

fn delete_words(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    Ok(edit(context, args, reply, "_FT.DICTDEL", |words, word| _ = words.remove_mut(word)))
}

/// Applies each word of the command to its dictionary, and answers by how much the size has changed.
fn edit(
    context: &Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    effect: &str,
    apply: fn(&mut Dictionary, &[u8]),
) -> SearchAction {
    let mut words = context.catalog.dictionary(args.at(1)).cloned().unwrap_or_default();
    let before = words.size();
    args.from(2).iter().filter(|word| !word.is_empty()).for_each(|word| apply(&mut words, word));
    reply.integer(words.size().abs_diff(before) as i64);
    if words.size() == before {
        return SearchAction::Done;
    }
    let mut catalog = context.catalog.clone();
    catalog.set_dictionary(args.at(1), words);
    change(catalog, effect, args)
}

static DICTDUMP: SearchCommand = Command {
    spec: Spec {
        name: "ft.dictdump",
        summary: "Lists the terms of a dictionary.",
        complexity: BY_TERMS,
        arity: 2,
        args: &[string("dictionary")],
        ..READS
    },
    run: dump_words,
};

fn dump_words(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let words = context.catalog.dictionary(args.at(1));
    reply.set(words.map_or(0, Dictionary::size));
    words.into_iter().flatten().for_each(|word| reply.bulk(word));
    Ok(SearchAction::Done)
}
