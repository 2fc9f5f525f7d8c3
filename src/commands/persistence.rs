//! Saving by request: SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE.
//!
//! At most one save runs at a time. The handlers reserve it and order it; the core makes the cut (the instant that the file
//! shows) a moment later.

use crate::core::command::{Action, Call, NodeCommand};
use crate::exchange::persistence::{Busy, Saving};
use crate::observe::log;
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command};
use kvshard::{Error, Flags, Group, Reply, Route, Spec};
use std::sync::atomic::Ordering;

pub(crate) static COMMANDS: &[&NodeCommand] = &[&SAVE, &BGSAVE, &BGREWRITEAOF, &LASTSAVE];

const FLAGS: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_ASYNC_LOADING);
/// The reply to commands that need the whole data set while it is being loaded.
pub(crate) const LOADING: Error = Error::Text("LOADING Redis is loading the dataset in memory");
const REWRITE_IN_PROGRESS: Error = Error::Text(
    "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a BGSAVE whenever \
     possible.",
);

pub(crate) static SAVE: NodeCommand = Command {
    spec: Spec {
        name: "save",
        group: Group::Server,
        summary: "Saves the data set to a file, and answers when that is done.",
        complexity: "O(N) where N is the total number of keys in all databases",
        arity: 1,
        flags: FLAGS.with(Flags::NO_MULTI),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: save,
};

/// The error reply for a save that cannot start now.
pub(crate) fn refusal(busy: Busy) -> Error {
    match busy {
        Busy::Loading => LOADING,
        Busy::Saving(_) => Error::Text("ERR Background save already in progress"),
    }
}

/// Only the client that called SAVE waits; Redis makes all clients wait.
fn save(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let saving = Saving::Foreground(c.asker());
    match c.core.view.node().persistence.begin_save(saving) {
        Ok(()) => c.core.requests.save(saving),
        Err(Busy::Saving(Saving::Rewrite { .. })) => return Ok(Action::NotYet),
        Err(busy) => return Err(refusal(busy)),
    }
    Ok(Action::Await)
}

pub(crate) static BGSAVE: NodeCommand = Command {
    spec: Spec {
        name: "bgsave",
        group: Group::Server,
        summary: "Begins to save the data set to a file.",
        complexity: "O(1)",
        arity: -1,
        flags: FLAGS,
        history: &[("3.2.2", "Option `SCHEDULE`."), ("8.1.0", "Option `CANCEL`.")],
        args: &[Arg::new(
            "operation",
            ArgKind::OneOf(&[
                Arg::new("schedule", ArgKind::PureToken).token("SCHEDULE").since("3.2.2"),
                Arg::new("cancel", ArgKind::PureToken).token("CANCEL").since("8.1.0"),
            ]),
        )
        .flags(ArgFlags::OPTIONAL)],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: bgsave,
};

fn bgsave(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() == 2 && c.args.is(1, "cancel") {
        return cancel_bgsave(c, r);
    }
    if c.args.len() > 2 || (c.args.len() == 2 && !c.args.is(1, "schedule")) {
        return Err(Error::Syntax);
    }
    let persistence = &c.core.view.node().persistence;
    // As in Redis, a save ordered inside a transaction begins after it: the file has all of the transaction's changes.
    let begun = if c.in_exec { persistence.may_save() } else { persistence.begin_save(Saving::Background) };
    let is_scheduled = match begun {
        Ok(()) => c.in_exec,
        Err(Busy::Saving(Saving::Rewrite { .. })) if c.in_exec || c.args.len() == 2 => true,
        Err(Busy::Saving(Saving::Rewrite { .. })) => return Err(REWRITE_IN_PROGRESS),
        Err(busy) => return Err(refusal(busy)),
    };
    if is_scheduled {
        persistence.rdb().scheduled = true;
        r.simple("Background saving scheduled");
    } else {
        log::notice(&format!("Background saving started by pid {}", std::process::id()));
        c.core.requests.save(Saving::Background);
        r.simple("Background saving started");
    }
    Ok(Action::Done)
}

/// Stops the running background save, also one for replicas; or else unschedules the next one.
fn cancel_bgsave(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let persistence = &c.core.view.node().persistence;
    // While the lock is held no other save can begin, which the flag would then stop.
    let mut rdb = persistence.rdb();
    if rdb.running.is_some_and(|running| matches!(running.saving, Saving::Background | Saving::Replicas { .. })) {
        log::notice("Background saving is cancelled (user request).");
        persistence.give_up.store(true, Ordering::Relaxed);
        r.simple("Background saving cancelled");
    } else if std::mem::take(&mut rdb.scheduled) {
        r.simple("Scheduled background saving cancelled");
    } else {
        return Err(Error::Text("ERR Background saving is currently not in progress or scheduled"));
    }
    Ok(Action::Done)
}

pub(crate) static BGREWRITEAOF: NodeCommand = Command {
    spec: Spec {
        name: "bgrewriteaof",
        group: Group::Server,
        summary: "Begins to rewrite the append-only file.",
        complexity: "O(1)",
        arity: 1,
        flags: FLAGS,
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: bgrewriteaof,
};

fn bgrewriteaof(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let persistence = &c.core.view.node().persistence;
    let saving = Saving::Rewrite { first_kept: 0 };
    match persistence.begin_save(saving) {
        Ok(()) => {
            log::notice(&format!("Background append only file rewriting started by pid {}", std::process::id()));
            c.core.requests.rewrite();
            r.simple("Background append only file rewriting started");
        }
        Err(Busy::Saving(Saving::Rewrite { .. })) => {
            return Err(Error::Text("ERR Background append only file rewriting already in progress"));
        }
        Err(_) => {
            persistence.aof().scheduled = true;
            r.simple("Background append only file rewriting scheduled");
        }
    }
    Ok(Action::Done)
}

pub(crate) static LASTSAVE: NodeCommand = Command {
    spec: Spec {
        name: "lastsave",
        group: Group::Server,
        summary: "Tells when the data set was last saved.",
        arity: 1,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        acl: AclCategory::ADMIN.with(AclCategory::DANGEROUS),
        tips: &["nondeterministic_output"],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: lastsave,
};

fn lastsave(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    r.integer(c.core.view.node().persistence.last_save.load(Ordering::Relaxed));
    Ok(Action::Done)
}
