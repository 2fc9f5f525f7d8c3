//! Finds the user of a script whose connection may be on another core.

use crate::acl::User;
use crate::core::client::Special;
use crate::core::connections::Connections;
use crate::core::view::CoreView;
use crate::dispatch::mesh::pending::Caller;
use hashbrown::HashMap;
use kvshard::Error;
use std::sync::Arc;

/// Its client is about to be disconnected.
const DELETED: Error = Error::Text("NOPERM The user was deleted");

/// The users by their ids, as of the last id that was not found.
#[derive(Default)]
pub(crate) struct KnownUsers(HashMap<u64, Arc<User>>);

impl KnownUsers {
    /// The caller's user. `None`: it may do everything.
    pub(crate) fn restricted(
        &mut self,
        view: &CoreView,
        connections: &Connections,
        caller: Caller,
    ) -> Result<Option<Arc<User>>, Error> {
        if let Some(connection) = caller.connection(connections) {
            return Ok(connection.client.special.has(Special::RESTRICTED).then(|| connection.client.user.clone()));
        }
        let Some(id) = caller.session.restricted_user.map(|number| number.get() - 1) else { return Ok(None) };
        if let Some(user) = self.0.get(&id).and_then(|known| view.users().same(known)) {
            return Ok(Some(user.clone()));
        }
        self.0 = view.node().access.users().iter().map(|user| (user.id, user.clone())).collect();
        self.0.get(&id).cloned().map(Some).ok_or(DELETED)
    }
}
