//! What a transaction does once it has its locks: a client's commands, those of a whole group, or something for the node.

use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::core::registry::Registered;
use crate::core::scripts::ScriptCall;
use crate::dispatch::host::Demands;
use crate::dispatch::keys;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::Answer;
use crate::dispatch::mesh::pending::Caller;
use crate::dispatch::mesh::replies::Replies;
use crate::exchange::durability::Segment;
use crate::exchange::persistence::Saving;
use crossbeam_channel::Sender;
use kvheap::Account;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::{ClientId, KeyHasher};
use kvshard::{Args, Shard, ShardId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// A transaction's work.
pub(crate) enum Task {
    /// A client's commands, with the rest of their group if there is one. The group's transactions use the same locks in turn.
    Client(Body, Option<Box<Group>>),
    Node(NodeTask),
}

/// Work that needs all shards at rest, and runs no command.
pub(crate) enum NodeTask {
    Call(OnAllShards),
    /// The cut of a snapshot.
    Cut(Saving),
    /// The cut of a rewrite, at the beginning of new segments. `begins_appending`: logging was off when it was requested.
    Rewrite {
        begins_appending: bool,
        segments: Vec<Segment>,
    },
    /// Switches all logs off, and drops the sender.
    StopAppending(Option<Sender<()>>),
    /// Sends a reply that has waited for all running commands.
    Reply(Caller, Vec<u8>),
}

pub(crate) type OnAllShards = Box<dyn FnOnce(&mut Core, &mut Mesh, &mut [Box<Shard>])>;

/// The commands of one client that run atomically.
pub(crate) struct Body {
    pub caller: Caller,
    pub commands: Vec<(&'static Registered, ArgsBuf)>,
    pub form: Form,
}

pub(crate) enum Form {
    /// One command, with the script that it names if that was looked up already.
    Command(Option<ScriptCall>),
    /// MULTI/EXEC: the replies are one array, and no command blocks. `shown`: the EXEC command, if there are monitors. Monitors
    /// are shown each queued command as it runs, and then the EXEC.
    Exec { is_watching: bool, shown: Option<(&'static Registered, ArgsBuf)> },
    /// Another attempt at a blocked client's command. The code that answers the client sets the flag, so that it is answered only
    /// once.
    Retry(Arc<AtomicBool>),
}

/// The transactions of a group that locks keys or shards, apart from the one that is first.
pub(crate) struct Group {
    pub kind: GroupKind,
    pub(super) queue: VecDeque<Body>,
    /// The replies of the transactions that have run, and the offset at which the replies for the current client begin.
    pub(super) replies: Replies,
    pub(super) client_began: usize,
    /// Answers for the blocked clients that the group's transactions have served, each with the client's core.
    pub(super) served: Vec<(ShardId, Answer)>,
    /// One of the transactions may write, so a pause of writes applies to the group.
    pub(super) may_write: bool,
    /// One of the transactions is from a file or the primary, and must not fail.
    has_loader: bool,
    /// See [`Mesh::reserve`](crate::dispatch::mesh::Mesh::reserve).
    pub weight: usize,
}

impl Task {
    pub(crate) fn kind(&self) -> Option<GroupKind> {
        if let Task::Client(_, Some(group)) = self { Some(group.kind) } else { None }
    }

    /// The first transaction and the rest of its group.
    pub(crate) fn bodies(&self) -> impl Iterator<Item = &Body> + Clone {
        let (first, group) = if let Task::Client(body, group) = self { (Some(body), group.as_deref()) } else { (None, None) };
        first.into_iter().chain(group.into_iter().flat_map(|group| &group.queue))
    }

    /// Lets the commands use all links between keys that exist now; the caller then locks the linked keys. Returns false if there
    /// are no links.
    pub(super) fn renew_links(&mut self, hasher: &KeyHasher) -> bool {
        let (Task::Client(first, group), false) = (self, hasher.links().is_empty()) else { return false };
        let bodies = [first].into_iter().chain(group.iter_mut().flat_map(|group| &mut group.queue));
        bodies.for_each(|body| body.caller.session.known_links = hasher.links().known_now());
        true
    }

    /// Whether no client waits for the task. A core runs such tasks in the order in which it has begun them.
    pub(crate) fn is_for_nobody(&self) -> bool {
        matches!(self, Task::Node(task) if !matches!(task, NodeTask::Reply(..)))
    }

    /// See [`Acquire::is_followed`](crate::dispatch::mesh::transfer::Acquire::is_followed).
    pub(super) fn is_followed(&self) -> bool {
        self.kind() == Some(GroupKind::Keys) && self.bodies().any(|body| body.caller.session.client == ClientId::PRIMARY)
    }

    /// Whether the task answers BUSY if a busy script holds one of its shards. An empty transaction needs no data.
    pub(crate) fn may_fail(&self) -> bool {
        let Task::Client(body, group) = self else { return false };
        let has_loader = body.caller.session.is_loader || group.as_ref().is_some_and(|group| group.has_loader);
        !(has_loader || matches!(body.form, Form::Retry(_)) || body.commands.is_empty())
    }
}

impl Body {
    /// One command. `script`: what it runs, if that was looked up already.
    pub(crate) fn of_command(caller: Caller, command: &'static Registered, args: ArgsBuf, script: Option<ScriptCall>) -> Body {
        Body { caller, commands: vec![(command, args)], form: Form::Command(script) }
    }

    pub(crate) fn commands(&self) -> impl Iterator<Item = (&'static Registered, Args<'_>)> + Clone {
        self.commands.iter().map(|(command, args)| (*command, args.args()))
    }

    pub(crate) fn demands(&self) -> Demands {
        Demands::of(self.commands.iter().map(|(command, _)| *command))
    }

    pub(crate) fn is_exec(&self) -> bool {
        matches!(self.form, Form::Exec { .. })
    }

    /// The client, if the commands run only as long as the keys that it watches have not changed.
    pub(crate) fn watcher(&self) -> Option<ClientId> {
        matches!(self.form, Form::Exec { is_watching: true, .. }).then_some(self.caller.session.client)
    }
}

impl Group {
    pub(crate) fn new(kind: GroupKind) -> Box<Group> {
        Box::new(Group {
            kind,
            queue: VecDeque::default(),
            replies: Replies::default(),
            client_began: 0,
            served: Vec::new(),
            may_write: false,
            has_loader: false,
            weight: 0,
        })
    }

    /// Adds a transaction whose commands have this [weight](crate::dispatch::mesh::round::weight).
    pub(crate) fn push(&mut self, body: Body, weight: usize) {
        let _account = Account::Mesh.enter();
        self.may_write |= body.demands().any.any(keys::MAY_WRITE);
        self.has_loader |= body.caller.session.is_loader;
        self.queue.push_back(body);
        self.weight += weight;
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}
