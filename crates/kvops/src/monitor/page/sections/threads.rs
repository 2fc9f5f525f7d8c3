//! The findings on stuck threads.

use crate::monitor::Node;
use crate::monitor::page::verdict::{Finding, Level};

pub(crate) fn findings(node: &Node) -> Vec<Finding> {
    let mut findings = Vec::new();
    for thread in (node.stuck_threads)() {
        let (level, advice) = match thread.is_vital() {
            true => (Level::Problem, "Unless a long command is the cause, restart the node."),
            false => (Level::Warning, "Check the disk and the name server."),
        };
        let detail = format!("It has made no progress for {} seconds. {advice}", thread.seconds);
        findings.push(Finding::new(level, format!("The thread {} is stuck", thread.name), detail));
    }
    findings
}
