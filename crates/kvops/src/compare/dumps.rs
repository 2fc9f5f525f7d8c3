//! Values of extension types, such as arrays. They are compared by their DUMP payloads, so that a new type needs no code here.
//!
//! Makes may encode equal values differently, so payloads that differ are decoded and encoded again. A server cannot send a DUMP
//! in slices, so huge values other than filters are left unread.

use super::digest::hash;
use super::filters;
use super::values::{Finding, Found, Look, SLICE_BYTES, difference};
use crate::client::Value;
use crate::terminal::printable;
use std::hash::Hash;

/// The largest value that is read, by MEMORY USAGE.
const BYTES_MAX: usize = 64 << 20;

/// What the comparison needs to know about extension types.
#[derive(Clone, Copy)]
pub struct Extensions {
    /// Whether a reply to TYPE names one.
    pub has_name: fn(&[u8]) -> bool,
    /// Bytes that are equal for the DUMP payloads of equal values. `None`: the payload cannot be decoded.
    pub canonical: fn(&[u8]) -> Option<Vec<u8>>,
}

impl Look<'_> {
    /// Compares a key that has the extension type `kind` on both sides.
    pub(crate) async fn dumps(&self, kind: &[u8]) -> Found {
        let unreadable = |why| Finding::Unreadable(format!("a value of the type {} cannot be compared {why}", printable(kind)));
        let estimate = self.estimate().await;
        if let Some(name) = filters::scan_command(kind).filter(|_| estimate.is_none_or(|bytes| bytes > SLICE_BYTES)) {
            let hashes = [self.hash_of_filter(0, name).await?, self.hash_of_filter(1, name).await?];
            return verdict(hashes[0] == hashes[1], &hashes);
        }
        let bytes = estimate.ok_or_else(|| unreadable("without MEMORY USAGE".to_owned()))?;
        if bytes > BYTES_MAX {
            return Err(unreadable(format!("above {} MiB", BYTES_MAX >> 20)));
        }
        let _reservation = self.rounds.reserve(bytes).await;
        let dumps = self.both(self.command("DUMP")).await?;
        let are_same = match &dumps {
            [a, b] if a == b => true,
            [Value::Bytes(a), Value::Bytes(b)] => match [a, b].map(|dump| (self.extensions.canonical)(dump)) {
                [Some(a), Some(b)] => a == b,
                _ => return Err(unreadable("in this encoding".to_owned())),
            },
            // The key has gone from one side.
            _ => false,
        };
        verdict(are_same, &dumps)
    }

    /// A hash of one side's payload, or only of its size if that is large.
    pub(crate) async fn digest_of_dump(&self, side: usize, kind: &[u8]) -> u64 {
        if let Some(name) = filters::scan_command(kind) {
            return self.hash_of_filter(side, name).await.unwrap_or_default();
        }
        let size = self.rounds.ask(side, self.command("MEMORY USAGE")).await;
        match size.text().parse::<usize>() {
            Ok(bytes @ ..=BYTES_MAX) => {
                let _reservation = self.rounds.reserve(bytes).await;
                hash(self.rounds.ask(side, self.command("DUMP")).await)
            }
            _ => hash(&size),
        }
    }
}

fn verdict(are_same: bool, contents: &[impl Hash; 2]) -> Found {
    if are_same { Ok(()) } else { Err(difference("the values differ".to_owned(), "dump", contents)) }
}
