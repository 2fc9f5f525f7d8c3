//! Writes the [audit lines](crate::core::audit) of commands, on whichever core they have run.

use super::Host;
use crate::acl::Context;
use crate::core::audit::{Answered, Audit, Record};
use crate::core::registry::Registered;
use crate::core::session::Session;
use crate::dispatch::mesh::message::Job;
use kvconfig::Config;
use kvshard::Args;
use std::sync::{Arc, Mutex, PoisonError};

/// An audit line that is sent to the other cores, so that the core with the client's connection can add the address. If no core
/// has the connection, the line is written without an address when this is dropped.
struct Unaddressed {
    record: Mutex<Option<Box<Record>>>,
    answered: Answered,
    audit: Arc<Audit>,
    config: Arc<Config>,
}

impl Host {
    /// Writes a command's line, if it gets one.
    #[cold]
    pub(crate) fn audit(
        &mut self,
        session: Session,
        command: (&'static Registered, Args<'_>),
        context: Context,
        answered: Answered,
    ) {
        if let Some(record) = Record::new(&self.core.view, &self.core.connections, session, command, context) {
            self.write_audit(record, answered);
        }
    }

    /// Writes the line of a record, on the core that knows the client's address.
    #[cold]
    pub(crate) fn write_audit(&mut self, record: Box<Record>, answered: Answered) {
        let core = &self.core;
        let audit = &core.view.node().audit;
        let Some(client) = record.client_elsewhere() else { return record.write(audit, core.view.config(), &answered) };
        let line =
            Unaddressed { record: Mutex::new(Some(record)), answered, audit: audit.clone(), config: core.view.config().clone() };
        let job: Job = Arc::new(move |core| {
            if let Some(index) = core.connections.of_client(client) {
                line.write(|record| record.set_connection(&core.connections[index]));
            }
            Box::new(())
        });
        self.mesh.tell_others(&job);
    }
}

impl Unaddressed {
    fn write(&self, complete: impl FnOnce(&mut Record)) {
        let record = self.record.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(mut record) = record {
            complete(&mut record);
            record.write(&self.audit, &self.config, &self.answered);
        }
    }
}

impl Drop for Unaddressed {
    fn drop(&mut self) {
        self.write(|_| {});
    }
}
