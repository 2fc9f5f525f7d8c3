//! Runs a node in virtual time, for `perf/predict`.
//!
//! ```text
//! virtual_time FOLDER
//!     measures this machine's costs, and prints them as NAME=NANOSECONDS
//! virtual_time FOLDER CORES CONNECTIONS WINDOWS WINDOW_MS DATA_FILE BATCHES_FILE [file] [replica] [spread] NAME=NANOSECONDS...
//!     prints a line for each window: batches a second, messages for a batch, the share of charged costs, the peers thread's load,
//!     each core's load
//! ```
//!
//! FOLDER must be empty. The batches are in the format of `perf/load.c`.

use kvcore::prediction::{Costs, Experiment, run};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: kvcore::CountingAllocator = kvcore::CountingAllocator;

fn batches(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let next = || {
        let (length, rest) = bytes.split_first_chunk()?;
        let batch;
        (batch, bytes) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        Some(batch.to_vec())
    };
    std::iter::from_fn(next).collect()
}

fn experiment(words: &[&str], folder: &Path) -> Result<Experiment, Box<dyn Error>> {
    let [cores, connections, windows, window_ms, data, file, flags @ ..] = words else { return Err("too few words".into()) };
    Ok(Experiment {
        cores: cores.parse()?,
        folder: folder.to_owned(),
        has_file: flags.contains(&"file"),
        has_replica: flags.contains(&"replica"),
        is_spread: flags.contains(&"spread"),
        data: std::fs::read(data)?,
        batches: batches(&std::fs::read(file)?),
        connections: connections.parse()?,
        windows: windows.parse()?,
        window: Duration::from_millis(window_ms.parse()?),
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (folder, words) = words.split_first().ok_or("usage: see perf/virtual_time.rs")?;
    if words.is_empty() {
        Costs::measure(Path::new(folder))?.fields().iter().for_each(|(name, nanos)| println!("{name}={nanos:.3}"));
        return Ok(());
    }
    let mut costs = Costs::default();
    for (name, nanos) in costs.fields() {
        let given = words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        *nanos = given.ok_or(format!("the cost {name} is missing"))?.parse()?;
    }
    for mut window in run(experiment(words, Path::new(folder))?, costs)? {
        window.loads.rotate_right(1);
        let loads: Vec<String> = window.loads.iter().map(|load| format!("{load:.3}")).collect();
        println!("{:.1} {:.2} {:.3} {}", window.batches_a_second, window.messages, window.charged, loads.join(" "));
    }
    Ok(())
}
