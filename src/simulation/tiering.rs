//! The tier in the simulated node. The oracle does not know of it, so any effect on the data is a fault.
//!
//! The file is real. A transfer is carried out at any later step, and so in any order.

use super::End;
use super::random::Random;
use super::scripted::scripted;
use super::workload::{self, Grammar};
use crate::core::tiering::file::{DirectIo, TierFile, window};
use crate::reactor::{Errno, Token};
use kvconfig::Config;
use kvconfig::values::Text;
use kvshard::tier::BLOCK_BYTES_MIN;
use std::sync::Arc;
use std::sync::mpsc::channel;

/// Makes a node send every value to the tier as soon as possible.
pub(crate) fn configure(config: &mut Config) {
    config.tiering_dir = Text::new("tier");
    config.tiering_max_bytes = 1 << 30;
    config.tiering_eager = true;
}

/// The chance that a transfer is interrupted or does only a part of its bytes, in percent.
const INTERRUPTIONS: usize = 5;

/// A core, and the parts of its completion.
type Ended = (usize, Token, Result<usize, Errno>, Vec<u8>);

#[derive(Default)]
pub(crate) struct TierDevice {
    pending: Vec<(usize, Token, Arc<TierFile>, DirectIo)>,
    /// The chances that a transfer is passed over, and that it fails or reads a wrong byte, in percent.
    pub delays: usize,
    pub faults: usize,
}

impl TierDevice {
    pub(crate) fn begin(&mut self, core: usize, token: Token, file: Arc<TierFile>, io: DirectIo) {
        self.pending.push((core, token, file, io));
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn end(&mut self) {
        self.pending.clear();
    }

    /// `None`: the transfer takes longer.
    pub(crate) fn carry_out(&mut self, index: usize, random: &mut Random) -> Option<Ended> {
        if random.chance(self.delays) {
            return None;
        }
        let (core, token, file, io) = self.pending.swap_remove(index);
        let is_faulty = random.chance(self.faults);
        if is_faulty && (io.is_write || random.chance(50)) {
            return Some((core, token, Err(Errno(libc::EIO)), io.buffer));
        }
        let (report, result) = channel();
        file.begin(io, move |result, buffer| report.send((result.expect("the file works"), buffer)).expect("it is awaited"));
        let (bytes, mut buffer) = result.try_recv().expect("a simulated node's file has no threads");
        if !is_faulty && random.chance(INTERRUPTIONS) {
            let blocks = random.below(bytes / BLOCK_BYTES_MIN);
            return Some((core, token, if blocks == 0 { Err(Errno(libc::EINTR)) } else { Ok(blocks * BLOCK_BYTES_MIN) }, buffer));
        }
        if is_faulty {
            let window = window(&buffer);
            buffer[window].iter_mut().step_by(8).for_each(|byte| *byte ^= 1);
        }
        Some((core, token, Ok(bytes), buffer))
    }
}

/// Runs histories of these commands, and returns the sums of INFO's `fields`.
fn sums_after<const N: usize>(grammar: fn() -> Grammar, faults: usize, fields: [&str; N]) -> [i64; N] {
    let sums = std::cell::RefCell::new([0; N]);
    scripted(20, 4, 6, |simulation| {
        simulation.grammar = grammar();
        simulation.config.maxmemory = 0;
        configure(&mut simulation.config);
        simulation.world.borrow_mut().tier.delays = 80;
        simulation.begin();
        for end in [End::Killed, End::Shutdown] {
            simulation.world.borrow_mut().tier.faults = faults;
            (0..2500).try_for_each(|_| simulation.step(false))?;
            simulation.world.borrow_mut().tier.faults = 0;
            simulation.rest()?;
            let lines = ["DEBUG DIGEST", "INFO tiering", "BGREWRITEAOF"].map(str::to_owned);
            let replies = simulation.ask(&simulation.world.clone(), &lines)?;
            sums.borrow_mut().iter_mut().zip(fields).for_each(|(sum, name)| *sum += workload::field(&replies[1], name) as i64);
            (0..200).try_for_each(|_| simulation.step(false))?;
            simulation.end(end)?;
        }
        simulation.rest()
    });
    sums.into_inner()
}

#[test]
fn commands_transactions_and_scripts_wait_for_slow_reads() {
    const LINES: &[&str] = &[
        "SET k u",
        "APPEND k u",
        "MGET k k",
        "RENAME k k",
        "RPUSH l u",
        "LMOVE l l LEFT RIGHT",
        "BLMOVE l l LEFT RIGHT 0.02",
        "SADD e u",
        "SUNIONSTORE e e e",
        "DEL k",
    ];
    let fields = ["tiering_reads", "tiering_spills", "tiering_blocking_reads"];
    let [reads, spills, blocking] = sums_after(|| Grammar::of(LINES, 10).with_transactions(10), 0, fields);
    assert!(reads > 400 && spills > 400 && blocking == 0, "{reads} reads, {spills} spills, {blocking} blocking reads");
}

#[test]
fn a_failed_read_fails_its_command_and_changes_nothing() {
    const LINES: &[&str] =
        &["SET s u", "APPEND s u", "GET s", "RPUSH l u", "LRANGE l 0 -1", "LMOVE l l LEFT RIGHT", "HSET h u v"];
    let [reads, writes] = sums_after(|| Grammar::of(LINES, 0), 5, ["tiering_read_errors", "tiering_write_errors"]);
    assert!(reads > 3 && writes > 3, "{reads} reads and {writes} writes have failed");
}
