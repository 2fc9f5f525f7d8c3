//! The commands that have taken the most time, and the slow log.

use super::Shown;
use crate::client::{Client, Value};
use crate::info::{Fields, number};
use crate::monitor::page::format::{self, micros, percent, seconds, share, whole};
use crate::monitor::page::viewer::{Failure, Viewer};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, bar, foreign, table};
use maud::html;
use std::time::SystemTime;

const ROWS_MAX: usize = 8;
const ERRORS_MAX: usize = 4;

pub(crate) fn totals(info: &Fields<'_>) -> Panel {
    let mut commands: Vec<_> = info.prefixed("cmdstat_").map(|(name, counts)| (name, Fields::of_list(counts))).collect();
    commands.sort_by(|a, b| b.1.amount("usec").total_cmp(&a.1.amount("usec")));
    let all_micros = commands.iter().map(|(_, command)| command.amount("usec")).sum();
    let rows = commands.iter().take(ROWS_MAX).map(|(name, command)| {
        let (part, latency) = (share(command.amount("usec"), all_micros), info.list(&format!("latency_percentiles_usec_{name}")));
        html! {
            (foreign(&name.replace('|', " ").to_uppercase()))
            td.wide { div.share { (bar(part)) span { (percent(part)) } } }
            td.n { (whole(command.amount("calls"))) }
            td.n { (micros(command.amount("usec_per_call"))) }
            td.n { @if latency.text("p99").is_empty() { "–" } @else { (micros(latency.amount("p99"))) } }
        }
    });
    let mut errors: Vec<_> =
        info.prefixed("errorstat_").map(|(name, error)| (name, Fields::of_list(error).amount("count"))).collect();
    errors.sort_by(|a, b| b.1.total_cmp(&a.1));
    let columns = [Text("Command"), Text("Time"), Number("Calls"), Number("Mean"), Number("p99")];
    let body = html! {
        (table("Commands by time", &columns, rows, commands.len()))
        @if !errors.is_empty() {
            p.more {
                "Most frequent errors:"
                @for (name, count) in errors.iter().take(ERRORS_MAX) { " " code { (format::text(name)) } "\u{a0}×" (whole(*count)) }
            }
        }
    };
    Panel { summary: "By total time since the start or reset".into(), body, findings: Vec::new() }
}

pub(crate) async fn slow_log(viewer: &Viewer, client: &mut Client, shown: Shown) -> Result<Panel, Failure> {
    let reply = viewer.ask(client, &["SLOWLOG", "GET", &ROWS_MAX.to_string()]).await?;
    if reply.items().is_empty() {
        return Ok(Panel::note("No command has been slow."));
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let rows = reply.items().iter().filter_map(|entry| {
        let [_, at, duration, words, address, name, ..] = entry.items() else { return None };
        // The second word may be a subcommand, but also a key.
        let (command, arguments) = words.items().split_first()?;
        let arguments: Vec<_> = arguments.iter().map(Value::bytes).collect();
        Some(html! {
            td {
                span.foreign { (format::text(&command.text().to_uppercase())) }
                @if shown == Shown::WithKeys { code.arguments { (format::name(&arguments.join(&b' '))) } }
            }
            td.n { (micros(number(&duration.text()).unwrap_or_default())) }
            td.n { (seconds(now - number(&at.text()).unwrap_or_default())) " ago" }
            (foreign(&if name.bytes().is_empty() { address.text() } else { name.text() }))
        })
    });
    let summary = if shown == Shown::WithKeys { "The newest entries" } else { "The newest entries, without arguments" };
    let columns = [Text("Command"), Number("Took"), Number("When"), Text("Client")];
    let body = html! { (table("Slow commands", &columns, rows, 0)) (shown.hint("the arguments")) };
    Ok(Panel { summary: summary.into(), body, findings: Vec::new() })
}
