//! Who is connected. Connections with the same host, user, name and library share a row.
//!
//! CLIENT LIST costs the node time for each connection, so it is sent the less often the more there are.

use crate::client::Client;
use crate::info::Fields;
use crate::monitor::page::format::{bytes, counted, seconds, whole};
use crate::monitor::page::viewer::{Failure, Viewer};
use crate::monitor::page::widgets::Column::{Number, Text};
use crate::monitor::page::widgets::{Panel, foreign, table};
use maud::html;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

const ROWS_MAX: usize = 10;
/// The node lists no more connections than this per second, on average.
const LISTED_PER_SECOND: f64 = 200.0;
const PERIOD_MIN: Duration = Duration::from_secs(3);
/// For a user who may list the connections, but not count them with INFO.
const PERIOD_UNCOUNTED: Duration = Duration::from_secs(300);
/// More are not listed at all. The reply for so many has about 20 MB.
const CLIENTS_MAX: f64 = 60_000.0;

#[derive(Default)]
struct Group<'a> {
    connections: u64,
    blocked: u64,
    memory_bytes: u64,
    /// Of the connection that was active last: its idle seconds and its command.
    latest: Option<(u64, &'a str)>,
}

pub(crate) async fn panel(viewer: &Viewer, client: &mut Client, info: Option<&Fields<'_>>) -> Result<Panel, Failure> {
    let period = match info.map(|info| info.amount("connected_clients")) {
        Some(count) if count > CLIENTS_MAX => {
            return Ok(Panel::note(&format!("Listing {} connections would hold up the node.", whole(count))));
        }
        Some(count) => Duration::from_secs((count / LISTED_PER_SECOND) as u64).max(PERIOD_MIN),
        None => PERIOD_UNCOUNTED,
    };
    let make = async { Ok(grouped(&viewer.ask(client, &["CLIENT", "LIST"]).await?.text(), period)) };
    viewer.cached("clients", period, make).await
}

fn grouped(list: &str, period: Duration) -> Panel {
    let mut groups = BTreeMap::<_, Group<'_>>::new();
    for client in list.lines().map(Fields::of_words) {
        let (address, flags) = (client.text("addr"), client.text("flags"));
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = match client.text("name") {
            "" if flags.contains('S') => "(replica)",
            "" if flags.contains('M') => "(primary)",
            name => name,
        };
        let group = groups.entry([name, host, client.text("user"), client.text("lib-name")]).or_default();
        group.connections += 1;
        group.blocked += u64::from(flags.contains('b'));
        group.memory_bytes = group.memory_bytes.saturating_add(client.amount("tot-mem") as u64);
        group.latest = group.latest.into_iter().chain([(client.amount("idle") as u64, client.text("cmd"))]).min();
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    // Whole mebibytes: a client that hoards memory comes first, and small changes do not shuffle the rows.
    groups.sort_by_key(|(_, group)| Reverse((group.memory_bytes >> 20, group.connections)));
    let rows = groups.iter().take(ROWS_MAX).map(|(names, group)| {
        let (idle_seconds, command) = group.latest.unwrap_or_default();
        html! {
            @for name in names { (foreign(name)) }
            (foreign(&if command == "NULL" { String::new() } else { command.replace('|', " ").to_uppercase() }))
            td.n { (whole(group.connections as f64)) }
            td.n { (whole(group.blocked as f64)) }
            td.n { (bytes(group.memory_bytes as f64)) }
            td.n { (seconds(idle_seconds as f64)) }
        }
    });
    let texts = ["Name", "Host", "User", "Library", "Last command"].map(Text);
    let columns: Vec<_> = texts.into_iter().chain(["Connections", "Blocked", "Memory", "Idle"].map(Number)).collect();
    let connections = counted(list.lines().count() as f64, "connection");
    let summary = format!("{connections}, listed every {}", seconds(period.as_secs_f64()));
    Panel { summary, body: table("Clients", &columns, rows, groups.len()), findings: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_50_000_clients_the_greedy_one_and_the_largest_pool_are_shown() {
        let line = |name: &str, memory| format!("addr=[::1]:5 name={name} flags=N tot-mem={memory} cmd=get user=default\n");
        let mut list: String = (0..49_000).map(|number| line(&format!("a{number}"), 0)).collect();
        list += &(line("pool", 0).repeat(999) + &line("z<greedy>", 5 << 20));
        let panel = grouped(&list, PERIOD_MIN);
        let html = panel.body.into_string();
        assert!(html.find("z&lt;greedy&gt;").unwrap() < html.find("pool").unwrap());
        assert!(html.len() < 8000 && html.contains("48,992 more not shown") && panel.summary.starts_with("50,000 "), "{html}");
    }
}
