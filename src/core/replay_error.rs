//! A command of the primary or of an append-only file has failed: [`tell_error`] logs that, and [`skip_or_exit`] draws the consequence.

use super::counters::Counters;
use super::shared::Node;
use super::view::CoreView;
use crate::observe::log;
use kvconfig::Config;
use kvconfig::values::PropagationErrorBehavior;
use kvshard::Error;
use kvshard::keyspace::ClientId;
use kvshard::tier::UNREADABLE;

/// Maximum bytes of an error reply that are logged.
const LOGGED_ERROR_MAX: usize = 4096;

/// Both steps, for a caller that has the whole core and the reply at the same time.
#[cold]
pub(crate) fn handle(view: &CoreView, counters: &mut Counters, client: ClientId, name: &str, reply: &[u8]) {
    tell_error(counters, client, name, reply);
    skip_or_exit(view.node(), view.config(), client);
}

/// Logs and counts an error reply to a command from an append-only file or the primary, as Redis does; no client receives it.
/// Ends the node if the tier is the cause.
#[cold]
pub(crate) fn tell_error(counters: &mut Counters, client: ClientId, name: &str, reply: &[u8]) {
    counters.unexpected_error_replies += 1;
    let text = String::from_utf8_lossy(&reply[..reply.len().min(LOGGED_ERROR_MAX)]);
    let text = log::user_data(text.trim_start_matches('-').trim_end());
    let (this, to) = if client == ClientId::PRIMARY { ("replica", "master") } else { ("server", "AOF-loading-client") };
    log::warning(&format!(
        "== CRITICAL == This {this} is sending an error to its {to}: '{text}' after processing the command '{name}'"
    ));
    // The next read may succeed, and would give a value that lacks this write.
    if matches!(UNREADABLE, Error::Text(text) if reply.get(1..).is_some_and(|reply| reply.starts_with(text.as_bytes()))) {
        log::warning("Fatal: a write could not be replayed, as its value is unreadable in tiering-dir. Exiting.");
        std::process::exit(1);
    }
}

/// Obeys `propagation-error-behavior`. To be called before the command counts as applied, so that the node never acknowledges the
/// command as if it had run.
#[cold]
pub(crate) fn skip_or_exit(node: &Node, config: &Config, client: ClientId) {
    let is_of_primary = client == ClientId::PRIMARY;
    let exits = match config.propagation_error_behavior {
        PropagationErrorBehavior::Ignore => false,
        // As in Redis, a writable replica goes on: its own clients may have caused the error.
        _ if is_of_primary => config.replica_read_only,
        behavior => behavior == PropagationErrorBehavior::Panic,
    };
    if exits {
        log::warning("Fatal: a command could not be replayed, and propagation-error-behavior says to panic. Exiting.");
        std::process::exit(1);
    }
    if is_of_primary {
        node.replication.note_skipped_write();
    }
}
