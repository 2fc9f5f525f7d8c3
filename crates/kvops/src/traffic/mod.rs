//! `kvcore --record` and `kvcore --replay`: whether kvcore answers a user's own traffic as their server does, and at what cost.
//!
//! | file | job |
//! |---|---|
//! | `record/` | turns a server's MONITOR into a recording, and watches that server meanwhile |
//! | `file` | the format of a recording |
//! | `command` | a recorded command; the commands that are neither stored whole nor replayed |
//! | `replay/` | starts servers, sends them a recording, and reports |
//! | `options` | what the user says |

mod command;
mod file;
mod options;
mod record;
mod replay;

pub use options::Options;

use crate::Trouble;
use crate::access::{PlainValue, TlsFiles};
use crate::client::new_runtime;
use crate::info::Fields;
use crate::terminal::{printable, say};
use command::Words;
use indicatif::HumanCount;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_rustls::rustls::ClientConfig;

/// The exit code after trouble.
const FAILED: u8 = 2;

/// Divides a line by Redis's rules of quoting.
type Split = fn(&[u8]) -> Option<Words>;

/// Records or replays. `plain_value` takes a password out of its file. `tls` is called for a `rediss://` address; its error is a
/// message for the user.
pub fn run(
    options: &Options,
    split: Split,
    plain_value: PlainValue,
    tls: fn(&TlsFiles<'_>) -> Result<Arc<ClientConfig>, String>,
) -> ExitCode {
    if let (Some(parent), Some(program)) = (options.server_of, &options.beside) {
        say(&replay::become_server(parent, program));
        return ExitCode::from(FAILED);
    }
    let work = async {
        let mut stop = Stop::new().map_err(|error| error.to_string())?;
        match (&options.record, &options.replay) {
            (Some(path), _) => record::run(path, &options.access(&tls, plain_value)?, options, split, &mut stop).await,
            (_, Some(path)) => tokio::select! {
                is_same = replay::run(path, options) => is_same,
                () = stop.signalled() => Err("it was interrupted".to_owned()),
            },
            _ => Err("give --record or --replay".to_owned()),
        }
    };
    let outcome = new_runtime().map_err(|error| error.to_string()).and_then(|runtime| {
        let outcome = tokio::task::LocalSet::new().block_on(&runtime, work);
        // A lookup of a host name may still hang.
        runtime.shutdown_background();
        outcome
    });
    match outcome {
        Ok(is_fine) => ExitCode::from(u8::from(!is_fine)),
        Err(trouble) => {
            say(&format!("The {} has failed: {trouble}", if options.record.is_some() { "recording" } else { "replay" }));
            ExitCode::from(FAILED)
        }
    }
}

/// The signals that ask a tool to end. They no longer end the process by themselves.
struct Stop([Signal; 3]);

impl Stop {
    fn new() -> io::Result<Stop> {
        Ok(Stop([signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?]))
    }

    async fn signalled(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

/// Makes a new file that only its owner can read.
fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

/// A word that nobody can guess.
fn random_word() -> Result<String, Trouble> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| format!("there are no random numbers: {error}"))?;
    Ok(hex::encode(bytes))
}

/// Such as "Redis 8.8.0", from INFO.
fn make_and_version(info: &Fields<'_>) -> String {
    let makes = [("kvcore", "kvcore_version"), ("Valkey", "valkey_version"), ("Redis", "redis_version")];
    let found = makes.into_iter().find(|(_, field)| info.has(field));
    found.map_or("a server".to_owned(), |(make, field)| format!("{make} {}", printable(info.text(field))))
}

/// "1 command", "2,000 commands".
fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", HumanCount(count), if count == 1 { "" } else { "s" })
}
