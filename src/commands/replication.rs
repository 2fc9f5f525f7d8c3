//! Replication commands: the handshake of a replica (REPLCONF, PSYNC, SYNC), the role of this node (REPLICAOF, FAILOVER, ROLE),
//! and waiting for replicas (WAIT, WAITAOF).

use crate::core::Core;
use crate::core::audit::scope::ROUTINE;
use crate::core::client::Special;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::exchange::ConnectionId;
use crate::exchange::durability::Mark;
use crate::exchange::peers::{Disks, MemberRequest, Question, ToPeers, Wait};
use kvconfig::structures::PrimaryAddress;
use kvreplication::failover::{Ask, NO_FAILOVER};
use kvreplication::history::signed;
use kvreplication::majority::wire::Message;
use kvreplication::primary::request::{About, Answer, SyncRequest, WRONG_GROUP, are_different_groups};
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command, Revision};
use kvshard::family::blocking::integer_timeout_ms;
use kvshard::number::parse_i64;
use kvshard::{Change, Error, Flags, Group, Reply, Route, Spec};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) static COMMANDS: &[&NodeCommand] =
    &[&REPLCONF, &PSYNC, &SYNC, &REPLICAOF, &SLAVEOF, &FAILOVER, &ROLE, &WAIT, &WAITAOF];

const INTERNAL: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_ASYNC_LOADING).with(Flags::NO_MULTI);

pub(crate) static REPLCONF: NodeCommand = Command {
    spec: Spec {
        name: "replconf",
        group: Group::Server,
        since: "3.0.0",
        summary: "Tells a primary about the replica that the connection is from.",
        complexity: "O(1)",
        arity: -1,
        flags: Flags::ADMIN
            .with(Flags::NOSCRIPT)
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::ALLOW_BUSY)
            .with(Flags::SYSTEM),
        route: Route::Node,
        acl: ROUTINE,
        ..Spec::DEFAULT
    },
    run: replconf,
};

fn replconf(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() == 3 && c.args.is(1, "member") {
        let message = Message::parse(c.args.at(2)).ok_or(Error::Text("ERR Malformed message of a member"))?;
        check_group(c)?;
        let local_ip = c.connection().link.socket.local_ip();
        return Ok(Action::Gather(Gather::of_peers(Question::Member(MemberRequest { message, local_ip }))));
    }
    if c.args.len() == 3 && c.args.is(1, "timeline") {
        let first = parse_i64(c.args.at(2)).ok_or(Error::NotInteger)?;
        check_group(c)?;
        // The node knows its history only when its files have been read.
        let has_started = c.core.view.node().replication.has_started.load(Ordering::Acquire);
        if !has_started || c.core.view.is_loading() || c.client().special.has(Special::LOADER) {
            return Err(Error::Text("NOTPRIMARY This node is no primary that serves"));
        }
        return Ok(Action::Gather(Gather::of_peers(Question::Timeline { first })));
    }
    let args: Vec<&[u8]> = c.args.iter().skip(1).collect();
    match c.connection().about_mut().replconf(&args) {
        Answer::Ok => r.ok(),
        Answer::Error(text) => return Err(Error::repeating("ERR ", &text, "")),
        Answer::Silence => {}
    }
    Ok(Action::Done)
}

/// Refuses a node of another `replication-group`. It gets here when this node has the former address of one of its peers.
fn check_group(c: &mut Call<'_>) -> Result<(), Error> {
    let other = c.connection().about_mut().group.clone();
    let own = &c.core.view.config().replication_group;
    match are_different_groups(own, other.as_bytes()) {
        true => {
            Err(Error::Owned(format!("{WRONG_GROUP} This node has the replication-group {}, not {other}", own.escape_ascii())))
        }
        false => Ok(()),
    }
}

pub(crate) static PSYNC: NodeCommand = Command {
    spec: Spec {
        name: "psync",
        group: Group::Server,
        since: "2.8.0",
        summary: "Makes the connection a replica's, which continues where it was if that is possible.",
        arity: -3,
        flags: INTERNAL,
        args: &[Arg::new("replicationid", ArgKind::String), Arg::new("offset", ArgKind::Integer)],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: psync,
};

pub(crate) static SYNC: NodeCommand = Command {
    spec: Spec {
        name: "sync",
        group: Group::Server,
        since: "1.0.0",
        summary: "Makes the connection a replica's, of a version before 2.8.",
        arity: 1,
        flags: INTERNAL,
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: sync,
};

fn psync(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let args: Vec<&[u8]> = c.args.iter().skip(1).collect();
    let request = SyncRequest::psync(&args).ok_or(Error::Text("ERR value is not an integer or out of range"))?;
    leave(c, request)
}

fn sync(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    leave(c, SyncRequest::Sync)
}

/// Changing the role waits until the primary's stream is applied. A command of that stream must not wait for a change of role.
const IN_STREAM: Error = Error::Text("ERR Command not allowed in a replication stream");

/// Why the node cannot accept a replica now; the connection then stays a normal client's. The executor for other nodes checks
/// again, as the answer may have changed when it gets the request.
fn refusal(core: &Core, about: &About, request: &SyncRequest) -> Option<Error> {
    let replication = &core.view.node().replication;
    let asks_failover = matches!(request, SyncRequest::Psync { failover: true, .. });
    if asks_failover {
        return (!replication.is_replica()).then_some(Error::Text("ERR PSYNC FAILOVER can't be sent to a master."));
    }
    if replication.facts().failover != NO_FAILOVER && !about.is_member {
        return Some(Error::Text("NOMASTERLINK Can't SYNC while failing over"));
    }
    if replication.is_link_down() && !about.is_member {
        return Some(Error::Text("NOMASTERLINK Can't SYNC while not connected with my master"));
    }
    let lacks_eof = about.contents.is_filtered() && !about.eof;
    lacks_eof.then_some(Error::Text("ERR Filtered replica requires EOF capability"))
}

fn leave(c: &mut Call<'_>, request: SyncRequest) -> Result<Action, Error> {
    let client = c.client();
    if client.special.has(Special::LOADER) {
        return Err(IN_STREAM);
    }
    if client.special.has(Special::MONITOR) {
        // As in Redis, which counts monitors as replicas and ignores the command.
        return Ok(Action::Done);
    }
    check_group(c)?;
    let about = c.connection().about_mut().clone();
    if let Some(error) = refusal(c.core, &about, &request) {
        return Err(error);
    }
    let link = &c.connection().link;
    if link.output.pending() > 0 || link.output.awaits_replies() {
        return Err(Error::Text("ERR SYNC and PSYNC are invalid with pending output"));
    }
    Ok(Action::Leave(Box::new(request)))
}

const PRIMARY_ARGS: &[Arg] = &[Arg::new(
    "args",
    ArgKind::OneOf(&[
        Arg::new("host-port", ArgKind::Block(&[Arg::new("host", ArgKind::String), Arg::new("port", ArgKind::Integer)])),
        Arg::new(
            "no-one",
            ArgKind::Block(&[Arg::new("no", ArgKind::PureToken).token("NO"), Arg::new("one", ArgKind::PureToken).token("ONE")]),
        ),
    ]),
)];

const REPLICAOF_FLAGS: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE).with(Flags::NO_ASYNC_LOADING);

pub(crate) static REPLICAOF: NodeCommand = Command {
    spec: Spec {
        name: "replicaof",
        group: Group::Server,
        since: "5.0.0",
        summary: "Makes the node a replica of another one, or a primary.",
        complexity: "O(1)",
        arity: 3,
        flags: REPLICAOF_FLAGS,
        args: PRIMARY_ARGS,
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: replicaof,
};

pub(crate) static SLAVEOF: NodeCommand = Command {
    spec: Spec {
        name: "slaveof",
        group: Group::Server,
        since: "1.0.0",
        summary: "Makes the node a replica of another one, or a primary.",
        complexity: "O(1)",
        arity: 3,
        flags: REPLICAOF_FLAGS,
        deprecated: Some(("5.0.0", "`REPLICAOF`")),
        args: PRIMARY_ARGS,
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: replicaof,
};

fn replicaof(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.client().special.has(Special::LOADER) {
        return Err(IN_STREAM);
    }
    if c.core.view.slots().is_some() {
        return Err(Error::Text("ERR REPLICAOF not allowed in cluster mode."));
    }
    let args = c.args;
    let primary = if args.is(1, "no") && args.is(2, "one") {
        None
    } else {
        let port = parse_i64(args.at(2)).and_then(|port| u16::try_from(port).ok());
        let port = port.ok_or(Error::Text("ERR Invalid master port"))?;
        Some(PrimaryAddress { host: String::from_utf8_lossy(args.at(1)).into_owned(), port })
    };
    Ok(Action::Gather(Gather::of_peers(Question::ReplicaOf { primary, in_exec: c.in_exec })).deferred())
}

pub(crate) static FAILOVER: NodeCommand = Command {
    spec: Spec {
        name: "failover",
        group: Group::Server,
        since: "6.2.0",
        summary: "Makes a replica the primary, as soon as it is up to date.",
        complexity: "O(1)",
        arity: -1,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE),
        args: &[
            Arg::new(
                "target",
                ArgKind::Block(&[
                    Arg::new("host", ArgKind::String),
                    Arg::new("port", ArgKind::Integer),
                    Arg::new("force", ArgKind::PureToken).token("FORCE").flags(ArgFlags::OPTIONAL),
                ]),
            )
            .token("TO")
            .flags(ArgFlags::OPTIONAL),
            Arg::new("abort", ArgKind::PureToken).token("ABORT").flags(ArgFlags::OPTIONAL),
            Arg::new("milliseconds", ArgKind::Integer).token("TIMEOUT").flags(ArgFlags::OPTIONAL),
        ],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: failover,
};

fn failover(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.client().special.has(Special::LOADER) {
        return Err(IN_STREAM);
    }
    if c.args.len() == 2 && c.args.is(1, "recover") {
        return Ok(Action::Gather(Gather::of_peers(Question::Recover { local_ip: c.connection().link.socket.local_ip() })));
    }
    if c.core.view.slots().is_some() {
        return Err(Error::Text("ERR FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."));
    }
    let args: Vec<&[u8]> = c.args.iter().skip(1).collect();
    let ask = Ask::parse(&args).map_err(|text| Error::Owned(format!("ERR {text}")))?;
    Ok(Action::Gather(Gather::of_peers(Question::Failover(ask))).deferred())
}

pub(crate) static WAIT: NodeCommand = Command {
    spec: Spec {
        name: "wait",
        group: Group::Generic,
        since: "3.0.0",
        summary: "Waits until a number of replicas have acknowledged everything that the connection has written.",
        complexity: "O(1)",
        arity: 3,
        flags: Flags::NOSCRIPT,
        acl: AclCategory::CONNECTION,
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        args: &[Arg::new("numreplicas", ArgKind::Integer), Arg::new("timeout", ArgKind::Integer)],
        route: Route::Node,
        revisions: &[
            (Change::BlockingInScripts, Revision::Loses(Flags::NOSCRIPT)),
            (Change::WaitIsBlocking, Revision::Gains(Flags::BLOCKING)),
        ],
        ..Spec::DEFAULT
    },
    run: wait,
};

fn wait(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.core.view.node().replication.is_replica() {
        return Err(Error::Text(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is configured to be \
             writable (which is not the default) writes to replicas are just local and are not propagated.",
        ));
    }
    let replicas = parse_i64(c.args.at(1)).ok_or(Error::NotInteger)?;
    let timeout_ms = integer_timeout_ms(c.args.at(2), c.core.view.now(), c.core.view.config().redis_version)?;
    if c.in_exec {
        // A transaction cannot wait: the reply is the number of replicas that are up to date now.
        return Ok(Action::Gather(once_published(|core, reply| reply.integer(core.view.node().replication.caught_up() as i64))));
    }
    Ok(block(c, replicas.max(0) as u64, timeout_ms, None))
}

/// Blocks the client until `replicas` replicas, and the `disks` asked for, have its writes.
fn block(c: &mut Call<'_>, replicas: u64, timeout_ms: i64, disks: Option<Disks>) -> Action {
    let (asker, claimed) = (c.asker(), Arc::new(AtomicBool::new(false)));
    let needs_log = disks.as_ref().is_some_and(|disks| disks.needs_own);
    c.core.tell_peers(ToPeers::Wait(Wait { asker, claimed: claimed.clone(), replicas, disks }));
    Action::Block { timeout_ms, claimed, needs_log }
}

pub(crate) static WAITAOF: NodeCommand = Command {
    spec: Spec {
        name: "waitaof",
        group: Group::Generic,
        since: "7.2.0",
        summary: "Waits until everything that the connection has written is on this node's disk, or on those of a number of replicas.",
        complexity: "O(1)",
        arity: 4,
        flags: Flags::BLOCKING,
        acl: AclCategory::CONNECTION,
        tips: &["request_policy:all_shards", "response_policy:agg_min"],
        args: &[
            Arg::new("numlocal", ArgKind::Integer),
            Arg::new("numreplicas", ArgKind::Integer),
            Arg::new("timeout", ArgKind::Integer),
        ],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: waitaof,
};

fn waitaof(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let needs_own = match parse_i64(c.args.at(1)).ok_or(Error::NotInteger)? {
        number @ (0 | 1) => number == 1,
        _ => return Err(Error::Text("ERR value is out of range, value must between 0 and 1")),
    };
    let replicas = parse_i64(c.args.at(2)).and_then(|number| u64::try_from(number).ok());
    let replicas = replicas.ok_or(Error::Text("ERR value is out of range, must be positive"))?;
    let timeout_ms = integer_timeout_ms(c.args.at(3), c.core.view.now(), c.core.view.config().redis_version)?;
    if c.core.view.node().replication.is_replica() {
        return Err(Error::Text(
            "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local and are not \
             propagated.",
        ));
    }
    let appends = c.core.view.config().appendonly;
    if needs_own && !appends {
        return Err(Error::Text(crate::core::client::NO_LOG_TO_WAIT_FOR));
    }
    if c.in_exec {
        return Ok(Action::Gather(how_far_on_disk()));
    }
    let mark = appends.then(|| Mark::new(c.core.view.node().cores));
    Ok(block(c, replicas, timeout_ms, Some(Disks { needs_own, mark })))
}

/// WAITAOF in a transaction, which cannot wait: the reply says which disks are up to date now.
fn how_far_on_disk() -> Gather {
    let job = |core: &mut Core| core.journal.are_changes_appended(&core.view, &mut core.store) && core.journal.log.is_synced();
    Gather::all(job, |core, _, synced, reply| {
        let is_own = core.view.config().appendonly && core.view.node().persistence.is_appended() && !synced.contains(&false);
        reply.array(2);
        reply.integer(is_own.into());
        reply.integer(core.view.node().replication.caught_up_on_disk() as i64);
        Ok(())
    })
    .asking_peers()
}

/// Writes the reply once the executor for other nodes has published a state that reflects all earlier work.
fn once_published(answer: impl FnOnce(&Core, &mut Reply<'_>) + 'static) -> Gather {
    let finish = |core: &mut Core, _: ConnectionId, _: Vec<()>, reply: &mut Reply<'_>| {
        answer(core, reply);
        Ok(())
    };
    Gather::all(|_| (), finish).on(Vec::new()).asking_peers()
}

pub(crate) static ROLE: NodeCommand = Command {
    spec: Spec {
        name: "role",
        group: Group::Server,
        since: "2.8.12",
        summary: "Shows the node's role in replication.",
        arity: 1,
        flags: Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE).with(Flags::FAST),
        acl: AclCategory::ADMIN.with(AclCategory::DANGEROUS),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: role,
};

fn role(_c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    Ok(Action::Gather(once_published(write_role)))
}

/// A primary's offset, and each replica's address and offset; or a replica's primary, and the state of the link to it.
fn write_role(core: &Core, r: &mut Reply<'_>) {
    let replication = &core.view.node().replication;
    let facts = replication.facts();
    if let Some(upstream) = &facts.upstream {
        r.array(5);
        r.bulk(b"slave");
        r.bulk(upstream.host.as_bytes());
        r.integer(upstream.port.into());
        r.bulk(upstream.state.as_bytes());
        return r.integer(upstream.role_offset);
    }
    let online: Vec<_> = facts.replicas.iter().filter(|replica| replica.is_online).collect();
    r.array(3);
    r.bulk(b"master");
    r.integer(replication.offset());
    r.array(online.len());
    for replica in online {
        r.array(3);
        r.bulk(replica.ip.as_bytes());
        r.bulk_integer(replica.port.into());
        r.bulk_integer(signed(replica.offset.0));
    }
}
