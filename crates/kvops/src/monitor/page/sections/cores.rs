//! The load of each core, in charts of one scale.

use crate::info::Fields;
use crate::monitor::page::chart::{chart, peak};
use crate::monitor::page::format::{counted, percent, seconds, whole};
use crate::monitor::page::history::History;
use crate::monitor::page::verdict::{Finding, Level};
use crate::monitor::page::widgets::{Panel, figures, left_out};
use maud::html;

/// Of more cores, the busiest are shown.
const CORES_MAX: usize = 64;
/// A load is shown and judged as its mean over so many samples.
const SAMPLES: usize = 5;
/// A node fills its cores one after the other, so uneven load matters only when a core reaches this share of a CPU.
const LOAD_HIGH: f64 = 0.9;
/// A full core with less than this share of a CPU is kept from running.
const LOAD_STARVED: f64 = 0.75;
const LOAD_IDLE: f64 = 0.02;
/// The top edge of all charts is the first of these that no load exceeds.
const SCALES: [f64; 3] = [0.1, 0.25, 0.5];
/// The load is even if the least loaded core has this share of the busiest one's.
const EVEN_SHARE: f64 = 0.6;

pub(crate) fn panel(info: &Fields<'_>, history: &History) -> Panel {
    let mut cores: Vec<_> = info.lists("core").map(|(id, core)| (id as usize, core)).collect();
    let loads: Vec<_> = cores.iter().filter_map(|(id, _)| history.load(*id, SAMPLES)).collect();
    // A core that shares its CPU, or is throttled, is full at a lower load.
    let is_full = |id| [history.load(id, SAMPLES), history.busy_share(id, SAMPLES)].iter().any(|it| *it >= Some(LOAD_HIGH));
    let full = cores.iter().filter(|(id, _)| is_full(*id)).count();
    let (summary, finding) = judge(&loads, full, info.amount("kvcore_shards_merged") > 0.0);
    let (all, load) = (cores.len(), |id| history.load(id, SAMPLES).unwrap_or_default());
    cores.sort_by(|a, b| load(b.0).total_cmp(&load(a.0)));
    cores.truncate(CORES_MAX);
    cores.sort_by_key(|(id, _)| *id);
    let lines: Vec<_> = cores.iter().map(|(id, _)| history.runs(|sample| sample.loads.get(*id).copied())).collect();
    let top = SCALES.into_iter().find(|top| lines.iter().all(|runs| peak(runs) <= *top)).unwrap_or(1.0);
    let body = html! {
        div.cores {
            @for ((id, core), runs) in cores.iter().zip(&lines) {
                div.core.hot[is_full(*id)] {
                    div.head { h3 { "Core " (id) } p.load { (history.load(*id, SAMPLES).map_or("–".into(), percent)) } }
                    (chart(runs, top, &format!("CPU use of core {id} over time")))
                    (figures(&[
                        ("Commands/s", whole(core.amount("ops_per_sec"))),
                        ("Keys", whole(core.amount("keys"))),
                        ("Clients", whole(core.amount("connections"))),
                    ]))
                }
            }
        }
        (left_out(cores.len(), all))
    };
    let summary = format!("{summary} · charts: 0 to {} of a CPU, last {}", percent(top), seconds(history.span().as_secs_f64()));
    Panel { summary, body, findings: finding.into_iter().collect() }
}

/// `full`: how many of the cores have no time to spare.
fn judge(loads: &[f64], full: usize, is_merged: bool) -> (String, Option<Finding>) {
    let (least, most) = loads.iter().fold((1.0, 0.0), |(least, most), load| (load.min(least), load.max(most)));
    let range = format!("{} to {}", percent(least), percent(most));
    let summary = match loads {
        [] => "Measuring".to_owned(),
        _ if most < LOAD_IDLE => "Nearly idle".to_owned(),
        [_] => format!("One core at {}", percent(most)),
        _ if least >= EVEN_SHARE * most => format!("Evenly loaded, {range}"),
        _ if full == 0 => format!("Uneven but with room, {range}"),
        _ => format!("Uneven, {range}"),
    };
    let finding = (full > 0).then(|| {
        if full == loads.len() {
            Finding::new(Level::Warning, "All cores are at their limit", "The node has no CPU to spare.")
        } else if is_merged {
            Finding::new(Level::Warning, "A core is at its limit", "The shards are merged, so the first core runs all commands.")
        } else {
            let detail = format!(
                "{} of {} busy for 90% of the time or more. Look for a hot key or hash tag.",
                counted(full as f64, "core"),
                loads.len()
            );
            Finding::new(Level::Warning, "A core is at its limit", detail)
        }
    });
    let starved = format!(
        "No core gets more than {} of a CPU. Look for a CPU limit, other programs on these CPUs, or a slow disk.",
        percent(most)
    );
    (summary, finding.map(|finding| if most < LOAD_STARVED { finding.with_remedy(starved) } else { finding }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::page::verdict::render;
    use std::time::{Duration, Instant};

    #[test]
    fn uneven_load_is_a_finding_only_if_a_core_is_full() {
        let judged = |loads: &[f64], full| (judge(loads, full, false).0, judge(loads, full, false).1.is_some());
        assert_eq!(judged(&[0.5, 0.4], 0), ("Evenly loaded, 40% to 50%".into(), false));
        assert_eq!(judged(&[0.5, 0.0], 0), ("Uneven but with room, 0% to 50%".into(), false));
        assert_eq!(judged(&[0.1, 0.95], 1), ("Uneven, 10% to 95%".into(), true));
    }

    #[test]
    fn a_core_is_full_if_it_uses_a_whole_cpu_or_never_sleeps() {
        let verdict = |cpu_percent: u64, busy_percent: u64, seconds: u64| {
            let mut history = History::default();
            let start = Instant::now();
            let info = |second| {
                format!("core0:cpu_user_usec={},busy_percent={busy_percent}\ncore1:keys=0", second * cpu_percent * 10_000)
            };
            for second in 0..=seconds {
                history.record(&Fields::of_lines(&info(second)), start + Duration::from_secs(second));
            }
            render(panel(&Fields::of_lines(&info(seconds)), &history).findings, &[]).into_string()
        };
        assert!(verdict(95, 0, 5).contains("at its limit") && !verdict(95, 0, 5).contains("CPU limit"));
        assert!(verdict(40, 100, 5).contains("more than 40% of a CPU"));
        assert!(verdict(40, 40, 5).contains("All is well") && verdict(1, 100, 1).contains("All is well"));
    }

    #[test]
    fn merged_shards_are_not_taken_for_a_hot_key() {
        let shown = |is_merged| render(judge(&[0.95, 0.1], 1, is_merged).1.into_iter().collect(), &[]).into_string();
        assert!(shown(true).contains("merged") && shown(false).contains("hot key"));
    }
}
