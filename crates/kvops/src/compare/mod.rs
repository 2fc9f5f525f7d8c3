//! `kvcore --compare A B`: whether two servers or clusters of any make hold the same data, for the same users.
//!
//! It only reads, with commands that Redis 7.0 has, and compares contents: DUMP and DEBUG DIGEST differ between makes. Only
//! values of extension types are read with DUMP, and decoded.
//!
//! | file | job |
//! |---|---|
//! | `walk` | scans the keys, and decides when a difference counts |
//! | `values`, `hashes`, `streams`, `hyperloglog`, `dumps` | compare one key |
//! | `indexes` | compares the definitions of search indexes |
//! | `users` | compares the users and what they may do |
//! | `digest` | tells whether a key changes on one side |
//! | `rounds` | puts the commands for many keys into one pipeline |
//! | `side`, `topology`, `node` | send each command to the server that has its key |
//! | `options`; `report` | what the user says; what the user is told |
//!
//! Invariant: the exit code is 0 only if both scans have ended, and no reply was an unexpected error.

mod digest;
mod dumps;
mod filters;
mod hyperloglog;
mod indexes;
mod node;
mod options;
mod report;
mod rounds;
mod side;
mod streams;
mod subkeys;
mod topology;
mod users;
mod values;
mod vector_sets;
mod walk;

pub use crate::access::TlsFiles;
pub use dumps::Extensions;
pub use options::Options;
pub use topology::{SLOTS, slot_of};

use crate::Trouble;
use crate::access::{MakeTls, PlainValue};
use crate::client::new_runtime;
use crate::terminal::say;
use futures_lite::future::try_zip;
use report::Report;
use side::Side;
use std::process::ExitCode;
use std::sync::Arc;
use tokio_rustls::rustls::ClientConfig;

/// How often the comparison begins, if a cluster's slots move each time.
const ATTEMPTS_MAX: usize = 3;

/// The exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Same = 0,
    Different = 1,
    Unknown = 2,
}

/// Compares, and prints the result. `plain_value` takes a password out of its file. `tls` is called for each `rediss://` address;
/// its error is a message for the user.
pub fn run(
    options: &Options,
    extensions: Extensions,
    plain_value: fn(&[u8]) -> Vec<u8>,
    tls: impl Fn(&TlsFiles<'_>) -> Result<Arc<ClientConfig>, String>,
) -> ExitCode {
    let runtime = new_runtime().map_err(|error| error.to_string());
    let compared = runtime.and_then(|runtime| runtime.block_on(compare(options, extensions, plain_value, &tls)));
    let verdict = compared.unwrap_or_else(|trouble| {
        say(&format!("The comparison has failed: {trouble}"));
        Verdict::Unknown
    });
    ExitCode::from(verdict as u8)
}

async fn compare(
    options: &Options,
    extensions: Extensions,
    plain_value: PlainValue,
    tls: &MakeTls<'_>,
) -> Result<Verdict, Trouble> {
    let a = options.access(0, tls, plain_value)?;
    let b = options.access(1, tls, plain_value)?;
    for _ in 0..ATTEMPTS_MAX {
        let mut sides: [Side; 2] = try_zip(Side::open(&a), Side::open(&b)).await?.into();
        side::leave_out_shared_nodes(&mut sides);
        let mut report = Report::new(sides.iter().map(Side::keys).fold(0, u64::saturating_add));
        indexes::compare(&mut sides, &mut report).await?;
        if !options.skips_users {
            users::compare(&mut sides, &mut report).await?;
        }
        walk::compare_all(&mut sides, options, extensions, &mut report).await?;
        if report.has_differences() || !(sides[0].has_moved_slots().await? || sides[1].has_moved_slots().await?) {
            return report.finish(options.allows_changing);
        }
        drop(report);
        say("Slots have moved meanwhile, so the scan may have missed keys. Its result does not count.");
    }
    Err("the slots keep moving; compare when the resharding has ended".to_owned())
}
