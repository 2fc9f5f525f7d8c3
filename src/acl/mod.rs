//! Users, and what each of them may do.
//!
//! Pure: no socket, clock or file. A user has passwords and selectors; a selector allows commands, keys and channels. Rules (`+get`, `~key:*`) change a
//! user and describe it. All users of a node are one value ([`Users`]) that never changes: a change makes a new one, and every core takes that over before
//! the client that has asked for the change is answered.
//!
//! A user who may do everything costs nothing: the gate looks only at clients of other users ([`User::is_free`]). Which keys a command uses is asked of
//! `key_uses`, as for routing.

mod commands;
mod log;
mod rules;
mod selector;
mod user;
mod users;

pub use commands::Commands;
pub use log::{Context, Entry, Log, Reason};
pub use selector::{Denied, Keys, Selector};
pub use user::User;
pub use users::{Unknown, Users};

#[cfg(test)]
mod tests;
