//! Node commands: the handler type, its input and its result.
//!
//! A handler changes the state of its core and returns an [`Action`] that says what the dispatcher does next; it never calls the
//! dispatcher. Work for several cores is a [`Gather`]: a job run on each, and a `finish` that joins the results into the reply.

use super::Core;
use super::audit::Record;
use super::client::Client;
use super::connection::Connection;
use super::registry::Registered;
use super::scripts::{ScriptCall, Scripts};
use super::shared::Node;
use crate::exchange::Asker;
use crate::exchange::ConnectionId;
use crate::exchange::durability::Until;
use crate::exchange::peers::{MovedKeys, Question, Transfer};
use kvreplication::primary::request::SyncRequest;
use kvshard::command::Command;
use kvshard::keyspace::ClientId;
use kvshard::random::Random;
use kvshard::tier::Fetches;
use kvshard::{Args, Effects, Error, Reply, Shard, ShardId};
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

pub(crate) type NodeHandler = fn(&mut Call<'_>, &mut Reply<'_>) -> Result<Action, Error>;
pub(crate) type NodeCommand = Command<NodeHandler>;

/// A command that runs a script; its handler selects the script.
pub(crate) type ScriptCommand = Command<fn(&Node, &mut Random, &mut Scripts, Args<'_>) -> Result<ScriptCall, Error>>;

/// One call of a node command.
pub(crate) struct Call<'a> {
    pub core: &'a mut Core,
    pub scripts: &'a mut Scripts,
    /// Index of the caller's connection.
    pub connection: ConnectionId,
    pub args: Args<'a>,
    pub command: &'static Registered,
    /// The command is part of a transaction that EXEC runs, or a script.
    pub in_exec: bool,
    /// The open group of effects of the command's transaction or script. `None`: no group is open, or the open group is in a
    /// shard.
    pub effects: Option<&'a mut Effects>,
    /// The whole shards that the transaction or script has taken from their cores.
    pub shards: &'a mut [Box<Shard>],
    /// Until when messages about the command's transaction are held back. `None`: until this core's log is on disk.
    pub until: Option<Until>,
    /// The time that TIME has returned in the command's transaction or script, microseconds since 1970. `None`: TIME has not run
    /// yet.
    pub told_micros: Option<i64>,
}

impl Call<'_> {
    /// Where to send a reply that another core or thread writes later.
    pub(crate) fn asker(&self) -> Asker {
        let generation = self.core.connections[self.connection].generation;
        Asker { core: self.core.view.id(), index: self.connection, generation }
    }

    /// All shards, in order, for a command with the flag `SHOWS_KEYSPACE` in a transaction or script. Panics for any other.
    pub(crate) fn held_shards(&mut self) -> &mut [Box<Shard>] {
        let shards = if self.shards.is_empty() { self.core.store.as_mut_slice() } else { &mut *self.shards };
        assert_eq!(shards.len(), usize::from(self.core.view.hasher().shards()), "the command holds all shards");
        shards
    }

    /// Logs and replicates a change of the data set that has no key. The command holds all shards.
    pub(crate) fn record(&mut self, effect: Args<'_>) {
        let db = self.client().db();
        self.core.view.count_dirty(1);
        let effects = &mut self.held_shards()[0].effects;
        if effects.enabled {
            effects.push(db, None, effect.iter());
        }
    }

    /// When messages about the command may be delivered.
    pub(crate) fn until_shown(&self) -> Until {
        self.until.clone().unwrap_or_default()
    }

    pub(crate) fn connection(&mut self) -> &mut Connection {
        &mut self.core.connections[self.connection]
    }

    pub(crate) fn client(&mut self) -> &mut Client {
        &mut self.connection().client
    }
}

/// Starts the save or the load of a DEBUG RELOAD or DEBUG LOADAOF.
pub(crate) type Reloading = Box<dyn FnOnce(&mut Core)>;

/// The rest of a command in a transaction or script, which has stopped for the tier.
pub(crate) type Continuation = Box<dyn FnOnce(&mut Call<'_>, &mut Reply<'_>) -> Result<Action, Error>>;

/// The dispatcher's next step after a handler has returned.
pub(crate) enum Action {
    /// The reply is complete.
    Done,
    /// Run a job on several cores; its `finish` writes the reply.
    Gather(Gather),
    /// The reply comes later, from the coordinator or from the executor for other nodes.
    Await,
    /// The node has been closed to clients in order to reload its data set. The function is called once all previously admitted
    /// commands have ended; the reply comes later, from the coordinator.
    Reload(Reloading),
    /// The reply is complete, but other threads have yet to complete the command's effect. The client gets the reply, or that of
    /// its transaction or script, once the effect is in force.
    Deferred,
    /// Try the command again when the connection's earlier commands have been answered, when it has moved to another core, or soon.
    NotYet,
    /// Block the client until `claimed` is set or `timeout_ms` has passed (0: no limit). For
    /// `needs_log` see [`Blocked::needs_log`](super::client::Blocked::needs_log).
    Block { timeout_ms: i64, claimed: Arc<AtomicBool>, needs_log: bool },
    /// Forget the connection's watched keys on all shards; the reply is complete.
    Unwatch,
    /// The reply is complete. Close the connection when the reply is sent.
    Close,
    /// Run the command once more, in a transaction that holds its keys.
    HoldKeys,
    /// Run the command again in a transaction that holds all shards, because it changes node-wide state.
    HoldAll,
    /// Send keys of the transaction to another node, and remove them once that node has them.
    Move(Box<MovedKeys>),
    /// In a transaction or script: go on when these reads have ended, and hold them meanwhile. Nothing is in the reply yet.
    Fetch(Fetches, Continuation),
    /// Hand the connection over to replication: the client is a replica.
    Leave(Box<SyncRequest>),
}

/// The reply to a command that needs a shard, and can't wait for it because its own transaction or script may hold that shard.
pub(super) const SHARD_IS_AWAY: Error = Error::Text("ERR A transaction or script holds the keys; send this command on its own");

impl Action {
    /// Makes the reply of a [`Gather`] wait as for [`Action::Deferred`].
    pub(crate) fn deferred(mut self) -> Action {
        if let Action::Gather(gather) = &mut self {
            gather.is_deferred = true;
        }
        self
    }
}

pub(crate) type JobResult = Box<dyn Any + Send>;

/// The result of one slice of a job. Its later slices have [`Needs::Shard`].
pub(crate) enum Sliced {
    /// The job runs again in a later turn. A core continues one such job in each turn.
    Unfinished,
    /// The same, once these reads from the tier have ended.
    Fetching(Arc<Fetches>),
    /// `earlier_nanos`: the time of the slices before this one.
    Finished { result: JobResult, earlier_nanos: u64 },
}

/// A job for several cores, and the function that makes the reply from their results.
pub(crate) struct Gather {
    pub on: On,
    /// Counts as [`Needs::Nothing`] in a transaction or script that holds keys: the job might otherwise wait for that one.
    pub needs: Needs,
    /// The work that the peers thread has to do before `finish` runs.
    pub asks: AsksPeers,
    pub own_part: OwnPart,
    pub job: Arc<dyn Fn(&mut Core) -> JobResult + Send + Sync>,
    /// Gets the parts in the order of the cores asked. Not called if the connection has gone, unless `outlives_client`.
    pub finish: Finish,
    /// `finish` must run even if the client has gone, because it undoes a change that the job has made. It must not use the
    /// connection.
    pub outlives_client: bool,
    /// The reply waits as for [`Action::Deferred`].
    pub is_deferred: bool,
    /// The gathering is a search, and the client's next searches may begin before it is answered.
    pub may_overlap: bool,
    /// Threads that are stuck are not asked, and their parts are missing. Only for [`Gather::up_to_date`].
    pub skips_stuck: bool,
    /// The command's audit line, which is written when the reply is complete. The dispatcher sets it.
    pub audit: Option<Box<Record>>,
}

/// Writes the reply, or returns the next gathering to run.
pub(crate) type Finish =
    Box<dyn FnOnce(&mut Core, ConnectionId, Vec<JobResult>, &mut Reply<'_>) -> Result<Option<Gather>, Error>>;

/// A gathering's request to the peers thread.
pub(crate) enum AsksPeers {
    Nothing,
    /// The executor publishes statistics that cover everything acknowledged so far.
    Figures,
    /// The executor answers. Its reply is the last part.
    Question(Box<Question>),
    /// The executor sends keys to another node.
    Transfer(Box<Transfer>),
}

/// The condition for which a core waits before it runs its job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Needs {
    /// Only the connections that are moving to the core, like `AllKeys`.
    Nothing,
    /// The job delivers a message to subscribers, which never move. The job runs at once, so it precedes all effects of its
    /// client's later commands, and the client does not wait for it.
    Subscribers,
    /// Wait until the core has read the bytes that had arrived on its sockets.
    Input,
    /// Wait for the earlier work on these keys, and of this client. The job uses only the shard, and does not get the shard while
    /// a busy script holds it.
    Keys(Arc<(ClientId, Vec<Box<[u8]>>)>),
    /// Wait until neither the shard nor any of its keys is away. The shard then holds the results of all answered transactions. A
    /// busy script ends the wait, and the job runs without the shard.
    AllKeys,
    /// As `AllKeys`, for a job that uses nothing but the shard, and returns [`Sliced`].
    Shard,
}

impl Needs {
    /// Whether the job may look at the core's connections, so that none must move between cores meanwhile.
    pub(crate) fn pins_connections(&self) -> bool {
        matches!(self, Needs::Nothing | Needs::AllKeys)
    }
}

/// When the requesting core runs its own part of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OwnPart {
    AtOnce,
    /// As soon as the job has been sent to the other cores: for jobs that take long.
    Together,
    NextTurn,
}

pub(crate) enum On {
    AllCores,
    Cores(Vec<ShardId>),
}

impl Gather {
    /// Runs `job` on every core and gives the results, by core, to `finish` with the connection's index.
    pub(crate) fn all<T: Send + 'static>(
        job: impl Fn(&mut Core) -> T + Send + Sync + 'static,
        finish: impl FnOnce(&mut Core, ConnectionId, Vec<T>, &mut Reply<'_>) -> Result<(), Error> + 'static,
    ) -> Gather {
        Gather::of_job(Arc::new(move |core| Box::new(job(core))), finish)
    }

    /// As [`Gather::all`], for a job whose result is a `T`, or [`Sliced`] and in the end a `T`.
    pub(crate) fn of_job<T: 'static>(
        job: Arc<dyn Fn(&mut Core) -> JobResult + Send + Sync>,
        finish: impl FnOnce(&mut Core, ConnectionId, Vec<T>, &mut Reply<'_>) -> Result<(), Error> + 'static,
    ) -> Gather {
        let finish: Finish = Box::new(move |core, connection, parts, reply| {
            finish(core, connection, parts_of(parts), reply)?;
            Ok(None)
        });
        Gather::of_parts(job, finish)
    }

    /// As [`Gather::all`], with results of any type.
    pub(crate) fn of_parts(job: Arc<dyn Fn(&mut Core) -> JobResult + Send + Sync>, finish: Finish) -> Gather {
        let on = On::AllCores;
        let needs = Needs::Nothing;
        let asks = AsksPeers::Nothing;
        let own_part = OwnPart::AtOnce;
        Gather {
            on,
            needs,
            asks,
            own_part,
            outlives_client: false,
            is_deferred: false,
            may_overlap: false,
            skips_stuck: false,
            audit: None,
            job,
            finish,
        }
    }

    /// Runs `job` on every core, and answers OK.
    pub(crate) fn all_ok(job: impl Fn(&mut Core) + Send + Sync + 'static) -> Gather {
        Gather::all(job, |_, _, _, reply| {
            reply.ok();
            Ok(())
        })
    }

    /// Runs `job` on every core, and goes on with the gathering that `next` makes of the results.
    pub(crate) fn all_then<T: Send + 'static>(
        job: impl Fn(&mut Core) -> T + Send + Sync + 'static,
        next: impl FnOnce(Vec<T>) -> Gather + 'static,
    ) -> Gather {
        let then: Finish = Box::new(move |_, _, parts, _| Ok(Some(next(parts_of(parts)))));
        Gather { finish: then, ..Gather::all(job, |_, _, _, _| Ok(())) }
    }

    /// Asks the executor for other nodes and replies with its answer.
    pub(crate) fn of_peers(question: Question) -> Gather {
        let finish = |_: &mut Core, _: ConnectionId, parts: Vec<Vec<u8>>, reply: &mut Reply<'_>| {
            parts.iter().for_each(|answer| reply.encoded(answer));
            Ok(())
        };
        Gather { asks: AsksPeers::Question(Box::new(question)), ..Gather::all(|_| Vec::new(), finish).on(Vec::new()) }
    }

    /// Sends keys to another node.
    pub(crate) fn of_transfer(transfer: Transfer) -> Gather {
        Gather { asks: AsksPeers::Transfer(Box::new(transfer)), ..Gather::all(|_| (), |_, _, _, _| Ok(())).on(Vec::new()) }
    }

    /// Runs `job` on every core before the reply leaves, also if the command fails or its client has gone. So no `finish` of this
    /// gathering, or of those that follow it, may use the connection.
    pub(crate) fn finally(self, job: impl Fn(&mut Core) + Send + Sync + 'static) -> Gather {
        let finish: Finish = Box::new(move |core, connection, parts, reply| {
            let answer = match (self.finish)(core, connection, parts, reply) {
                Ok(Some(next)) => return Ok(Some(next.finally(job))),
                ended => ended.map(|_| std::mem::take(reply.out)),
            };
            Ok(Some(Gather::all(job, |_, _, _, reply| answer.map(|bytes| reply.encoded(&bytes)))))
        });
        Gather { finish, outlives_client: true, ..self }
    }

    pub(crate) fn on(mut self, cores: Vec<ShardId>) -> Gather {
        self.on = On::Cores(cores);
        self
    }

    pub(crate) fn needing(mut self, needs: Needs) -> Gather {
        self.needs = needs;
        self
    }

    /// For a job that can also run while the shard is away: see [`Needs::AllKeys`].
    pub(crate) fn awaiting_all_keys(mut self) -> Gather {
        self.needs = Needs::AllKeys;
        self
    }

    /// For a job that must have the shard. If any of a core's keys are still away after the wait, the job does not run there, and
    /// the command fails with BUSY or `SHARD_IS_AWAY`.
    pub(crate) fn requiring_whole_shard(self) -> Gather {
        let job = self.job;
        let finish = self.finish;
        let job = Arc::new(move |core: &mut Core| -> JobResult {
            match core.store.whole_shard() {
                Some(_) => job(core),
                None => Box::new(core.view.shard_away_error()),
            }
        });
        let finish: Finish = Box::new(move |core, connection, parts, reply| {
            let refusal = parts.iter().find_map(|part| part.downcast_ref::<Error>()).cloned();
            refusal.map_or_else(|| finish(core, connection, parts, reply), Err)
        });
        Gather { job, finish, ..self }.awaiting_all_keys()
    }

    /// For figures about the data set: they include every command that has been answered, unless a thread is stuck.
    pub(crate) fn up_to_date(self) -> Gather {
        Gather { skips_stuck: true, ..self.awaiting_all_keys().asking_peers() }
    }

    /// For figures about other nodes: they include every command that has been answered.
    pub(crate) fn asking_peers(mut self) -> Gather {
        self.asks = AsksPeers::Figures;
        self
    }

    pub(crate) fn together(mut self) -> Gather {
        self.own_part = OwnPart::Together;
        self
    }

    /// Defers this core's part to the next turn, so that clients and the mailbox are served before it. Not inside EXEC.
    pub(crate) fn in_next_turn(mut self) -> Gather {
        self.own_part = OwnPart::NextTurn;
        self
    }
}

fn parts_of<T: 'static>(parts: Vec<JobResult>) -> Vec<T> {
    parts.into_iter().map(|part| *part.downcast::<T>().expect("a job's part has the job's type")).collect()
}
