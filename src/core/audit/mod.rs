//! The audit lines: who has run an administrative or destructive command, and whose login was refused.
//!
//! [`scope`] says which commands get a line, [`arguments`] which arguments the line may show, and [`limiter`] how many lines
//! there may be. A [`Record`] is made before a command runs, because the command may delete its user, close its connection or
//! switch the lines off. Commands of the primary and of files get none.

mod arguments;
mod limiter;
pub(crate) mod scope;

use super::connection::Connection;
use super::connections::Connections;
use super::registry::Registered;
use super::session::Session;
use super::view::CoreView;
use crate::acl::{Context, User, UserId};
use crate::core::counters::{Ending, error_code};
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use arguments::Arguments;
use kvconfig::Config;
use kvconfig::values::{AuditLog, LogLevel};
use kvops::info::encode_name;
use kvshard::Args;
use kvshard::keyspace::ClientId;
use limiter::{Kind, Limiter};
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A longer name of a user is cut.
const NAME_BYTES_MAX: usize = 128;

/// A node's audit lines.
#[derive(Default)]
pub(crate) struct Audit(Mutex<Limiter>);

/// The line of one command, but for its result.
pub(crate) struct Record {
    /// The configuration from before the command.
    config: Arc<Config>,
    session: Session,
    /// `None`: the client has not logged in, or its user is gone.
    user: Option<Arc<User>>,
    /// See [`addresses`]. `None`: the connection is on another core, or gone.
    addresses: Option<String>,
    context: Context,
    command: &'static Registered,
    arguments: Arguments,
}

/// How a command has ended.
#[derive(PartialEq, Eq)]
pub(crate) enum Answered {
    Ok,
    /// With the error's code. The rest of an error may repeat arguments.
    Failed(String),
    /// Another thread goes on with the command.
    Started,
    /// The client has gone, so the reply was never made.
    Unknown,
}

/// Why a login was refused.
#[derive(Clone, Copy)]
pub(crate) enum RefusedLogin<'a> {
    /// With the user that the client has named, if there is one.
    Password(&'static Registered, Option<&'a User>),
    /// AUTH has a password, but the default user has none.
    NoPasswordSet(&'static Registered),
    /// Another node of the cluster knows no password of this one.
    Peer(&'static Registered),
    /// The client's certificate names no user that is on.
    Certificate,
    ProtectedMode,
}

impl Answered {
    pub(crate) fn of_reply(reply: &[u8]) -> Answered {
        match Ending::of_reply(reply) {
            Ending::Failed => Answered::of_error(reply),
            _ => Answered::Ok,
        }
    }

    /// Some errors of search have no code, and begin with any word.
    pub(crate) fn of_error(error: &[u8]) -> Answered {
        let code = Some(error_code(error)).filter(|code| code.iter().all(|&byte| byte.is_ascii_uppercase() || byte == b'_'));
        Answered::Failed(String::from_utf8_lossy(code.unwrap_or(b"ERR")).into_owned())
    }
}

impl Record {
    /// `None`: the command gets no line.
    #[cold]
    pub(crate) fn new(
        view: &CoreView,
        connections: &Connections,
        session: Session,
        (command, args): (&'static Registered, Args<'_>),
        context: Context,
    ) -> Option<Box<Record>> {
        let config = view.config();
        let is_wanted = command.is_audited && (config.audit_log == AuditLog::All || !scope::is_routine(command.spec, args));
        if session.is_loader || !is_wanted {
            return None;
        }
        let connection = connections.of_client(session.client).map(|index| &connections[index]);
        let user = match connection {
            _ if session.user == UserId::NOBODY => None,
            Some(connection) if connection.client.user.id == session.user => Some(connection.client.user.clone()),
            _ => view.user_by_id(session.user),
        };
        let arguments = Arguments::of(command.spec, args);
        let addresses = connection.map(addresses);
        Some(Box::new(Record { config: config.clone(), session, user, addresses, context, command, arguments }))
    }

    pub(crate) fn is_about(&self, command: &Registered) -> bool {
        self.command.index == command.index
    }

    /// The client, if its connection was not on the core that has made the record.
    pub(crate) fn client_elsewhere(&self) -> Option<ClientId> {
        self.addresses.is_none().then_some(self.session.client)
    }

    pub(crate) fn set_connection(&mut self, connection: &Connection) {
        self.addresses = Some(addresses(connection));
    }

    /// Writes the line if lines were on before the command, or are now. `now`: the configuration after the command.
    pub(crate) fn write(&self, audit: &Audit, now: &Config, answered: &Answered) {
        let Record { config, session, user, addresses, context, command, arguments } = self;
        let kind = if matches!(answered, Answered::Failed(_)) { Kind::Failure } else { Kind::Command };
        if !(is_on(config) || is_on(now)) || !audit.admits(config, kind, session.user, command.index) {
            return;
        }
        let mut line = beginning(user.as_deref(), addresses.as_deref().unwrap_or("addr=? laddr=?"), session);
        let context = match context {
            Context::TopLevel => "",
            Context::Multi => " via=multi",
            Context::Script => " via=script",
        };
        let result = match answered {
            Answered::Ok => "OK",
            Answered::Failed(code) => code,
            Answered::Started => "started",
            Answered::Unknown => "unknown",
        };
        let arguments = arguments.text(*answered == Answered::Ok && !now.hide_user_data_from_log);
        let _into_a_string =
            write!(line, " db={}{context} command=\"{}{arguments}\" result={result}", session.db, command.shown());
        log::audit(&line);
    }
}

/// Writes the line of a refused login. The line names the user only if that user exists: a client may have sent a password
/// instead of a name.
#[cold]
pub(crate) fn refused_login(view: &CoreView, connection: &Connection, refusal: RefusedLogin<'_>) {
    let (command, user, result, reason) = match refusal {
        RefusedLogin::Password(command, user) => {
            let reason = user.map_or("unknown-user", |user| if user.is_enabled { "wrong-password" } else { "user-off" });
            (Some(command), user, "WRONGPASS", reason)
        }
        RefusedLogin::NoPasswordSet(command) => (Some(command), Some(&**view.users().default_user()), "ERR", "no-password-set"),
        RefusedLogin::Peer(command) => (Some(command), None, "WRONGPASS", "cluster-node"),
        RefusedLogin::Certificate => (None, None, "DENIED", "certificate"),
        RefusedLogin::ProtectedMode => (None, None, "DENIED", "protected-mode"),
    };
    let config = view.config();
    if is_on(config) && view.node().audit.admits(config, Kind::Login, user.map_or(UserId::NOBODY, |user| user.id), 0) {
        let beginning = beginning(user, &addresses(connection), &connection.client.session);
        let command = command.map(|command| format!(" command=\"{}\"", command.shown())).unwrap_or_default();
        log::audit(&format!("{beginning}{command} result={result} reason={reason}"));
    }
}

impl Audit {
    /// The numbers of written and of dropped lines, since the start.
    pub(crate) fn counts(&self) -> (u64, u64) {
        self.limiter().counts()
    }

    /// Says in the log how many lines were dropped, if that is due at this time.
    pub(crate) fn report_dropped(&self, now: SteadyMs) {
        let dropped = self.limiter().take_dropped(now);
        if let Some([commands, failures, logins]) = dropped {
            let all = commands + failures + logins;
            log::audit(&format!("Audit: dropped={all} commands={commands} failed-commands={failures} logins={logins}"));
        }
    }

    fn admits(&self, config: &Config, kind: Kind, user: UserId, command: usize) -> bool {
        self.limiter().admits(SteadyMs::now(), config.audit_log_max_lines, kind, (user, command))
    }

    fn limiter(&self) -> MutexGuard<'_, Limiter> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_on(config: &Config) -> bool {
    config.audit_log != AuditLog::No && config.loglevel != LogLevel::Nothing
}

fn beginning(user: Option<&User>, addresses: &str, session: &Session) -> String {
    let name = user.map_or_else(|| "?".to_owned(), |user| arguments::cut(&user.name, NAME_BYTES_MAX, encode_name));
    format!("Audit: user={name} {addresses} id={}", session.client.0)
}

/// The fields `addr` and `laddr`, as in CLIENT LIST.
fn addresses(connection: &Connection) -> String {
    let socket = &connection.link.socket;
    format!("addr={} laddr={}", arguments::encode(socket.peer().as_bytes()), arguments::encode(socket.local().as_bytes()))
}
