//! What an FT.* command may see: its user's permissions, the node's slots, and its time limit.

use super::config;
use crate::acl::Access;
use crate::acl::User;
use crate::core::Core;
use crate::core::command::Call;
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::exchange::search::{Inquiry, MOVING};
use crate::observe::clock::SteadyMs;
use kvcluster::search::Coverage;
use kvcluster::slot_map::{SlotAccess, SlotMap};
use kvconfig::values::QueryFailure;
use kvguard::{Work, contain};
use kvheap::Account;
use kvsearch::cluster::{NodeRequest, Role};
use kvsearch::command::{Context, SearchAction};
use kvshard::keyspace::slot::SlotId;
use kvshard::{Error, Reply};
use std::sync::Arc;

const PARTIAL: Error =
    Error::Text("ERR This node has only a part of the index's keys, and a transaction or script cannot search other nodes");
/// How long other nodes have to send their parts after the time limit, milliseconds.
const PARTIAL_GRACE_MS: i64 = 1000;

/// One call of a command, for all its rounds.
pub(super) struct Invocation {
    /// The command for which `user` needs permissions.
    command: &'static Registered,
    session: Session,
    user: Arc<User>,
    scope: Scope,
    /// The same moment on two clocks.
    began_ms: SteadyMs,
    began_nanos: u64,
    /// 0: no limit.
    timeout_ms: u64,
    returns_partial: bool,
    holds_cursor: bool,
}

/// Whose keys a command is for.
pub(super) enum Scope {
    /// This node's, whatever their slots.
    Node,
    /// Those of the cluster, as far as this node has them: in a transaction or script.
    OwnSlots,
    Cluster,
    /// This node's part of another one's command. Unless it `is_held`, no slot may move meanwhile.
    Share {
        coverage: Coverage,
        is_held: bool,
    },
}

/// When a command's time is up, and what happens then.
#[derive(Clone, Copy)]
pub(super) struct TimeLimit {
    pub deadline_ms: SteadyMs,
    pub returns_partial: bool,
}

impl TimeLimit {
    pub(super) fn fails_at(self, now: SteadyMs) -> bool {
        now > self.deadline_ms && !self.returns_partial
    }
}

impl Invocation {
    pub(super) fn of(c: &mut Call<'_>) -> Invocation {
        let client = &c.core.connections[c.connection].client;
        Invocation {
            command: c.command,
            session: client.session,
            user: client.user.clone(),
            scope: if client.session.is_loader {
                Scope::Node
            } else if c.in_exec {
                Scope::OwnSlots
            } else {
                Scope::Cluster
            },
            began_ms: c.core.view.steady(),
            began_nanos: c.core.view.time.last_stamp(),
            timeout_ms: c.core.view.config().search_timeout,
            returns_partial: c.core.view.config().search_on_timeout != QueryFailure::Fail,
            holds_cursor: false,
        }
    }

    /// For another node, which needs no permissions.
    pub(super) fn of_peer(c: &mut Call<'_>, scope: Scope, timeout_ms: u64) -> Invocation {
        Invocation { user: User::unlimited().clone(), scope, timeout_ms, returns_partial: false, ..Invocation::of(c) }
    }

    pub(super) fn on_behalf_of(self, user: Arc<User>, command: &'static Registered) -> Invocation {
        Invocation { user, command, ..self }
    }

    pub(super) fn limit(&self) -> TimeLimit {
        let deadline_ms =
            if self.timeout_ms == 0 { SteadyMs::MAX } else { self.began_ms + self.timeout_ms.try_into().unwrap_or(i64::MAX) };
        TimeLimit { deadline_ms, returns_partial: self.returns_partial }
    }

    pub(super) fn may_overlap(&self) -> bool {
        !self.holds_cursor
    }

    pub(super) fn inquiry(&self, request: NodeRequest) -> Inquiry {
        let SteadyMs(limit_ms) = self.limit().deadline_ms;
        Inquiry {
            user: self.user.name.to_vec(),
            command: if request.is_for_user { self.command.spec.name } else { "" },
            limit_ms,
            deadline_ms: limit_ms.saturating_add(if self.returns_partial { PARTIAL_GRACE_MS } else { 0 }),
            request,
        }
    }

    /// Calls a handler or a continuation.
    pub(super) fn step(
        &mut self,
        core: &mut Core,
        reply: &mut Reply<'_>,
        call: impl FnOnce(&mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error>,
    ) -> Result<SearchAction, Error> {
        core.view.follow_slots(&mut core.profiler);
        reply.version = core.view.config().redis_version;
        let start = reply.out.len();
        if let (Scope::Share { coverage, is_held }, Some(map)) = (&self.scope, core.view.slots()) {
            let is_in_place =
                if *is_held { map.is_primary() } else { coverage.is_stable() && map.coverage(false)? == Some(coverage) };
            if !is_in_place {
                return Err(Error::Text(MOVING));
            }
            reply.array(2);
            reply.bulk(&coverage.to_bytes());
        }
        let action = self.with_context(core, |context| call(context, reply))?;
        if matches!(action, SearchAction::Round(_) | SearchAction::Ask(_)) {
            reply.out.truncate(start);
        }
        Ok(action)
    }

    fn with_context(
        &mut self,
        core: &mut Core,
        call: impl FnOnce(&mut Context<'_>) -> Result<SearchAction, Error>,
    ) -> Result<SearchAction, Error> {
        let map = core.view.slots().filter(|_| matches!(self.scope, Scope::OwnSlots | Scope::Cluster)).cloned();
        let mut context = Context {
            catalog: core.store.catalog.newest(core.view.node()),
            settings: &config::settings(core.view.config()),
            cursors: &core.view.node().search.cursors,
            shards: core.view.node().cores,
            db: self.session.db as usize,
            now: core.view.now(),
            steady_ms: core.view.steady().0,
            elapsed_ms: (core.view.time.nanos() - self.began_nanos) as f64 / 1e6,
            may_read: &|prefix| self.user.may_use_prefix(self.command.index, prefix, Access::READ),
            may_write: &|prefix| self.user.may_use_prefix(self.command.index, prefix, Access::WRITE),
            may_read_key: &|db, key| self.user.may_read_key(self.command.index, db as u32, key),
            is_replay: self.session.is_loader,
            role: match (&self.scope, map.as_ref().map(|map| map.other_primaries())) {
                (_, None) => Role::Standalone,
                (Scope::Cluster, Some(others @ 1..)) => Role::Coordinator { primaries: others + 1 },
                _ => Role::Member,
            },
            covers: &|prefix| map.as_ref().map_or(Ok(()), |map| check_slot(map, self.session, SlotId::of_prefix(prefix))),
            batch_bytes: kvsearch::memory::batch_bytes,
            timeout_ms: self.timeout_ms,
            returns_partial: self.returns_partial,
            holds_cursor: self.holds_cursor,
        };
        // Only the commands that change the catalog write.
        let account = if self.command.flags().has(kvshard::Flags::WRITE) { Account::Data } else { Account::Queries };
        let result = account.within(|| contain(Work::Query, || call(&mut context)))?;
        self.timeout_ms = context.timeout_ms;
        self.returns_partial = context.returns_partial;
        self.holds_cursor = context.holds_cursor;
        result
    }
}

/// Fails unless the node has all keys of this slot, or of all slots.
fn check_slot(map: &SlotMap, session: Session, slot: Option<SlotId>) -> Result<(), Error> {
    let wanted = SlotAccess { reads_replica: session.reads_replica, reach: session.reach, ..SlotAccess::default() };
    let partial = if map.other_primaries() == 0 { Error::Text("CLUSTERDOWN Hash slot not served") } else { PARTIAL };
    let slot = slot.or_else(|| map.has_all_keys().then_some(SlotId(0))).ok_or(partial)?;
    map.refusal_of_whole_slot(slot, wanted).map_or(Ok(()), Err)
}
