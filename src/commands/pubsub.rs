//! Publish and subscribe. Every core knows its own subscribers; a publisher asks the cores that have receivers and adds up
//! their counts.

use super::help;
use crate::core::Core;
use crate::core::client::{ReplyMode, Special};
use crate::core::command::{Action, Call, Gather, Needs, NodeCommand};
use crate::core::pubsub::Kind;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use kvsentinel::hello::HELLO_CHANNEL;
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Channels, Command, KeyAccess, Revision};
use kvshard::{Change, Error, Flags, Group, KeySpec, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[
    &SUBSCRIBE,
    &UNSUBSCRIBE,
    &PSUBSCRIBE,
    &PUNSUBSCRIBE,
    &SSUBSCRIBE,
    &SUNSUBSCRIBE,
    &PUBLISH,
    &SPUBLISH,
    &PUBSUB,
    &PUBSUB_CHANNELS,
    &PUBSUB_NUMSUB,
    &PUBSUB_NUMPAT,
    &PUBSUB_SHARDCHANNELS,
    &PUBSUB_SHARDNUMSUB,
    &PUBSUB_HELP,
];

/// For `..SPEC` in an item; name, summary, arity and flags are always written out.
const SPEC: Spec = Spec { group: Group::PubSub, route: Route::Node, ..Spec::DEFAULT };

const SUBSCRIBING: Flags = Flags::PUBSUB.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE).with(Flags::SUBSCRIBED);
const NEEDS_MEMORY: &[(Change, Revision)] = &[(Change::SubscribingNeedsMemory, Revision::Gains(Flags::DENYOOM))];
const PUBLISHING: Flags = Flags::PUBSUB.with(Flags::LOADING).with(Flags::STALE).with(Flags::FAST).with(Flags::MAY_REPLICATE);
const ASKING: Flags = Flags::PUBSUB.with(Flags::LOADING).with(Flags::STALE);

const OPTIONAL_MULTIPLE: ArgFlags = ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE);

pub(crate) static SUBSCRIBE: NodeCommand = Command {
    spec: Spec {
        name: "subscribe",
        since: "2.0.0",
        summary: "Listens to channels.",
        complexity: "O(N) where N is the number of channels to subscribe to.",
        arity: -2,
        flags: SUBSCRIBING.with(Flags::SENTINEL),
        channels: Channels::All,
        args: &[Arg::new("channel", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        revisions: NEEDS_MEMORY,
        ..SPEC
    },
    run: |c, r| subscribe(c, r, Kind::Channel),
};

pub(crate) static PSUBSCRIBE: NodeCommand = Command {
    spec: Spec {
        name: "psubscribe",
        since: "2.0.0",
        summary: "Listens to all channels that match patterns.",
        complexity: "O(N) where N is the number of patterns the client is already subscribed to.",
        arity: -2,
        flags: SUBSCRIBING.with(Flags::SENTINEL),
        channels: Channels::Patterns,
        args: &[
            Arg::new("pattern", ArgKind::Block(&[Arg::new("pattern", ArgKind::Pattern)])).flags(ArgFlags::MULTIPLE).old_form(),
            Arg::new("pattern", ArgKind::Pattern).flags(ArgFlags::MULTIPLE).new_form(),
        ],
        revisions: NEEDS_MEMORY,
        ..SPEC
    },
    run: |c, r| subscribe(c, r, Kind::Pattern),
};

pub(crate) static SSUBSCRIBE: NodeCommand = Command {
    spec: Spec {
        name: "ssubscribe",
        since: "7.0.0",
        summary: "Listens to shard channels.",
        complexity: "O(N) where N is the number of shard channels to subscribe to.",
        arity: -2,
        flags: SUBSCRIBING,
        keys: &[KeySpec::range(1, -1, 1, KeyAccess::NOT_KEY)],
        channels: Channels::All,
        args: &[Arg::new("shardchannel", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        revisions: NEEDS_MEMORY,
        ..SPEC
    },
    run: |c, r| subscribe(c, r, Kind::ShardChannel),
};

fn subscribe(c: &mut Call<'_>, r: &mut Reply<'_>, kind: Kind) -> Result<Action, Error> {
    if c.in_exec && kind == Kind::ShardChannel {
        return Err(Error::Text("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"));
    }
    c.core.view.own_state().expect_subscribers(c.core.view.steady());
    for name in c.args.from(1).iter() {
        c.core.subscribers.subscribe(&c.core.view, &mut c.core.connections, kind, name, c.connection);
        confirm(c, r, kind.words().0, kind, Some(name));
    }
    send_confirmations(c, r);
    Ok(Action::Done)
}

pub(crate) static UNSUBSCRIBE: NodeCommand = Command {
    spec: Spec {
        name: "unsubscribe",
        since: "2.0.0",
        summary: "Stops listening to channels, all by default.",
        complexity: "O(N) where N is the number of clients already subscribed to a channel.",
        arity: -1,
        flags: SUBSCRIBING.with(Flags::SENTINEL),
        args: &[Arg::new("channel", ArgKind::String).flags(OPTIONAL_MULTIPLE)],
        ..SPEC
    },
    run: |c, r| unsubscribe(c, r, Kind::Channel),
};

pub(crate) static PUNSUBSCRIBE: NodeCommand = Command {
    spec: Spec {
        name: "punsubscribe",
        since: "2.0.0",
        summary: "Stops listening by patterns, all by default.",
        complexity: "O(N+M) where N is the number of patterns the client is already subscribed and M is the number of total patterns \
                     subscribed in the system (by any client).",
        arity: -1,
        flags: SUBSCRIBING.with(Flags::SENTINEL),
        args: &[Arg::new("pattern", ArgKind::Pattern).flags(OPTIONAL_MULTIPLE)],
        ..SPEC
    },
    run: |c, r| unsubscribe(c, r, Kind::Pattern),
};

pub(crate) static SUNSUBSCRIBE: NodeCommand = Command {
    spec: Spec {
        name: "sunsubscribe",
        since: "7.0.0",
        summary: "Stops listening to shard channels, all by default.",
        complexity: "O(N) where N is the number of clients already subscribed to a shard channel.",
        arity: -1,
        flags: SUBSCRIBING,
        keys: &[KeySpec::range(1, -1, 1, KeyAccess::NOT_KEY)],
        args: &[Arg::new("shardchannel", ArgKind::String).flags(OPTIONAL_MULTIPLE)],
        ..SPEC
    },
    run: |c, r| unsubscribe(c, r, Kind::ShardChannel),
};

fn unsubscribe(c: &mut Call<'_>, r: &mut Reply<'_>, kind: Kind) -> Result<Action, Error> {
    if !c.in_exec && c.core.subscribers.owes_messages(&mut c.core.connections, c.connection) {
        return Ok(Action::NotYet);
    }
    let names: Vec<Box<[u8]>> = if c.args.len() > 1 {
        c.args.from(1).iter().map(Box::from).collect()
    } else {
        c.client().subscriptions.as_ref().map(|subscriptions| subscriptions.names(kind)).unwrap_or_default()
    };
    for name in &names {
        c.core.subscribers.unsubscribe(&c.core.view, &mut c.core.connections, kind, name, c.connection);
        confirm(c, r, kind.words().1, kind, Some(name));
    }
    if names.is_empty() {
        confirm(c, r, kind.words().1, kind, None);
    }
    send_confirmations(c, r);
    Ok(Action::Done)
}

/// Confirms that a subscription has begun or ended, and gives the client's number of subscriptions now.
fn confirm(c: &mut Call<'_>, r: &mut Reply<'_>, word: &str, kind: Kind, name: Option<&[u8]>) {
    r.push(3);
    r.bulk(word.as_bytes());
    match name {
        Some(name) => r.bulk(name),
        None => r.null(),
    }
    r.integer(c.client().subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.count(kind)) as i64);
}

/// Confirmations are push messages, not replies: CLIENT REPLY OFF does not suppress them.
fn send_confirmations(c: &mut Call<'_>, r: &mut Reply<'_>) {
    if c.in_exec || c.client().reply_mode == ReplyMode::On {
        return;
    }
    let confirmations = std::mem::take(r.out);
    c.core.connections.push_to(c.connection, |out| out.extend_from_slice(&confirmations));
    if c.client().reply_mode == ReplyMode::Skip {
        c.client().set_reply_mode(ReplyMode::On);
    }
}

pub(crate) static PUBLISH: NodeCommand = Command {
    spec: Spec {
        name: "publish",
        since: "2.0.0",
        summary: "Sends a message to a channel's listeners.",
        complexity: "O(N+M) where N is the number of clients subscribed to the receiving channel and M is the total number of subscribed \
                     patterns (by any client).",
        arity: 3,
        flags: PUBLISHING,
        channels: Channels::First,
        args: &[Arg::new("channel", ArgKind::String), Arg::new("message", ArgKind::String)],
        ..SPEC
    },
    run: |c, r| publish(c, r, false),
};

pub(crate) static SPUBLISH: NodeCommand = Command {
    spec: Spec {
        name: "spublish",
        since: "7.0.0",
        summary: "Sends a message to a shard channel's listeners.",
        complexity: "O(N) where N is the number of clients subscribed to the receiving shard channel.",
        arity: 3,
        flags: PUBLISHING,
        keys: &[KeySpec::one(1, KeyAccess::NOT_KEY)],
        channels: Channels::First,
        args: &[Arg::new("shardchannel", ArgKind::String), Arg::new("message", ArgKind::String)],
        ..SPEC
    },
    run: |c, r| publish(c, r, true),
};

fn publish(c: &mut Call<'_>, r: &mut Reply<'_>, shard: bool) -> Result<Action, Error> {
    let (channel, message) = (c.args.at(1), c.args.at(2));
    if channel == HELLO_CHANNEL {
        let own_address = c.connection().link.socket.local().into();
        super::sentinel::tell_node(c, ToPeers::Hello { message: message.into(), own_address });
    }
    if c.core.view.slots().is_some() {
        // Replicas receive the message over the cluster bus, like the other nodes.
        c.core.tell_peers(ToPeers::Broadcast { is_shard: shard, channel: channel.into(), message: message.into() });
    } else {
        let db = c.core.connections[c.connection].client.db();
        let taken = c.shards.first_mut().map(|shard| &mut shard.effects);
        let group = c.effects.as_deref_mut().or(taken);
        c.core.journal.feed_command(&c.core.view, &mut c.core.store, db, c.command.spec, c.args, group);
    }
    let mut cores = c.core.view.node().channels.cores_for(shard, channel);
    let unread = cores_to_read(c);
    let until = c.until_shown();
    // While its connection waits for a job, the publisher's own message is held back: see `Connections::push_message`.
    let holds_own = !c.in_exec && c.client().is_subscribed() && c.core.view.config().has(Change::ReplyBeforeOwnMessage);
    if holds_own && cores.is_empty() {
        cores.push(c.core.view.id());
    }
    if !holds_own && unread.is_empty() && cores.iter().all(|&core| core == c.core.view.id()) {
        r.integer(c.core.publish(&until, shard, channel, message) as i64);
        return Ok(Action::Done);
    }
    let (channel, message): (Box<[u8]>, Box<[u8]>) = (channel.into(), message.into());
    let job = move |core: &mut Core| core.publish(&until, shard, &channel, &message);
    let waits =
        c.client().is_subscribed() || c.client().special.has(Special::LOADER) || c.connection().link.output.awaits_enough();
    let needs = if waits { Needs::Nothing } else { Needs::Subscribers };
    if unread.is_empty() {
        return Ok(Action::Gather(Gather::all(job, sum_of).on(cores).needing(needs)));
    }
    cores.extend(&unread);
    cores.sort_unstable();
    cores.dedup();
    let deliver = move |_: Vec<()>| Gather::all(job, sum_of).on(cores).needing(needs);
    Ok(Action::Gather(Gather::all_then(|_| (), deliver).on(unread).needing(Needs::Input)))
}

/// The other cores that have to read their sockets before a message is published. Some clients do not wait for the reply to
/// SUBSCRIBE before they publish on another connection. Once is enough for all commands that have arrived together.
fn cores_to_read(c: &mut Call<'_>) -> Vec<kvshard::ShardId> {
    let (own, now, link) = (c.core.view.id(), c.core.view.steady(), &mut c.core.connections[c.connection].link);
    if !link.input.take_unordered() {
        return Vec::new();
    }
    c.core.view.node().each_core().filter(|(id, core)| *id != own && core.expects_subscribers(now)).map(|(id, _)| id).collect()
}

fn sum_of(_: &mut Core, _: ConnectionId, parts: Vec<usize>, r: &mut Reply<'_>) -> Result<(), Error> {
    r.integer(parts.into_iter().sum::<usize>() as i64);
    Ok(())
}

pub(crate) static PUBSUB: NodeCommand = Command {
    spec: Spec {
        name: "pubsub",
        since: "2.8.0",
        summary: "Commands about subscriptions.",
        complexity: "Depends on subcommand.",
        arity: -2,
        flags: Flags::NONE,
        acl: AclCategory::NONE,
        ..SPEC
    },
    run: container,
};

/// Never runs: the gate refuses unknown subcommands and a missing one.
fn container(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    Err(Error::wrong_arity(c.command.spec.name))
}

pub(crate) static PUBSUB_CHANNELS: NodeCommand = Command {
    spec: Spec {
        name: "pubsub|channels",
        since: "2.8.0",
        summary: "Channels with listeners.",
        complexity: "O(N) where N is the number of active channels, and assuming constant time pattern matching (relatively short channels \
                     and patterns)",
        arity: -2,
        flags: ASKING,
        args: &[Arg::new("pattern", ArgKind::Pattern).flags(ArgFlags::OPTIONAL)],
        ..SPEC
    },
    run: |c, _| channels(c, false),
};

pub(crate) static PUBSUB_SHARDCHANNELS: NodeCommand = Command {
    spec: Spec {
        name: "pubsub|shardchannels",
        since: "7.0.0",
        summary: "Shard channels with listeners.",
        complexity: "O(N) where N is the number of active shard channels, and assuming constant time pattern matching (relatively short \
                     shard channels).",
        arity: -2,
        flags: ASKING,
        args: &[Arg::new("pattern", ArgKind::Pattern).flags(ArgFlags::OPTIONAL)],
        ..SPEC
    },
    run: |c, _| channels(c, true),
};

fn channels(c: &mut Call<'_>, shard: bool) -> Result<Action, Error> {
    if c.args.len() > 3 {
        return Err(help::wrong_form(c.args));
    }
    let pattern: Option<Box<[u8]>> = c.args.get(2).map(Box::from);
    let job = move |core: &mut Core| core.subscribers.pubsub().channels(shard, pattern.as_deref());
    let finish = |_: &mut Core, _: ConnectionId, parts: Vec<Vec<Box<[u8]>>>, r: &mut Reply<'_>| {
        let channels = union(parts);
        r.array(channels.len());
        channels.iter().for_each(|channel| r.bulk(channel));
        Ok(())
    };
    Ok(Action::Gather(Gather::all(job, finish)))
}

/// The cores' names, each once, in byte order.
fn union(parts: Vec<Vec<Box<[u8]>>>) -> Vec<Box<[u8]>> {
    let mut names: Vec<Box<[u8]>> = parts.into_iter().flatten().collect();
    names.sort_unstable();
    names.dedup();
    names
}

pub(crate) static PUBSUB_NUMSUB: NodeCommand = Command {
    spec: Spec {
        name: "pubsub|numsub",
        since: "2.8.0",
        summary: "Numbers of listeners of channels, those by pattern not counted.",
        complexity: "O(N) for the NUMSUB subcommand, where N is the number of requested channels",
        arity: -2,
        flags: ASKING,
        args: &[Arg::new("channel", ArgKind::String).flags(OPTIONAL_MULTIPLE)],
        ..SPEC
    },
    run: |c, _| numsub(c, false),
};

pub(crate) static PUBSUB_SHARDNUMSUB: NodeCommand = Command {
    spec: Spec {
        name: "pubsub|shardnumsub",
        since: "7.0.0",
        summary: "Numbers of listeners of shard channels.",
        complexity: "O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels",
        arity: -2,
        flags: ASKING,
        args: &[Arg::new("shardchannel", ArgKind::String).flags(OPTIONAL_MULTIPLE)],
        ..SPEC
    },
    run: |c, _| numsub(c, true),
};

fn numsub(c: &mut Call<'_>, shard: bool) -> Result<Action, Error> {
    let channels: Vec<Box<[u8]>> = c.args.from(2).iter().map(Box::from).collect();
    let asked = channels.clone();
    let job = move |core: &mut Core| -> Vec<usize> {
        asked.iter().map(|channel| core.subscribers.pubsub().subscribers(shard, channel)).collect()
    };
    let finish = move |_: &mut Core, _: ConnectionId, parts: Vec<Vec<usize>>, r: &mut Reply<'_>| {
        r.array(channels.len() * 2);
        for (at, channel) in channels.iter().enumerate() {
            r.bulk(channel);
            r.integer(parts.iter().map(|counts| counts[at]).sum::<usize>() as i64);
        }
        Ok(())
    };
    Ok(Action::Gather(Gather::all(job, finish)))
}

pub(crate) static PUBSUB_NUMPAT: NodeCommand = Command {
    spec: Spec {
        name: "pubsub|numpat",
        since: "2.8.0",
        summary: "Number of different patterns that clients subscribe to.",
        arity: 2,
        flags: ASKING,
        ..SPEC
    },
    run: numpat,
};

fn numpat(_c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let job = |core: &mut Core| -> Vec<Box<[u8]>> { core.subscribers.pubsub().patterns().map(Box::from).collect() };
    let finish = |_: &mut Core, _: ConnectionId, parts: Vec<Vec<Box<[u8]>>>, r: &mut Reply<'_>| {
        r.integer(union(parts).len() as i64);
        Ok(())
    };
    Ok(Action::Gather(Gather::all(job, finish)))
}

pub(crate) static PUBSUB_HELP: NodeCommand = Command {
    spec: Spec {
        name: "pubsub|help",
        since: "6.2.0",
        summary: "Lists the subcommands.",
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        ..SPEC
    },
    run: pubsub_help,
};

fn pubsub_help(_c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    help::write_help(
        r,
        "PUBSUB",
        &[
            "CHANNELS [<pattern>]",
            "    Channels with listeners, those matching <pattern> if given.",
            "NUMPAT",
            "    Number of different patterns that clients subscribe to.",
            "NUMSUB [<channel> ...]",
            "    Numbers of listeners of the channels, those by pattern not counted.",
            "SHARDCHANNELS [<pattern>]",
            "    Shard channels with listeners, those matching <pattern> if given.",
            "SHARDNUMSUB [<shardchannel> ...]",
            "    Numbers of listeners of the shard channels.",
        ],
    );
    Ok(Action::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_known_to_several_cores_count_once() {
        let name = |text: &str| Box::<[u8]>::from(text.as_bytes());
        let parts = vec![vec![name("b"), name("a")], vec![], vec![name("b"), name("c")]];
        assert_eq!(union(parts), vec![name("a"), name("b"), name("c")]);
    }
}
