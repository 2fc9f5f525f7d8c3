//! The values in `tiering-dir`: their bytes, how often commands need them, and how long that takes.

use crate::info::Fields;
use crate::monitor::page::format::{bytes, counted, micros, percent, share, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::{Panel, figures};

pub(crate) fn panel(info: &Fields<'_>) -> Panel {
    let hits = info.amount("tiering_hits");
    let commands = hits + info.amount("tiering_misses");
    let summary = format!("{} of {}", bytes(info.amount("tiering_live_bytes")), bytes(info.amount("tiering_max_bytes")));
    let body = figures(&[
        ("Values on disk", whole(info.amount("tiering_values"))),
        ("File", bytes(info.amount("tiering_file_bytes"))),
        ("Served from memory", percent(if commands > 0.0 { share(hits, commands) } else { 1.0 })),
        ("Reads", whole(info.amount("tiering_reads"))),
        ("Read time, median", micros(info.amount("tiering_read_p50_usec"))),
        ("Read time, 99 %", micros(info.amount("tiering_read_p99_usec"))),
    ]);
    let mut findings = Vec::new();
    if let errors @ 1.0.. = info.amount("tiering_read_errors") {
        let detail = format!(
            "{} from tiering-dir failed. Commands and saves that need a lost value fail until its key is deleted or overwritten. \
             Check the disk, and fail over or restart from the last files.",
            counted(errors, "read")
        );
        findings.push(Finding::new(Level::Problem, "Values on disk are unreadable", detail));
    }
    let effect = "Until then maxmemory-policy evicts keys or refuses writes.";
    match info.text("tiering_status") {
        "failing" => {
            let detail = format!("Give tiering-dir room, or repair its disk. {effect}");
            findings.push(Finding::new(Level::Problem, "Cold values cannot be written", detail));
        }
        "full" => findings.push(Finding::new(Level::Notice, "The tier is full", format!("Raise tiering-max-bytes. {effect}"))),
        _ => {}
    }
    Panel { summary, body, findings }
}
