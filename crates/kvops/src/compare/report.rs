//! What the user sees. Findings and the summary go to standard output; warnings and the progress bar go to standard error.
//!
//! Findings are printed as they come, so their number takes no memory. All that a server has said is printed as ASCII.

use super::{Trouble, Verdict};
use crate::terminal::{print, quoted};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::collections::HashSet;
use std::hash::BuildHasher;
use std::time::Duration;

/// Of the two sides.
pub(crate) const NAMES: [&str; 2] = ["A", "B"];
/// SCAN may return a key twice. So many listed keys are remembered, in order to list them once.
const REMEMBERED_MAX: usize = 100_000;

/// Why a key is listed.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Different,
    /// It differed at each look, but both sides changed between the looks.
    Changing,
    Unreadable,
}

pub(crate) struct Report {
    /// Hidden unless standard error is a terminal.
    bar: ProgressBar,
    /// Keys that the scans of each side have returned.
    scanned: [u64; 2],
    /// Listed keys, by `Kind`.
    listed: [u64; 3],
    has_different_definition: bool,
    has_compared_users: bool,
    /// Hashes of listed keys with their databases.
    remembered: HashSet<u64>,
}

impl Report {
    /// `keys`: how many both sides have together.
    pub(crate) fn new(keys: u64) -> Report {
        let style = ProgressStyle::with_template("{wide_bar} {percent}% of {human_len} keys in A and B, {eta} left");
        let bar = ProgressBar::new(keys).with_style(style.expect("a valid template")).with_finish(ProgressFinish::AndClear);
        bar.enable_steady_tick(Duration::from_millis(200));
        Report {
            bar,
            scanned: [0; 2],
            listed: [0; 3],
            has_different_definition: false,
            has_compared_users: false,
            remembered: HashSet::new(),
        }
    }

    pub(crate) fn count_scanned(&mut self, side: usize, keys: usize) {
        self.scanned[side] += keys as u64;
        self.bar.inc(keys as u64);
    }

    pub(crate) fn list(&mut self, kind: Kind, database: u32, key: &[u8], text: &str) -> Result<(), Trouble> {
        let hash = self.remembered.hasher().hash_one((database, key));
        if self.remembered.contains(&hash) {
            return Ok(());
        }
        if self.remembered.len() < REMEMBERED_MAX {
            self.remembered.insert(hash);
        }
        self.listed[kind as usize] += 1;
        let word = ["different", "changing", "unreadable"][kind as usize];
        self.bar.suspend(|| print(&format!("{word:<10} db{database} {}: {text}", quoted(key))))
    }

    /// `noun`: "index" or "user".
    pub(crate) fn list_definition(&mut self, noun: &str, name: &[u8], text: &str) -> Result<(), Trouble> {
        self.has_different_definition = true;
        self.bar.suspend(|| print(&format!("different  {noun} {}: {text}", quoted(name))))
    }

    pub(crate) fn note_compared_users(&mut self) {
        self.has_compared_users = true;
    }

    pub(crate) fn has_differences(&self) -> bool {
        self.has_different_definition || self.listed[Kind::Different as usize] > 0
    }

    /// Prints the summary.
    pub(crate) fn finish(self, allows_changing: bool) -> Result<Verdict, Trouble> {
        self.bar.finish_and_clear();
        let ([a, b], [different, changing, unreadable]) = (self.scanned, self.listed);
        let (verdict, sentence) = match self.listed {
            _ if self.has_differences() => (Verdict::Different, "A and B differ."),
            [0, 0, 0] => (Verdict::Same, "A and B are the same."),
            [0, _, 0] if allows_changing => (Verdict::Same, "A and B are the same, apart from keys that kept changing."),
            _ => (Verdict::Unknown, "No difference was found, but the listed keys could not be compared."),
        };
        let users = if self.has_compared_users { "" } else { " Their users were not compared." };
        print(&format!(
            "Keys: {a} in A, {b} in B; {different} different, {changing} changing, {unreadable} unreadable.\n{sentence}{users}"
        ))?;
        Ok(verdict)
    }
}
