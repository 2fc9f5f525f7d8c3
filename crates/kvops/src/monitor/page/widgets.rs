//! The pieces that sections are made of. Sizes are SVG attributes, because the Content-Security-Policy forbids inline styles.

use super::format;
use super::verdict::{Finding, Level};
use maud::{Markup, html};

/// The contents of a section, and what it adds to the verdict.
#[derive(Clone, Default)]
pub(crate) struct Panel {
    /// A few words beside the title.
    pub summary: String,
    pub body: Markup,
    pub findings: Vec<Finding>,
}

pub(crate) enum Column {
    Text(&'static str),
    /// Aligned to the right.
    Number(&'static str),
}

impl Panel {
    pub(crate) fn note(text: &str) -> Panel {
        Panel { body: note(text), ..Panel::default() }
    }

    /// In place of a section whose command the node has refused.
    pub(crate) fn refused(error: &str) -> Panel {
        let what = if error.starts_with("NOPERM") { "Your user may not see this." } else { "The node does not tell this now." };
        Panel { body: html! { p.note { (what) br; code { (format::text(error)) } } }, ..Panel::default() }
    }
}

pub(crate) fn note(text: &str) -> Markup {
    html! { p.note { (text) } }
}

/// Where it is too wide, a table scrolls by itself, also by keyboard. `all`: how many rows there are, shown or not.
pub(crate) fn table(label: &str, columns: &[Column], rows: impl IntoIterator<Item = Markup>, all: usize) -> Markup {
    let rows: Vec<_> = rows.into_iter().collect();
    html! {
        div.scroll tabindex="0" role="group" aria-label=(label) {
            table {
                thead { tr { @for column in columns {
                    @match column {
                        Column::Text(name) => th scope="col" { (name) },
                        Column::Number(name) => th.n scope="col" { (name) },
                    }
                } } }
                tbody { @for row in &rows { tr { (row) } } }
            }
        }
        (left_out(rows.len(), all))
    }
}

pub(crate) fn left_out(shown: usize, all: usize) -> Markup {
    html! { @if all > shown { p.more { (format::whole((all - shown) as f64)) " more not shown." } } }
}

/// A cell with text that a client or a peer has chosen.
pub(crate) fn foreign(text: &str) -> Markup {
    let text = format::text(text);
    html! { td { @if text.is_empty() { span.muted { "–" } } @else { span.foreign { (text) } } } }
}

/// Shows a share from 0 to 1. The figure must stand beside it.
pub(crate) fn bar(share: f64) -> Markup {
    html! { svg.bar aria-hidden="true" { rect width=(format!("{:.1}%", 100.0 * share)) height="100%" {} } }
}

pub(crate) fn state(level: Level, text: &str) -> Markup {
    html! { span class={ "state " (level.class()) } { (format::text(text)) } }
}

pub(crate) fn figures(figures: &[(&str, String)]) -> Markup {
    html! { dl.figures { @for (name, value) in figures { div { dt { (name) } dd { (value) } } } } }
}
