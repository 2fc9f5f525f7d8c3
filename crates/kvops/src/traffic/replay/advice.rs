//! What the figures mean: how many cores to choose, and whether kvcore is faster or slower with them.

use super::figures::Figures;
use crate::traffic::counted;
use crate::traffic::options::Pace;

/// Figures within this factor of each other count as the same. Tail latency varies more between runs.
const SAME: f64 = 1.1;
const SAME_LATENCY: f64 = 1.25;
/// Latencies this close count as the same whatever their ratio, in µs: a network adds more.
const SAME_LATENCY_US: f64 = 100.0;
/// Cores that are busier than this leave no room for a peak.
const BUSY_SHARE: f64 = 0.7;

/// The run with the fewest cores that further ones do not clearly beat, and why. `runs`: kvcore's, by their cores; at least one.
pub(super) fn choose<'a>(runs: &[&'a Figures], pace: Pace) -> (&'a Figures, String) {
    let is_busy = |run: &Figures| run.cpus() > BUSY_SHARE * run.cores.unwrap_or(1) as f64;
    let mut chosen = runs[0];
    let mut why = if runs.len() == 1 { "no other number was tried" } else { "more cores bring no clear gain" }.to_owned();
    for run in &runs[1..] {
        let fewer = counted(chosen.cores.unwrap_or(1) as u64, "core");
        why = match pace {
            Pace::Fast if run.per_second() > SAME * chosen.per_second() => {
                format!("that serves {:.2} times the commands a second of {fewer}", run.per_second() / chosen.per_second())
            }
            Pace::Recorded if is_busy(chosen) => format!("this traffic leaves {fewer} no room for a peak"),
            Pace::Recorded if is_slower(chosen, run) => {
                format!("the 99th percentile of latency is {:.2} times that of {fewer}", run.p99_us() / chosen.p99_us())
            }
            _ => continue,
        };
        chosen = run;
    }
    (chosen, format!("Choose `cores {}`: {why}.", chosen.cores.unwrap_or(1)))
}

fn is_slower(one: &Figures, other: &Figures) -> bool {
    one.p99_us() > SAME_LATENCY * other.p99_us() && one.p99_us() > other.p99_us() + SAME_LATENCY_US
}

/// Two sentences on kvcore beside the other server.
pub(super) fn compare(own: &Figures, other: &Figures, pace: Pace) -> [String; 2] {
    let cpu = own.cpu_us_per_command() / other.cpu_us_per_command().max(f64::EPSILON);
    let rate = own.per_second() / other.per_second();
    let latency = own.p99_us().max(1.0) / other.p99_us().max(1.0);
    let memory = own.resident_bytes as f64 / other.resident_bytes.max(1) as f64;
    // At the recorded pace both have the same rate, unless one cannot keep up.
    let mut losses = Vec::new();
    let mut gains = Vec::new();
    for (measure, is_worse, is_better) in [
        ("throughput", rate * SAME < 1.0, rate > SAME),
        ("CPU time", cpu > SAME, cpu * SAME < 1.0),
        ("latency", is_slower(own, other), is_slower(other, own)),
    ] {
        losses.extend(is_worse.then_some(measure));
        gains.extend(is_better.then_some(measure));
    }
    let name = &other.label;
    let verdict = match (listed(&losses), listed(&gains)) {
        _ if losses.is_empty() && gains.is_empty() => format!("kvcore is about as fast as {name} on this traffic."),
        (_, gains) if losses.is_empty() => format!("kvcore is faster than {name} on this traffic, in {gains}."),
        (losses, _) if gains.is_empty() => format!("kvcore is slower than {name} on this traffic, in {losses}."),
        (losses, gains) => format!("kvcore is slower than {name} in {losses}, and faster in {gains}."),
    };
    let rate = if pace == Pace::Fast { format!("throughput {rate:.2}, ") } else { String::new() };
    [
        verdict,
        format!("kvcore's ratios to it: {rate}CPU time {cpu:.2}, 99th percentile {latency:.2}, resident memory {memory:.2}."),
    ]
}

/// "a, b and c".
fn listed(words: &[&str]) -> String {
    match words {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => words.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(cores: usize, seconds: f64, cpu_seconds: f64, p99_us: u64) -> Figures {
        let label = "Redis".to_owned();
        Figures {
            label,
            cores: Some(cores),
            commands: 1000,
            seconds,
            cpu_seconds,
            latency_us: [0, p99_us, 0],
            ..Figures::default()
        }
    }

    #[test]
    fn further_cores_must_earn_their_place() {
        let chosen = |runs: [Figures; 3], pace| choose(&runs.each_ref(), pace).0.cores.unwrap();
        assert_eq!(chosen([run(1, 9.0, 1.0, 200), run(2, 9.0, 1.0, 120), run(4, 9.0, 1.0, 190)], Pace::Recorded), 1);
        assert_eq!(chosen([run(1, 9.0, 8.0, 200), run(2, 9.0, 9.0, 200), run(4, 9.0, 9.0, 200)], Pace::Recorded), 2);
        assert_eq!(chosen([run(1, 9.0, 1.0, 900), run(2, 9.0, 1.0, 850), run(4, 9.0, 1.0, 300)], Pace::Recorded), 4);
        assert_eq!(chosen([run(1, 9.0, 9.0, 200), run(2, 5.0, 9.0, 200), run(4, 4.9, 9.0, 200)], Pace::Fast), 2);
    }

    #[test]
    fn the_slower_one_is_named() {
        for (own, verdict) in [
            (run(1, 9.0, 1.05, 520), "kvcore is about as fast as Redis on this traffic."),
            (run(1, 9.0, 1.3, 900), "kvcore is slower than Redis on this traffic, in CPU time and latency."),
            (run(1, 6.0, 1.0, 500), "kvcore is faster than Redis on this traffic, in throughput."),
            (run(1, 9.0, 0.5, 900), "kvcore is slower than Redis in latency, and faster in CPU time."),
        ] {
            assert_eq!(compare(&own, &run(1, 9.0, 1.0, 500), Pace::Fast)[0], verdict);
        }
    }
}
