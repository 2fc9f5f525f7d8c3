//! Compares the definitions of search indexes, as far as FT.INFO shows them. Their contents follow from the keys.

use super::Trouble;
use super::report::Report;
use super::side::Side;
use crate::client::Value;
use crate::terminal::quoted;
use std::collections::BTreeMap;

const SUBJECT: &str = "search indexes";
const OF_INDEX: [&str; 3] = ["key_type", "prefixes", "filter"];
const FLAGS: [&str; 6] = ["SORTABLE", "NOSTEM", "NOINDEX", "CASESENSITIVE", "INDEXEMPTY", "INDEXMISSING"];
const OPTIONS: [&str; 6] = ["WEIGHT", "SEPARATOR", "algorithm", "data_type", "dim", "distance_metric"];

/// The parts of a definition, each under the words that name it to the user.
type Definition = BTreeMap<String, Vec<String>>;

pub(crate) async fn compare(sides: &mut [Side<'_>; 2], report: &mut Report) -> Result<(), Trouble> {
    let (Some(a), Some(b)) = (definitions(&mut sides[0]).await?, definitions(&mut sides[1]).await?) else { return Ok(()) };
    for name in a.keys().chain(b.keys().filter(|name| !a.contains_key(*name))) {
        let difference = match (a.get(name), b.get(name)) {
            (Some(a), Some(b)) => {
                a.keys().chain(b.keys()).find(|part| a.get(*part) != b.get(*part)).map(|part| format!("differs in {part}"))
            }
            (Some(_), None) => Some("only in A".to_owned()),
            (None, _) => Some("only in B".to_owned()),
        };
        difference.map_or(Ok(()), |text| report.list_definition("index", name, &text))?;
    }
    Ok(())
}

/// The indexes of a side's nodes, by name. `None`: a node does not tell them, and the user has been warned.
async fn definitions(side: &mut Side<'_>) -> Result<Option<BTreeMap<Vec<u8>, Definition>>, Trouble> {
    let mut all = BTreeMap::new();
    for &at in &side.scanned {
        let node = &mut side.nodes[at];
        if !node.has_search {
            continue;
        }
        let Some(names) = node.ask_about(SUBJECT, &[b"FT._LIST"]).await? else { return Ok(None) };
        for name in names.items() {
            let Some(info) = node.ask_about(SUBJECT, &[b"FT.INFO", name.bytes()]).await? else { return Ok(None) };
            all.insert(name.bytes().to_vec(), definition(&info));
        }
    }
    Ok(Some(all))
}

fn definition(info: &Value) -> Definition {
    let rule = info.field("index_definition").unwrap_or(&Value::Nil);
    let mut parts: Definition = OF_INDEX.iter().filter_map(|name| Some((name.to_string(), words(rule.field(name)?)))).collect();
    parts.extend(info.field("stopwords_list").map(|list| ("its stop words".to_owned(), words(list))));
    for field in info.field("attributes").map_or(&[][..], Value::items) {
        let [_, identifier, _, name, _, kind, rest @ ..] = field.items() else { continue };
        let position = |word: &str| rest.iter().position(|item| item.bytes() == word.as_bytes());
        let options = OPTIONS.iter().filter_map(|option| rest.get(position(option)? + 1));
        let flags = FLAGS.iter().filter_map(|flag| rest.get(position(flag)?));
        let described = [identifier, kind].into_iter().chain(options).chain(flags).flat_map(words);
        parts.insert(format!("the field {}", quoted(name.bytes())), described.collect());
    }
    parts
}

/// A reply's text, or those of its elements in ascending order.
fn words(value: &Value) -> Vec<String> {
    let Value::Array(items) = value else { return vec![value.text().into_owned()] };
    let mut words: Vec<String> = items.iter().map(|item| item.text().into_owned()).collect();
    words.sort_unstable();
    words
}
