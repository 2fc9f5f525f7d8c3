//! Output that waits for a majority: see [`majority`](crate::core::journal::majority). To its connection it is a send in flight.

use super::{OUTPUTS_MAX, Runtime, is_of};
use crate::exchange::ConnectionId;
use crate::reactor::{Kernel, Output};
use kvreplication::majority::tenure::Tenure;

pub(crate) struct Uncommitted {
    pub ticket: u64,
    pub tenure: Tenure,
    pub output: Output,
}

impl<K: Kernel> Runtime<K> {
    #[inline]
    pub(super) fn send_committed(&mut self) {
        while let Some((ticket, tenure)) = self.engine.host.core.journal.tickets.next_returned() {
            self.send_up_to(ticket, tenure);
        }
    }

    fn send_up_to(&mut self, ticket: u64, current: Tenure) {
        while let Some(Uncommitted { tenure, output, .. }) = self.uncommitted.pop_front_if(|first| first.ticket <= ticket) {
            let core = &mut self.engine.host.core;
            let index = ConnectionId(output.token.index());
            match core.connections.get(index).filter(|connection| is_of(output.token, connection.generation)) {
                Some(_) if tenure == current => self.outputs.push(output),
                Some(_) => core.connections.close(index, false),
                None => {}
            }
            if self.outputs.len() == OUTPUTS_MAX {
                self.send_outputs();
            }
        }
        self.send_outputs();
    }
}
