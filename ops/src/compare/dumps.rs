//! Values of extension types, such as arrays. They are compared by their DUMP payloads, so that a new type needs no code here.
//!
//! Makes may encode equal values differently, so payloads that differ are decoded and encoded again. A server cannot send a DUMP
//! in slices, so large values are left unread.

use super::digest::hash;
use super::report::printable;
use super::values::{Finding, Found, Look, difference};
use crate::client::Value;

/// The largest value that is read, by MEMORY USAGE.
const BYTES_MAX: usize = 4 << 20;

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
    pub async fn dumps(&self, kind: &[u8]) -> Found {
        let unreadable = |why| Finding::Unreadable(format!("a value of the type {} cannot be compared {why}", printable(kind)));
        let bytes = self.estimate().await.ok_or_else(|| unreadable("without MEMORY USAGE".to_owned()))?;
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
        if are_same { Ok(()) } else { Err(difference("the values differ".to_owned(), "dump", &dumps)) }
    }

    /// A hash of one side's payload, or only of its size if that is large.
    pub async fn digest_of_dump(&self, side: usize) -> u64 {
        let size = self.rounds.ask(side, self.command("MEMORY USAGE")).await;
        match size.text().parse::<usize>() {
            Ok(..=BYTES_MAX) => hash(self.rounds.ask(side, self.command("DUMP")).await),
            _ => hash(&size),
        }
    }
}
