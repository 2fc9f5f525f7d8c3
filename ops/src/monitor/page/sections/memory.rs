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
    let sum = |names: &[&str]| names.iter().map(|name| info.number(name)).sum::<f64>();
    let mut parts = vec![
        ("Keys and values", sum(&["used_memory_dataset"])),
        ("Clients", sum(&["mem_clients_normal"])),
        ("Replication", sum(&["mem_replication_backlog", "mem_clients_slaves"])),
        ("Append-only buffer", sum(&["mem_aof_buffer"])),
        ("Scripts", sum(&["used_memory_scripts"])),
    ];
    parts.push(("Tables and the rest", (used - parts.iter().map(|(_, size)| size).sum::<f64>()).max(0.0)));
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
