//! MONITOR: makes a connection receive every command of the node. The dispatcher sends them.

use crate::core::Core;
use crate::core::client::Special;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::core::shared::Node;
use crate::exchange::ConnectionId;
use kvshard::command::Command;
use kvshard::{Error, Flags, Group, Reply, Route, Spec};
use std::sync::Arc;

pub(crate) static COMMANDS: &[&NodeCommand] = &[&MONITOR];

static MONITOR: NodeCommand = Command {
    spec: Spec {
        name: "monitor",
        group: Group::Server,
        summary: "Shows every command of the server as it runs.",
        arity: 1,
        flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::LOADING).with(Flags::STALE),
        route: Route::Node,
        ..Spec::DEFAULT
    },
    run: monitor,
};

/// Every core learns of the monitor before the client gets OK, so that all commands run after the OK are shown.
fn monitor(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    if c.in_exec {
        return Err(Error::Text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    if c.client().special.has(Special::MONITOR) {
        return Ok(Action::Done);
    }
    let seat = Seat::take(c.core.view.node());
    let finish = move |core: &mut Core, index: ConnectionId, _: Vec<()>, reply: &mut Reply<'_>| {
        seat.keep();
        core.set_monitor(index, true);
        reply.ok();
        Ok(())
    };
    Ok(Action::Gather(Gather::all(|_| (), finish)))
}

/// Counts a connection in `node.clients.monitors`. Dropping this takes the count back, if the connection closes before it is a monitor.
struct Seat(Option<Arc<Node>>);

impl Seat {
    fn take(node: &Arc<Node>) -> Seat {
        node.clients.monitors.add(1);
        Seat(Some(node.clone()))
    }

    /// The connection is a monitor now; closing it lowers the count.
    fn keep(mut self) {
        self.0 = None;
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Some(node) = &self.0 {
            node.clients.monitors.remove(1);
        }
    }
}
