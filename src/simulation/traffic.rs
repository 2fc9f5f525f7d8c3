//! Counts what the cores do for each other at 2 to 64 cores. `cargo test --lib simulation::traffic -- --nocapture` prints the table.

use super::node::Life;
use super::scripted::scripted;
use super::{Simulation, workload};

const CORES: [usize; 4] = [2, 8, 32, 64];
/// Commands that each client sends at once. Each core has one client.
const PIPELINE: usize = 32;
const COUNTERS: [&str; 4] = ["kvcore_mesh_messages", "kvcore_mesh_wakes", "kvcore_lock_waits", "kvcore_mesh_bytes"];

/// Averages per command.
#[derive(Debug)]
struct Traffic {
    /// As in [`COUNTERS`].
    counts: [f64; COUNTERS.len()],
    /// The commands that the busiest core has run, relative to the mean of all cores.
    busiest: f64,
}

impl Simulation {
    fn info(&mut self, section: &str) -> Result<Vec<u8>, String> {
        Ok(self.ask_until_heard(&self.world.clone(), &[format!("INFO {section}")])?.remove(0))
    }

    fn counters(&mut self) -> Result<[f64; COUNTERS.len()], String> {
        self.info("stats").map(|info| COUNTERS.map(|name| workload::field(&info, name) as f64))
    }

    /// Runs a pipeline of `line` on each core. Each `?` becomes a key of its own.
    fn traffic(&mut self, cores: usize, line: &str) -> Result<Traffic, String> {
        (self.config.appendonly, self.config.maxmemory, self.config.spread_connections) = (false, 0, true);
        self.config.notify_keyspace_events = Default::default();
        self.config.dir = kvconfig::structures::Directory(self.world.borrow().disk.root());
        self.life = Some(Life::begin(&self.world, self.config.clone(), cores));
        let before = self.counters()?;
        let sockets: Vec<usize> = (0..cores).map(|_| self.world.borrow_mut().connect().expect("the node listens")).collect();
        let is_spread = |simulation: &mut Self| simulation.world.borrow().sockets.iter().all(|(_, socket)| socket.is_read());
        self.wait_for(is_spread, |_| "clients are not accepted".to_owned())?;
        let mut keys = (0..).map(|number| format!("key:{number}"));
        for &socket in &sockets {
            let mut word = |word| if word == "?" { keys.next().expect("keys never end") } else { String::from(word) };
            let lines: String =
                (0..PIPELINE).map(|_| line.split(' ').map(&mut word).collect::<Vec<_>>().join(" ") + "\r\n").collect();
            self.world.borrow_mut().sockets[socket].room = usize::MAX;
            self.world.borrow_mut().client_sends(socket, lines.as_bytes());
        }
        let is_answered = |simulation: &mut Self| {
            let world = simulation.world.borrow();
            sockets.iter().all(|&socket| workload::replies(&world.sockets[socket].to_client).len() == PIPELINE)
        };
        self.wait_for(is_answered, |_| format!("nobody answers {line}"))?;
        // Asking for the counters takes messages too.
        let (after, again) = (self.counters()?, self.counters()?);
        let by_core = String::from_utf8_lossy(&self.info("cores")?).into_owned();
        let commands = by_core.split([',', '\r']).filter_map(|field| field.strip_prefix("commands=")?.parse::<f64>().ok());
        Ok(Traffic {
            counts: std::array::from_fn(|at| ((after[at] - before[at]) - (again[at] - after[at])) / (cores * PIPELINE) as f64),
            busiest: commands.clone().fold(0.0, f64::max) * cores as f64 / commands.sum::<f64>(),
        })
    }
}

/// Checks that no core runs more than twice its share, and that a command takes at most `messages(cores)` messages.
fn check(line: &str, messages: impl Fn(f64) -> f64) {
    for cores in CORES {
        scripted(1, 0, 1, |simulation| {
            let traffic = simulation.traffic(cores, line)?;
            println!("{line}, {cores} cores: {COUNTERS:?} {traffic:.2?}");
            let is_right = traffic.counts[0] > 0.0 && traffic.counts[0] <= messages(cores as f64) && traffic.busiest <= 2.0;
            is_right.then_some(()).ok_or(format!("{line} on {cores} cores: {traffic:?}"))
        });
    }
}

#[test]
fn a_command_takes_at_most_a_round_trip_for_each_key() {
    check("GET ?", |_| 2.0);
    check("MGET ? ? ?", |_| 6.0);
    check("MSET ? 1 ? 1", |_| 4.0);
}

#[test]
fn borrowed_keys_take_at_most_three_messages_each() {
    check("LMOVE ? ? LEFT RIGHT", |_| 6.0);
}

#[test]
fn a_pipeline_shares_the_messages_to_all_shards() {
    check("DBSIZE", |cores| cores / 4.0);
}
