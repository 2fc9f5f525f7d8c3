//! The last events. They are past, so they do not count for the verdict.

use crate::monitor::page::format::{self, seconds, whole};
use crate::monitor::page::verdict::Level;
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, table};
use crate::monitor::{Event, EventKind};
use maud::html;
use std::time::SystemTime;

/// Older events are folded away.
const ROWS_MAX: usize = 8;

/// `events`: the newest is first.
pub(crate) fn panel(events: &[Event]) -> Panel {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
    let row = |event: &Event| {
        let level = match event.kind {
            EventKind::Change => Level::Notice,
            EventKind::Trouble => Level::Warning,
            EventKind::Success => Level::Good,
        };
        html! {
            td class={ "event state " (level.class()) } {
                (format::text(&event.text))
                @if event.count > 1 { " " span.muted { (whole(event.count as f64)) "\u{a0}times" } }
            }
            td.n { (seconds(now - event.at_ms as f64 / 1000.0)) " ago" }
        }
    };
    let list = |label, events: &[Event]| table(label, &[Text("Event"), Number("When")], events.iter().map(row), 0);
    let (newest, older) = events.split_at(events.len().min(ROWS_MAX));
    let body = html! {
        (list("The newest events", newest))
        @if !older.is_empty() { details.more { summary { (older.len()) " older" } (list("Older events", older)) } }
    };
    Panel { summary: "Since the start, the newest first".into(), body, findings: Vec::new() }
}
