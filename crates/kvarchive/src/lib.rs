//! kvarchive: `kvcore --archive` keeps the replication stream in a store, and `kvcore --restore` brings back any second of it.
//!
//! It talks to nodes as their clients and replicas do. `docs/design/archive.md` has the layout and the reasons.
//!
//! | file | job |
//! |---|---|
//! | `store`, `directory`, `bucket`, `fault` | how long a store is tried; its two kinds; why it has failed |
//! | `credentials`, `transport` | the keys for a bucket; its connections |
//! | `object`, `moment`, `time`, `check` | the names and contents of objects; those that `--to` needs; its spellings; reads them all |
//! | `catalog`, `retention` | what a listing can restore, and what it can do without; no I/O |
//! | `source`, `discovery` | connections to nodes; which of them are the primaries |
//! | `archiver`, `follower`, `base`, `metrics` | the process of `--archive`; one shard's stream; its snapshots; its state |
//! | `owner`, `sampler`, `messages`, `spool`, `spill` | whose archive it is; times for Redis; blanks PUBLISH; logs and bases that wait |
//! | `restore`, `node_directory`, `live` | the actions of `--restore`; that of `--dir`; that of `--into` |
//! | `commands`, `vocabulary`, `writes`, `expiries` | a stream's commands; their names; their positions and times; the keys' expiries |
//! | `survey`, `deletions`, `history` | reads all writes; finds what has removed keys; shows those of some keys |
//! | `omission`, `replay`, `queues` | what `--without` names; the stream without it; pops and lists in an undo |
//! | `loader`, `files`, `private`, `scratch`, `shift` | a shard's data: as files, in a closed directory, in a node, with later expiries |
//! | `copy`, `selection`, `snapshot`, `dump`, `target`, `tally` | keys into another node: which, their names, their values, that node, the result |
//! | `indexes`, `rules`, `functions` | what a copy brings back besides keys |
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
mod dump;
mod expiries;
mod fault;
mod files;
mod follower;
mod functions;
mod history;
mod indexes;
mod live;
mod loader;
mod messages;
mod metrics;
mod moment;
mod node_directory;
mod object;
mod omission;
mod options;
mod owner;
mod private;
mod queues;
mod replay;
mod report;
mod restore;
mod retention;
mod rules;
mod sampler;
mod scratch;
mod selection;
mod shift;
mod snapshot;
mod source;
mod spill;
mod spool;
mod store;
mod survey;
mod tally;
mod target;
mod time;
mod transport;
mod vocabulary;
mod writes;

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

/// The exit code of a restore that has come to its end, but has left something out.
const PARTIAL: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Whole,
    /// Something is left out, and has been named.
    Partial,
}

/// Runs `--archive` until a signal ends it, or `--restore` to its end.
pub fn run(options: &Options, tls: MakeTls) -> ExitCode {
    let work = async {
        if let Some(directory) = &options.keeper_of {
            return private::keep(directory).map(|()| Outcome::Whole);
        }
        match (&options.archive, &options.restore) {
            (Some(url), _) => archiver::run(url, options, tls).await.map(|()| Outcome::Whole),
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
        Ok(Outcome::Whole) => ExitCode::SUCCESS,
        Ok(Outcome::Partial) => ExitCode::from(PARTIAL),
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
