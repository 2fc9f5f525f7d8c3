//! `--history`: shows the writes of some keys, each with the point just before it.

use crate::expiries::Effect;
use crate::moment::{Moment, Position};
use crate::report::{self, shortened};
use crate::selection::Selection;
use crate::survey::{Sighting, Survey};
use crate::writes::{Write, number};
use crate::{Outcome, Trouble};

/// How many of a command's arguments are shown.
const ARGUMENTS_MAX: usize = 8;

pub(crate) async fn show(survey: &Survey<'_>, selection: Selection<'_>) -> Result<Outcome, Trouble> {
    let is_cluster = survey.catalog.shards().len() > 1;
    let mut lines = Vec::new();
    let mut is_empty = true;
    let visit = |seen: &Sighting<'_>| {
        if concerns(&seen.write, selection) {
            is_empty = false;
            match is_cluster {
                true => lines.push((seen.tick, line(seen, selection))),
                false => report::print(&line(seen, selection)),
            }
        }
    };
    let outcome = survey.read(visit).await?;
    lines.sort_by_key(|(tick, _)| *tick);
    for (_, line) in lines {
        report::print(&line);
    }
    if is_empty && outcome == Outcome::Whole {
        report::say("No write of such a key is in the archive.");
    }
    Ok(outcome)
}

fn concerns(write: &Write<'_>, selection: Selection<'_>) -> bool {
    let is_selected = |database: Option<u32>| database.is_none_or(|database| selection.has_database(database));
    let names_database =
        |from| write.words().iter().skip(from).filter_map(number).any(|database| selection.has_database(database));
    let has_key = || write.keys().any(|(key, _)| selection.matches(key));
    match write.meaning.name {
        "flushall" => true,
        "flushdb" => is_selected(write.selected),
        "swapdb" => names_database(1),
        "move" | "copy" => has_key() && (is_selected(write.selected) || names_database(2)),
        _ => is_selected(write.selected) && (selection.has_all_keys() || has_key()),
    }
}

/// The commands of a transaction or a script share the point before it.
fn line(seen: &Sighting<'_>, selection: Selection<'_>) -> String {
    let write = &seen.write;
    let words = write.words();
    let position = write.transaction.map_or_else(|| write.position(), |offset| Position::new(write.history, offset));
    let point = Moment::At { second: write.second, positions: vec![position] };
    let database = write.selected.map_or("?".to_owned(), |number| number.to_string());
    let mut line = format!("{point}  db {database}  {}", words.at(0).to_ascii_uppercase().escape_ascii());
    for word in words.from(1).iter().take(ARGUMENTS_MAX) {
        line += &format!(" {}", shortened(word));
    }
    if words.len() > 1 + ARGUMENTS_MAX {
        line += &format!(" and {} more", words.len() - 1 - ARGUMENTS_MAX);
        let key = write.keys().map(|(key, _)| key).find(|key| selection.matches(key));
        if let Some(key) = key.filter(|key| words.iter().take(1 + ARGUMENTS_MAX).all(|word| word != *key)) {
            line += &format!(", such as {}", shortened(key));
        }
    }
    match (seen.effect, write.transaction) {
        (Effect::Expiry, _) => line + "  (expired)",
        (_, Some(_)) => line + "  (in a transaction or script)",
        _ => line,
    }
}
