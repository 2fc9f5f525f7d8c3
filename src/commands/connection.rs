//! Commands about the connection itself: PING, ECHO, SELECT, QUIT, AUTH, HELLO, RESET.

use super::client::settings::name_from;
use crate::acl::{Context, Entry, Reason};
use crate::core::audit::{self, RefusedLogin};
use crate::core::client::{ReplyMode, Special};
use crate::core::client_line::line;
use crate::core::command::{Action, Call, NodeCommand};
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command, Databases, Revision};
use kvshard::{Change, Error, Flags, Group, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[&PING, &ECHO, &SELECT, &QUIT, &AUTH, &HELLO, &RESET];

/// Flags that AUTH, HELLO and RESET share.
const FLAGS: Flags =
    Flags::NOSCRIPT.with(Flags::LOADING).with(Flags::STALE).with(Flags::FAST).with(Flags::NO_AUTH).with(Flags::ALLOW_BUSY);

const WRONG_PASSWORD: Error = Error::Text("WRONGPASS invalid username-password pair or user is disabled.");
const NO_PASSWORD_SET: Error = Error::Text(
    "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
);

pub(crate) static PING: NodeCommand = Command {
    spec: Spec {
        name: "ping",
        group: Group::Connection,
        summary: "Answers PONG, or the message given.",
        arity: -1,
        flags: Flags::FAST.with(Flags::SENTINEL).with(Flags::SUBSCRIBED).with(Flags::HEALTH),
        acl: AclCategory::CONNECTION,
        args: &[Arg::new("message", ArgKind::String).flags(ArgFlags::OPTIONAL)],
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: ping,
};

fn ping(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.args.len() > 2 {
        return Err(Error::wrong_arity("ping"));
    }
    // Other clients may still use the other shards. A Sentinel asks for the whole node, and kills the script or fails over.
    if c.client().name.as_ref().is_some_and(|name| super::sentinel::is_name_of_sentinel(name)) {
        let node = c.core.view.node();
        if let Some((shard, _)) = node.each_core().find(|(_, core)| core.is_busy()) {
            return Err(node.busy_error_of(shard));
        }
        if node.replication.heartbeat.is_stuck() || node.each_core().any(|(_, core)| core.heartbeat.is_stuck()) {
            return Err(Error::Text("ERR A thread of this server is stuck, see INFO server"));
        }
    }
    let client = c.client();
    if client.is_subscribed() && !client.session.resp3 {
        r.array(2);
        r.bulk(b"pong");
        r.bulk(c.args.at(1));
    } else if let Some(message) = c.args.get(1) {
        r.bulk(message);
    } else {
        r.simple("PONG");
    }
    Ok(Action::Done)
}

pub(crate) static ECHO: NodeCommand = Command {
    spec: Spec {
        name: "echo",
        group: Group::Connection,
        summary: "Answers the message given.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        acl: AclCategory::CONNECTION,
        args: &[Arg::new("message", ArgKind::String)],
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: echo,
};

fn echo(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    r.bulk(c.args.at(1));
    Ok(Action::Done)
}

pub(crate) static SELECT: NodeCommand = Command {
    spec: Spec {
        name: "select",
        group: Group::Connection,
        summary: "Selects the database for the connection's next commands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE).with(Flags::FAST),
        acl: AclCategory::CONNECTION,
        args: &[Arg::new("index", ArgKind::Integer)],
        route: Route::Node,
        spans_databases: true,
        databases: Databases::Selects,
        ..Spec::DEFAULT
    },
    run: select,
};

fn select(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let number = kvshard::number::parse_i64(c.args.at(1)).ok_or(Error::NotInteger)?;
    if i32::try_from(number).is_err() {
        return Err(Error::Text("ERR value is out of range, value must between -2147483648 and 2147483647"));
    }
    let databases = c.core.view.config().database_count() as usize;
    if c.core.view.slots().is_some() && databases == 1 && number != 0 {
        return Err(Error::Text("ERR SELECT is not allowed in cluster mode"));
    }
    let db = usize::try_from(number).ok().filter(|&db| db < databases).ok_or(Error::Text("ERR DB index is out of range"))?;
    c.client().session.db = db as u32;
    r.ok();
    Ok(Action::Done)
}

pub(crate) static QUIT: NodeCommand = Command {
    spec: Spec {
        name: "quit",
        group: Group::Connection,
        summary: "Closes the connection.",
        arity: -1,
        flags: Flags::ALLOW_BUSY
            .with(Flags::NOSCRIPT)
            .with(Flags::LOADING)
            .with(Flags::STALE)
            .with(Flags::FAST)
            .with(Flags::NO_AUTH)
            .with(Flags::NO_QUEUE)
            .with(Flags::SUBSCRIBED),
        acl: AclCategory::CONNECTION,
        route: Route::Node,
        revisions: &[(Change::RevisedDocs, Revision::Deprecated("7.2.0", "closing the connection"))],
        ..Spec::DEFAULT
    },
    run: quit,
};

fn quit(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.core.subscribers.owes_messages(&mut c.core.connections, c.connection) {
        return Ok(Action::NotYet);
    }
    r.ok();
    Ok(Action::Close)
}

pub(crate) static AUTH: NodeCommand = Command {
    spec: Spec {
        name: "auth",
        group: Group::Connection,
        summary: "Authenticates the connection.",
        complexity: "O(N) where N is the number of passwords defined for the user",
        arity: -2,
        flags: FLAGS.with(Flags::SENTINEL),
        acl: AclCategory::CONNECTION,
        args: &[
            Arg::new("username", ArgKind::String).flags(ArgFlags::OPTIONAL).since("6.0.0"),
            Arg::new("password", ArgKind::String),
        ],
        history: &[("6.0.0", "A user's name and password.")],
        is_secret: Some(|_, index| index > 0),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: auth,
};

fn auth(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    match c.args.len() {
        2 if c.core.view.users().default_user().needs_no_password => {
            audit::refused_login(&c.core.view, &c.core.connections[c.connection], RefusedLogin::NoPasswordSet(c.command));
            Err(NO_PASSWORD_SET)
        }
        2 => authenticate(c, b"default", c.args.at(1)),
        3 => authenticate(c, c.args.at(1), c.args.at(2)),
        _ => Err(Error::Syntax),
    }?;
    r.ok();
    Ok(Action::Done)
}

/// Logs the client in as the user `name`.
fn authenticate(c: &mut Call<'_>, name: &[u8], password: &[u8]) -> Result<(), Error> {
    let named = c.core.view.users().get(name);
    let connection = &mut c.core.connections[c.connection];
    if let Some(user) = named.filter(|user| user.admits(password)) {
        connection.log_in(&mut c.core.counters, user);
        return Ok(());
    }
    audit::refused_login(&c.core.view, connection, RefusedLogin::Password(c.command, named.map(|user| &**user)));
    let steady = c.core.view.steady();
    let (now, version) = (c.core.view.now(), c.core.view.config().redis_version);
    let entry =
        Entry::new(Reason::Auth, Context::of(c.in_exec), c.args.at(0), name, now, line(c.connection(), steady, 0, version));
    c.core.view.node().access.log().add(entry, c.core.view.config().acllog_max_len as usize);
    Err(WRONG_PASSWORD)
}

pub(crate) static HELLO: NodeCommand = Command {
    spec: Spec {
        name: "hello",
        group: Group::Connection,
        since: "6.0.0",
        summary: "Tells about the server; chooses the protocol, authenticates and names the connection.",
        arity: -1,
        flags: FLAGS.with(Flags::SENTINEL),
        acl: AclCategory::CONNECTION,
        args: &[Arg::new(
            "arguments",
            ArgKind::Block(&[
                Arg::new("protover", ArgKind::Integer),
                Arg::new(
                    "username_password",
                    ArgKind::Block(&[Arg::new("username", ArgKind::String), Arg::new("password", ArgKind::String)]),
                )
                .renamed("auth")
                .token("AUTH")
                .flags(ArgFlags::OPTIONAL),
                Arg::new("clientname", ArgKind::String).token("SETNAME").flags(ArgFlags::OPTIONAL),
            ]),
        )
        .flags(ArgFlags::OPTIONAL)],
        history: &[("6.2.0", "Without a protocol version it only tells about the connection.")],
        is_secret: Some(|args, index| index > 2 && (args.is(index - 1, "auth") || args.is(index - 2, "auth"))),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: hello,
};

fn hello(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let version = match c.args.get(1) {
        None => None,
        Some(word) => match kvshard::number::parse_i64(word) {
            Some(version @ 2..=3) => Some(version),
            Some(_) => return Err(Error::Text("NOPROTO unsupported protocol version")),
            None => return Err(Error::Text("ERR Protocol version is not an integer or out of range")),
        },
    };
    follow_options(c)?;
    let node = c.core.view.node();
    let (mode, version_told) = (node.mode, c.core.view.config().redis_version.to_string());
    let zone = Some(c.core.view.config().availability_zone.to_vec()).filter(|zone| !zone.is_empty());
    let role = mode.has_data().then(|| if node.replication.is_replica() { "replica" } else { "master" });
    let client = c.client();
    if let Some(version) = version {
        client.session.resp3 = version == 3;
        client.note_subscriptions();
    }
    let id = client.id().0 as i64;
    let mut reply = Reply::new(r.out, client.session.resp3);
    reply.map(6 + usize::from(role.is_some()) + usize::from(zone.is_some()));
    for (field, value) in [("server", "redis"), ("version", &*version_told)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if client.session.resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(id);
    for (field, value) in [("mode", mode.name())].into_iter().chain(role.map(|role| ("role", role))) {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    if c.core.view.config().has(Change::ModulesInHello) {
        super::module::write_list(&mut reply)
    } else {
        reply.array(0)
    }
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(&zone);
    }
    Ok(Action::Done)
}

/// Carries out HELLO's options AUTH and SETNAME. Fails if the client is not authenticated afterwards.
fn follow_options(c: &mut Call<'_>) -> Result<(), Error> {
    let is_atomic = c.core.view.config().has(Change::HelloAllOrNothing);
    let (mut at, mut login, mut name) = (2, None, None);
    while let Some(option) = c.args.get(at) {
        if c.args.is(at, "auth") && at + 2 < c.args.len() {
            login = Some((c.args.at(at + 1), c.args.at(at + 2)));
            at += 3;
        } else if c.args.is(at, "setname") && at + 1 < c.args.len() {
            name = Some(name_from(c.args.at(at + 1))?);
            at += 2;
        } else {
            return Err(Error::repeating("ERR Syntax error in HELLO option '", option, "'"));
        }
        if !is_atomic {
            login.take().map_or(Ok(()), |(user, password)| authenticate(c, user, password))?;
            name.take().into_iter().for_each(|name| c.client().name = name);
        }
    }
    login.map_or(Ok(()), |(user, password)| authenticate(c, user, password))?;
    if c.client().special.has(Special::UNAUTHENTICATED) {
        let protocol = if is_atomic { " <proto>" } else { "" };
        return Err(Error::Owned(format!(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO{protocol} AUTH <user> <pass> option \
             can be used to authenticate the client and select the RESP protocol version at the same time"
        )));
    }
    name.into_iter().for_each(|name| c.client().name = name);
    Ok(())
}

pub(crate) static RESET: NodeCommand = Command {
    spec: Spec {
        name: "reset",
        group: Group::Connection,
        since: "6.2.0",
        summary: "Resets the connection to its initial state.",
        arity: 1,
        flags: FLAGS.with(Flags::NO_QUEUE).with(Flags::SUBSCRIBED),
        acl: AclCategory::CONNECTION,
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: reset,
};

/// Resets everything except NO-EVICT and the library's name and version (CLIENT SETINFO).
fn reset(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let index = c.connection;
    if c.core.subscribers.owes_messages(&mut c.core.connections, index) {
        return Ok(Action::NotYet);
    }
    c.core.set_monitor(index, false);
    c.core.subscribers.unsubscribe_all(&c.core.view, &mut c.core.connections, index);
    c.core.caches.end_tracking(c.core.view.node(), &mut c.core.connections, index);
    c.core.connections[index].log_out(&mut c.core.counters, c.core.view.users());
    let client = c.client();
    client.session.db = 0;
    client.session.resp3 = false;
    client.name = None;
    (client.session.no_touch, client.session.imports) = (false, false);
    client.session.reads_replica = false;
    client.follows_redirects = false;
    client.forget_fieldsets();
    client.set_reply_mode(ReplyMode::On);
    client.special.set(Special::TRANSACTION, false);
    client.note_subscriptions();
    if let Some(transaction) = &mut client.transaction {
        let watched = std::mem::take(&mut transaction.watched);
        **transaction = Default::default();
        transaction.watched = watched;
    }
    Reply::new(r.out, false).simple("RESET");
    Ok(Action::Unwatch)
}
