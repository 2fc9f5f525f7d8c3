//! CLIENT INFO and CLIENT LIST: one line for each connection.

use super::filter::{self, Filter, Subject};
use super::{ADMIN, OWN, SPEC};
use crate::core::Core;
use crate::core::audit::scope::ROUTINE;
use crate::core::client_line::line;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::connection::Connection;
use crate::exchange::ConnectionId;
use crate::exchange::peers::PeerConnection;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::keyspace::ClientId;
use kvshard::{Args, Error, Reply, Spec};

/// The types of clients by which CLIENT LIST and CLIENT KILL select.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Class {
    Normal,
    Master,
    Replica,
    PubSub,
}

impl Class {
    pub(crate) fn from_word(word: &[u8]) -> Result<Class, Error> {
        match word.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Class::Normal),
            b"slave" | b"replica" => Ok(Class::Replica),
            b"pubsub" => Ok(Class::PubSub),
            b"master" | b"primary" => Ok(Class::Master),
            _ => Err(Error::repeating("ERR Unknown client type '", word, "'")),
        }
    }

    /// Connections to primaries and replicas are not among the clients of a core: see [`Class::of_peer`].
    pub(crate) fn of(connection: &Connection) -> Class {
        if connection.client.is_subscribed() { Class::PubSub } else { Class::Normal }
    }

    pub(crate) fn of_peer(peer: &PeerConnection) -> Class {
        if peer.is_primary { Class::Master } else { Class::Replica }
    }
}

pub(crate) static INFO: NodeCommand = Command {
    spec: Spec {
        name: "client|info",
        since: "6.2.0",
        summary: "This connection's line of CLIENT LIST.",
        arity: 2,
        flags: OWN,
        tips: &["nondeterministic_output"],
        ..SPEC
    },
    run: info,
};

fn info(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    let (args, now) = (args_bytes(c.args), c.core.view.steady());
    let version = c.core.view.config().redis_version;
    r.verbatim("txt", &line(c.connection(), now, args, version));
    Ok(Action::Done)
}

pub(crate) static LIST: NodeCommand = Command {
    spec: Spec {
        name: "client|list",
        since: "2.4.0",
        summary: "One line about each connection.",
        complexity: "O(N) where N is the number of client connections",
        arity: -2,
        flags: ADMIN,
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new(
                "normal_master_replica_pubsub",
                ArgKind::OneOf(&[
                    Arg::new("normal", ArgKind::PureToken).token("NORMAL"),
                    Arg::new("master", ArgKind::PureToken).token("MASTER"),
                    Arg::new("replica", ArgKind::PureToken).token("REPLICA"),
                    Arg::new("pubsub", ArgKind::PureToken).token("PUBSUB"),
                ]),
            )
            .renamed("client-type")
            .token("TYPE")
            .flags(ArgFlags::OPTIONAL)
            .since("5.0.0"),
            Arg::new("id", ArgKind::Block(&[Arg::new("client-id", ArgKind::Integer).flags(ArgFlags::MULTIPLE)]))
                .token("ID")
                .flags(ArgFlags::OPTIONAL)
                .since("6.2.0")
                .old_form(),
            Arg::new("client-id", ArgKind::Integer)
                .token("ID")
                .flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE))
                .since("6.2.0")
                .new_form(),
            Arg::new("username", ArgKind::String).token("USER").flags(ArgFlags::OPTIONAL).since("9.0.0"),
            Arg::new("ip:port", ArgKind::String).token("ADDR").flags(ArgFlags::OPTIONAL).since("9.0.0"),
            Arg::new("ip:port", ArgKind::String).token("LADDR").flags(ArgFlags::OPTIONAL).since("9.0.0"),
            filter::ARGS[0],
            filter::ARGS[1],
            filter::ARGS[2],
            filter::ARGS[3],
            filter::ARGS[4],
            filter::ARGS[5],
            filter::ARGS[6],
            filter::ARGS[7],
            filter::ARGS[8],
            filter::ARGS[9],
        ],
        history: &[
            ("2.8.12", "Field `id`."),
            ("5.0.0", "Filter `TYPE`."),
            ("6.0.0", "Field `user`."),
            ("6.2.0", "Fields `argv-mem`, `tot-mem`, `laddr` and `redir`, filter `ID`."),
            ("7.0.0", "Fields `resp`, `multi-mem`, `rbs` and `rbp`."),
            ("7.0.3", "Field `ssub`."),
            ("7.2.0", "Fields `lib-name` and `lib-ver`."),
            ("7.4.0", "Field `watch`."),
            ("9.0.0", "The filters of `CLIENT KILL`, and `NOT-` before each."),
        ],
        acl: SPEC.acl.with(ROUTINE),
        ..SPEC
    },
    run: list,
};

/// Client ids are never negative.
fn client_id(word: &[u8], _is_first: bool) -> Result<u64, Error> {
    let id = kvshard::number::parse_i64(word).ok_or(Error::Text("ERR Invalid client ID"))?;
    Ok(u64::try_from(id).unwrap_or(0))
}

type Lines = Vec<(u64, Vec<u8>)>;

fn list(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let filter = Filter::parse(c.args, c.core.view.users(), c.core.view.config().database_count(), client_id)?;
    let (caller, args) = (c.client().id(), args_bytes(c.args));
    let order = filter.ids().map(<[u64]>::to_vec);
    let of_peers = filter.clone();
    let job = move |core: &mut Core| -> Lines {
        let is_spared = |connection: &Connection| filter.spares_caller == Some(true) && connection.client.id() == caller;
        let clients = core.connections.clients().map(|(_, connection)| connection).filter(|connection| !is_spared(connection));
        let listed = clients.filter(|connection| filter.fits(Subject::Client(connection), core.view.steady()));
        let args_of = |id: ClientId| if id == caller { args } else { 0 };
        listed
            .map(|connection| {
                (
                    connection.client.id().0,
                    line(connection, core.view.steady(), args_of(connection.client.id()), core.view.config().redis_version),
                )
            })
            .collect()
    };
    let finish = move |core: &mut Core, _: ConnectionId, mut parts: Vec<Lines>, reply: &mut Reply<'_>| {
        let peers = &core.view.node().replication.facts().connections;
        let listed = peers.iter().filter(|peer| of_peers.fits(Subject::Peer(peer), core.view.steady()));
        parts.push(listed.map(|peer| (peer.id, format!("{}\n", peer.line(core.view.steady())).into_bytes())).collect());
        reply.verbatim("txt", &joined(parts, order.as_deref()));
        Ok(())
    };
    Ok(Action::Gather(Gather::all(job, finish).asking_peers()))
}

/// Joins the lines of all cores, by client id or in the order asked for.
fn joined(parts: Vec<Lines>, order: Option<&[u64]>) -> Vec<u8> {
    let mut lines: Lines = parts.into_iter().flatten().collect();
    lines.sort_unstable_by_key(|(id, _)| *id);
    match order {
        None => lines.into_iter().flat_map(|(_, line)| line).collect(),
        Some(order) => {
            let found = order.iter().filter_map(|id| lines.binary_search_by_key(id, |(id, _)| *id).ok());
            found.flat_map(|at| lines[at].1.iter().copied()).collect()
        }
    }
}

/// Bytes of the arguments of the command that runs now.
fn args_bytes(args: Args<'_>) -> usize {
    args.iter().map(<[u8]>::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_come_by_number_or_as_asked_for() {
        let parts = || vec![vec![(3, b"3".to_vec()), (1, b"1".to_vec())], vec![(2, b"2".to_vec())]];
        assert_eq!(joined(parts(), None), b"123");
        assert_eq!(joined(parts(), Some(&[2, 9, 1, 2])), b"212");
    }
}
