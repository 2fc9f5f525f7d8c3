//! What a Sentinel knows of its primaries, whether it runs alone or inside a node.

use super::Scrape;
use super::families::{Families, Labels, SERIES_MAX, flag};
use crate::client::{Client, Value};
use crate::info::Fields;
use std::io;

const GAUGES: [&str; 5] = ["masters", "tilt", "running_scripts", "scripts_queue_length", "simulate_failure_flags"];

/// A field of SENTINEL MASTERS, the end of its gauge's name, and what the field is divided by.
const OF_PRIMARIES: [(&str, &str, f64); 6] = [
    ("quorum", "setting_ckquorum", 1.0),
    ("failover-timeout", "setting_failover_timeout", 1.0),
    ("parallel-syncs", "setting_parallel_syncs", 1.0),
    ("down-after-milliseconds", "setting_down_after_milliseconds", 1.0),
    ("config-epoch", "config_epoch", 1.0),
    ("last-ok-ping-reply", "last_ok_ping_reply_seconds", 1e3),
];

pub(crate) async fn ask(scrape: &mut Scrape, client: &mut Client, info: &Fields<'_>) -> io::Result<()> {
    from_info(&mut scrape.out, info);
    client.queue(&["SENTINEL", "MASTERS"]);
    let primaries = scrape.reply(client, "sentinel|masters").await?;
    for primary in primaries.items().iter().take(SERIES_MAX) {
        let Some(name) = primary.field("name") else { continue };
        for subcommand in ["CKQUORUM", "SENTINELS", "REPLICAS"] {
            client.queue(&[&b"SENTINEL"[..], subcommand.as_bytes(), name.bytes()]);
        }
        let quorum = scrape.reply(client, "sentinel|ckquorum").await?;
        let sentinels = scrape.reply(client, "sentinel|sentinels").await?;
        let replicas = scrape.reply(client, "sentinel|replicas").await?;

        let (out, name, primary) = (&mut scrape.out, name.text(), Fields::of_map(primary));
        let address = format!("{}:{}", primary.text("ip"), primary.text("port"));
        let labels = [("master_address", &*address), ("master_name", &name)];
        for (field, gauge, divisor) in OF_PRIMARIES {
            let help = format!("From {field} in SENTINEL MASTERS.");
            out.gauge(&format!("redis_sentinel_master_{gauge}"), &help, &labels, primary.divided(field, divisor));
        }
        from_quorum(out, &name, &quorum);
        from_members(out, &labels, &sentinels, &replicas);
    }
    Ok(())
}

fn from_info(out: &mut Families, info: &Fields<'_>) {
    for field in GAUGES.map(|name| format!("sentinel_{name}")) {
        out.gauge(&format!("redis_{field}"), &format!("INFO's {field}."), &[], info.number(&field));
    }
    let without_successor = format!(",{},", info.text("kvcore_down_without_successor"));
    for (_, line) in info.numbered("master") {
        // The name may contain commas.
        let Some((name, rest)) = line.strip_prefix("name=").and_then(|line| line.rsplit_once(",status=")) else { continue };
        let (status, primary) = (rest.split(',').next().unwrap_or_default(), Fields::of_list(rest));
        let all = [("master_address", primary.text("address")), ("master_name", name), ("master_status", status)];
        let labels = &all[..2];
        out.gauge("redis_sentinel_master_status", "Whether a primary is up.", &all, flag(status == "ok"));
        out.gauge("redis_sentinel_master_slaves", "Known replicas of a primary.", labels, primary.number("slaves"));
        out.gauge("redis_sentinel_master_sentinels", "Known Sentinels of a primary.", labels, primary.number("sentinels"));
        let is_stuck = flag(status != "ok" && without_successor.contains(&format!(",{name},")));
        let help = "Whether a primary is down and no replica can be promoted.";
        out.gauge("kvcore_sentinel_down_without_successor", help, labels, is_stuck);
    }
}

fn from_quorum(out: &mut Families, name: &str, reply: &Value) {
    let message = match reply {
        Value::Bytes(_) => reply.text(),
        Value::Error(error) if error.starts_with("NOQUORUM") => error.into(),
        _ => return,
    };
    let (labels, is_met) = ([("master_name", name), ("message", &message)], matches!(reply, Value::Bytes(_)));
    out.gauge(
        "redis_sentinel_master_ckquorum_status",
        "Whether there are enough Sentinels for a failover.",
        &labels,
        flag(is_met),
    );
}

fn from_members(out: &mut Families, labels: Labels<'_>, sentinels: &Value, replicas: &Value) {
    let count = |members: &Value, counts: &dyn Fn(&Fields<'_>) -> bool| {
        let Value::Array(members) = members else { return None };
        Some(members.iter().map(Fields::of_map).filter(counts).count() as f64)
    };
    let is_up = |member: &Fields<'_>| !member.text("flags").contains("_down");
    let with_this = count(sentinels, &is_up).map(|others| others + 1.0);
    out.gauge("redis_sentinel_master_ok_sentinels", "Sentinels that are not down, with this one.", labels, with_this);
    out.gauge("redis_sentinel_master_ok_slaves", "Replicas that are not down.", labels, count(replicas, &is_up));
    let is_promotable = |replica: &Fields<'_>| {
        is_up(replica) && !replica.text("flags").contains("disconnected") && replica.text("slave-priority") != "0"
    };
    let help = "Replicas that answer, and whose priority is not 0.";
    out.gauge("kvcore_sentinel_promotable_replicas", help, labels, count(replicas, &is_promotable));
}
