//! A connection's line in Redis's format, for CLIENT INFO, CLIENT LIST and the log.
//!
//! Sizes are those of the corresponding buffers of kvcore, 0 where it has none.

use super::client::{Library, Special};
use super::connection::{Connection, Stall};
use super::tracking::Mode;
use crate::observe::clock::SteadyMs;
use kvshard::{Change, Version};
use std::io::Write;

/// A connection's line, with its newline.
pub(crate) fn line(connection: &Connection, now: SteadyMs, args_bytes: usize, version: Version) -> Vec<u8> {
    let link = &connection.link;
    let client = &connection.client;
    let seconds = |since: SteadyMs| now.0 / 1000 - since.0 / 1000;
    let subscriptions = client.subscriptions.as_deref();
    let subscribed = subscriptions.map_or((0, 0, 0), |s| (s.channels.len(), s.patterns.len(), s.shard_channels.len()));
    let transaction = client.transaction.as_deref().filter(|transaction| transaction.open);
    let watched = client.transaction.as_ref().map_or(0, |transaction| transaction.watched.len());
    let watched = if version.has(Change::ClientWatchField) { format!(" watch={watched}") } else { String::new() };
    let mut line = Vec::with_capacity(256);
    // Writing to a vector does not fail.
    let _ = write!(
        line,
        "id={} addr={} laddr={} fd={} name=",
        client.id().0,
        link.socket.peer(),
        link.socket.local(),
        link.socket.fd()
    );
    line.extend_from_slice(client.name.as_deref().unwrap_or_default());
    let _ = write!(
        line,
        " age={} idle={} flags={} db={} sub={} psub={} ssub={} multi={}{watched} qbuf={} qbuf-free={} argv-mem={} multi-mem={}",
        seconds(link.socket.created_ms()),
        seconds(link.last_interaction_ms()),
        flags(connection),
        client.db(),
        subscribed.0,
        subscribed.1,
        subscribed.2,
        transaction.map_or(-1, |transaction| transaction.queue.len() as i64),
        link.input.used(),
        link.input.free(),
        args_bytes,
        transaction.map_or(0, |transaction| transaction.queue_bytes),
    );
    let _ = write!(
        line,
        " rbs={} rbp={} obl={} oll={} omem={} tot-mem={} events={} cmd={} user=",
        link.output.capacity(),
        link.output.buffered().len(),
        link.output.buffered().len(),
        link.output.reorder.len() + usize::from(link.output.is_sending()),
        link.output.pending() - link.output.buffered().len(),
        connection.memory() + args_bytes,
        ["", "r", "w", "rw"][usize::from(link.input.is_receiving()) + 2 * usize::from(link.output.is_sending())],
        client.last_command.map_or("NULL", |command| command.spec.name),
    );
    line.extend_from_slice(&client.user.name);
    let _ = write!(line, " redir={} resp={}", client.redirected_to(), if client.session.resp3 { 3 } else { 2 });
    let unnamed = version.has(Change::ClientLibraryFields).then(Library::default);
    if let Some(library) = client.library.as_deref().or(unnamed.as_ref()) {
        for (field, value) in [(" lib-name=", &library.name), (" lib-ver=", &library.version)] {
            line.extend_from_slice(field.as_bytes());
            line.extend_from_slice(value);
        }
    }
    if version.has(Change::ClientThreadField) {
        line.extend_from_slice(b" io-thread=0");
    }
    if version.has(Change::ClientTotals) {
        // A command that shows its own connection has not ended yet.
        let commands = client.command_count.saturating_sub(u64::from(args_bytes > 0));
        let _ = write!(
            line,
            " tot-net-in={} tot-net-out={} tot-cmds={commands}",
            link.input.total_received(),
            link.output.total_sent()
        );
    }
    line.push(b'\n');
    line
}

/// The letters for a connection's state, `N` for none.
pub(crate) fn flags(connection: &Connection) -> String {
    let link = &connection.link;
    let client = &connection.client;
    let letters = [
        ('O', client.special.has(Special::MONITOR)),
        ('P', client.is_subscribed()),
        ('x', client.in_multi()),
        ('r', client.session.reads_replica),
        ('b', matches!(connection.stall, Stall::Blocked | Stall::Paused)),
        ('t', client.tracking.is_some()),
        ('R', client.tracking.as_ref().is_some_and(|tracking| tracking.is_broken)),
        ('B', client.tracking.as_ref().is_some_and(|tracking| tracking.mode == Mode::Broadcast)),
        ('c', link.closing.is_draining()),
        ('A', link.closing.is_aborted()),
        ('U', link.socket.is_unix()),
        ('e', client.no_evict),
        ('T', client.session.no_touch),
        ('I', client.session.imports),
    ];
    let set: String = letters.iter().filter(|(_, on)| *on).map(|(letter, _)| *letter).collect();
    if set.is_empty() { "N".into() } else { set }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::keyspace::ClientId;

    #[test]
    fn a_new_connection_is_shown_in_the_format_of_redis() {
        let connection =
            Connection::new(ClientId(7), 12, 1, "127.0.0.1:5".into(), "127.0.0.1:6379".into(), false, SteadyMs(10_000));
        let text = String::from_utf8(line(&connection, SteadyMs(13_000), 10, Version::BASE)).expect("ASCII");
        let memory = connection.memory() + 10;
        assert_eq!(
            text,
            format!(
                "id=7 addr=127.0.0.1:5 laddr=127.0.0.1:6379 fd=12 name= age=3 idle=3 flags=N db=0 sub=0 psub=0 ssub=0 multi=-1 qbuf=0 \
                 qbuf-free=0 argv-mem=10 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem={memory} events= cmd=NULL user=default \
                 redir=-1 resp=2\n"
            )
        );
    }
}
