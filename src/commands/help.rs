//! What the container commands of the node have in common.

use crate::core::command::{Action, Call};
use kvconfig::values::ProtectedAction;
use kvshard::{Error, Reply};

pub(crate) use kvshard::help::{write_help, wrong_form};

/// Handler of a container. Never runs: the gate refuses a missing or an unknown subcommand.
pub(crate) fn container(_c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    Err(Error::Syntax)
}

/// Whether a directive lets this client use a command that is off by default.
pub(crate) fn check_protected(c: &mut Call<'_>, command: &str, directive: &str, allowed: ProtectedAction) -> Result<(), Error> {
    if allowed.allows(c.connection().link.socket.is_local()) {
        return Ok(());
    }
    Err(Error::Owned(format!(
        "ERR {command} command not allowed. If the {directive} option is set to \"local\", you can run it from a local connection, \
         otherwise you need to set this option in the configuration file, and then restart the server."
    )))
}
