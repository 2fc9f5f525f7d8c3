//! Brings back search indexes, with their aliases and synonyms, and the dictionaries.

use crate::Trouble;
use crate::copy::Copier;
use crate::report::quoted;
use crate::scratch::Scratch;
use crate::tally::Deed;
use crate::target::first_error;
use kvops::address::Endpoint;
use kvops::client::Value;
use kvsearch::Catalog;
use std::collections::BTreeSet;

const WORDS_PER_COMMAND: usize = 1000;

/// Makes the indexes of `wanted` that may cover selected keys, except those in `settled`, to which it adds them.
/// Call it before the keys are copied: an index may have no backfill.
pub(crate) async fn copy(copier: &mut Copier<'_>, wanted: &mut Scratch, settled: &mut BTreeSet<Vec<u8>>) -> Result<(), Trouble> {
    let selection = copier.selection;
    let Some(primary) = copier.target.primaries().into_iter().next() else { return Ok(()) };
    if !selection.has_database(0) {
        return Ok(());
    }
    let catalog = wanted.snapshot(selection).await?.catalog()?;
    if selection.is_everything() {
        copy_dictionaries(copier, &primary, &catalog).await?;
    }
    let commands = catalog.rewrite();
    for index in catalog.indexes().filter(|index| index.prefixes.iter().any(|prefix| selection.meets(prefix))) {
        if !settled.insert(index.name.to_vec()) {
            continue;
        }
        let name = format!("index {}", quoted(&index.name));
        let question = [&b"FT.INFO"[..], &index.name];
        let live = copier.target.call(&primary, &question).await?;
        let exists = !matches!(live, Value::Error(_));
        if exists && outline(&live) != outline(&wanted.ask(&question).await?) {
            copier.tally.conflict(&name, "it has another definition now; drop it to get the old one");
            continue;
        }
        let mut replies = Vec::new();
        for command in commands.iter().filter(|_| !copier.tally.is_dry) {
            let mut words: Vec<&[u8]> = command.args().iter().collect();
            // Clients call these commands without the underscore.
            words[0] = words[0].strip_prefix(b"_").unwrap_or(words[0]);
            let subject = match words[0] {
                b"FT.DICTADD" => None,
                b"FT._ALIASADDIFNX" => words.get(2),
                _ => words.get(1),
            };
            if subject == Some(&&*index.name) {
                replies.push(copier.target.call(&primary, &words).await?);
            }
        }
        match first_error(&replies)? {
            Some(why) => copier.tally.refused(&name, &why),
            None if exists => {}
            None => copier.tally.did(Deed::Define, &name),
        }
    }
    Ok(())
}

/// Adds the words that the target lacks.
async fn copy_dictionaries(copier: &mut Copier<'_>, primary: &Endpoint, catalog: &Catalog) -> Result<(), Trouble> {
    for (dictionary, words) in catalog.dictionaries() {
        let live = copier.target.call(primary, &[b"FT.DICTDUMP", dictionary]).await?;
        let known = BTreeSet::from_iter(live.items().iter().map(Value::bytes));
        let lacking = Vec::from_iter(words.into_iter().map(AsRef::<[u8]>::as_ref).filter(|word| !known.contains(word)));
        let mut replies = Vec::new();
        for words in lacking.chunks(WORDS_PER_COMMAND).filter(|_| !copier.tally.is_dry) {
            replies.push(copier.target.call(primary, &[&[b"FT.DICTADD", dictionary], words].concat()).await?);
        }
        let name = format!("dictionary {}", quoted(dictionary));
        match first_error(&replies)? {
            Some(why) => copier.tally.refused(&name, &why),
            None if lacking.is_empty() => {}
            None => copier.tally.did(Deed::Define, &name),
        }
    }
    Ok(())
}

pub(crate) async fn names(node: &mut Scratch) -> Result<BTreeSet<Vec<u8>>, Trouble> {
    node.select(0).await?;
    Ok(node.ask(&["FT._LIST"]).await?.items().iter().map(|name| name.bytes().to_vec()).collect())
}

/// The parts of FT.INFO that all makes give alike: the keys that an index covers, and each field's path, name and type.
fn outline(info: &Value) -> Vec<&Value> {
    let covered = ["key_type", "prefixes", "filter"].into_iter().filter_map(|name| info.field("index_definition")?.field(name));
    let fields = info.field("attributes").map_or(&[][..], Value::items);
    covered.chain(fields.iter().flat_map(|field| field.items().iter().take(6))).collect()
}
