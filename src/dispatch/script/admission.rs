//! Checks whether a script may run, and which commands it may run, with the rules and error messages of Redis.

use super::calls::NOT_FROM_SCRIPTS;
use super::{Rules, Running, ScriptRunner};
use crate::acl::Context;
use crate::core::Core;
use crate::core::connections::Connections;
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::core::shared::Node;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::admission::gate::{self, OUT_OF_MEMORY};
use crate::dispatch::admission::slots;
use crate::dispatch::host::Host;
use crate::dispatch::keys;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::{Job, MeshRequest};
use crate::dispatch::workspace::Workspace;
use crate::exchange::ConnectionId;
use kvcluster::slot_map;
use kvconfig::Config;
use kvscript::ScriptFlags;
use kvshard::family::stream;
use kvshard::keyspace::slot::SlotId;
use kvshard::settings::Replica;
use kvshard::shard::READ_ONLY;
use kvshard::{Args, Change, Error, Flags, Reply};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const UNKNOWN: Error = Error::Text("ERR Unknown Redis command called from script");
const WRONG_ARITY: Error = Error::Text("ERR Wrong number of args calling Redis command from script");
const STALE_COMMAND: Error = Error::Text("ERR Can not execute the command on a stale replica");
const READ_ONLY_SCRIPT: Error = Error::Text("ERR Write commands are not allowed from read-only scripts.");
const NOT_HERE: Error = Error::Text("ERR Script attempted to access a non local key in a cluster node");
const DOWN: Error = Error::Text("ERR Script attempted to execute a command while the cluster is down");
const DOWN_FOR_WRITES: Error =
    Error::Text("ERR Script attempted to execute a write command while the cluster is down and readonly");
const CROSS_SLOT: Error = Error::Text("ERR Script attempted to access keys that do not hash to the same slot");
const NO_CLUSTER: Error = Error::Text("ERR Can not run script on cluster, 'no-cluster' flag is set.");
const WRITES: Error = Error::Text("ERR Can not execute a script with write flag using *_ro command.");

/// Whether the script counts as a write before it has run: it has flags, and `no-writes` is not among them.
fn declares_writes(flags: ScriptFlags) -> bool {
    !flags.has(ScriptFlags::COMPATIBLE.with(ScriptFlags::NO_WRITES))
}

/// The error that a script gets when the cluster would refuse a client's command with `error`.
fn cause(command: &Registered, error: &Error) -> Error {
    let name = command.spec.name;
    match error.text().split(' ').next() {
        Some("CROSSSLOT") => {
            Error::Owned(format!("ERR Command '{name}' in script attempted to access keys that don't hash to the same slot"))
        }
        Some("TRYAGAIN") => Error::Owned(format!(
            "ERR Unable to execute command '{name}' in script because undeclared keys were accessed during rehashing of the slot"
        )),
        Some("CLUSTERDOWN") => Error::Text("ERR Script attempted to access a slot not served"),
        _ => NOT_HERE,
    }
}

impl ScriptRunner {
    /// The error for a client in MULTI that queues or executes a script that declares writes while the node accepts no writes.
    pub(crate) fn refusal_in_transaction(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        connections: &Connections,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
    ) -> Option<Error> {
        let client = &connections[index].client;
        let queue = &client.transaction.as_ref().filter(|_| client.in_multi() && !client.session.is_loader)?.queue;
        let error = gate::refusal(view.conditions(), |flags| Flags::WRITE.any(flags), |_| true)?;
        let scripts = match command.flags().has(Flags::RUNS_QUEUE) {
            true => queue.iter().filter(|(queued, _)| queued.is_script()).cloned().collect(),
            false => Vec::from_iter(command.is_script().then(|| (command, args.to_buf()))),
        };
        scripts.iter().any(|(command, args)| self.declares_writes(view, store, command, args.args())).then_some(error)
    }

    pub(crate) fn declares_writes(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        command: &'static Registered,
        args: Args<'_>,
    ) -> bool {
        self.look_up(view, store, command, args).is_ok_and(|call| declares_writes(call.program.flags()))
    }

    /// Whether the script counts as needing memory before it has run.
    pub(crate) fn needs_memory(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        command: &'static Registered,
        args: Args<'_>,
    ) -> bool {
        let needs = |flags: ScriptFlags| declares_writes(flags) && !flags.has(ScriptFlags::ALLOW_OOM);
        self.look_up(view, store, command, args).is_ok_and(|call| needs(call.program.flags()))
    }

    /// Whether those of the commands that may write, going by their definitions, are all scripts flagged `no-writes`.
    pub(crate) fn only_read<'a>(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        commands: impl Iterator<Item = (&'static Registered, Args<'a>)>,
    ) -> bool {
        commands.filter(|(command, _)| command.flags().any(keys::MAY_WRITE)).all(|(command, args)| {
            command.is_script()
                && self.look_up(view, store, command, args).is_ok_and(|call| call.program.flags().has(ScriptFlags::NO_WRITES))
        })
    }

    /// Like [`ScriptRunner::only_read`], for a client's command or, if that is EXEC, for its queue.
    pub(crate) fn client_only_reads(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        connections: &Connections,
        index: ConnectionId,
        command: &'static Registered,
        args: Args<'_>,
    ) -> bool {
        if !command.flags().has(Flags::RUNS_QUEUE) {
            return self.only_read(view, store, [(command, args)].into_iter());
        }
        let transaction = &connections[index].client.transaction;
        let queue = transaction.iter().flat_map(|transaction| &transaction.queue);
        self.only_read(view, store, queue.map(|(command, args)| (*command, args.args())))
    }
}

/// Checks whether the script may run now. `Ok(true)`: it runs, but the node is out of memory.
pub(super) fn admit_script(host: &mut Host, flags: ScriptFlags, session: Session, is_read_only: bool) -> Result<bool, Error> {
    if session.is_loader {
        return Ok(false);
    }
    let lack = host.lack_of_memory(true).filter(|_| !flags.has(ScriptFlags::ALLOW_OOM));
    let writes = declares_writes(flags);
    let is_out_of_memory = lack.is_some();
    if writes && let Some(error) = lack {
        return Err(error);
    }
    // The command is admitted as if it had the script's flags.
    let any = |any| writes && Flags::WRITE.any(any);
    let all = |flag| flag != Flags::STALE || flags.has(ScriptFlags::ALLOW_STALE);
    let core = &mut host.core;
    if let Some(error) = gate::refusal(core.view.conditions(), any, all) {
        return Err(error);
    }
    // The shard may have a new role before this core has noticed the change.
    let role = core.store.shard().map_or_else(|| core.view.role(core.view.config()), |shard| shard.settings.replica);
    if writes && role == Replica::ReadOnly {
        return Err(READ_ONLY);
    }
    if flags.has(ScriptFlags::NO_CLUSTER) && core.view.config().cluster_enabled {
        return Err(NO_CLUSTER);
    }
    if writes && is_read_only { Err(WRITES) } else { Ok(is_out_of_memory) }
}

/// Checks a command that a script wants to run. Returns the command, or the error that refuses it.
pub(super) fn refusal_in_script(
    view: &CoreView,
    found: Option<&'static Registered>,
    args: Args<'_>,
    rules: &Rules,
) -> Result<&'static Registered, Error> {
    let command = found.ok_or(UNKNOWN)?;
    let flags = command.flags();
    let node = view.conditions();
    let session = rules.session;
    if !command.subcommands.is_empty() && args.len() >= 2 {
        return Err(UNKNOWN);
    }
    if !command.spec.arity_matches(args.len()) {
        return Err(WRONG_ARITY);
    }
    if flags.has(Flags::NOSCRIPT) && !view.node().scripts.allows_all.load(Ordering::Relaxed) {
        return Err(NOT_FROM_SCRIPTS);
    }
    if flags.has(Flags::BLOCKING) && !view.config().has(Change::BlockingInScripts) && stream::is_to_block(args) {
        return Err(Error::repeating("ERR ", args.at(0), " command is not allowed with BLOCK option from scripts"));
    }
    if node.stale && !session.is_loader && !flags.has(Flags::STALE) {
        return Err(STALE_COMMAND);
    }
    if rules.is_read_only && flags.any(keys::MAY_WRITE) {
        return Err(READ_ONLY_SCRIPT);
    }
    // A script that has written is not stopped halfway.
    if flags.has(Flags::WRITE) && !rules.has_written && !session.is_loader {
        if let Some(error) = gate::refusal(node, |any| flags.any(any), |_| true) {
            return Err(error);
        }
        if rules.is_out_of_memory && flags.has(Flags::DENYOOM) {
            return Err(Error::Text(OUT_OF_MEMORY));
        }
    }
    Ok(command)
}

/// In a cluster, checks that this node serves the keys of a script's command. If the node has the keys, they are in the
/// script's workspace.
#[inline]
pub(super) fn check_slots(
    view: &CoreView,
    store: &mut Store,
    space: &mut Workspace,
    rules: &mut Rules,
    command: &'static Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    if view.slots().is_none() || rules.session.is_loader {
        return Ok(());
    }
    let mut keys = command.keys(args);
    let db = rules.session.db as usize;
    let now = space.now.unwrap_or(view.now());
    let Some(slot) = keys.first().map(|key| SlotId::of_key(key)) else { return Ok(()) };
    keys.retain(|key| space.shard_of(store.shard_mut(), key).living(db, key, now).is_some());
    match slots::refusal_of_slots(view, rules.session, [(command, args)].into_iter(), |_, key| keys.contains(&key)) {
        None => {}
        Some(slot_map::DOWN) => return Err(DOWN),
        Some(slot_map::DOWN_FOR_WRITES) => return Err(DOWN_FOR_WRITES),
        Some(error) if view.config().has(Change::ClusterScriptErrors) => return Err(cause(command, &error)),
        Some(_) => return Err(NOT_HERE),
    }
    // A script with a shebang is limited to one slot, unless its flags allow more.
    let may_span = rules.flags.has(ScriptFlags::COMPATIBLE.with(ScriptFlags::ALLOW_CROSS_SLOT_KEYS))
        || view.config().cluster_allow_cross_slot;
    if may_span || *rules.slot.get_or_insert(slot) == slot { Ok(()) } else { Err(CROSS_SLOT) }
}

/// Whether the script's user may run the command.
pub(super) fn allowed_in_script(
    core: &mut Core,
    mesh: &mut Mesh,
    rules: &Rules,
    command: &'static Registered,
    args: Args<'_>,
) -> Result<(), Error> {
    let Some(user) = &rules.restricted else { return Ok(()) };
    let Err(denied) = command.is_allowed(user, args, rules.session.db) else { return Ok(()) };
    let client = rules.session.client;
    let args = args.to_buf();
    let log: Job = Arc::new(move |core| {
        if let Some(index) = core.connections.of_client(client) {
            gate::log_denied(&core.view, &core.connections, index, command, args.args(), denied, Context::Script);
        }
        Box::new(())
    });
    match rules.caller.origin.filter(|origin| origin.core != core.view.id()) {
        Some(origin) => mesh.request(origin.core, MeshRequest::Tell(log)),
        None => drop(log(core)),
    }
    Err(denied.error_in_script(command.spec, &user.name, core.view.config().redis_version))
}

/// `redis.acl_check_cmd`.
pub(super) fn check_acl(node: &Node, config: &Config, running: &mut Running) {
    let (args, out) = running.interpreter.exchange();
    let mut reply = Reply::new(out, false);
    match node.registry.find(args).filter(|command| command.subcommands.is_empty() || args.len() == 1) {
        None => reply.error(&Error::Text("ERR Invalid command passed to redis.acl_check_cmd()")),
        Some(command) if !command.spec.arity_matches(args.len()) && config.has(Change::AclCheckMindsArity) => {
            reply.error(&Error::Text("ERR Wrong number of args for redis.acl_check_cmd()"))
        }
        Some(command) => {
            let Rules { restricted, session, .. } = &running.rules;
            let is_allowed = restricted.as_ref().is_none_or(|user| command.is_allowed(user, args, session.db).is_ok());
            reply.integer(i64::from(is_allowed));
        }
    }
}
