//! What the memory is used for, and how near it is to `maxmemory`.

use crate::monitor::page::format::{bytes, percent, share, whole};
use crate::monitor::page::info::Info;
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::{Panel, bar, figures};
use maud::html;

/// From this share of `maxmemory` on, the page warns, unless the node may evict keys.
const SHARE_HIGH: f64 = 0.9;

pub fn panel(info: &Info) -> Panel {
    let (used, limit, policy) = (info.number("used_memory"), info.number("maxmemory"), info.text("maxmemory_policy"));
    let others = [
        ("Replication", "mem_total_replication_buffers"),
        ("Clients", "mem_clients_normal"),
        ("Append-only buffer", "mem_aof_buffer"),
        ("Scripts", "used_memory_scripts"),
        ("Used at the start", "used_memory_startup"),
    ]
    .map(|(name, field)| (name, info.number(field)));
    // Not `used_memory_dataset`, which includes the replication buffers: the parts must add up.
    let parts = [("Data and the rest", used - others.iter().map(|(_, size)| size).sum::<f64>())].into_iter().chain(others);
    let body = html! {
        table.parts { tbody { @for (name, size) in parts {
            tr { th scope="row" { (name) } td.wide { (bar(share(size, used))) } td.n { (bytes(size)) } }
        } } }
        (figures(&[
            ("Resident", bytes(info.number("used_memory_rss"))),
            ("Peak", bytes(info.number("used_memory_peak"))),
            ("Evicted keys", whole(info.number("evicted_keys"))),
            ("Expired keys", whole(info.number("expired_keys"))),
        ]))
    };
    let counted = used - info.number("mem_not_counted_for_evict");
    let summary = if limit > 0.0 {
        format!("{} of {}, {policy}", percent(counted / limit), bytes(limit))
    } else {
        format!("{}, no limit", bytes(used))
    };
    let finding = match share(counted, limit) {
        _ if policy != "noeviction" => None,
        1.0.. => Some(Finding::new(Level::Problem, "Memory is full", "The node refuses writes that need more than maxmemory.")),
        SHARE_HIGH.. => Some(Finding::new(Level::Warning, "Memory is nearly full", format!("In use: {summary}."))),
        _ => None,
    };
    Panel { summary, body, findings: finding.into_iter().collect() }
}
