//! The search indexes, with the progress of their backfills.

use crate::info::Fields;
use crate::monitor::page::format::{bytes, counted, percent, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, bar, foreign, table};
use maud::html;

const ROWS_MAX: usize = 8;

pub(crate) fn panel(info: &Fields<'_>) -> Panel {
    let mut indexes: Vec<_> = info.lists("search_index").map(|(_, index)| index).collect();
    indexes.sort_by(|a, b| {
        a.amount("indexed").total_cmp(&b.amount("indexed")).then(b.amount("bytes").total_cmp(&a.amount("bytes")))
    });
    let rows = indexes.iter().take(ROWS_MAX).map(|index| {
        html! {
            (foreign(index.text("name")))
            td.wide { div.share { (bar(index.amount("indexed"))) span { (percent(index.amount("indexed"))) } } }
            td.n { (whole(index.amount("documents"))) }
            td.n { (bytes(index.amount("bytes"))) }
            td.n { (whole(index.amount("failures"))) }
        }
    });
    let columns = [Text("Index"), Text("Built"), Number("Documents"), Number("Memory"), Number("Failures")];
    let is_building = indexes.iter().any(|index| index.amount("indexed") < 1.0);
    let building = Finding::new(Level::Notice, "An index is being built", "Its queries wait for that, up to their time limit.");
    Panel {
        summary: format!(
            "{} in {}",
            counted(info.amount("search_total_num_docs_in_indexes"), "document"),
            bytes(info.amount("search_used_memory_indexes"))
        ),
        body: table("Indexes", &columns, rows, indexes.len()),
        findings: Vec::from_iter(is_building.then_some(building)),
    }
}
