//! LATENCY REPORT, and the findings for LATENCY DOCTOR: gathers the evidence from all cores.

use super::finding::{Audience, Subject, percent};
use super::latency_causes::{Evidence, HotKey, subject_of};
use crate::core::Core;
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::diagnosis::timeline::{INTERVAL_MS, Interval, SPAN_MS};
use crate::core::diagnosis::top_keys::TopKeys;
use crate::core::registry::shown;
use crate::observe::latency::LatencyMonitor;
use kvconfig::values::{AppendFsync, MergeShards};
use kvshard::command::Command;
use kvshard::{Error, Flags, Group, Reply, Route, Spec};
use std::sync::atomic::Ordering::Relaxed;

const HOT_KEYS_SHOWN: usize = 10;
/// A key with fewer samples may be any key.
const SAMPLES_MIN: u64 = 4;

pub(crate) static LATENCY_REPORT: NodeCommand = Command {
    spec: Spec {
        name: "latency|report",
        group: Group::Server,
        summary: "Shows the last hour's latency, the hottest keys, and the causes of slowness.",
        arity: 2,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE).with(Flags::SKIP_SLOWLOG),
        tips: &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
        route: Route::Node,
        acl: ROUTINE,
        ..Spec::DEFAULT
    },
    run: report,
};

fn report(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let audience = Audience::of(c, &LATENCY_REPORT);
    Ok(Action::Gather(Gather::all(latest_samples, move |core, _, parts, r| {
        write_report(&evidence(core, parts), &audience, r);
        Ok(())
    })))
}

/// Answers with the findings, followed by what `describe` says of the latency monitor.
pub(crate) fn doctor(c: &mut Call<'_>, describe: fn(&Core, &LatencyMonitor) -> String) -> Action {
    let audience = Audience::of(c, &LATENCY_REPORT);
    let job = |core: &mut Core| (latest_samples(core), core.profiler.latency.clone());
    Action::Gather(Gather::all(job, move |core, _, parts, r| {
        let mut monitor = LatencyMonitor::default();
        parts.iter().for_each(|(_, part)| monitor.merge(part));
        let findings = evidence(core, parts.into_iter().map(|(keys, _)| keys).collect()).findings();
        let text = match findings.is_empty() {
            true => "The last five minutes show no cause of latency.\n\n".to_owned(),
            false => format!("This can make the instance slow:\n\n{}", audience.text(&findings)),
        };
        r.verbatim("txt", (text + &describe(core, &monitor)).as_bytes());
        Ok(())
    }))
}

fn latest_samples(core: &mut Core) -> [TopKeys; 2] {
    core.update_timeline();
    core.profiler.sampler.top_keys()
}

pub(super) fn evidence(core: &Core, top_keys: Vec<[TopKeys; 2]>) -> Evidence {
    let view = &core.view;
    let top = TopKeys::joined(top_keys.into_iter().flatten(), view.steady());
    let hot_keys = top.keys().iter().filter(|key| key.samples >= SAMPLES_MIN).take(HOT_KEYS_SHOWN).map(|key| HotKey {
        name: key.name,
        command: key.command,
        core: view.hasher().shard_of(key.slot).index(),
        uses_per_second: (key.uses * 1000).div_ceil(top.age_ms(view.steady()).max(1000)),
        percent: percent(key.uses, top.uses()),
    });
    let has_merged = view.hasher().is_merged() && view.config().merge_shards == MergeShards::Auto;
    let cores = &view.node().per_core;
    let timeline = view.node().diagnostics.timeline();
    Evidence {
        now: view.now(),
        intervals: timeline.intervals().cloned().collect(),
        scripts: cores.iter().filter_map(|core| core.script().map(|script| (view.steady() - script.began_ms, script))).collect(),
        hot_keys: hot_keys.collect(),
        load_percents: cores.iter().map(|core| core.load_percent.load(Relaxed)).collect(),
        merged_after: timeline.last_spanning().filter(|_| has_merged),
        is_entangled: view.node().layout.workload().entangled > 0.0,
        syncs_always: view.config().appendfsync == AppendFsync::Always,
        keys: cores.iter().map(|core| core.keys.load(Relaxed) as u64).sum(),
    }
}

fn write_report(evidence: &Evidence, audience: &Audience, r: &mut Reply<'_>) {
    r.map(6);
    audience.write_findings(&evidence.findings(), r);
    r.bulk(b"hot-keys");
    r.array(evidence.hot_keys.len());
    for key in &evidence.hot_keys {
        r.map(5);
        r.bulk(b"key");
        audience.write_name(Some(Subject::Key(key.name)), r);
        r.text_entry("command", &shown(key.command));
        r.integer_entry("core", key.core as i64);
        r.integer_entry("per-second", key.uses_per_second as i64);
        r.integer_entry("percent", key.percent as i64);
    }
    r.integer_entry("now-ms", evidence.now);
    r.integer_entry("span-ms", SPAN_MS);
    r.integer_entry("interval-ms", INTERVAL_MS);
    r.bulk(b"intervals");
    r.array(evidence.intervals.len());
    evidence.intervals.iter().for_each(|interval| write_interval(interval, audience, r));
}

fn write_interval(Interval { began_ms, p99_nanos, activity }: &Interval, audience: &Audience, r: &mut Reply<'_>) {
    let slowest = activity.slow.iter().map(|calls| &calls.slowest).max_by_key(|call| call.nanos);
    r.map(7 + usize::from(slowest.is_some()));
    r.integer_entry("began-ms", *began_ms);
    r.integer_entry("commands", activity.counts.commands as i64);
    r.integer_entry("p99-usec", p99_nanos.div_ceil(1000) as i64);
    r.integer_entry("max-usec", activity.longest_nanos.div_ceil(1000) as i64);
    r.integer_entry("disk-usec", activity.disk_wait_ms as i64 * 1000);
    r.integer_entry("save", activity.has_saved.into());
    r.integer_entry("failover", activity.has_failed_over.into());
    if let Some(call) = slowest {
        r.bulk(b"slow");
        r.map(4);
        r.integer_entry("calls", activity.slow.iter().map(|calls| calls.count as i64).sum());
        r.integer_entry("at-ms", call.at_ms);
        r.text_entry("command", &shown(call.command));
        r.bulk(b"subject");
        audience.write_name(subject_of(call), r);
    }
}
