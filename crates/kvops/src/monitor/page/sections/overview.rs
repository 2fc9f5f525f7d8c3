//! The node as a whole: what it is, its pause and its connections, and its main figures with their charts.

use super::admission::PAUSED;
use crate::info::Fields;
use crate::monitor::page::chart::{chart, peak};
use crate::monitor::page::format::{self, bytes, counted, seconds, whole};
use crate::monitor::page::history::{History, Sample};
use crate::monitor::page::verdict::{Finding, Level};
use maud::{Markup, html};
use std::time::Instant;

/// From this share of `maxclients` on, the page warns.
const CLIENTS_SHARE_HIGH: f64 = 0.9;
/// A chart's top edge, as a multiple of its highest value.
const HEADROOM: f64 = 1.15;

pub(crate) fn facts(info: &Fields<'_>) -> Vec<String> {
    let role = match (info.text("redis_mode"), info.text("role")) {
        ("sentinel", _) => "Sentinel",
        (_, "slave") => "Replica",
        _ => "Primary",
    };
    vec![
        role.to_owned(),
        format!("port {}", info.text("tcp_port")),
        format!("up {}", seconds(info.amount("uptime_in_seconds"))),
        format!("version {}", info.text("kvcore_version")),
        info.text("multiplexing_api").to_owned(),
    ]
}

pub(crate) fn findings(info: &Fields<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if matches!(info.text("paused_actions"), "write" | "all") {
        let why = match info.text("paused_reason") {
            "client_pause" => format!("CLIENT PAUSE ends in {}.", seconds(info.amount("paused_timeout_milliseconds") / 1000.0)),
            reason => format!("The reason: {}.", reason.replace('_', " ")),
        };
        findings.push(Finding::new(Level::Warning, PAUSED, why));
    }
    let (clients, most) = (info.amount("connected_clients"), info.amount("maxclients"));
    // The page's own connection is among them.
    if most > 0.0 && clients > most {
        let detail = format!("All {} (maxclients) are in use, so new clients are refused.", whole(most));
        findings.push(Finding::new(Level::Problem, "No connection is left", detail));
    } else if format::share(clients, most) >= CLIENTS_SHARE_HIGH {
        let detail = format!("{} of {} (maxclients) are in use.", whole(clients), whole(most));
        findings.push(Finding::new(Level::Warning, "Connections are running out", detail));
    }
    findings
}

pub(crate) fn tiles(info: &Fields<'_>, history: &History) -> Markup {
    let tile = |title: &str, value: fn(&Sample) -> f64, show: fn(f64) -> String, below: String| {
        let runs = history.runs(|sample| Some(value(sample)));
        let now = value(&Sample::of(info, Instant::now()));
        html! {
            section.card.tile {
                h2 { (title) }
                p.value { (show(now)) }
                p.muted { (below) }
                (chart(&runs, HEADROOM * peak(&runs), &format!("{title} over time")))
                p.axis { span { (seconds(history.span().as_secs_f64())) " ago" } span { "peak " (show(peak(&runs))) } }
            }
        }
    };
    let hits = info.amount("keyspace_hits");
    let lookups = hits + info.amount("keyspace_misses");
    let commands = if lookups > 0.0 {
        format!("{} of lookups hit", format::percent(hits / lookups))
    } else {
        format!("{} since the start", whole(info.amount("total_commands_processed")))
    };
    let keys = info.lists("db").map(|(_, db)| db.amount("keys")).sum();
    let clients =
        format!("{} blocked, {} subscribed", whole(info.amount("blocked_clients")), whole(info.amount("pubsub_clients")));
    let [input, output] = ["instantaneous_input_kbps", "instantaneous_output_kbps"].map(|name| bytes(1024.0 * info.amount(name)));
    html! {
        div #tiles {
            (tile("Commands/s", |sample| sample.commands_per_second, whole, commands))
            @if info.text("redis_mode") != "sentinel" {
                (tile("Memory in use", |sample| sample.memory_bytes, bytes, counted(keys, "key")))
            }
            (tile("Clients", |sample| sample.clients, whole, clients))
            (tile("Traffic/s", |sample| sample.network_bytes_per_second, bytes, format!("{input} in, {output} out")))
        }
    }
}
