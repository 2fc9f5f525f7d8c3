//! The verdict at the top of the page: the gravest finding, and the others below it.

use super::format;
use maud::{Markup, html};
use std::cmp::Reverse;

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
    /// What the operator can do; may be empty.
    remedy: String,
    /// The key or script that is meant, or how to see it; may be empty.
    subject: Markup,
    /// It comes from a report of the node, and may be minutes old.
    is_cause: bool,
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
            subject: Markup::default(),
            is_cause: false,
        }
    }

    pub(crate) fn with_remedy(self, remedy: impl Into<String>) -> Finding {
        Finding { remedy: remedy.into(), ..self }
    }

    pub(crate) fn into_cause(self, subject: Markup) -> Finding {
        Finding { subject, is_cause: true, ..self }
    }

    fn explanation(&self) -> Markup {
        html! {
            (self.detail)
            (self.subject)
            @if !self.remedy.is_empty() { " " span.remedy { (self.remedy) } }
        }
    }
}

/// `facts`: what kind of node this is, in a few words each. Of findings with one title, the first is shown, at the gravest level.
pub(crate) fn render(all: Vec<Finding>, facts: &[String]) -> Markup {
    let mut findings: Vec<Finding> = Vec::new();
    for finding in all {
        match findings.iter_mut().find(|first| first.title == finding.title) {
            Some(first) => first.level = first.level.max(finding.level),
            None => findings.push(finding),
        }
    }
    // A cause may be minutes old, so what the node does to its clients now comes first.
    findings.sort_by_key(|finding| (Reverse(finding.level), finding.is_cause));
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
