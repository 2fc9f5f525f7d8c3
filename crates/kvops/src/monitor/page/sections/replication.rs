//! The link to the node's primary, and how far behind its replicas are.

use super::Shown;
use crate::info::Fields;
use crate::monitor::admission::{LINK_DOWN, SKIPPED};
use crate::monitor::page::format::{self, address, bytes, counted, seconds, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, figures, foreign, note, state, table};
use maud::{Markup, html};
use std::cmp::Reverse;

const REPLICAS_MAX: usize = 16;
/// A replica acknowledges once a second. After so long without, it counts as lagging.
const LAG_SECONDS_HIGH: f64 = 5.0;
/// A primary counts as silent when its ping is overdue by so many seconds.
const PING_DELAY_SECONDS_MAX: f64 = 2.0;
/// A word in the error of a link, and the remedy. The first row that fits counts.
const REMEDIES: [(&str, &str); 4] = [
    ("NOAUTH", "The primary needs a password. Set masterauth on this replica."),
    ("Unable to AUTH", "The primary refuses the login. Check masterauth and masteruser on this replica."),
    ("NOPERM", "The replica's user needs +psync, +replconf and +ping on the primary."),
    ("Connection refused", "Nothing listens at that address. Start the primary, or promote a replica."),
];

pub(crate) fn panel(info: &Fields<'_>, ping_period_s: u32, shown: Shown) -> Panel {
    let mut replicas: Vec<_> = info.lists("slave").map(|(_, replica)| replica).collect();
    replicas.sort_by_key(|replica| Reverse(condition(replica).0));
    let rows = replicas.iter().take(REPLICAS_MAX).map(|replica| {
        let (level, name) = condition(replica);
        let is_online = replica.text("state") == "online";
        html! {
            (foreign(&address(replica.text("ip"), replica.text("port"))))
            td { (state(level, name)) }
            td.n { @if is_online { (bytes(info.amount("master_repl_offset") - replica.amount("offset"))) } @else { "–" } }
            td.n { @if is_online { (seconds(replica.amount("lag"))) " ago" } @else { "–" } }
        }
    });
    let is_replica = info.text("role") == "slave";
    let body = html! {
        @if is_replica { (upstream(info, shown)) }
        @if !replicas.is_empty() {
            (table("Replicas", &[Text("Replica"), Text("State"), Number("Behind"), Number("Heard")], rows, replicas.len()))
        } @else if !is_replica {
            (note("No replica is connected."))
        }
    };
    let summary = if is_replica {
        format!("Replica of {}", address(info.text("master_host"), info.text("master_port")))
    } else if replicas.is_empty() {
        "Primary".to_owned()
    } else {
        format!("Primary with {}", counted(replicas.len() as f64, "replica"))
    };
    Panel { summary, body, findings: findings(info, ping_period_s, &replicas) }
}

fn condition(replica: &Fields<'_>) -> (Level, &'static str) {
    match replica.text("state") {
        "online" if replica.has("skipped_writes") => (Level::Problem, "incomplete"),
        "online" if replica.amount("lag") >= LAG_SECONDS_HIGH => (Level::Warning, "lagging"),
        "online" => (Level::Good, "online"),
        _ => (Level::Notice, "synchronizing"),
    }
}

fn upstream(info: &Fields<'_>, shown: Shown) -> Markup {
    let (is_up, error) = (info.text("master_link_status") == "up", info.text("kvcore_master_sync_error"));
    html! {
        (figures(&[
            ("Link", format::text(info.text("master_link_status"))),
            ("Heard", if is_up { format!("{} ago", seconds(info.amount("master_last_io_seconds_ago"))) } else { "–".into() }),
            ("Not yet applied", bytes(info.amount("slave_read_repl_offset") - info.amount("slave_repl_offset"))),
            ("Offset", whole(info.amount("slave_repl_offset"))),
        ]))
        @if info.has("kvcore_master_link_error") {
            p.note { "The last attempt has failed. " code { (format::text(info.text("kvcore_master_link_error"))) } }
        }
        // The error names the keys that could not be loaded.
        @if !error.is_empty() {
            p.note {
                "The last synchronization has failed. "
                @if shown == Shown::WithKeys { code { (format::text(error)) } } @else { (shown.hint("why")) }
            }
        }
    }
}

fn findings(info: &Fields<'_>, ping_period_s: u32, replicas: &[Fields<'_>]) -> Vec<Finding> {
    let primary = address(info.text("master_host"), info.text("master_port"));
    let mut findings: Vec<_> = [judge_link(info, &primary, ping_period_s), judge_losses(info)].into_iter().flatten().collect();
    if info.has("kvcore_skipped_writes") {
        let commands = counted(info.amount("kvcore_skipped_writes"), "command");
        let detail = format!("It could not apply {commands} of {primary}, and needs a full synchronization. The log says why.");
        findings.push(Finding::new(Level::Problem, SKIPPED, detail));
    }
    for (level, title) in [
        (Level::Problem, "A replica has skipped writes"),
        (Level::Warning, "A replica is lagging"),
        (Level::Notice, "A replica is synchronizing"),
    ] {
        let count = replicas.iter().filter(|replica| condition(replica).0 == level).count();
        findings.extend((count > 0).then(|| Finding::new(level, title, format!("This concerns {count} of {}.", replicas.len()))));
    }
    findings
}

fn judge_link(info: &Fields<'_>, primary: &str, ping_period_s: u32) -> Option<Finding> {
    let error = info.text("kvcore_master_link_error");
    let silence = info.amount("master_last_io_seconds_ago");
    // A replica that is refused asks again with SYNC, which counts as a synchronization in progress.
    if !error.is_empty() {
        let remedy = REMEDIES.iter().find(|(word, _)| error.contains(word)).map_or("", |(_, remedy)| remedy);
        Some(Finding::new(Level::Problem, LINK_DOWN, format!("The node follows {primary}. {error}")).with_remedy(remedy))
    } else if info.is("master_sync_in_progress") {
        Some(Finding::new(Level::Warning, "A full synchronization is running", format!("The data comes from {primary}.")))
    } else if info.text("master_link_status") == "down" {
        let why = if info.has("kvcore_master_sync_error") { " Its last data set could not be loaded." } else { "" };
        Some(Finding::new(Level::Problem, LINK_DOWN, format!("The node follows {primary}.{why}")))
    } else if silence >= f64::from(ping_period_s) + PING_DELAY_SECONDS_MAX {
        let period = seconds(ping_period_s.into());
        let detail = format!("Nothing has come from {primary} for {}, and a ping is due every {period}.", seconds(silence));
        let remedy = "Check the primary and the network, and that both nodes have the same repl-ping-replica-period.";
        Some(Finding::new(Level::Warning, "The primary is silent", detail).with_remedy(remedy))
    } else {
        None
    }
}

fn judge_losses(info: &Fields<'_>) -> Option<Finding> {
    let lost: Vec<_> = info.lists("kvcore_lost_replica").map(|(_, replica)| replica).collect();
    let latest = lost.last()?;
    let name = address(latest.text("ip"), latest.text("port"));
    let mut detail = format!("{name} disconnected {} ago.", seconds(latest.amount("seconds")));
    if lost.len() > 1 {
        detail += &format!(" In all, {} are missing.", lost.len());
    }
    let remedy = "Start it, or another in its place. If it was removed on purpose, CONFIG RESETSTAT ends this warning.";
    Some(Finding::new(Level::Warning, "A replica is missing", detail).with_remedy(remedy))
}
