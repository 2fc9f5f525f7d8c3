//! BACKUP: a base and the log behind it, in a directory of their own.
//!
//! The subcommands that change anything are answered by the [coordinator](crate::coordinator), which owns the files.

use super::help::{container, write_help};
use crate::core::audit::scope::ROUTINE;
use crate::core::command::{Action, Call, NodeCommand};
use crate::exchange::Asker;
use crate::exchange::backup::BackupOrder;
use crate::exchange::coordinator::Order;
use crate::exchange::order::Notice;
use kvshard::command::Command;
use kvshard::{Error, Flags, Group, Reply, Route, Spec};
use std::os::unix::ffi::OsStrExt;

pub(crate) static COMMANDS: &[&NodeCommand] = &[&BACKUP, &START, &SEAL, &ABORT, &CLEANUP, &STATUS, &LIST, &HELP];

const SPEC: Spec = Spec { group: Group::Server, since: "8.10.0", arity: 2, route: Route::Node, ..Spec::DEFAULT };
const CHANGING: Spec =
    Spec { flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_ASYNC_LOADING).with(Flags::NO_MULTI), ..SPEC };
const READING: Spec = Spec { flags: Flags::ADMIN.with(Flags::STALE), acl: ROUTINE, ..SPEC };

static BACKUP: NodeCommand = Command {
    spec: Spec {
        name: "backup",
        summary: "A container for backup commands.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::NONE,
        ..SPEC
    },
    run: container,
};

static START: NodeCommand = Command {
    spec: Spec { name: "backup|start", summary: "Begins a backup in the directory `backupdirname`.", ..CHANGING },
    run: |c, _| order(c, BackupOrder::Start),
};

static SEAL: NodeCommand = Command {
    spec: Spec {
        name: "backup|seal",
        summary: "Completes the backup with all changes so far.",
        complexity: "O(N) for N bytes of changes since the backup began",
        ..CHANGING
    },
    run: |c, _| {
        let asker = c.asker();
        c.core.journal.add_notice(Notice::SealBackup(asker));
        Ok(Action::Await)
    },
};

static ABORT: NodeCommand = Command {
    spec: Spec { name: "backup|abort", summary: "Gives up a backup that is not sealed.", ..CHANGING },
    run: |c, _| order(c, BackupOrder::Abort),
};

static CLEANUP: NodeCommand = Command {
    spec: Spec { name: "backup|cleanup", summary: "Removes the files of a sealed backup.", ..CHANGING },
    run: |c, _| order(c, BackupOrder::Cleanup),
};

fn order(c: &Call<'_>, order: fn(Asker) -> BackupOrder) -> Result<Action, Error> {
    // If the coordinator is gone, the node is shutting down.
    let _gone = c.core.view.node().to_coordinator.send(Order::Backup(order(c.asker())));
    Ok(Action::Await)
}

static STATUS: NodeCommand =
    Command { spec: Spec { name: "backup|status", summary: "Tells the state of the backup.", ..READING }, run: status };

fn status(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let backup = c.core.view.node().persistence.backup().clone();
    r.map(4);
    for (name, text) in [("state", backup.state.name()), ("error", &backup.error)] {
        r.bulk(name.as_bytes());
        r.bulk(text.as_bytes());
    }
    for (name, time_ms) in [("start_time", backup.started_ms), ("end_time", backup.sealed_ms)] {
        r.bulk(name.as_bytes());
        r.bulk_integer(time_ms / 1000);
    }
    Ok(Action::Done)
}

static LIST: NodeCommand =
    Command { spec: Spec { name: "backup|list", summary: "Lists the backup's files that are complete.", ..READING }, run: list };

fn list(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let backup = c.core.view.node().persistence.backup();
    r.array(backup.files.len());
    backup.files.iter().for_each(|path| r.bulk(path.as_os_str().as_bytes()));
    Ok(Action::Done)
}

static HELP: NodeCommand = Command {
    spec: Spec { name: "backup|help", summary: "Describes the subcommands.", flags: Flags::LOADING.with(Flags::STALE), ..SPEC },
    run: help,
};

fn help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    const LINES: &[&str] = &[
        "START",
        "    Begin a backup in the directory backupdirname, which must be empty.",
        "STATUS",
        "    Tell the state, the last error, and when the backup was begun and sealed.",
        "LIST",
        "    List the files that are complete and may be copied.",
        "SEAL",
        "    Complete the backup with all changes so far. Its state must be incrementing.",
        "ABORT",
        "    Give up a backup that is not sealed.",
        "CLEANUP",
        "    Remove the files of a sealed backup.",
    ];
    write_help(r, "BACKUP", LINES);
    Ok(Action::Done)
}
