//! Brings back the compaction rules of time series, which DUMP leaves out.

use crate::Trouble;
use crate::copy::Copier;
use crate::dump::Words;
use crate::report::quoted;
use crate::scratch::Scratch;
use crate::selection::Selection;
use crate::snapshot::Batch;
use crate::tally::{Deed, key_in};
use crate::target::first_error;
use kvops::client::Value;
use std::collections::BTreeSet;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    database: u32,
    pub source: Vec<u8>,
    pub destination: Vec<u8>,
    /// The aggregator, the bucket and the alignment.
    aggregation: [String; 3],
}

impl Rule {
    pub(crate) fn name(&self) -> String {
        format!("rule {} to {}", key_in(self.database, &self.source), quoted(&self.destination))
    }

    /// Those of a reply to TS.INFO.
    fn all_in(info: &Value, database: u32, source: &[u8]) -> Vec<Rule> {
        let rule = |rule: &Value| {
            let [destination, bucket, aggregator, alignment] = rule.items() else { return None };
            let aggregation = [aggregator, bucket, alignment].map(|word| word.text().into_owned());
            Some(Rule { database, source: source.to_vec(), destination: destination.bytes().to_vec(), aggregation })
        };
        info.field("rules").map_or(&[][..], Value::items).iter().filter_map(rule).collect()
    }

    async fn ask(&self, copier: &mut Copier<'_>, name: &str, arguments: &[&[u8]]) -> Result<Value, Trouble> {
        let words: Words = [name.as_bytes(), &self.source].iter().chain(arguments).map(|word| word.to_vec()).collect();
        Ok(copier.target.send(self.database, &[words]).await?.remove(0))
    }
}

/// The rules that have a selected key at either end.
pub(crate) async fn of(node: &mut Scratch, selection: Selection<'_>) -> Result<BTreeSet<Rule>, Trouble> {
    let mut rules = BTreeSet::new();
    let mut snapshot = node.snapshot(Selection { pattern: "*", ..selection }).await?.only_modules();
    while let Some(Batch { database, keys, .. }) = snapshot.next_batch()? {
        node.select(database).await?;
        for key in &keys {
            node.queue(&[&b"TS.INFO"[..], key]);
        }
        for key in &keys {
            // A key of another type gives an error, and so no rule.
            let all = Rule::all_in(&node.any_reply().await?, database, key);
            rules.extend(all.into_iter().filter(|rule| selection.matches(&rule.source) || selection.matches(&rule.destination)));
        }
    }
    Ok(rules)
}

/// Call it after the keys are copied.
pub(crate) async fn copy(copier: &mut Copier<'_>, rules: impl IntoIterator<Item = &Rule>) -> Result<(), Trouble> {
    for rule in rules {
        let info = rule.ask(copier, "TS.INFO", &[]).await?;
        if Rule::all_in(&info, rule.database, &rule.source).contains(rule) {
            continue;
        }
        let mut replies = Vec::new();
        if !copier.tally.is_dry {
            let [aggregator, bucket, alignment] = rule.aggregation.each_ref().map(String::as_bytes);
            let arguments = [&rule.destination[..], b"AGGREGATION", aggregator, bucket, alignment];
            replies.push(rule.ask(copier, "TS.CREATERULE", &arguments).await?);
            // A new rule knows nothing of the open bucket. Writing the last sample again has it read that bucket's samples.
            if let [time, value] = rule.ask(copier, "TS.GET", &[]).await?.items()
                && first_error(&replies)?.is_none()
            {
                replies
                    .push(rule.ask(copier, "TS.ADD", &[time.text().as_bytes(), value.bytes(), b"ON_DUPLICATE", b"FIRST"]).await?);
            }
        }
        match first_error(&replies)? {
            Some(why) => copier.tally.refused(&rule.name(), &why),
            None => copier.tally.did(Deed::Define, &rule.name()),
        }
    }
    Ok(())
}
