//! The node as a whole: what it is, whether it takes commands, and its main figures with their charts.

use crate::client::{Client, Value};
use crate::monitor::page::chart::{chart, peak};
use crate::monitor::page::format::{self, bytes, counted, seconds, whole};
use crate::monitor::page::history::{History, Sample};
use crate::monitor::page::info::Info;
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::viewer::{Failure, Viewer};
use maud::{Markup, html};
use std::io;
use std::time::Instant;

/// From this share of `maxclients` on, the page warns.
const CLIENTS_SHARE_HIGH: f64 = 0.9;
/// The node reports a script after a millisecond. It counts as busy if so many requests in a row find one.
const SCRIPT_SIGHTINGS_MIN: u32 = 3;
/// A chart's top edge, as a multiple of its highest value.
const HEADROOM: f64 = 1.15;

pub fn facts(info: &Info) -> Vec<String> {
    let role = match (info.text("redis_mode"), info.text("role")) {
        ("sentinel", _) => "Sentinel",
        (_, "slave") => "Replica",
        _ => "Primary",
    };
    vec![
        role.to_owned(),
        format!("port {}", info.text("tcp_port")),
        format!("up {}", seconds(info.number("uptime_in_seconds"))),
        format!("version {}", info.text("kvcore_version")),
        info.text("multiplexing_api").to_owned(),
    ]
}

pub fn findings(info: &Info) -> Vec<Finding> {
    let mut findings = Vec::new();
    if matches!(info.text("paused_actions"), "write" | "all") {
        let why = match info.text("paused_reason") {
            "client_pause" => format!("CLIENT PAUSE ends in {}.", seconds(info.number("paused_timeout_milliseconds") / 1000.0)),
            reason => format!("The reason: {}.", reason.replace('_', " ")),
        };
        findings.push(Finding::new(Level::Warning, "Writes are paused", why));
    }
    let (clients, most) = (info.number("connected_clients"), info.number("maxclients"));
    if format::share(clients, most) >= CLIENTS_SHARE_HIGH {
        let detail = format!("{} of {} (maxclients) are in use.", whole(clients), whole(most));
        findings.push(Finding::new(Level::Warning, "Connections are running out", detail));
    }
    findings
}

/// INFO is answered beside a long script and does not mention it, but FUNCTION STATS does.
pub async fn long_script(viewer: &Viewer, client: &mut Client, info: &Info) -> io::Result<Option<Finding>> {
    let may_run = info.number("number_of_cached_scripts") + info.number("number_of_functions") > 0.0 && !info.is("loading");
    let is_running = may_run
        && match viewer.ask(client, &["FUNCTION", "STATS"]).await {
            Ok(stats) => stats.field("running_script").is_some_and(|script| *script != Value::Nil),
            Err(Failure::Refused(error)) => error.starts_with("BUSY"),
            Err(Failure::Io(error)) => return Err(error),
        };
    viewer.script_sightings.update(|count| if is_running { count.saturating_add(1) } else { 0 });
    let detail = "Clients that need its cores wait or get BUSY. SCRIPT KILL or FUNCTION KILL ends it.";
    let is_busy = viewer.script_sightings.get() >= SCRIPT_SIGHTINGS_MIN;
    Ok(is_busy.then(|| Finding::new(Level::Problem, "The node is busy with a script", detail)))
}

pub fn tiles(info: &Info, history: &History) -> Markup {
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
    let hits = info.number("keyspace_hits");
    let lookups = hits + info.number("keyspace_misses");
    let commands = if lookups > 0.0 {
        format!("{} of lookups hit", format::percent(hits / lookups))
    } else {
        format!("{} since the start", whole(info.number("total_commands_processed")))
    };
    let keys = info.numbered("db").iter().map(|(_, db)| db.number("keys")).sum();
    let clients =
        format!("{} blocked, {} subscribed", whole(info.number("blocked_clients")), whole(info.number("pubsub_clients")));
    let [input, output] = ["instantaneous_input_kbps", "instantaneous_output_kbps"].map(|name| bytes(1024.0 * info.number(name)));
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
