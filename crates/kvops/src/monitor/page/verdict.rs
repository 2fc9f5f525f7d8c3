//! The verdict at the top of the page: the gravest finding, and the others below it.

use super::format;
use maud::{Markup, html};
use std::cmp::Reverse;
use std::collections::HashSet;

/// Findings beyond these are only counted.
const FINDINGS_MAX: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Level {
    Good,
    Notice,
    Warning,
    Problem,
}

#[derive(Clone)]
pub(crate) struct Finding {
    level: Level,
    /// Screen readers announce each change of it, so figures belong in `detail`.
    title: String,
    detail: String,
}

impl Level {
    /// The style sheet gives each class a sign as well as a colour.
    pub(crate) fn class(self) -> &'static str {
        match self {
            Level::Good => "good",
            Level::Notice => "notice",
            Level::Warning => "warning",
            Level::Problem => "problem",
        }
    }
}

impl Finding {
    pub(crate) fn new(level: Level, title: impl AsRef<str>, detail: impl AsRef<str>) -> Finding {
        Finding { level, title: format::text(title.as_ref()), detail: format::text(detail.as_ref()) }
    }
}

/// `facts`: what kind of node this is, in a few words each. Of findings with one title, the first is shown.
pub(crate) fn render(mut findings: Vec<Finding>, facts: &[String]) -> Markup {
    let mut titles = HashSet::new();
    findings.retain(|finding| titles.insert(finding.title.clone()));
    findings.sort_by_key(|finding| Reverse(finding.level));
    let good = Finding::new(Level::Good, "All is well", "Nothing needs attention.");
    let (first, others) = findings.split_first().unwrap_or((&good, &[]));
    html! {
        section #verdict class=(first.level.class()) {
            div {
                h2 #headline role="status" { (first.title) }
                p #detail { (first.detail) }
                @if !others.is_empty() {
                    ul #others {
                        @for other in others.iter().take(FINDINGS_MAX - 1) {
                            li { span class={ "state " (other.level.class()) } { (other.title) "." } " " (other.detail) }
                        }
                        @if findings.len() > FINDINGS_MAX { li { "And " (findings.len() - FINDINGS_MAX) " more." } }
                    }
                }
            }
            ul #facts { @for fact in facts { li { (fact) } } }
        }
    }
}
