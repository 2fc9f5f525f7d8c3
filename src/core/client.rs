//! The client of a connection: its session, its transaction, and the command in which it is blocked.
//!
//! Knows nothing of sockets and bytes. Most clients have no transaction, subscriptions or wait, so these are boxed.

use super::audit::Record;
use super::fieldsets::Fieldsets;
use super::pubsub::Subscriptions;
use super::reorder::ReplySeq;
use super::session::Session;
use super::tracking::Tracking;
use crate::acl::{Denied, User, UserId, Users};
use crate::core::registry::Registered;
use crate::observe::clock::SteadyMs;
use kvconfig::Config;
use kvreplication::primary::request::About;
use kvshard::command::{ArgsBuf, FieldsetUse};
use kvshard::keyspace::ClientId;
use kvshard::keyspace::links::Link;
use kvshard::keyspace::waiters::{TimeoutReply, Waiter};
use kvshard::{Args, Change, Error, ShardId, Spec, Version};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(crate) struct Client {
    /// Copied for each command when it is accepted.
    pub session: Session,
    /// If any of these bits is set, the gate runs its full checks on the client's commands.
    pub special: Special,
    /// Changed by [`Client::log_in`], and when the user changes.
    pub user: Arc<User>,
    /// The client has authenticated, or did not need to when it connected.
    is_authenticated: bool,
    pub reply_mode: ReplyMode,
    pub name: Option<Box<[u8]>>,
    pub library: Option<Box<Library>>,
    /// CLIENT CAPA redirect: a replica tells the client where the primary is.
    pub follows_redirects: bool,
    /// CLIENT NO-EVICT: `maxmemory-clients` does not close this client.
    pub no_evict: bool,
    pub transaction: Option<Box<Transaction>>,
    /// EXEC has begun and waits for other cores: the connection stays until all of the transaction has run.
    pub in_transaction: bool,
    pub subscriptions: Option<Box<Subscriptions>>,
    /// The client's next command ends subscriptions, and waits until the core has shown this many held messages in all; see
    /// [`Subscribers::owes_messages`](super::Subscribers::owes_messages).
    pub(super) owed_messages: Option<u64>,
    /// Published messages that wait for the reply of the client's running command. `None`: there are none.
    #[expect(clippy::box_collection, reason = "few clients ever have any")]
    pub(super) held_messages: Option<Box<Vec<u8>>>,
    pub blocked: Option<Box<Blocked>>,
    /// The options of CLIENT TRACKING. `None`: tracking is off.
    pub tracking: Option<Box<Tracking>>,
    /// Other clients redirect their invalidation messages to this one (REDIRECT).
    pub hears_for_others: bool,
    pub last_command: Option<&'static Registered>,
    /// The audit line of its last command, if another thread is to answer that.
    pub awaited_audit: Option<Box<Record>>,
    /// The number of commands that the client has begun or queued.
    pub command_count: u64,
    /// Replica details that the client has announced with REPLCONF. `None`: it has announced none.
    pub(super) about: Option<Box<About>>,
    /// HIMPORT PREPARE. `None`: there are none.
    fieldsets: Option<Box<Fieldsets>>,
}

/// Client states that require the gate's full checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Special(pub u16);

impl Special {
    pub(crate) const UNAUTHENTICATED: u16 = 1;
    pub(crate) const TRANSACTION: u16 = 2;
    /// Subscribed, in RESP2: few commands are allowed.
    pub(crate) const SUBSCRIBED: u16 = 4;
    pub(crate) const MONITOR: u16 = 8;
    pub(crate) const REPLY_MODE: u16 = 16;
    /// An internal client, such as the one that replays an append-only file. It is hidden, is never refused, and has no socket.
    pub(crate) const LOADER: u16 = 32;
    /// ASKING was the last command.
    pub(crate) const ASKS: u16 = 64;
    /// The client's ACL user has restrictions.
    pub(crate) const RESTRICTED: u16 = 128;
    /// CLIENT CACHING was given.
    pub(crate) const CACHING: u16 = 256;
    /// The client has fieldsets, to which its commands may have to be bound.
    pub(crate) const FIELDSETS: u16 = 512;
    /// The connection came beyond `maxclients`, and has yet to show that it comes from another node.
    pub(crate) const SURPLUS: u16 = 1024;
    /// Another node of the cluster searches through this connection, which does not count against `maxclients`.
    pub(crate) const PEER: u16 = 2048;

    pub(crate) fn has(self, bit: u16) -> bool {
        self.0 & bit != 0
    }

    pub(crate) fn set(&mut self, bit: u16, on: bool) {
        if on { self.0 |= bit } else { self.0 &= !bit }
    }
}

/// CLIENT REPLY.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplyMode {
    On,
    Off,
    /// The reply of the command that runs now (EXEC) is still shown, the next one's is skipped.
    SkipNext,
    /// The next reply is skipped.
    Skip,
}

/// CLIENT SETINFO.
#[derive(Default)]
pub(crate) struct Library {
    pub name: Box<[u8]>,
    pub version: Box<[u8]>,
}

/// MULTI and WATCH.
#[derive(Default)]
pub(crate) struct Transaction {
    /// MULTI has been given.
    pub open: bool,
    /// A command could not be queued: EXEC will refuse.
    pub failed: bool,
    pub queue: Vec<(&'static Registered, ArgsBuf)>,
    pub queue_bytes: usize,
    /// The database that the last queued SELECT will choose. `None`: none is queued.
    pub db: Option<u32>,
    /// The client's fieldsets as the queued commands will leave them. `None`: none of these changes them.
    pub fieldsets: Option<Fieldsets>,
    /// Watched keys with their databases.
    pub watched: Vec<(usize, Box<[u8]>)>,
}

pub(crate) const NO_LOG_TO_WAIT_FOR: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// A client in a blocking command.
pub(crate) struct Blocked {
    /// `None`: no timeout.
    pub deadline_ms: Option<SteadyMs>,
    /// `None`: the peers executor supplies the reply (WAIT).
    pub on_timeout: Option<TimeoutReply>,
    /// Several cores may answer the client: the one that sets this first does.
    pub claimed: Arc<AtomicBool>,
    /// The reply's sequence number among the awaited replies, if the command was sent to another core.
    pub seq: Option<ReplySeq>,
    /// The shards on which the client is registered as a waiter.
    pub shards: Vec<ShardId>,
    pub command: &'static Registered,
    /// The shards' record of the blocked client. `None`: the client waits for other nodes.
    pub waiter: Option<Arc<Waiter>>,
    /// Lists the keys that the waiter needs together, so that a command which fills one is routed with the others.
    pub links: Vec<Link>,
    /// The client waits for this node's append-only file, and gets [`NO_LOG_TO_WAIT_FOR`] when that is turned off.
    pub needs_log: bool,
    /// A key was filled, and a transaction that runs the command again is under way.
    pub tries_again: bool,
}

impl Blocked {
    /// Takes the right to answer the client; false if that right is already taken.
    pub(crate) fn claim(&self) -> bool {
        !self.claimed.swap(true, Ordering::AcqRel)
    }

    /// Whether the client is still blocked in the command that `claimed` belongs to, and no core has claimed the right to answer
    /// it.
    pub(crate) fn is_unclaimed(&self, claimed: &Arc<AtomicBool>) -> bool {
        Arc::ptr_eq(&self.claimed, claimed) && !claimed.load(Ordering::Acquire)
    }
}

impl Client {
    pub(crate) fn new(id: ClientId) -> Self {
        Client {
            session: Session { client: id, ..Session::NOBODY },
            special: Special::default(),
            user: User::unlimited().clone(),
            is_authenticated: true,
            reply_mode: ReplyMode::On,
            name: None,
            library: None,
            follows_redirects: false,
            no_evict: false,
            transaction: None,
            in_transaction: false,
            subscriptions: None,
            owed_messages: None,
            held_messages: None,
            blocked: None,
            tracking: None,
            hears_for_others: false,
            last_command: None,
            awaited_audit: None,
            command_count: 0,
            about: None,
            fieldsets: None,
        }
    }

    #[inline]
    pub(crate) fn id(&self) -> ClientId {
        self.session.client
    }

    /// The selected database.
    #[inline]
    pub(crate) fn db(&self) -> usize {
        self.session.db as usize
    }

    /// Checks whether the client's user may run a command that the client sends now: in MULTI, after the queued ones.
    #[inline]
    pub(crate) fn may_send(&self, command: &Registered, args: Args<'_>) -> Result<(), Denied> {
        let queued = self.transaction.as_ref().and_then(|transaction| transaction.db);
        command.is_allowed(&self.user, args, queued.unwrap_or(self.session.db))
    }

    /// The reason why a blocked client may no longer run its command, and the client's waiter. `None`: the client may still run
    /// the command, or does not wait for keys. Redis 7.0 does not check its own blocking commands again.
    pub(crate) fn denied_wait(&self, config: &Config) -> Option<(Denied, &Arc<Waiter>)> {
        let is_checked =
            |spec: &Spec| config.has(Change::BlockedRunsAgain) || Version::parse(spec.since.as_bytes()) > Some(Version::BASE);
        let blocked = self.blocked.as_ref().filter(|blocked| is_checked(blocked.command.spec))?;
        let waiter = blocked.waiter.as_ref()?;
        Some((blocked.command.is_allowed(&self.user, waiter.args.args(), waiter.db as u32).err()?, waiter))
    }

    /// If the blocked client has lost its permission, keeps the shards from serving it. The shards report a filled key to the
    /// client's core instead, which checks the permission again.
    pub(crate) fn guard_wait(&self, config: &Config) {
        if let Some((_, waiter)) = self.denied_wait(config) {
            waiter.remote.store(true, Ordering::Relaxed);
        }
    }

    /// Switches to the default user, as on connect or RESET. The client has to authenticate if that user has a password.
    pub(super) fn log_out(&mut self, users: &Users) {
        self.is_authenticated = users.default_user().admits_strangers();
        self.become_user(users.default_user(), self.is_authenticated);
    }

    pub(super) fn log_in(&mut self, user: &Arc<User>) {
        self.is_authenticated = true;
        self.become_user(user, true);
    }

    fn become_user(&mut self, user: &Arc<User>, is_admitted: bool) {
        self.user = user.clone();
        self.special.set(Special::UNAUTHENTICATED, !is_admitted);
        self.session.user = if is_admitted { user.id } else { UserId::NOBODY };
        self.session.is_restricted = !user.is_free();
        self.session.reads_all_keys = user.reads_all_keys();
        self.special.set(Special::RESTRICTED, !user.is_free());
    }

    /// Applies changed ACL users. False: the client must be disconnected, as its user was deleted or has lost access to a
    /// subscribed channel.
    pub(super) fn follow_users(&mut self, users: &Users) -> bool {
        let Some(user) = users.same(&self.user) else { return false };
        let before = std::mem::replace(&mut self.user, user.clone());
        self.become_user(user, self.is_authenticated || users.default_user().admits_strangers());
        let may_stay = |subscriptions: &Subscriptions| subscriptions.all(|name, is_pattern| user.may_hear(name, is_pattern));
        let keeps_all = || Arc::ptr_eq(user, &before) || user.keeps_channels_of(&before);
        self.subscriptions.as_deref().is_none_or(|subscriptions| keeps_all() || may_stay(subscriptions))
    }

    /// Makes this a socketless client that runs the commands of an append-only file or of the primary, and gets no replies.
    pub(crate) fn become_loader(&mut self) {
        self.session.is_loader = true;
        self.special.set(Special::LOADER, true);
        self.set_reply_mode(ReplyMode::Off);
    }

    /// See [`Fieldsets::apply`].
    pub(crate) fn change_fieldsets(&mut self, usage: FieldsetUse, args: Args<'_>) -> Result<usize, Error> {
        let removed = self.fieldsets.get_or_insert_default().apply(usage, args);
        self.fieldsets.take_if(|fieldsets| fieldsets.is_empty());
        self.special.set(Special::FIELDSETS, self.fieldsets.is_some());
        removed
    }

    pub(crate) fn forget_fieldsets(&mut self) {
        self.fieldsets = None;
        self.special.set(Special::FIELDSETS, false);
    }

    /// See [`Fieldsets::bind`]. For a command that the client sends now: in MULTI, after the queued ones.
    pub(crate) fn bind(&self, command: &Registered, args: Args<'_>) -> Option<(&'static Registered, ArgsBuf)> {
        let queued = self.transaction.as_ref().and_then(|transaction| transaction.fieldsets.as_ref());
        queued.or(self.fieldsets.as_deref())?.bind(command, args)
    }

    /// Notes how a command that is being queued will change the fieldsets, for the commands behind it.
    pub(crate) fn foresee_fieldsets(&mut self, command: &Registered, args: Args<'_>) {
        if let Some(usage) = command.spec.fieldset.filter(|usage| *usage != FieldsetUse::Needs) {
            let present = || self.fieldsets.as_deref().cloned().unwrap_or_default();
            let queued = self.transaction.get_or_insert_default().fieldsets.get_or_insert_with(present);
            let _exec_reports_errors = queued.apply(usage, args);
        }
    }

    pub(crate) fn in_multi(&self) -> bool {
        self.transaction.as_ref().is_some_and(|transaction| transaction.open)
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|subscriptions| subscriptions.total() > 0)
    }

    /// To be called when the subscriptions or the protocol have changed.
    pub(crate) fn note_subscriptions(&mut self) {
        self.session.is_subscribed = self.is_subscribed();
        if !self.session.is_subscribed {
            self.subscriptions = None;
        }
        self.special.set(Special::SUBSCRIBED, self.session.is_subscribed && !self.session.resp3);
    }

    /// Whether the reply of the command that runs now is shown.
    pub(crate) fn shows_reply(&self) -> bool {
        matches!(self.reply_mode, ReplyMode::On | ReplyMode::SkipNext)
    }

    /// The command after ASKING begins.
    pub(crate) fn begin_asked(&mut self) {
        self.special.set(Special::ASKS, false);
        self.session.asks = true;
    }

    /// The command after ASKING has ended. ASKING stays in effect if the command has to be retried, and inside a transaction.
    pub(crate) fn end_asked(&mut self, has_started: bool) {
        self.session.asks = false;
        if !has_started || self.in_multi() {
            self.special.set(Special::ASKS, true);
        }
    }

    pub(crate) fn set_reply_mode(&mut self, mode: ReplyMode) {
        self.reply_mode = mode;
        self.special.set(Special::REPLY_MODE, mode != ReplyMode::On);
    }

    /// Heap bytes of the queued transaction, the fieldsets and the subscriptions, roughly.
    pub(super) fn heap_bytes(&self) -> usize {
        let of_transaction = |transaction: &Transaction| {
            let watched = transaction.watched.iter().map(|(_, key)| size_of::<(usize, Box<[u8]>)>() + key.len());
            transaction.queue_bytes + watched.sum::<usize>()
        };
        let queued = self.transaction.as_deref().map_or(0, of_transaction);
        queued
            + self.fieldsets.as_deref().map_or(0, Fieldsets::bytes)
            + self.held_messages.as_ref().map_or(0, |held| held.capacity())
            + self.subscriptions.as_deref().map_or(0, Subscriptions::memory)
    }
}
