//! The findings on commands that the node refuses or holds.

use crate::monitor::admission::{ENDING, LOADING};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::{Admission, Outcome, Role, Status, Wait};

pub(crate) const PAUSED: &str = "Writes are paused";

pub(crate) fn findings(status: Status, Admission { read, write }: &Admission) -> Vec<Finding> {
    let mut findings = Vec::new();
    if status.is_ending {
        findings.push(Finding::new(Level::Warning, ENDING, "It may first wait for its replicas, and save."));
    }
    if status.is_loading {
        findings.push(Finding::new(Level::Warning, LOADING, "It refuses most commands until then."));
    }
    // A replica is meant to send writers away.
    let is_meant = status.role != Role::Primary && write.refusal().is_some_and(|why| matches!(why.code, "READONLY" | "MOVED"));
    if read == write {
        findings.extend(finding("Reads and writes", read));
    } else {
        findings.extend(finding("Reads", read));
        findings.extend(finding("Writes", write).filter(|_| !is_meant));
    }
    findings
}

/// `commands`: those that have this outcome.
fn finding(commands: &str, outcome: &Outcome) -> Option<Finding> {
    let (title, why) = match outcome {
        Outcome::Runs => return None,
        Outcome::Waits(Wait::Throttle) => ("Writes are held back", "a save or the replication stream to catch up"),
        Outcome::Waits(Wait::Pause) => (PAUSED, "the end of CLIENT PAUSE, a failover or a shutdown"),
        Outcome::Refused(_) => {
            let reason = outcome.refusal()?;
            let level = if reason.code == "MOVED" { Level::Notice } else { Level::Problem };
            return Some(Finding::new(level, reason.title, format!("{commands} get {}. {}", reason.code, reason.advice)));
        }
    };
    Some(Finding::new(Level::Warning, title, format!("{commands} wait for {why}.")))
}
