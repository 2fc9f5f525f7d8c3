//! CLIENT KILL: closes connections on all cores by address, number, class or user.

use super::filter::{self, Filter, Subject};
use super::{ADMIN, SPEC};
use crate::core::Core;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::connection::Connection;
use crate::exchange::ConnectionId;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::{Error, Reply, ShardId, Spec};

pub(crate) static KILL: NodeCommand = Command {
    spec: Spec {
        name: "client|kill",
        since: "2.4.0",
        summary: "Closes connections.",
        complexity: "O(N) where N is the number of client connections",
        arity: -3,
        flags: ADMIN,
        args: &[Arg::new(
            "filter",
            ArgKind::OneOf(&[
                Arg::new("ip:port", ArgKind::String).qualified("old-format").deprecated("2.8.12"),
                Arg::new("new-format", ArgKind::OneOf(FILTERS)).flags(ArgFlags::MULTIPLE),
            ]),
        )],
        history: &[
            ("2.8.12", "Filters by name."),
            ("2.8.12", "Filter `ID`."),
            ("3.2.0", "Type `master`."),
            ("5.0.0", "Type `replica`, which older clients call `slave`."),
            ("6.2.0", "Filter `LADDR`."),
            ("7.4.0", "Filter `MAXAGE`."),
            (
                "9.0.0",
                "Several ids, filters `FLAGS`, `NAME`, `IDLE`, `LIB-NAME`, `LIB-VER`, `DB`, `CAPA`, `IP`, and `NOT-` before each filter.",
            ),
        ],
        ..SPEC
    },
    run: kill,
};

const FILTERS: &[Arg] = &[
    Arg::new("client-id", ArgKind::Integer).token("ID").flags(ArgFlags::OPTIONAL).since("2.8.12"),
    Arg::new(
        "normal_master_slave_pubsub",
        ArgKind::OneOf(&[
            Arg::new("normal", ArgKind::PureToken).token("NORMAL"),
            Arg::new("master", ArgKind::PureToken).token("MASTER").since("3.2.0"),
            Arg::new("slave", ArgKind::PureToken).token("SLAVE"),
            Arg::new("replica", ArgKind::PureToken).token("REPLICA").since("5.0.0"),
            Arg::new("pubsub", ArgKind::PureToken).token("PUBSUB"),
        ]),
    )
    .renamed("client-type")
    .token("TYPE")
    .flags(ArgFlags::OPTIONAL)
    .since("2.8.12"),
    Arg::new("username", ArgKind::String).token("USER").flags(ArgFlags::OPTIONAL),
    Arg::new("ip:port", ArgKind::String).qualified("addr").token("ADDR").flags(ArgFlags::OPTIONAL),
    Arg::new("ip:port", ArgKind::String).qualified("laddr").token("LADDR").flags(ArgFlags::OPTIONAL).since("6.2.0"),
    Arg::new("yes/no", ArgKind::String).token("SKIPME").flags(ArgFlags::OPTIONAL).old_form(),
    Arg::new(
        "skipme",
        ArgKind::OneOf(&[Arg::new("yes", ArgKind::PureToken).token("YES"), Arg::new("no", ArgKind::PureToken).token("NO")]),
    )
    .token("SKIPME")
    .flags(ArgFlags::OPTIONAL)
    .new_form(),
    filter::ARGS[0],
    filter::ARGS[1],
    filter::ARGS[2],
    filter::ARGS[3],
    filter::ARGS[4],
    filter::ARGS[5],
    filter::ARGS[6],
    filter::ARGS[7],
    filter::ARGS[8],
];

fn client_id(word: &[u8], is_first: bool) -> Result<u64, Error> {
    let id = kvshard::number::parse_i64(word);
    if id.is_none() && !is_first {
        return Err(Error::Syntax);
    }
    id.filter(|id| *id > 0).map(|id| id as u64).ok_or(Error::Text("ERR client-id should be greater than 0"))
}

fn kill(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let old_form = c.args.len() == 3;
    let filter = match old_form {
        true => Filter::of_address(c.args.at(2)),
        false => Filter::parse(c.args, c.core.view.users(), c.core.view.config().database_count(), client_id)?,
    };
    let (caller, now) = (c.client().id(), c.core.view.steady());
    let kills_caller = filter.spares_caller == Some(false) && filter.fits(Subject::Client(c.connection()), now);
    let job = move |core: &mut Core| {
        let fits = |connection: &Connection| {
            connection.client.id() != caller
                && !connection.link.closing.has_begun()
                && filter.fits(Subject::Client(connection), now)
        };
        let killed: Vec<ConnectionId> =
            core.connections.clients().filter(|(_, connection)| fits(connection)).map(|(index, _)| index).collect();
        killed.iter().for_each(|&index| core.connections.close(index, false));
        killed.len()
            + if core.view.id() == ShardId::FIRST {
                core.view.node().replication.kill(|peer| filter.fits(Subject::Peer(peer), now))
            } else {
                0
            }
    };
    let finish = move |core: &mut Core, index: ConnectionId, parts: Vec<usize>, reply: &mut Reply<'_>| {
        let killed = parts.into_iter().sum::<usize>() + usize::from(kills_caller);
        if old_form && killed == 0 {
            return Err(Error::Text("ERR No such client"));
        }
        if old_form {
            reply.ok()
        } else {
            reply.integer(killed as i64)
        }
        if kills_caller {
            core.connections.close(index, true);
        }
        Ok(())
    };
    Ok(Action::Gather(Gather::all(job, finish)))
}
