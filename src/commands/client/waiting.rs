//! CLIENT UNBLOCK, PAUSE and UNPAUSE: unblocking and pausing other clients.

use super::{ADMIN, SPEC};
use crate::commands::help;
use crate::core::Core;
use crate::core::client::Blocked;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::counters::Ending;
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command, Revision};
use kvshard::family::blocking::integer_timeout_ms;
use kvshard::keyspace::ClientId;
use kvshard::{Change, Error, Reply, Spec};
use std::sync::atomic::Ordering;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

pub(crate) static UNBLOCK: NodeCommand = Command {
    spec: Spec {
        name: "client|unblock",
        since: "5.0.0",
        summary: "Ends another connection's wait in a blocking command.",
        complexity: "O(log N) where N is the number of client connections",
        arity: -3,
        flags: ADMIN,
        args: &[
            Arg::new("client-id", ArgKind::Integer),
            Arg::new(
                "timeout_error",
                ArgKind::OneOf(&[
                    Arg::new("timeout", ArgKind::PureToken).token("TIMEOUT"),
                    Arg::new("error", ArgKind::PureToken).token("ERROR"),
                ]),
            )
            .renamed("unblock-type")
            .flags(ArgFlags::OPTIONAL),
        ],
        ..SPEC
    },
    run: unblock,
};

fn unblock(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let error = match c.args.len() {
        3 => None,
        4 if c.args.is(3, "timeout") => None,
        4 if c.args.is(3, "error") => Some(UNBLOCKED),
        4 => return Err(Error::Text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(help::wrong_form(c.args)),
    };
    let own_index = c.command.index;
    let id = kvshard::number::parse_i64(c.args.at(2)).ok_or(Error::NotInteger)?;
    let client = ClientId(id as u64);
    let job = move |core: &mut Core| {
        let Some(index) = core.connections.of_client(client) else { return false };
        // A client whose key has been filled counts as served, although its command has yet to run again.
        let may_end = |blocked: &&Blocked| !blocked.tries_again && blocked.claim();
        let Some(blocked) = core.connections[index].client.blocked.as_deref().filter(may_end) else { return false };
        if !core.counters.counts_ended_waits {
            // In Redis 7.0, a blocked call that another client ends counts as failed, whatever its own client is told.
            core.counters.took(blocked.command.index, 0, Ending::Failed);
        }
        core.connections.add_claimed(client, error);
        true
    };
    let finish = move |core: &mut Core, _: ConnectionId, parts: Vec<bool>, reply: &mut Reply<'_>| {
        let has_released = parts.contains(&true);
        // As in redis-server, CLIENT UNBLOCK itself counts as failed if it makes another client's command end with an error.
        core.counters.commands[own_index].failed += u64::from(has_released && error.is_some());
        reply.integer(i64::from(has_released));
        Ok(())
    };
    // The news of a push that has been answered may need two more messages: a transaction returns the key to its shard, and the shard
    // tells the blocked client's core. An empty round follows each of them. Waiting for the locks could mean waiting for the tier.
    let after_round = |next: Gather| Gather { outlives_client: true, ..Gather::all_then(|_| (), |_| next).in_next_turn() };
    Ok(Action::Gather(after_round(after_round(Gather::all(job, finish).in_next_turn()))))
}

pub(crate) static PAUSE: NodeCommand = Command {
    spec: Spec {
        name: "client|pause",
        since: "2.9.50",
        summary: "Lets all commands, or those that write, wait.",
        arity: -3,
        flags: ADMIN,
        args: &[
            Arg::new("timeout", ArgKind::Integer),
            Arg::new(
                "mode",
                ArgKind::OneOf(&[
                    Arg::new("write", ArgKind::PureToken).token("WRITE"),
                    Arg::new("all", ArgKind::PureToken).token("ALL"),
                ]),
            )
            .flags(ArgFlags::OPTIONAL)
            .since("6.2.0"),
        ],
        history: &[("6.2.0", "A mode: all commands, or those that write.")],
        revisions: &[(Change::RevisedDocs, Revision::Since("3.0.0"))],
        ..SPEC
    },
    run: pause,
};

/// A second pause can make the one in effect longer and stricter, never shorter or laxer.
fn pause(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let writes_only = match c.args.len() {
        3 => false,
        4 if c.args.is(3, "write") => true,
        4 if c.args.is(3, "all") => false,
        4 => return Err(Error::Text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(help::wrong_form(c.args)),
    };
    let now = c.core.view.now();
    let timeout = integer_timeout_ms(c.args.at(2), now, c.core.view.config().redis_version)?;
    // As in Redis 7.0, a deadline that overflows 64 bits wraps into the past.
    let until_ms =
        if timeout == 0 || now.checked_add(timeout).is_none() { SteadyMs::default() } else { c.core.view.steady() + timeout };
    let pause = &c.core.view.node().pause;
    let stricter = pause.active(c.core.view.steady()) == Some(false);
    pause.writes_only.store(writes_only && !stricter, Ordering::SeqCst);
    pause.until_ms.fetch_max(until_ms, Ordering::SeqCst);
    r.ok();
    Ok(Action::Deferred)
}

pub(crate) static UNPAUSE: NodeCommand = Command {
    spec: Spec {
        name: "client|unpause",
        since: "6.2.0",
        summary: "Ends CLIENT PAUSE.",
        complexity: "O(N) Where N is the number of paused clients",
        arity: 2,
        flags: ADMIN,
        ..SPEC
    },
    run: unpause,
};

fn unpause(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    c.core.view.node().pause.until_ms.store(SteadyMs::default(), Ordering::SeqCst);
    Ok(noticed_everywhere())
}

/// Replies OK once every core has seen the change; a core checks the node's state after each job.
fn noticed_everywhere() -> Action {
    let finish = |_: &mut Core, _: ConnectionId, _: Vec<()>, reply: &mut Reply<'_>| {
        reply.ok();
        Ok(())
    };
    Action::Gather(Gather::all(|_| (), finish))
}
