//! What the memory is used for, and how near it is to `maxmemory`.

use crate::info::Fields;
use crate::monitor::Admission;
use crate::monitor::page::format::{bytes, percent, share, whole};
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::{Panel, bar, figures};
use maud::html;

/// From this share of `maxmemory` on, the page warns, unless the node has keys that it may evict.
const SHARE_HIGH: f64 = 0.9;

const ACCOUNTS: [(&str, &str); 9] = [
    ("data", "Data and indexes"),
    ("saves", "Saves and loads"),
    ("replication", "Replication"),
    ("log", "Append-only log"),
    ("clients", "Clients"),
    ("queries", "Queries"),
    ("scripts", "Scripts"),
    ("mesh", "Between cores"),
    ("other", "The node itself"),
];

pub(crate) fn panel(info: &Fields<'_>, admission: &Admission) -> Panel {
    let (used, limit, policy) = (info.amount("used_memory"), info.amount("maxmemory"), info.text("maxmemory_policy"));
    let plain = info.amount("kvcore_compressed_plain_bytes");
    let body = html! {
        table.parts { tbody { @for (name, title) in ACCOUNTS {
            @let account = info.list(&format!("kvcore_memory_{name}"));
            @let size = account.amount("used");
            @let budget = account.amount("budget");
            // With `maxmemory` a bar shows how full something is, and without it a share of the memory in use.
            @let room = if limit == 0.0 { used } else if budget > 0.0 { budget } else { limit };
            tr {
                th scope="row" { (title) }
                td.wide { (bar(share(size, room))) }
                td.n { (bytes(size)) }
                @if limit > 0.0 { td.n { @if budget > 0.0 { "of " (bytes(budget)) } } }
            }
        } } }
        (figures(&[
            ("Resident", bytes(info.amount("used_memory_rss"))),
            ("Peak", bytes(info.amount("used_memory_peak"))),
            ("Evicted keys", whole(info.amount("evicted_keys"))),
            ("Expired keys", whole(info.amount("expired_keys"))),
            ("Fragmented", bytes(info.amount("allocator_frag_bytes"))),
            ("Blocks defragmented", whole(info.amount("active_defrag_hits"))),
        ]))
        @if plain + info.amount("kvcore_compressions") > 0.0 {
            (figures(&[
                ("Compressed values", whole(info.amount("kvcore_compressed_values"))),
                ("Saved by compression", bytes(plain - info.amount("kvcore_compressed_stored_bytes"))),
                ("Compression CPU", format!("{:.1} s", info.amount("kvcore_compression_cpu_milliseconds") / 1e3)),
                ("Decompressions", whole(info.amount("kvcore_decompressions"))),
            ]))
        }
    };
    let counted = used - info.amount("mem_not_counted_for_evict");
    let summary = if limit > 0.0 {
        format!("{} of {}, {policy}", percent(counted / limit), bytes(limit))
    } else {
        format!("{}, no limit", bytes(used))
    };
    let has_expiring = info.lists("db").any(|(_, db)| db.amount("expires") > 0.0);
    let can_evict = policy.starts_with("allkeys") || (policy.starts_with("volatile") && has_expiring);
    // That has a finding of its own.
    let is_full = admission.write.refusal().is_some_and(|reason| reason.code == "OOM");
    let has_tier = info.text("tiering_status") == "ok" && info.amount("tiering_values") > 0.0;
    let is_tight = !is_full && !can_evict && !has_tier && share(counted, limit) >= SHARE_HIGH;
    let detail = format!("In use: {summary}. No key may be evicted.");
    let finding = is_tight.then(|| Finding::new(Level::Warning, "Memory is running out", detail));
    Panel { summary, body, findings: finding.into_iter().collect() }
}
