//! kvarchive: `kvcore --archive` keeps the replication stream in a store, and `kvcore --restore` brings back any second of it.
//!
//! It talks to nodes as their clients and replicas do. `docs/design/archive.md` has the layout and the reasons.
//!
//! | file | job |
//! |---|---|
//! | `store`, `object` | the directory or bucket; the names and contents of objects |
//! | `catalog`, `retention` | what a listing can restore, and what it can do without; no I/O |
//! | `source`, `discovery` | connections to nodes; which of them are the primaries |
//! | `archiver`, `follower`, `base`, `metrics` | the process of `--archive`; one shard's stream; its snapshots; its state |
//! | `restore`, `files`, `commands` | the actions of `--restore`; a moment as append-only files; a stream's commands |
//! | `scratch`, `copy`, `deletions` | a node that loads such files; keys from there to another node; what has removed keys |
//! | `options`, `report` | what the user says; what the user is told |

mod archiver;
mod base;
mod bucket;
mod catalog;
mod check;
mod commands;
mod copy;
mod credentials;
mod deletions;
mod directory;
mod discovery;
mod fault;
mod files;
mod follower;
mod messages;
mod metrics;
mod moment;
mod object;
mod options;
mod owner;
mod report;
mod restore;
mod retention;
mod sampler;
mod scratch;
mod source;
mod spill;
mod spool;
mod store;
mod time;
mod transport;

pub use options::Options;

use kvops::compare::TlsFiles;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tokio_rustls::rustls::ClientConfig;

/// Why the work cannot go on: a message for the user.
type Trouble = String;
/// Makes the configuration for a `rediss://` address. Its error is a message for the user.
pub type MakeTls = fn(&TlsFiles<'_>) -> Result<Arc<ClientConfig>, String>;

/// Runs `--archive` until a signal ends it, or `--restore` to its end.
pub fn run(options: &Options, tls: MakeTls) -> ExitCode {
    let work = async {
        match (&options.archive, &options.restore) {
            (Some(url), _) => archiver::run(url, options, tls).await,
            (_, Some(url)) => tokio::select! {
                outcome = restore::run(url, options, tls) => outcome,
                () = stop_signal() => Err("Interrupted.".to_owned()),
            },
            _ => Err("Give --archive or --restore.".to_owned()),
        }
    };
    let outcome = kvops::client::new_runtime().map_err(|error| error.to_string()).and_then(|runtime| {
        let outcome = tokio::task::LocalSet::new().block_on(&runtime, work);
        // A lookup of a host name may still hang.
        runtime.shutdown_background();
        outcome
    });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(trouble) => {
            report::say(&trouble);
            ExitCode::FAILURE
        }
    }
}

/// Ends at SIGTERM or SIGINT.
async fn stop_signal() {
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt())) else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}
