//! Snapshots and the append-only file, and the progress of a load, a save or a full synchronization.

use crate::info::Fields;
use crate::monitor::page::format::{bytes, percent, seconds, share, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::{Panel, bar, figures};
use maud::{Markup, html};

pub(crate) fn panel(info: &Fields<'_>) -> Panel {
    let failures = [
        ("rdb_last_bgsave_status", Level::Problem, "The last save has failed"),
        ("aof_last_write_status", Level::Problem, "The append-only file cannot be written"),
        ("aof_last_bgrewrite_status", Level::Warning, "The last rewrite has failed"),
    ];
    let failed = failures.iter().filter(|(field, ..)| info.text(field) == "err");
    let findings = failed.map(|(_, level, title)| Finding::new(*level, title, "The node's log says why.")).collect();
    // `rdb_last_save_time` is the time of the start until a save succeeds.
    let saved_at = info.amount("kvcore_snapshot_time");
    let saved = match info.text("rdb_last_bgsave_status") {
        "err" => "failed".to_owned(),
        _ if saved_at <= 0.0 => "none since the start".to_owned(),
        _ => format!("{} ago", seconds(info.amount("server_time_usec") / 1e6 - saved_at)),
    };
    let body = figures(&[
        ("Last save", saved),
        ("Changes since", whole(info.amount("rdb_changes_since_last_save"))),
        ("Append-only file", if info.is("aof_enabled") { bytes(info.amount("aof_current_size")) } else { "off".into() }),
    ]);
    Panel { summary: String::new(), body, findings }
}

/// A bar for each long job that is running.
pub(crate) fn progress(info: &Fields<'_>) -> Markup {
    let job = |title: &str, [done, all]: [&str; 2], show: fn(f64) -> String, rest: String| {
        let (done, all) = (info.amount(done), info.amount(all));
        html! {
            div.head {
                h2 { (title) }
                // A primary that sends without a file does not announce the size.
                p { @if all > 0.0 { (percent(share(done, all))) " · " (show(done)) " of " (show(all)) } @else { (show(done)) } (rest) }
            }
            @if all > 0.0 { (bar(share(done, all))) }
        }
    };
    let mut jobs = Vec::new();
    // A replica that its primary refuses keeps asking, and gets nothing.
    if info.is("master_sync_in_progress") && !info.has("kvcore_master_link_error") {
        let fields = ["master_sync_read_bytes", "master_sync_total_bytes"];
        jobs.push(job("Full synchronization", fields, bytes, " received".into()));
    }
    if info.is("loading") || info.is("async_loading") {
        let left = format!(" · about {} left", seconds(info.amount("loading_eta_seconds")));
        let left = if info.amount("loading_total_bytes") > 0.0 { left } else { String::new() };
        jobs.push(job("Loading", ["loading_loaded_bytes", "loading_total_bytes"], bytes, left));
    }
    for (field, title) in [("rdb_bgsave_in_progress", "Saving"), ("aof_rewrite_in_progress", "Rewriting the append-only file")] {
        if info.is(field) {
            jobs.push(job(title, ["current_save_keys_processed", "current_save_keys_total"], whole, " keys".into()));
        }
    }
    html! { @if !jobs.is_empty() { section.card #progress { @for job in jobs { (job) } } } }
}
