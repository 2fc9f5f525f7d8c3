//! The way through all keys, and the decision when a difference counts.
//!
//! In each database, every key of A is compared with B; then A is asked whether it has each key of B. A key that differs is a
//! suspect: a replica may lag, or a client may have written between the two reads. It is looked at again after growing pauses,
//! while the scan goes on, and is cleared as soon as both sides are the same once.
//!
//! If the finding varies, somebody writes the key. Each side is then watched by itself, because a finding cannot tell a busy replica
//! from one that has stopped: the location of the first difference moves in both cases.

use super::dumps::Extensions;
use super::node::Command;
use super::report::{Kind, Report};
use super::rounds::Rounds;
use super::side::Side;
use super::values::{Finding, Found, Look};
use super::{Options, Trouble};
use crate::client::Value;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::time::{Duration, Instant};

/// Most keys that are compared at a time.
const BATCH_KEYS_MAX: usize = 1000;
/// The COUNT of the first SCAN. It doubles while the names of the keys stay below `BATCH_BYTES`.
const BATCH_KEYS_FIRST: usize = 16;
const BATCH_BYTES: usize = 256 << 10;
/// How often a suspect is looked at again. Each pause is twice the one before, and together they make `--compare-patience`.
const LOOKS_AGAIN: u32 = 5;
/// A suspect whose finding varies is looked at until it has so many digests, or both sides have changed.
const DIGESTS_MIN: u32 = 3;
/// The scan waits while the suspects take more memory than this.
const SUSPECTS_BYTES_MAX: usize = 16 << 20;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Suspect {
    /// When it is looked at next. Suspects are ordered by this.
    due: Instant,
    key: Vec<u8>,
    /// How often it has differed.
    looks: u32,
    /// Of the last finding.
    fingerprint: u64,
    /// How often the sides' digests were taken. That begins when the finding varies.
    digests_taken: u32,
    /// The last ones.
    digests: [u64; 2],
    /// Whether each side's digest has varied.
    has_changed: [bool; 2],
}

/// The comparison of one database.
struct Walk<'a, 'b> {
    sides: &'a mut [Side<'b>; 2],
    options: &'a Options,
    extensions: Extensions,
    report: &'a mut Report,
    database: u32,
    suspects: BinaryHeap<Reverse<Suspect>>,
    suspects_bytes: usize,
}

pub(crate) async fn compare_all(
    sides: &mut [Side<'_>; 2],
    options: &Options,
    extensions: Extensions,
    report: &mut Report,
) -> Result<(), Trouble> {
    let nodes = sides.iter().flat_map(|side| &side.nodes);
    // Database 0 is scanned even if it seems empty, so that a server that refuses to be read is noticed.
    let databases: BTreeSet<u32> = nodes.flat_map(|node| node.keys.keys().copied()).chain([0]).collect();
    for database in databases {
        let mut walk = Walk { sides, options, extensions, report, database, suspects: BinaryHeap::new(), suspects_bytes: 0 };
        for side in 0..2 {
            for node in walk.sides[side].scanned.clone() {
                walk.scan(side, node).await?;
            }
        }
        walk.look_again(0).await?;
    }
    Ok(())
}

impl Walk<'_, '_> {
    async fn scan(&mut self, side: usize, node: usize) -> Result<(), Trouble> {
        let (mut cursor, mut count) = (0, BATCH_KEYS_FIRST);
        loop {
            let (next, mut keys) = self.sides[side].nodes[node].scan(self.database, cursor, count).await?;
            let (found, bytes) = (keys.len(), keys.iter().map(Vec::len).sum::<usize>());
            if side == 1 {
                keys = self.absent_from_a(keys).await?;
            }
            let due = Instant::now();
            let new =
                |key| Suspect { due, key, looks: 0, fingerprint: 0, digests_taken: 0, digests: [0; 2], has_changed: [false; 2] };
            self.look(keys.into_iter().map(new).collect()).await?;
            self.report.count_scanned(side, found);
            self.look_again(SUSPECTS_BYTES_MAX).await?;
            if next == 0 {
                return Ok(());
            }
            (cursor, count) = (next, if bytes < BATCH_BYTES { BATCH_KEYS_MAX.min(count * 2) } else { count.div_ceil(2) });
        }
    }

    /// The keys that A does not confirm. The scan of A has compared the others.
    async fn absent_from_a(&mut self, keys: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Trouble> {
        let commands: Vec<Command> = keys.iter().map(|key| Command::new("EXISTS", key)).collect();
        let replies = self.sides[0].ask(self.database, &commands).await?;
        Ok(keys.into_iter().zip(replies).filter(|(_, reply)| *reply != Value::Integer(1)).map(|(key, _)| key).collect())
    }

    /// Looks at the suspects that are due, and waits for others until the rest takes at most `bytes_max`.
    async fn look_again(&mut self, bytes_max: usize) -> Result<(), Trouble> {
        let mut now = Instant::now();
        while let Some(Reverse(first)) = self.suspects.peek() {
            if first.due > now {
                if self.suspects_bytes <= bytes_max {
                    break;
                }
                tokio::time::sleep_until(first.due.into()).await;
                now = Instant::now();
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while batch.len() < BATCH_KEYS_MAX
                && bytes < BATCH_BYTES
                && self.suspects.peek().is_some_and(|next| next.0.due <= now)
            {
                batch.extend(self.suspects.pop().map(|next| next.0).inspect(|suspect| bytes += suspect.bytes()));
            }
            self.suspects_bytes -= bytes;
            self.look(batch).await?;
        }
        Ok(())
    }

    async fn look(&mut self, mut batch: Vec<Suspect>) -> Result<(), Trouble> {
        let (rounds, tolerance_ms, extensions) = (&Rounds::default(), self.options.tolerance_ms, self.extensions);
        let looks = batch.iter_mut().map(|suspect| suspect.look(rounds, tolerance_ms, extensions));
        let results = rounds.run(self.sides, self.database, looks).await?;
        let now = Instant::now();
        for (suspect, result) in batch.into_iter().zip(results) {
            match result {
                Ok(()) => {}
                Err(Finding::Trouble(trouble)) => return Err(trouble),
                Err(Finding::Unreadable(text)) => self.report.list(Kind::Unreadable, self.database, &suspect.key, &text)?,
                Err(Finding::Difference { text, .. }) => {
                    if let Some(kind) = suspect.verdict() {
                        self.report.list(kind, self.database, &suspect.key, &text)?;
                        continue;
                    }
                    let patience = Duration::from_secs(self.options.patience_seconds.into());
                    let due = now + patience * (1 << (suspect.looks.min(LOOKS_AGAIN) - 1)) / ((1 << LOOKS_AGAIN) - 1);
                    self.suspects_bytes += suspect.bytes();
                    self.suspects.push(Reverse(Suspect { due, ..suspect }));
                }
            }
        }
        Ok(())
    }
}

impl Suspect {
    async fn look(&mut self, rounds: &Rounds, tolerance_ms: u32, extensions: Extensions) -> Found {
        let look = Look { rounds, key: &self.key, tolerance_ms, extensions };
        let result = look.compare().await;
        let Err(Finding::Difference { fingerprint, .. }) = result else { return result };
        let has_varied = self.digests_taken > 0 || (self.looks > 0 && fingerprint != self.fingerprint);
        if has_varied {
            for side in 0..2 {
                if !self.has_changed[side] {
                    let digest = look.digest(side).await;
                    self.has_changed[side] = self.digests_taken > 0 && digest != self.digests[side];
                    self.digests[side] = digest;
                }
            }
            self.digests_taken += 1;
        }
        (self.looks, self.fingerprint) = (self.looks + 1, fingerprint);
        result
    }

    /// `None`: it is to be looked at again.
    fn verdict(&self) -> Option<Kind> {
        if self.looks <= LOOKS_AGAIN {
            None
        } else if self.has_changed == [true; 2] {
            Some(Kind::Changing)
        } else {
            // If only one side changes, the other one does not follow it.
            (self.digests_taken == 0 || self.digests_taken >= DIGESTS_MIN).then_some(Kind::Different)
        }
    }

    fn bytes(&self) -> usize {
        size_of::<Suspect>() + self.key.len()
    }
}
