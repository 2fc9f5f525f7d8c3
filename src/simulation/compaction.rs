//! Defragmentation and compression in the simulated node. The oracle knows of neither, so any effect on the data is a fault.

use super::End;
use super::scripted::scripted;
use super::workload::{self, Grammar};
use kvconfig::Config;

/// Commands that make values worth compressing.
pub(crate) const LINES: [&str; 4] =
    ["SET k compressible", "SET k compressible", "RPUSH k compressible", "CONFIG SET compress-idle-ms n"];

/// Makes a node move all blocks again and again, a few at a time, and compress what was not used for a millisecond.
pub(crate) fn configure(config: &mut Config) {
    (config.active_defrag_ignore_bytes, config.active_defrag_max_scan_fields, config.active_defrag_cycle_us) = (1, 30, 0);
    config.compress_idle_ms = 1;
}

#[test]
fn values_move_and_are_compressed_beside_transactions_and_saves() {
    let others =
        ["MGET k k", "RENAME k k", "APPEND k v", "LMOVE k k LEFT RIGHT", "SADD k compressible", "COPY k k REPLACE", "DEL k"];
    let (fields, sums) = (["active_defrag_hits", "kvcore_decompressions"], std::cell::RefCell::new([0; 2]));
    scripted(12, 3, 2, |simulation| {
        simulation.grammar = Grammar::of(&[&LINES[..3], &others].concat(), 10);
        configure(&mut simulation.config);
        simulation.begin();
        for end in [End::Killed, End::Shutdown] {
            for _ in 0..6 {
                (0..300).try_for_each(|_| simulation.step(false))?;
                simulation.rest()?;
                (0..300).try_for_each(|_| simulation.step(true))?;
                let replies = simulation.ask(&simulation.world.clone(), &["INFO stats", "BGREWRITEAOF"].map(str::to_owned))?;
                sums.borrow_mut().iter_mut().zip(fields).for_each(|(sum, name)| *sum += workload::field(&replies[0], name));
            }
            simulation.end(end)?;
        }
        simulation.rest()
    });
    assert!(sums.borrow().iter().all(|&sum| sum > 100), "{sums:?}");
}

#[test]
fn deep_chunks_are_compressed_beside_transactions_and_saves() {
    let lines = [
        "RPUSH k compressible compressible compressible",
        "LPUSH k compressible",
        "LSET k 2 compressible",
        "LREM k 0 compressible",
        "LMOVE k k LEFT RIGHT",
        "LRANGE k 1 5",
        "LTRIM k 1 12",
        "COPY k k REPLACE",
    ];
    scripted(4, 3, 2, |simulation| {
        simulation.grammar = Grammar::of(&lines, 10);
        configure(&mut simulation.config);
        simulation.config.list_max_listpack_size = 2;
        simulation.config.list_compress_depth = 1;
        simulation.begin();
        for end in [End::Killed, End::Shutdown] {
            for _ in 0..3 {
                (0..300).try_for_each(|_| simulation.step(false))?;
                simulation.rest()?;
                simulation.ask(&simulation.world.clone(), &["BGREWRITEAOF".to_owned()])?;
            }
            simulation.end(end)?;
        }
        simulation.rest()
    });
}
