//! Finds the user of a script whose connection may be on another core.

use crate::acl::User;
use crate::core::client::Special;
use crate::core::connections::Connections;
use crate::core::view::CoreView;
use crate::dispatch::mesh::pending::Caller;
use kvshard::Error;
use std::sync::Arc;

/// The error for a script whose user was deleted. The client is about to be disconnected.
const DELETED: Error = Error::Text("NOPERM The user was deleted");

/// The caller's user. `None`: it may do everything.
pub(super) fn restricted(view: &CoreView, connections: &Connections, caller: Caller) -> Result<Option<Arc<User>>, Error> {
    if let Some(connection) = caller.connection(connections) {
        return Ok(connection.client.special.has(Special::RESTRICTED).then(|| connection.client.user.clone()));
    }
    caller.session.is_restricted.then(|| view.user_by_id(caller.session.user).ok_or(DELETED)).transpose()
}
