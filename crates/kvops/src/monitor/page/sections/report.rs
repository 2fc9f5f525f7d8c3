//! What the replies of LATENCY REPORT and MEMORY REPORT share: maps, findings, and names that may be hidden.

use super::Shown;
use crate::client::Value;
use crate::monitor::page::format;
use crate::monitor::page::verdict::{Finding, Level};
use maud::{Markup, html};

/// A map in a report.
#[derive(Clone, Copy)]
pub(super) struct Record<'a>(pub &'a Value);

impl<'a> Record<'a> {
    pub(super) fn amount(self, name: &str) -> f64 {
        if let Some(Value::Integer(amount)) = self.0.field(name) { *amount as f64 } else { 0.0 }
    }

    pub(super) fn text(self, name: &str) -> String {
        self.0.field(name).map(|value| value.text().into_owned()).unwrap_or_default()
    }

    pub(super) fn record(self, name: &str) -> Option<Record<'a>> {
        self.0.field(name).map(Record)
    }

    pub(super) fn records(self, name: &str) -> Vec<Record<'a>> {
        self.0.field(name).map_or(&[][..], Value::items).iter().map(Record).collect()
    }

    /// The key or script in a field, if the user may see it and has asked to.
    pub(super) fn name(self, field: &str, shown: Shown) -> Option<String> {
        let name = self.0.field(field).filter(|name| shown == Shown::WithKeys && **name != Value::Nil)?;
        Some(format::name(name.bytes()))
    }

    /// The same as a cell.
    pub(super) fn name_cell(self, field: &str, shown: Shown) -> Markup {
        html! { td.name { @match (self.name(field, shown), shown) {
            (Some(name), _) => code.key { (name) },
            (None, Shown::WithKeys) => span.muted { "not permitted" },
            (None, Shown::WithoutKeys) => span.muted { "hidden" },
        } } }
    }

    pub(super) fn findings(self, shown: Shown) -> Vec<Finding> {
        let finding = |record: Record<'_>| {
            let level = if record.text("level") == "warning" { Level::Warning } else { Level::Notice };
            let subject = html! {
                @if let Some(name) = record.name("subject", shown) {
                    " " code.key { (name) }
                } @else if record.0.field("subject").is_some_and(|subject| *subject != Value::Nil) {
                    " " (shown.hint("its name"))
                }
            };
            Finding::new(level, record.text("title"), record.text("evidence"))
                .with_remedy(record.text("remedy"))
                .into_cause(subject)
        };
        self.records("findings").into_iter().map(finding).collect()
    }
}
