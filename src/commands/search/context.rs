//! What an FT.* command may see: its user's permissions, the node's slots, and its time limit.

use super::config;
use crate::acl::{Access, User};
use crate::core::Core;
use crate::core::command::Call;
use crate::core::registry::Registered;
use crate::core::session::Session;
use kvcluster::slot_map::{SlotAccess, SlotMap};
use kvguard::{Work, contain};
use kvheap::Account;
use kvsearch::Definition;
use kvsearch::command::Context;
use kvshard::Error;
use kvshard::keyspace::slot::SlotId;
use std::cell::RefCell;
use std::sync::Arc;

const PARTIAL: Error = Error::Text(
    "ERR This node has only a part of the index's keys, and kvcore does not search across a cluster. Give the index a PREFIX with a hash tag",
);
const MAY_NOT_DELETE: Error = Error::Text("NOPERM User does not have the required permissions to delete the index's documents");

/// One call of a command, for all its rounds.
pub(crate) struct Invocation {
    command: &'static Registered,
    session: Session,
    /// `None`: the user may do everything.
    user: Option<Arc<User>>,
    /// Since 1970, and on the core's clock.
    began_ms: i64,
    began_nanos: u64,
    /// 0: no limit.
    timeout_ms: u64,
    /// In a cluster, the slots of the keys that the command searches. `None` stands for all slots.
    slots: RefCell<Vec<Option<SlotId>>>,
}

impl Invocation {
    pub(crate) fn of(c: &mut Call<'_>) -> Invocation {
        let client = &c.core.connections[c.connection].client;
        Invocation {
            command: c.command,
            session: client.session,
            user: (!client.user.is_free()).then(|| client.user.clone()),
            began_ms: c.core.view.now(),
            began_nanos: c.core.view.time.last_stamp(),
            timeout_ms: c.core.view.config().search_timeout,
            slots: RefCell::default(),
        }
    }

    /// When the command's time is up, milliseconds since 1970.
    pub(crate) fn deadline_ms(&self) -> i64 {
        if self.timeout_ms == 0 { i64::MAX } else { self.began_ms.saturating_add_unsigned(self.timeout_ms) }
    }

    /// Calls a handler or a continuation. Fails if a slot has begun to leave since the last call.
    pub(crate) fn with_context<T>(
        &mut self,
        core: &mut Core,
        call: impl FnOnce(&mut Context<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        core.view.follow_slots(&mut core.profiler);
        let map = core.view.slots().filter(|_| !self.session.is_loader).cloned();
        if let Some(map) = &map {
            self.slots.borrow().iter().try_for_each(|slot| self.check_slot(map, *slot))?;
        }
        let covers = |prefix: &[u8]| {
            let Some(map) = &map else { return Ok(()) };
            let slot = SlotId::of_prefix(prefix);
            self.slots.borrow_mut().push(slot);
            self.check_slot(map, slot)
        };
        let mut context = Context {
            catalog: core.store.catalog.newest(core.view.node()),
            settings: &config::settings(core.view.config()),
            cursors: &core.view.node().search.cursors,
            shards: core.view.node().cores,
            db: self.session.db as usize,
            now: core.view.now(),
            elapsed_ms: (core.view.time.nanos() - self.began_nanos) as f64 / 1e6,
            may_read: &|prefix| self.may_use(prefix, Access::READ),
            covers: &covers,
            batch_bytes: kvsearch::memory::batch_bytes,
            timeout_ms: self.timeout_ms,
        };
        // Only the commands that change the catalog write.
        let account = if self.command.flags().has(kvshard::Flags::WRITE) { Account::Data } else { Account::Queries };
        let result = account.within(|| contain(Work::Query, || call(&mut context)))?;
        self.timeout_ms = context.timeout_ms;
        result
    }

    /// Fails unless the user may delete every key that the index can hold.
    pub(crate) fn check_deletion(&self, index: &Definition) -> Result<(), Error> {
        if index.prefixes.iter().all(|prefix| self.may_use(prefix, Access::WRITE)) { Ok(()) } else { Err(MAY_NOT_DELETE) }
    }

    fn may_use(&self, prefix: &[u8], access: Access) -> bool {
        self.user.as_ref().is_none_or(|user| user.may_use_prefix(self.command.index, prefix, access))
    }

    fn check_slot(&self, map: &SlotMap, slot: Option<SlotId>) -> Result<(), Error> {
        let wanted = SlotAccess { reads_replica: self.session.reads_replica, reach: self.session.reach, ..SlotAccess::default() };
        let slot = slot.or_else(|| map.has_all_keys().then_some(SlotId(0))).ok_or(PARTIAL)?;
        map.refusal_of_whole_slot(slot, wanted).map_or(Ok(()), Err)
    }
}
