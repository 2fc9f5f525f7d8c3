//! `/metrics`: asks the node as redis_exporter would, and writes the answers in Prometheus's text format.
//!
//! None of the commands locks a shard: each core adds its counters between two commands of its clients. A command that the node
//! refuses (permissions, a renamed command, a load, a busy script) costs only its own metrics.

mod families;
mod names;
mod own;
mod redis;
mod sentinel;

use super::Node;
use super::access::Clients;
use super::response::{Refusal, Response, response};
use crate::client::{Client, Value};
use crate::info::Fields;
use families::{Families, flag};
use hyper::StatusCode;
use std::collections::BTreeMap;
use std::io;

/// The kinds of COMMANDLOG, and their gauges.
const COMMAND_LOGS: [(&str, &str); 3] = [
    ("slow", "redis_commandlog_slow_length"),
    ("large-request", "redis_commandlog_large_request_length"),
    ("large-reply", "redis_commandlog_large_reply_length"),
];

pub(crate) async fn answer(node: &Node, mut clients: Clients) -> Result<Response, Refusal> {
    let mut scrape = Scrape::default();
    scrape.node(&mut clients.node).await?;
    if node.connect_sentinel.is_some() {
        // The node's metrics are of use without its Sentinel's.
        let is_up = match &mut clients.sentinel {
            Some(client) => scrape.embedded_sentinel(client).await.unwrap_or(false),
            None => false,
        };
        scrape.out.gauge("kvcore_sentinel_up", "Whether the embedded Sentinel has answered INFO.", &[], flag(is_up));
    }
    for (command, is_refused) in scrape.refused {
        let help = "Whether a command of this scrape was refused, so that its metrics are missing.";
        scrape.out.gauge("kvcore_scrape_refused", help, &[("cmd", command)], flag(is_refused));
    }
    let text = scrape.out.into_text().map_err(|error| Refusal(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(response("text/plain; version=0.0.4; charset=utf-8", text))
}

#[derive(Default)]
struct Scrape {
    out: Families,
    /// The commands that were sent, by their names in ACL rules, and whether one of the calls was refused.
    refused: BTreeMap<&'static str, bool>,
}

impl Scrape {
    async fn node(&mut self, client: &mut Client) -> io::Result<()> {
        client.queue(&["INFO", "ALL"]);
        let reply = self.reply(client, "info").await?;
        let text = reply.text();
        self.out.gauge("redis_up", "Whether the node has answered INFO.", &[], flag(!text.is_empty()));
        if text.is_empty() {
            return Ok(());
        }
        let info = Fields::of_lines(&text);
        own::stuck_threads(&mut self.out, &info);
        // The sums lack the part of a stuck core, which would look like a reset of the counters. Other commands would wait for it.
        if info.text("redis_mode") != "sentinel" && (info.lists("core").count() as f64) < info.amount("kvcore_cores") {
            return Ok(());
        }
        redis::info(&mut self.out, &info);
        own::info(&mut self.out, &info);
        match info.text("redis_mode") {
            "sentinel" => {
                // The exporter shows empty databases for a Sentinel too.
                redis::databases(&mut self.out, &info, &Fields::default());
                sentinel::ask(self, client, &info).await
            }
            _ => self.data_node(client, &info).await,
        }
    }

    async fn data_node(&mut self, client: &mut Client, info: &Fields<'_>) -> io::Result<()> {
        let directives = redis::DIRECTIVES.iter().map(|(directive, _)| *directive).chain(redis::OTHER_DIRECTIVES);
        client.queue(&["CONFIG", "GET"].into_iter().chain(directives).collect::<Vec<_>>());
        client.queue(&["SLOWLOG", "LEN"]);
        client.queue(&["SLOWLOG", "GET", "1"]);
        client.queue(&["LATENCY", "LATEST"]);
        client.queue(&["LATENCY", "HISTOGRAM"]);
        COMMAND_LOGS.iter().for_each(|(kind, _)| client.queue(&["COMMANDLOG", "LEN", kind]));

        let reply = self.reply(client, "config|get").await?;
        let config = Fields::of_map(&reply);
        redis::config(&mut self.out, &config);
        redis::databases(&mut self.out, info, &config);
        let reply = self.reply(client, "slowlog|len").await?;
        self.out.gauge("redis_slowlog_length", "Entries of the slow log.", &[], redis::integer(&reply));
        let reply = self.reply(client, "slowlog|get").await?;
        redis::last_slow_command(&mut self.out, &reply);
        let reply = self.reply(client, "latency|latest").await?;
        redis::latency_spikes(&mut self.out, &reply);
        let reply = self.reply(client, "latency|histogram").await?;
        redis::latency_histograms(&mut self.out, info, &reply);
        for (kind, name) in COMMAND_LOGS {
            let reply = self.reply(client, "commandlog|len").await?;
            self.out.gauge(name, &format!("Entries of the command log {kind}."), &[], redis::integer(&reply));
        }
        if info.is("cluster_enabled") {
            client.queue(&["CLUSTER", "INFO"]);
            let reply = self.reply(client, "cluster|info").await?;
            redis::cluster(&mut self.out, &reply);
        }
        Ok(())
    }

    /// False: the Sentinel refuses INFO. Its own clients and CPU time are left out, as their names are taken by the node's.
    async fn embedded_sentinel(&mut self, client: &mut Client) -> io::Result<bool> {
        let reply = client.call(&["INFO", "sentinel"]).await?;
        let text = reply.text();
        if !text.is_empty() {
            sentinel::ask(self, client, &Fields::of_lines(&text)).await?;
        }
        Ok(!text.is_empty())
    }

    /// Reads the reply to `command`, and notes whether it is a refusal.
    async fn reply(&mut self, client: &mut Client, command: &'static str) -> io::Result<Value> {
        let reply = client.reply().await?;
        *self.refused.entry(command).or_default() |= matches!(&reply, Value::Error(error) if !error.starts_with("NOQUORUM"));
        Ok(reply)
    }
}
