//! Changes of a connection's user, and the statistics that follow them.

use super::client::Client;
use super::connection::Connection;
use super::counters::Counters;
use crate::acl::{User, Users};
use std::sync::Arc;

impl Connection {
    pub(crate) fn log_in(&mut self, counters: &mut Counters, user: &Arc<User>) {
        self.change_user(counters, |client| client.log_in(user));
    }

    /// See [`Client::log_out`]. That is a login if the default user needs no password.
    pub(crate) fn log_out(&mut self, counters: &mut Counters, users: &Users) {
        self.change_user(counters, |client| client.log_out(users));
    }

    fn change_user(&mut self, counters: &mut Counters, change: impl FnOnce(&mut Client)) {
        counters.users.of(self.client.session.user).bytes_out += self.link.output.count_unsent();
        change(&mut self.client);
        counters.users.of(self.client.session.user).logins += 1;
    }
}
