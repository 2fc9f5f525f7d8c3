//! What takes the memory: the keys by prefix and by type, and the largest ones.

use super::Shown;
use super::report::Record;
use crate::client::{Client, Value};
use crate::monitor::page::format::{bytes, counted, percent, share, whole};
use crate::monitor::page::viewer::{Failure, Viewer};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, bar, table};
use maud::{Markup, html};
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(2);

pub(crate) async fn panel(viewer: &Viewer, client: &mut Client, shown: Shown) -> Result<Panel, Failure> {
    let section = if shown == Shown::WithKeys { "named keys" } else { "keys" };
    viewer.cached(section, PERIOD, async { Ok(render(Record(&viewer.ask(client, &["MEMORY", "REPORT"]).await?), shown)) }).await
}

fn render(report: Record<'_>, shown: Shown) -> Panel {
    let findings = report.findings(shown);
    let keys = report.amount("keys");
    if keys == 0.0 {
        return Panel { findings, ..Panel::note("There are no keys.") };
    }
    let tallies = |label, heading, field, name: &dyn Fn(Record<'_>) -> Markup| {
        let row = |tally: Record<'_>| {
            html! {
                (name(tally))
                td.portion { (bar(share(tally.amount("bytes"), report.amount("bytes")))) }
                td.n { (bytes(tally.amount("bytes"))) }
                td.n { (whole(tally.amount("keys"))) }
                td.n { (persistent(tally)) }
            }
        };
        let columns = [Text(heading), Text("Share"), Number("Memory"), Number("Keys"), Number("Never expires")];
        table(label, &columns, report.records(field).into_iter().map(row), 0)
    };
    let prefix = |tally: Record<'_>| match tally.0.field("prefix") {
        Some(Value::Bytes(prefix)) if prefix.is_empty() => html! { td.name { "All others" } },
        _ => tally.name_cell("prefix", shown),
    };
    let large_key = |key: Record<'_>| {
        html! {
            (key.name_cell("key", shown))
            td { (key.text("type")) }
            td.n { (key.text("db")) }
            td.n { (bytes(key.amount("bytes"))) }
            td.n { @if key.amount("expires") > 0.0 { "yes" } @else { "never" } }
        }
    };
    let columns = [Text("Largest keys"), Text("Type"), Number("Database"), Number("Memory"), Number("Expires")];
    let body = html! {
        div.group {
            div {
                (tallies("Memory by prefix", "Prefix", "prefixes", &prefix))
                (tallies("Memory by type", "Type", "types", &|tally| html! { td.name { (tally.text("type")) } }))
            }
            (table("The largest keys", &columns, report.records("largest").into_iter().map(large_key), 0))
        }
        (shown.hint("the names"))
    };
    let mut summary =
        format!("{} in {}, {} never expires", bytes(report.amount("bytes")), counted(keys, "key"), persistent(report));
    if report.amount("seen-keys") < keys {
        summary += &format!(" · estimated from {} of the keys so far", percent(share(report.amount("seen-keys"), keys)));
    }
    Panel { summary, body, findings }
}

fn persistent(tally: Record<'_>) -> String {
    percent(share(tally.amount("persistent-bytes"), tally.amount("bytes")))
}
