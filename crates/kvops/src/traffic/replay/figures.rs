//! What one measured run of a recording has cost its server.

use super::server::Server;
use crate::Trouble;
use crate::info::Fields;
use crate::terminal::printable;
use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The parts of the recording that have a latency of their own.
const SLICES: usize = 50;
/// The commands with which the replay runs a server and its connections.
const OWN_COMMANDS: [&str; 5] = ["auth", "client|id", "client|unblock", "config|resetstat", "info"];

#[derive(Clone, Default)]
pub(super) struct Figures {
    pub label: String,
    /// `None`: the other server.
    pub cores: Option<usize>,
    pub commands: u64,
    pub errors: u64,
    pub seconds: f64,
    pub cpu_seconds: f64,
    /// The CPU time of the replay's own process.
    pub client_cpu_seconds: f64,
    /// The median latency, and its 99th and 99.9th percentile.
    pub latency_us: [u64; 3],
    /// The 99th percentile of latency in µs, by the second of the recording.
    pub timeline: Vec<(f64, f64)>,
    /// `used_memory` and `used_memory_rss` at the end.
    pub used_bytes: u64,
    pub resident_bytes: u64,
    /// The calls of each command, and the µs that the server has counted for them.
    pub costs: BTreeMap<String, (f64, f64)>,
}

/// Counts and times the replies of a run.
#[derive(Clone)]
pub(super) struct Meter {
    slices: Vec<Histogram<u64>>,
    slice_us: u64,
    commands: u64,
    errors: u64,
    began: Instant,
    /// The CPU time of the server and of this process at that moment.
    cpu_seconds: f64,
    client_cpu_seconds: f64,
}

impl Figures {
    pub(super) fn per_second(&self) -> f64 {
        self.commands as f64 / self.seconds
    }

    pub(super) fn cpu_us_per_command(&self) -> f64 {
        1e6 * self.cpu_seconds / self.commands.max(1) as f64
    }

    /// How many CPUs the server has kept busy.
    pub(super) fn cpus(&self) -> f64 {
        self.cpu_seconds / self.seconds
    }

    pub(super) fn p99_us(&self) -> f64 {
        self.latency_us[1] as f64
    }
}

impl Meter {
    /// `length`: that of the recording.
    pub(super) async fn start(server: &Server, length: Duration) -> Result<Meter, Trouble> {
        server.demand(&["CONFIG", "RESETSTAT"]).await?;
        Ok(Meter {
            slices: vec![histogram(); SLICES],
            slice_us: length.as_micros() as u64 / SLICES as u64 + 1,
            commands: 0,
            errors: 0,
            cpu_seconds: cpu_seconds(server).await?,
            client_cpu_seconds: own_cpu_seconds(),
            began: Instant::now(),
        })
    }

    /// Counts a command of this moment of the recording. A blocking command has no latency.
    pub(super) fn count(&mut self, at_us: u64, latency: Option<Duration>, has_failed: bool) {
        self.commands += 1;
        self.errors += u64::from(has_failed);
        if let Some(latency) = latency {
            let slice = ((at_us / self.slice_us) as usize).min(SLICES - 1);
            let _grows_to_fit = self.slices[slice].record(latency.as_micros() as u64);
        }
    }

    pub(super) async fn finish(self, server: &Server, cores: Option<usize>) -> Result<Figures, Trouble> {
        let seconds = self.began.elapsed().as_secs_f64();
        let client_cpu_seconds = own_cpu_seconds() - self.client_cpu_seconds;
        let cpu_seconds = cpu_seconds(server).await? - self.cpu_seconds;
        let mut all = histogram();
        let mut timeline = Vec::new();
        for (index, slice) in self.slices.iter().enumerate().filter(|(_, slice)| !slice.is_empty()) {
            let _grows_to_fit = all.add(slice);
            timeline.push(((index as f64 + 0.5) * self.slice_us as f64 / 1e6, slice.value_at_quantile(0.99) as f64));
        }
        let statistics = server.info("commandstats").await?;
        let statistics = Fields::of_lines(&statistics);
        let costs = statistics.prefixed("cmdstat_").filter(|(name, _)| !OWN_COMMANDS.contains(name)).map(|(name, parts)| {
            let parts = Fields::of_list(parts);
            (printable(name.to_lowercase()), (parts.amount("calls"), parts.amount("usec")))
        });
        // Redis looks at its resident memory ten times a second.
        tokio::time::sleep(Duration::from_millis(120)).await;
        let memory = server.info("memory").await?;
        let memory = Fields::of_lines(&memory);
        Ok(Figures {
            label: server.label().to_owned(),
            cores,
            commands: self.commands,
            errors: self.errors,
            seconds,
            cpu_seconds,
            client_cpu_seconds,
            latency_us: [0.5, 0.99, 0.999].map(|quantile| all.value_at_quantile(quantile)),
            timeline,
            used_bytes: memory.amount("used_memory") as u64,
            resident_bytes: memory.amount("used_memory_rss") as u64,
            costs: costs.collect(),
        })
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new(2).expect("two digits are possible")
}

/// With that of the children, which rewrite Redis's append-only file.
async fn cpu_seconds(server: &Server) -> Result<f64, Trouble> {
    let text = server.info("cpu").await?;
    let info = Fields::of_lines(&text);
    Ok(["sys", "user", "sys_children", "user_children"].iter().map(|part| info.amount(&format!("used_cpu_{part}"))).sum())
}

fn own_cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
