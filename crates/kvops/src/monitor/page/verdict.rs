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
    /// Empty unless the node has found a cause.
    remedy: String,
    /// The key or script that is meant.
    subject: Option<String>,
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
        Finding {
            level,
            title: format::text(title.as_ref()),
            detail: format::text(detail.as_ref()),
            remedy: String::new(),
            subject: None,
        }
    }

    pub(crate) fn with_remedy(self, remedy: String, subject: Option<String>) -> Finding {
        Finding { remedy, subject, ..self }
    }

    fn explanation(&self) -> Markup {
        html! {
            (self.detail)
            @if let Some(subject) = &self.subject { " " code.key { (subject) } }
            @if !self.remedy.is_empty() { " " span.remedy { (self.remedy) } }
        }
    }
}

/// `facts`: what kind of node this is, in a few words each. Of findings with one title, the first is shown.
pub(crate) fn render(mut findings: Vec<Finding>, facts: &[String]) -> Markup {
    let mut titles = HashSet::new();
    findings.retain(|finding| titles.insert(finding.title.clone()));
    // A cause may be minutes old, so what the node does to its clients now comes first.
    findings.sort_by_key(|finding| (Reverse(finding.level), !finding.remedy.is_empty()));
    let good = Finding::new(Level::Good, "All is well", "Nothing needs attention.");
    let (first, others) = findings.split_first().unwrap_or((&good, &[]));
    html! {
        section #verdict class=(first.level.class()) {
            div {
                h2 #headline role="status" { (first.title) }
                p #detail { (first.explanation()) }
                @if !others.is_empty() {
                    ul #others {
                        @for other in others.iter().take(FINDINGS_MAX - 1) {
                            li { span class={ "state " (other.level.class()) } { (other.title) "." } " " (other.explanation()) }
                        }
                        @if findings.len() > FINDINGS_MAX { li { "And " (findings.len() - FINDINGS_MAX) " more." } }
                    }
                }
            }
            ul #facts { @for fact in facts { li { (fact) } } }
        }
    }
}
