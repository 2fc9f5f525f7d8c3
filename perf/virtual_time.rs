//! Runs nodes in virtual time, for `perf/predict`. Prints the measured costs, then a line for each experiment that it reads:
//!
//! ```text
//! in   CORES CONNECTIONS WINDOWS WINDOW_MS DATA_FILE BATCHES_FILE [file] [replica] [spread]
//! out  for each window, separated by semicolons: batches a second, each core's load, the peers thread's load
//! ```
//!
//! The batches are in the format of `perf/load.c`. The only argument is a folder for temporary files.

use kvcore::prediction::{Costs, Experiment, run};
use std::error::Error;
use std::path::{Path, PathBuf};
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

fn experiment(line: &str, folder: &Path) -> Result<Experiment, Box<dyn Error>> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let [cores, connections, windows, window_ms, data, file, flags @ ..] = &words[..] else { return Err("too few words".into()) };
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
    let folder = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: virtual_time FOLDER")?);
    let costs = Costs::measure(&folder)?;
    println!("{costs:.3?}");
    for (number, line) in std::io::stdin().lines().enumerate() {
        let folder = folder.join(format!("node-{number}"));
        std::fs::create_dir(&folder)?;
        let windows = run(experiment(&line?, &folder)?, costs)?.into_iter().map(|window| {
            let loads: Vec<String> = window.loads.iter().map(|load| format!("{load:.3}")).collect();
            format!("{:.1} {}", window.batches_a_second, loads.join(" "))
        });
        println!("{}", windows.collect::<Vec<_>>().join(";"));
    }
    Ok(())
}
