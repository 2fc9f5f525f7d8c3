//! Why the node is slow: its last hour with what has happened in it, and the hottest keys.

use super::Shown;
use super::report::Record;
use crate::client::Value;
use crate::monitor::page::chart::chart;
use crate::monitor::page::format::{micros, percent, seconds, share, whole};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, bar, table};
use maud::{Markup, html};

/// The chart's scale is logarithmic, with a line at each of these.
const DECADES: [&str; 8] = ["1 µs", "10 µs", "100 µs", "1 ms", "10 ms", "100 ms", "1 s", "10 s"];
const DECADES_MIN: usize = 3;
/// A young node's chart spans its life, but at least this.
const SPAN_MS_MIN: f64 = 60_000.0;
/// The field of each line, its class and its name.
const LINES: [(&str, &str, &str); 3] =
    [("disk-usec", "disk", "Longest wait for the disk"), ("max-usec", "slowest", "Slowest command"), ("p99-usec", "p99", "p99")];
/// The field of each mark, which is also its class, and its sign and name.
const MARKS: [(&str, &str, &str); 3] = [("save", "■", "Save"), ("slow", "▲", "Slow command"), ("failover", "◆", "Failover")];
const SLOW_ROWS_MAX: usize = 3;

pub(crate) fn hour(report: &Value, shown: Shown) -> Panel {
    let report = Record(report);
    let intervals = report.records("intervals");
    let now = report.amount("now-ms");
    let oldest = intervals.first().map_or(now, |first| first.amount("began-ms"));
    let span_ms = (now - oldest).min(report.amount("span-ms")).max(SPAN_MS_MIN);
    // An interval's beginning and end, from 0 at the left to 1 at the right.
    let edges = |interval: &Record<'_>| {
        [0.0, report.amount("interval-ms")].map(|offset| 1.0 - share(now - interval.amount("began-ms") - offset, span_ms))
    };
    let height = |interval: &Record<'_>, field| interval.amount(field).log10().clamp(0.0, (DECADES.len() - 1) as f64);
    let peak = |field| intervals.iter().map(|interval| height(interval, field)).fold(0.0, f64::max);
    let lines: Vec<_> = LINES.into_iter().filter(|(field, class, _)| *class != "disk" || peak(*field) > 0.0).collect();
    let decades = lines.iter().map(|(field, ..)| peak(*field).ceil() as usize).fold(DECADES_MIN, usize::max);
    let steps = |field| intervals.iter().flat_map(|at| edges(at).map(|edge| (edge, height(at, field)))).collect();
    let body = html! {
        div.hour {
            svg.marks role="img" aria-label="Saves, slow commands and failovers over time" {
                @for (row, (field, sign, name)) in MARKS.into_iter().enumerate() {
                    @for interval in intervals.iter().filter(|at| at.0.field(field).is_some_and(|mark| *mark != Value::Integer(0))) {
                        text class=(field) x=(format!("{:.2}%", 50.0 * edges(interval).iter().sum::<f64>())) y=(29 - 10 * row) {
                            title { (name) ", " (seconds((now - interval.amount("began-ms")) / 1000.0)) " ago" }
                            (sign)
                        }
                    }
                }
            }
            div.plot {
                div.scale aria-hidden="true" { @for decade in DECADES[..=decades].iter().rev() { p { span { (decade) } } } }
                @for (field, class, name) in &lines {
                    div class=(class) { (chart(&[steps(*field)], decades as f64, &format!("{name} over time"))) }
                }
            }
            p.axis { span { (seconds((span_ms / 10_000.0).ceil() * 10.0)) " ago" } span { "now" } }
            ul.legend {
                @for (_, class, name) in lines.iter().rev() { li { span class=(class) { "━" } (name) } }
                @for (field, sign, name) in MARKS { li { span class=(field) { (sign) } (name) } }
            }
        }
        (slowest(&intervals, now, shown))
    };
    Panel { summary: "The time that commands run, for up to an hour".into(), body, findings: report.findings(shown) }
}

fn slowest(intervals: &[Record<'_>], now: f64, shown: Shown) -> Markup {
    let mut calls: Vec<_> = intervals.iter().filter_map(|at| Some((at.record("slow")?, at.amount("max-usec")))).collect();
    calls.sort_by(|a, b| b.1.total_cmp(&a.1));
    let rows = calls.iter().take(SLOW_ROWS_MAX).map(|(call, took)| {
        html! {
            td.name { (call.text("command")) @if let Some(name) = call.name("subject", shown) { " " code.key.muted { (name) } } }
            td.n { (micros(*took)) }
            td.n { (seconds((now - call.amount("at-ms")) / 1000.0)) " ago" }
        }
    });
    html! { @if !calls.is_empty() { (table("The slowest commands", &[Text("Slowest"), Number("Took"), Number("When")], rows, 0)) } }
}

pub(crate) fn hot_keys(report: &Value, shown: Shown) -> Panel {
    let keys = Record(report).records("hot-keys");
    if keys.is_empty() {
        return Panel::note("No key stands out.");
    }
    let rows = keys.into_iter().map(|key| {
        let part = key.amount("percent") / 100.0;
        html! {
            (key.name_cell("key", shown))
            td { (key.text("command")) }
            td.portion { div.share { (bar(part)) span { (percent(part)) } } }
            td.n { (whole(key.amount("per-second"))) }
            td.n { (key.text("core")) }
        }
    });
    let columns = [Text("Key"), Text("Command"), Text("Share"), Number("Uses/s"), Number("Core")];
    let body = html! { (table("The hottest keys", &columns, rows, 0)) (shown.hint("the names")) };
    Panel { summary: "From samples of the last ten seconds".into(), body, findings: Vec::new() }
}
