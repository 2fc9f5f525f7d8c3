//! The subcommands of CLUSTER that move slots as a whole, as in Valkey 9 and Redis 8.4. The state machine does the work.

use super::cluster::{CHANGING, SPEC, VARYING, question, tell, tell_if_of_primary};
use crate::core::Core;
use crate::core::audit::scope::{ROUTINE, ROUTINE_IF_READING};
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::exchange::peers::Question;
use kvcluster::Cluster;
use kvcluster::requests::ranges_named;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::{Error, Reply, Spec};

pub(super) static MIGRATESLOTS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|migrateslots",
        since: "9.0.0",
        summary: "Moves slots to other nodes, which take each migration's over at one moment.",
        complexity: "O(N) where N is the total number of slots and nodes",
        arity: -4,
        flags: CHANGING,
        args: &[Arg::new(
            "migration-group",
            ArgKind::Block(&[
                Arg::new("slotsrange", ArgKind::PureToken).token("SLOTSRANGE"),
                Arg::new(
                    "slot-range",
                    ArgKind::Block(&[Arg::new("start-slot", ArgKind::Integer), Arg::new("end-slot", ArgKind::Integer)]),
                )
                .flags(ArgFlags::MULTIPLE),
                Arg::new("node-id", ArgKind::String).qualified("node").token("NODE"),
            ]),
        )
        .flags(ArgFlags::MULTIPLE)],
        databases: kvshard::command::Databases::All,
        ..SPEC
    },
    run: |c, _| tell(c, Cluster::migrate_slots),
};

/// `ID <name>` or `ALL`.
const TASK: &[Arg] = &[Arg::new("task-id", ArgKind::String).token("ID"), Arg::new("all", ArgKind::PureToken).token("ALL")];

/// As in Redis 8.4.
pub(super) static MIGRATION: NodeCommand = Command {
    spec: Spec {
        name: "cluster|migration",
        since: "8.4.0",
        summary: "Moves slots to this node, which takes them over at one moment; shows and calls off such migrations.",
        complexity: "O(N) where N is the total number of slots",
        arity: -4,
        flags: CHANGING,
        args: &[Arg::new(
            "subcommand",
            ArgKind::OneOf(&[
                Arg::new(
                    "import",
                    ArgKind::Block(&[Arg::new("start-slot", ArgKind::Integer), Arg::new("end-slot", ArgKind::Integer)]),
                )
                .token("IMPORT")
                .flags(ArgFlags::MULTIPLE),
                Arg::new("cancel", ArgKind::OneOf(TASK)).token("CANCEL"),
                Arg::new("status", ArgKind::OneOf(TASK)).token("STATUS"),
            ]),
        )],
        acl: ROUTINE_IF_READING,
        ..SPEC
    },
    run: |c, _| tell(c, Cluster::migration),
};

pub(super) static GETSLOTMIGRATIONS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|getslotmigrations",
        since: "9.0.0",
        summary: "Shows the migrations of slots that are under way, and the last ones that have ended.",
        complexity: "O(N) where N is the number of migrations",
        arity: 2,
        flags: CHANGING,
        acl: ROUTINE,
        ..SPEC
    },
    run: |c, _| tell(c, Cluster::slot_migrations),
};

pub(super) static CANCELSLOTMIGRATIONS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|cancelslotmigrations",
        since: "9.0.0",
        summary: "Has the slots stay that are on their way to other nodes.",
        complexity: "O(N) where N is the number of migrations",
        arity: 2,
        flags: CHANGING,
        databases: kvshard::command::Databases::All,
        ..SPEC
    },
    run: |c, _| tell(c, Cluster::cancel_migrations),
};

pub(super) static SYNCSLOTS: NodeCommand = Command {
    spec: Spec {
        name: "cluster|syncslots",
        since: "9.0.0",
        summary: "For other nodes: says how far slots are that come here.",
        complexity: "O(N) where N is the number of slots",
        arity: -2,
        flags: CHANGING,
        tips: VARYING,
        acl: ROUTINE,
        ..SPEC
    },
    run: sync_slots,
};

fn sync_slots(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.client().session.is_loader {
        return tell_if_of_primary(c, Cluster::note_sync_slots, r);
    }
    if c.args.is(2, "establish") || c.args.is(2, "conf") {
        return Err(Error::Text("ERR kvcore takes whole slots only from kvcore. Move them key by key, with --cluster reshard"));
    }
    if c.args.len() < 5 {
        return Err(Error::Syntax);
    }
    if !c.args.is(2, "begin") {
        return tell(c, Cluster::sync_slots);
    }
    let mut question = question(c, Cluster::sync_slots)?;
    let slots = ranges_named(c.args, 5)?;
    // Later commands on this connection replay the other node's effects.
    c.client().session.imports = true;
    let count = move |core: &mut Core| core.store.count_in_slots(&core.view, slots.iter().copied());
    let next = move |counts: Vec<usize>| {
        question.known.count_in_slot = counts.iter().sum();
        Gather::of_peers(Question::Cluster(question))
    };
    Ok(Action::Gather(Gather::all_then(count, next).awaiting_all_keys()))
}
