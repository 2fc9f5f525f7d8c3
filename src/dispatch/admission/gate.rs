//! Admission: the checks between finding a command and running it, in Redis's order.
//!
//! Each check is small and covers one reason for refusal. If neither the client nor the node is in a special state, only the
//! arity is checked.

use crate::acl::{Context, Denied, Entry};
use crate::commands::persistence::LOADING;
use crate::core::client::{Special, Transaction};
use crate::core::connection::Connection;
use crate::core::connections::Connections;
use crate::core::registry::Plan;
use crate::core::registry::Registered;
use crate::core::shared::Node;
use crate::core::view::CoreView;
use crate::core::view::conditions::Conditions;
use crate::dispatch::keys;
use crate::exchange::ConnectionId;
use crate::exchange::phase::Phase;
use crate::exchange::replication::NO_MAJORITY;
use crate::exchange::uncommitted::KeyBucket;
use kvreplication::failover::NO_FAILOVER;
use kvreplication::majority::service::Service;
use kvshard::command::KeyAccess;
use kvshard::error::until_nul;
use kvshard::shard::READ_ONLY;
use kvshard::{Args, Change, Error, Flags, Version};

/// The reply to a write while another node may be the primary.
pub(crate) const FENCED: Error =
    Error::Text("NOREPLICAS Writes are fenced: not enough Sentinels confirm that this server is still the master.");

/// The reply to a command that needs memory when there is none.
pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The gate's decision on one command.
#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    Run,
    /// Keep for EXEC and answer QUEUED.
    Queue,
    Refuse(Error),
    /// The client's user may not run it.
    Deny(Denied),
    /// Reply with the primary's address: this node is a replica, and the client follows redirects.
    Redirect,
    /// Retry when the pause has ended.
    Pause,
    /// Retry soon: after other cores have evicted keys, a small data set has finished loading, or the log has got its base.
    Soon,
}

/// Maximum bytes of an argument that an error message quotes; for an unknown command, of all arguments together.
const SHOWN_MAX: usize = 128;

/// The error for a command that does not exist.
pub(crate) fn unknown_command(args: Args<'_>, version: Version) -> Error {
    if args.len() == 1 && version.has(Change::UnknownWithoutArguments) {
        return Error::Bytes([b"ERR unknown command '", beginning(args.at(0), SHOWN_MAX), b"'"].concat());
    }
    let mut text = [b"ERR unknown command '", beginning(args.at(0), SHOWN_MAX), b"', with args beginning with: "].concat();
    let mut length = 0;
    for arg in args.from(1).iter() {
        if length >= SHOWN_MAX {
            break;
        }
        let part = beginning(arg, SHOWN_MAX - length);
        length += part.len() + "'' ".len();
        text.extend([b"'", part, b"' "].concat());
    }
    Error::Bytes(text)
}

/// The prefix of `word` that redis-server would print.
fn beginning(word: &[u8], max: usize) -> &[u8] {
    until_nul(&word[..word.len().min(max)])
}

/// The error for a container's unknown subcommand.
fn unknown_subcommand(args: Args<'_>) -> Error {
    let container = args.at(0).to_ascii_uppercase();
    Error::Bytes([b"ERR unknown subcommand '", beginning(args.at(1), SHOWN_MAX), b"'. Try ", &container, b" HELP."].concat())
}

/// Whether `word` starts a request line or header that a browser can be tricked into sending here. Nothing after it may be run.
pub(crate) fn is_http(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"post") || word.eq_ignore_ascii_case(b"host:")
}

/// The warning logged for an HTTP request, and the minimum interval between such warnings.
pub(crate) const HTTP_WARNING: &str = "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: commands to Redis. This is \
    likely due to an attacker attempting to use Cross Protocol Scripting to compromise your Redis instance. Connection aborted.";
pub(crate) const HTTP_WARNING_PAUSE_MS: i64 = 60_000;

/// Checks the subcommand and the arity. An error also fails an open transaction.
#[inline]
pub(crate) fn check_form(command: &'static Registered, args: Args<'_>) -> Result<(), Error> {
    if !command.subcommands.is_empty() && args.len() >= 2 {
        return Err(unknown_subcommand(args));
    }
    if !command.spec.arity_matches(args.len()) {
        return Err(Error::wrong_arity(command.spec.name));
    }
    Ok(())
}

/// Whether the client or the node is in a state in which a command has to pass the gate.
#[inline]
pub(crate) fn is_gated(view: &CoreView, connection: &Connection) -> bool {
    connection.client.special.0 != 0 || view.has_conditions() || connection.client.transaction.is_some()
}

/// Whether a command that [passes](check) needs nothing else of the gate, apart from memory: it is not bound, shown, silenced or
/// noted for a majority.
#[inline]
pub(crate) fn admits_runs(view: &CoreView, Connection { client, .. }: &Connection) -> bool {
    let node = view.conditions();
    client.special.0 & !Special::RESTRICTED == 0
        && client.transaction.is_none()
        && !(node.monitored || node.service != Service::Async || view.config().commits_by_majority())
        && !view.node().registry.has_renamed()
}

/// The error if the node currently refuses writes from all clients. `any` tests whether any of the commands has any of the given
/// flags.
fn refusal_to_write(node: Conditions, any: impl Fn(Flags) -> bool) -> Option<Error> {
    if let Some(disk_error) = node.disk_error.filter(|_| any(Flags::WRITE | Flags::HEALTH)) {
        return Some(disk_error.error());
    }
    if node.lacks_replicas && any(Flags::WRITE) {
        return Some(Error::Text("NOREPLICAS Not enough good replicas to write."));
    }
    if node.is_fenced && any(Flags::WRITE) {
        return Some(FENCED);
    }
    (node.read_only && any(Flags::WRITE)).then_some(READ_ONLY)
}

/// The error if the node currently serves no data. `all` tests whether all of the commands have the given flag.
fn refusal_to_show(node: Conditions, any: impl Fn(Flags) -> bool, all: impl Fn(Flags) -> bool) -> Option<Error> {
    if node.stale && !all(Flags::STALE) {
        return Some(Error::Text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."));
    }
    let is_refused = match node.phase {
        Phase::Loading | Phase::LoadingBeside { shows_old: false } => !all(Flags::LOADING),
        Phase::LoadingBeside { shows_old: true } => any(Flags::NO_ASYNC_LOADING),
        Phase::Serving | Phase::LastSave(_) => false,
    };
    is_refused.then_some(LOADING)
}

/// The error, if any, for commands that were admitted earlier and are about to run.
pub(crate) fn refusal(node: Conditions, any: impl Fn(Flags) -> bool, all: impl Fn(Flags) -> bool) -> Option<Error> {
    refusal_to_write(node, &any).or_else(|| refusal_to_show(node, &any, all))
}

/// Runs all checks other than those of `check_form`.
pub(crate) fn check(connection: &Connection, command: &'static Registered, args: Args<'_>, node: Conditions) -> Verdict {
    let flags = command.flags();
    let special = connection.client.special;
    if special.has(Special::LOADER) {
        return if connection.client.in_multi() && !flags.has(Flags::NO_QUEUE) { Verdict::Queue } else { Verdict::Run };
    }
    if special.has(Special::UNAUTHENTICATED) && !flags.has(Flags::NO_AUTH) {
        return Verdict::Refuse(Error::Text("NOAUTH Authentication required."));
    }
    if connection.client.in_multi() && flags.has(Flags::NO_MULTI) {
        return Verdict::Refuse(Error::Text("ERR Command not allowed inside a transaction"));
    }
    if special.has(Special::RESTRICTED)
        && let Err(denied) = connection.client.may_send(command, args)
    {
        return Verdict::Deny(denied);
    }
    let any = |flags| runs_any(connection, command, flags);
    let all = |flag| runs_while(connection, command, flag);
    let lacks_majority = match node.service {
        Service::Async | Service::Open(_) => false,
        Service::Waiting | Service::Refusing => true,
        // The node has just got a slot, if a command with keys comes so far.
        Service::Slotless => runs(connection, command, |command| !command.spec.keys.is_empty()),
    };
    if lacks_majority && !node.phase.hides_data() && runs_on_data(connection, command) {
        return if node.service == Service::Refusing { Verdict::Refuse(Error::Text(NO_MAJORITY)) } else { Verdict::Soon };
    }
    let client = &connection.client;
    if node.redirects && client.follows_redirects {
        let reads_elsewhere = !client.session.reads_replica && any(Flags::READONLY);
        if reads_elsewhere || any(Flags::WRITE) {
            return Verdict::Redirect;
        }
    }
    if let Some(error) = refusal_to_write(node, any) {
        return Verdict::Refuse(error);
    }
    if special.has(Special::SUBSCRIBED) && !allowed_while_subscribed(command) {
        let name = command.spec.name;
        return Verdict::Refuse(Error::Owned(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        )));
    }
    if special.has(Special::MONITOR) && touches_keys(connection, command) {
        return Verdict::Refuse(Error::Text("ERR Replica can't interact with the keyspace"));
    }
    if let Some(error) = refusal_to_show(node, any, all) {
        // redis-server answers no clients while it loads the first megabytes, so they wait instead of getting an error.
        return if node.loads_briefly && error == LOADING { Verdict::Soon } else { Verdict::Refuse(error) };
    }
    if node.phase.is_last_save() && touches_keys(connection, command) {
        return Verdict::Pause;
    }
    let runs_now = !connection.client.in_multi() || flags.has(Flags::NO_QUEUE);
    if let Some(writes_only) = node.paused {
        let may_write = any(keys::MAY_WRITE);
        let exempt = flags.has(Flags::NO_PAUSE) || special.has(Special::MONITOR);
        if !exempt && (!writes_only || may_write) {
            return Verdict::Pause;
        }
    }
    if !runs_now {
        return Verdict::Queue;
    }
    if node.awaits_base && node.disk_error.is_none() && (any(Flags::WRITE) || runs_writing_script(connection, command)) {
        return Verdict::Soon;
    }
    Verdict::Run
}

/// Whether the command, or a command that EXEC would run, has any of the flags.
pub(crate) fn runs_any(connection: &Connection, command: &'static Registered, flags: Flags) -> bool {
    runs(connection, command, |command| command.flags().any(flags))
}

/// Whether the command, or a command of its transaction, may add data or bring a value back from the tier to change it.
pub(crate) fn may_add_data(connection: &Connection, command: &'static Registered) -> bool {
    runs(connection, command, |command| {
        let keeps_key = || command.spec.keys.iter().any(|key| !key.access.has(KeyAccess::RM)) && !command.spec.ignores_values;
        command.flags().has(Flags::DENYOOM) || (command.flags().any(keys::MAY_WRITE) && keeps_key())
    })
}

/// Whether a client's command, or one that EXEC would run, reads or changes the data set.
pub(crate) fn runs_on_data(connection: &Connection, command: &'static Registered) -> bool {
    !connection.client.special.has(Special::LOADER) && runs(connection, command, Registered::is_on_data)
}

/// Whether the command, or all that EXEC would run, only reads the keys that it names. These are then in `buckets`.
pub(crate) fn names_what_it_reads(
    connection: &Connection,
    command: &'static Registered,
    args: Args<'_>,
    buckets: &mut Vec<KeyBucket>,
) -> bool {
    buckets.clear();
    let mut add = |command: &'static Registered, args: Args<'_>| {
        let is_read = command.flags().has(Flags::READONLY) && !command.is_script() && command.spec.linking.is_none();
        match command.plan {
            _ if !is_read || keys::is_about_all(command, args) => return false,
            Plan::OneKey(at) => buckets.extend(args.get(at).map(KeyBucket::of)),
            Plan::Keys => buckets.extend(command.keys(args).into_iter().map(KeyBucket::of)),
            Plan::AllShards(_) | Plan::Cursor | Plan::Node => return false,
        }
        true
    };
    match connection.client.transaction.as_deref().filter(|_| command.flags().has(Flags::RUNS_QUEUE)) {
        Some(Transaction { queue, watched, .. }) => {
            watched.is_empty() && queue.iter().all(|(command, args)| add(command, args.args()))
        }
        None => add(command, args),
    }
}

/// Like [`runs_any`], for EVAL, FCALL and their like, whose flags do not tell whether they will write.
fn runs_writing_script(connection: &Connection, command: &'static Registered) -> bool {
    runs(connection, command, |command| command.is_script() && !command.flags().has(Flags::READONLY))
}

fn runs(connection: &Connection, command: &'static Registered, is_meant: impl Fn(&Registered) -> bool) -> bool {
    let queued = |transaction: &Transaction| transaction.queue.iter().any(|(queued, _)| is_meant(queued));
    let runs_queue = command.flags().has(Flags::RUNS_QUEUE);
    is_meant(command) || (runs_queue && connection.client.transaction.as_deref().is_some_and(queued))
}

/// Whether the command, and all commands that EXEC would run, have the flag.
fn runs_while(connection: &Connection, command: &'static Registered, flag: Flags) -> bool {
    let all = |transaction: &Transaction| transaction.queue.iter().all(|(queued, _)| queued.flags().has(flag));
    let queue_runs = !command.flags().has(Flags::RUNS_QUEUE) || connection.client.transaction.as_deref().is_none_or(all);
    command.flags().has(flag) && queue_runs
}

/// Whether the command accesses the data set. Monitors may not, because Redis treats them as replicas here.
fn touches_keys(connection: &Connection, command: &'static Registered) -> bool {
    runs_any(connection, command, keys::ON_DATA)
}

fn allowed_while_subscribed(command: &'static Registered) -> bool {
    command.flags().any(Flags::SUBSCRIBED)
}

/// Records that a client may not run its own command, and returns the error for it.
#[cold]
pub(crate) fn deny(
    view: &CoreView,
    connections: &mut Connections,
    index: ConnectionId,
    command: &'static Registered,
    args: Args<'_>,
    denied: Denied,
) -> Error {
    connections[index].client.last_command = Some(command);
    log_denied(view, connections, index, command, args, denied, Context::of(connections[index].client.in_multi()));
    denied.error(command.spec, &connections[index].client.user.name, view.config().redis_version)
}

/// Records a denied command in ACL LOG. `context`: where the command was issued.
#[cold]
pub(crate) fn log_denied(
    view: &CoreView,
    connections: &Connections,
    index: ConnectionId,
    command: &Registered,
    args: Args<'_>,
    denied: Denied,
    context: Context,
) {
    let object = denied.object(command.spec, args);
    let user = &connections[index].client.user;
    let line = connections.describe_client(view, index).into_bytes();
    let entry = Entry::new(denied.into(), context, object, &user.name, view.now(), line);
    view.node().access.log().add(entry, view.config().acllog_max_len as usize);
}

/// The REDIRECT error with the primary's address. `None` while a failover to another node is in progress.
pub(crate) fn redirect_to_primary(node: &Node) -> Option<Error> {
    let facts = node.replication.facts();
    let primary = facts.upstream.as_ref().filter(|_| facts.failover == NO_FAILOVER)?;
    Some(Error::Owned(format!("REDIRECT {}:{}", primary.host, primary.port)))
}

/// Marks a connection that runs a write: the reply must not be sent once another node may be the primary.
pub(crate) fn note_write(view: &CoreView, connections: &mut Connections, index: ConnectionId, command: &'static Registered) {
    let is_replica = view.is_replica();
    let connection = &mut connections[index];
    let is_client = !connection.client.special.has(Special::LOADER) && !is_replica;
    if is_client && runs_any(connection, command, Flags::WRITE) {
        connection.link.obligations.owe_write();
    }
    if is_client && runs_writing_script(connection, command) {
        connection.link.obligations.owe_script(|| view.node().steady_ms());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::observe::clock::SteadyMs;
    use kvconfig::Mode;
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::ClientId;

    fn verdict(connection: &Connection, words: &str, node: Conditions) -> Verdict {
        let args = ArgsBuf::from_line(words);
        let registry = commands::registry(Mode::Standalone);
        check(connection, registry.find(args.args()).expect("exists"), args.args(), node)
    }

    fn connection(special: u16) -> Connection {
        let mut connection = Connection::new(ClientId(1), 0, 1, String::new(), String::new(), false, SteadyMs(0));
        connection.client.special = Special(special);
        connection
    }

    fn refusal(verdict: Verdict) -> String {
        match verdict {
            Verdict::Refuse(error) => error.text().into_owned(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn strangers_may_only_introduce_themselves() {
        let stranger = connection(Special::UNAUTHENTICATED);
        for words in ["auth x", "hello 3", "reset", "quit"] {
            assert_eq!(verdict(&stranger, words, Conditions::default()), Verdict::Run, "{words}");
        }
        for words in ["ping", "get x", "client id"] {
            assert_eq!(refusal(verdict(&stranger, words, Conditions::default())), "NOAUTH Authentication required.");
        }
    }

    #[test]
    fn subscribers_and_monitors_are_restricted() {
        let subscriber = connection(Special::SUBSCRIBED);
        for words in ["subscribe x", "sunsubscribe", "punsubscribe", "ping", "quit", "reset"] {
            assert_eq!(verdict(&subscriber, words, Conditions::default()), Verdict::Run, "{words}");
        }
        let text = refusal(verdict(&subscriber, "client id", Conditions::default()));
        assert!(text.starts_with("ERR Can't execute 'client|id': only (P|S)SUBSCRIBE"), "{text}");
        let monitor = connection(Special::MONITOR);
        assert_eq!(refusal(verdict(&monitor, "get x", Conditions::default())), "ERR Replica can't interact with the keyspace");
        assert_eq!(verdict(&monitor, "ping", Conditions::default()), Verdict::Run);
    }

    #[test]
    fn a_pause_holds_what_may_write_even_before_it_is_queued() {
        let writes = Conditions { paused: Some(true), ..Conditions::default() };
        let all = Conditions { paused: Some(false), ..Conditions::default() };
        let mut client = connection(0);
        assert_eq!(verdict(&client, "get x", writes), Verdict::Run);
        for words in ["set x 1", "publish x 1"] {
            assert_eq!(verdict(&client, words, writes), Verdict::Pause);
        }
        assert_eq!(verdict(&client, "client unpause", all), Verdict::Pause);
        client.client.transaction = Some(Box::new(Transaction { open: true, ..Transaction::default() }));
        assert_eq!(verdict(&client, "get x", writes), Verdict::Queue);
        assert_eq!(verdict(&client, "set x 1", writes), Verdict::Pause);
        assert_eq!(verdict(&client, "exec", writes), Verdict::Run);
    }

    #[test]
    fn who_follows_redirects_is_sent_to_the_primary() {
        let replica = Conditions { redirects: true, read_only: true, ..Conditions::default() };
        let mut client = connection(0);
        assert_eq!(
            (verdict(&client, "get x", replica), refusal(verdict(&client, "set x 1", replica))),
            (Verdict::Run, READ_ONLY.text().into())
        );
        client.client.follows_redirects = true;
        for (words, wanted) in [("get x", Verdict::Redirect), ("set x 1", Verdict::Redirect), ("ping", Verdict::Run)] {
            assert_eq!(verdict(&client, words, replica), wanted, "{words}");
        }
        client.client.session.reads_replica = true;
        assert_eq!([verdict(&client, "get x", replica), verdict(&client, "set x 1", replica)], [Verdict::Run, Verdict::Redirect]);
    }

    #[test]
    fn while_the_last_save_is_written_nobody_comes_near_the_data() {
        let ending = Conditions { phase: Phase::LastSave(1), ..Conditions::default() };
        let mut client = connection(0);
        for words in ["get x", "set x 1", "publish x 1", "flushall", "dbsize"] {
            assert_eq!(verdict(&client, words, ending), Verdict::Pause, "{words}");
        }
        for words in ["ping", "info", "shutdown abort", "client id"] {
            assert_eq!(verdict(&client, words, ending), Verdict::Run, "{words}");
        }
        client.client.transaction = Some(Box::new(Transaction { open: true, ..Transaction::default() }));
        assert_eq!(verdict(&client, "set x 1", ending), Verdict::Pause);
    }

    #[test]
    fn unknown_commands_are_repeated_up_to_128_bytes() {
        let text = |args: &[&[u8]]| unknown_command(ArgsBuf::from_slices(args).args(), Version::BASE).text().into_owned();
        assert_eq!(text(&[b"foo"]), "ERR unknown command 'foo', with args beginning with: ");
        assert_eq!(text(&[b"foo", b"a", b"", b"b\0c"]), "ERR unknown command 'foo', with args beginning with: 'a' '' 'b' ");
        let long = [b'x'; 200];
        let cut = "x".repeat(128);
        assert_eq!(text(&[&long, &long, b"y"]), format!("ERR unknown command '{cut}', with args beginning with: '{cut}' "));
        let shown = format!("'{}' '{}' ", "x".repeat(100), "x".repeat(25));
        assert_eq!(
            text(&[b"f", &long[..100], &long, b"y"]),
            format!("ERR unknown command 'f', with args beginning with: {shown}")
        );
    }

    #[test]
    fn http_is_known_by_its_first_words() {
        assert!(is_http(b"POST") && is_http(b"Host:") && !is_http(b"Host") && !is_http(b"GET"));
    }
}
