//! Lists a core's pending work. The simulation checks that none is left when all clients are idle.

use crate::core::connection::{Connection, Stall};
use crate::core::trace::SENT_SCRIPTS;
use crate::dispatch::Engine;

impl Engine {
    pub(super) fn under_way(&self) -> Vec<&'static str> {
        let core = &self.host.core;
        let shard = self.host.core.store.shard();
        let any = |is_it: fn(&Connection) -> bool| core.connections.clients().any(|(_, connection)| is_it(connection));
        let all = [
            ("locks", !self.host.queue.locks().is_quiet() || self.host.queue.has_work()),
            ("transactions or gatherings", !(self.txns.outlook(&core.view) | self.gatherings.outlook()).is_at_rest()),
            (SENT_SCRIPTS, self.txns.has_sent_scripts()),
            ("pauses that are not answered", !self.pauses.outlook().is_at_rest()),
            ("a shard that is away", shard.is_none()),
            ("clients that wait for keys", shard.is_some_and(|shard| !shard.waiters.is_empty())),
            ("values that are not freed", core.store.has_trash()),
            ("entries in the scratch shard", core.store.scratch().dbs().iter().any(|db| !db.is_empty())),
            ("stalled connections", any(|connection| connection.stall != Stall::None)),
            ("connections that go on with their input", core.connections.stalled.has_resumed()),
            ("blocked clients", any(|connection| connection.client.blocked.is_some())),
            ("replies that are awaited", any(|connection| connection.link.output.awaits_replies())),
            ("output that is held", any(|connection| connection.link.output.is_held())),
            ("places that are not committed", !self.host.log.is_at_rest() || core.view.node().order.uncommitted().is_some()),
            ("deadlines, or clients that were served early", !self.blocked.is_at_rest()),
            ("requests that are not answered", self.host.mesh.awaits_answers()),
            ("connections that wait for room", self.host.core.connections.stalled.has_polling()),
            ("paused connections", self.host.core.connections.stalled.has_paused()),
            ("jobs that wait for connections", self.host.awaits_arrivals()),
            ("groups", !self.groups.outlook(&self.host.mesh, &self.txns).is_at_rest()),
            ("work for later rooms", self.has_left_work()),
            ("mail that has not left", self.host.has_outgoing()),
            ("commands that count as under way", self.host.mesh.has_commands_in_flight()),
            ("events that have come early", core.subscribers.has_early_events()),
        ];
        all.into_iter().filter(|(_, is_there)| *is_there).map(|(what, _)| what).collect()
    }
}
