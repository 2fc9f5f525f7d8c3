//! MEMORY REPORT and MEMORY DOCTOR: all cores take their census further, one slice per turn.

use super::finding::{Audience, Finding, Subject, percent};
use super::latency::{self, LATENCY_REPORT};
use super::memory_causes::{Evidence, size};
use crate::core::Core;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::observe::clock::SteadyMs;
use crate::observe::memory;
use kvshard::command::Command;
use kvshard::keyspace::census::{Census, ShortName, Tally};
use kvshard::settings::EvictionPolicy;
use kvshard::{Error, Flags, Reply, ShardId, Spec};
use std::cmp::Reverse;

/// The most turns of one call. The page asks again and again; a person asks once, and may wait a second.
const REPORT_TURNS: usize = 200;
const DOCTOR_TURNS: usize = 5000;
/// On a node with long turns, a call ends sooner.
const CALL_MS_MAX: i64 = 1500;
const PREFIXES_SHOWN: usize = 10;
/// With fewer bytes in use, the doctor does not call the memory usual.
const USED_BYTES_MIN: u64 = 5 << 20;

pub(crate) static MEMORY_REPORT: NodeCommand = Command {
    spec: Spec {
        name: "memory|report",
        summary: "Shows the memory by prefix and by type, the largest keys, and what is unusual.",
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE).with(Flags::SKIP_SLOWLOG),
        ..LATENCY_REPORT.spec
    },
    run: |c, _| Ok(diagnose(c, REPORT_TURNS, write_report)),
};

pub(crate) fn doctor(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    Ok(diagnose(c, DOCTOR_TURNS, write_text))
}

/// One core's part of the evidence.
struct CoreEvidence {
    census: Census,
    /// Heap bytes of connections.
    clients: u64,
    connections: u64,
}

fn diagnose(c: &mut Call<'_>, turns: usize, write: fn(Evidence, &[Finding], &Audience, &mut Reply<'_>)) -> Action {
    let audience = Audience::of(c, &MEMORY_REPORT);
    let job = |core: &mut Core| {
        core.update_timeline();
        CoreEvidence {
            census: core.profiler.census.latest(),
            clients: core.connections.clients().map(|(_, connection)| connection.memory() as u64).sum(),
            connections: core.connections.clients().count() as u64,
        }
    };
    let answer = Gather::all(job, move |core, _, parts, r| {
        let evidence = evidence(core, &parts);
        let hour = latency::evidence(core, Vec::new());
        let eviction = [hour.heavy_eviction(), hour.evicting_user()];
        let mut findings: Vec<_> = eviction.into_iter().flatten().chain(evidence.findings()).collect();
        findings.sort_by_key(|finding| finding.level);
        write(evidence, &findings, &audience, r);
        Ok(())
    });
    // A transaction may hold the shards, so it gets what earlier calls have found.
    let turns = if c.in_exec { 0 } else { turns };
    Action::Gather(walk(ShardId::all(c.core.view.node().cores).collect(), turns, c.core.view.steady() + CALL_MS_MAX, answer))
}

/// Lets each of `cores` go on to the end of its walk, within the limits, and continues with `then`.
fn walk(cores: Vec<ShardId>, turns: usize, deadline_ms: SteadyMs, then: Gather) -> Gather {
    if cores.is_empty() || turns == 0 {
        return then;
    }
    let job = move |core: &mut Core| {
        let Core { view, store, profiler, .. } = core;
        // A busy script may hold the shard.
        let has_ended = profiler.census.advance(store.shard()?, view.node().layout.switches(), view.steady());
        (!has_ended && view.steady() < deadline_ms).then_some(view.id())
    };
    let gather = Gather::all_then(job, move |left| walk(left.into_iter().flatten().collect(), turns - 1, deadline_ms, then));
    gather.on(cores).awaiting_all_keys().in_next_turn()
}

fn evidence(core: &Core, parts: &[CoreEvidence]) -> Evidence {
    let view = &core.view;
    let mut census = Census::default();
    parts.iter().for_each(|part| census.merge(&part.census));
    let policy = view.settings().maxmemory_policy;
    let keeps_keys = (policy.volatile_only() || policy == EvictionPolicy::NoEviction) && !view.settings().is_tiered;
    let used = memory::balances().total();
    Evidence {
        census,
        used,
        peak: view.node().diagnostics.peak_memory.note(used, view.now()),
        resident: memory::resident().unwrap_or(0),
        clients: parts.iter().map(|part| part.clients).sum(),
        connections: parts.iter().map(|part| part.connections).sum(),
        full_percent: if keeps_keys { percent(memory::counted(), view.config().maxmemory) } else { 0 },
    }
}

fn write_text(evidence: Evidence, findings: &[Finding], audience: &Audience, r: &mut Reply<'_>) {
    let mut text = if !findings.is_empty() {
        format!("This is unusual about the memory of this instance:\n\n{}", audience.text(findings))
    } else if evidence.used < USED_BYTES_MIN {
        "There is too little data in this instance to say anything about its memory.\n".to_owned()
    } else {
        "There is nothing unusual about the memory of this instance.\n".to_owned()
    };
    let Tally { keys, bytes, persistent_bytes } = evidence.census.total();
    if bytes >= USED_BYTES_MIN {
        text += &format!(
            "{keys} keys take {}, and {}% of that never expires. {}% of the keys were looked at. MEMORY REPORT has the details.\n",
            size(bytes),
            percent(persistent_bytes, bytes),
            percent(evidence.census.seen_keys, keys)
        );
    }
    r.verbatim("txt", text.as_bytes());
}

fn write_report(Evidence { census, .. }: Evidence, findings: &[Finding], audience: &Audience, r: &mut Reply<'_>) {
    r.map(5 + TALLY_FIELDS);
    audience.write_findings(findings, r);
    write_tally(census.total(), r);
    r.integer_entry("seen-keys", census.seen_keys as i64);

    let prefixes = census.prefixes.heaviest(PREFIXES_SHOWN);
    r.bulk(b"prefixes");
    r.array(prefixes.len());
    for (prefix, tally) in prefixes {
        r.map(1 + TALLY_FIELDS);
        r.bulk(b"prefix");
        match prefix.is_empty() {
            true => r.bulk(b""),
            false => audience.write_name(Some(Subject::Prefix(ShortName::of(&prefix))), r),
        }
        write_tally(tally, r);
    }

    let mut types: Vec<_> = census.types.into_iter().collect();
    types.sort_by_key(|(_, tally)| Reverse(tally.bytes));
    r.bulk(b"types");
    r.array(types.len());
    for (name, tally) in types {
        r.map(1 + TALLY_FIELDS);
        r.text_entry("type", name);
        write_tally(tally, r);
    }

    r.bulk(b"largest");
    r.array(census.largest.len());
    for key in census.largest {
        r.map(5);
        r.bulk(b"key");
        audience.write_name(Some(Subject::Key(key.name)), r);
        r.integer_entry("db", key.db as i64);
        r.text_entry("type", key.type_name);
        r.integer_entry("bytes", key.tally.bytes as i64);
        r.integer_entry("expires", (key.tally.persistent_bytes == 0).into());
    }
}

const TALLY_FIELDS: usize = 3;

fn write_tally(tally: Tally, r: &mut Reply<'_>) {
    r.integer_entry("keys", tally.keys as i64);
    r.integer_entry("bytes", tally.bytes as i64);
    r.integer_entry("persistent-bytes", tally.persistent_bytes as i64);
}
