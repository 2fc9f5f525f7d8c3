//! Users, and what each of them may do.
//!
//! Pure: no socket, clock or file. A user has passwords and selectors; a selector allows commands, keys, channels and databases. A
//! role is a set of selectors that several users share. Rules
//! (`+get`, `~key:*`) change a user and describe it. All users of a node form one immutable value ([`Users`]): a change creates a
//! new value, which every core adopts before the requesting client gets its reply.
//!
//! An unrestricted user costs nothing: the gate checks only the clients of other users ([`User::is_free`]). A command's keys come
//! from `key_uses`, as for routing.

mod commands;
mod databases;
mod foreign;
mod log;
mod proofs;
mod role;
mod rules;
mod selector;
mod user;
mod users;

pub(crate) use commands::Commands;
pub(crate) use databases::Selected;
pub(crate) use log::{Context, Entry, Log, Reason};
pub(crate) use proofs::{Challenge, Prover};
pub(crate) use selector::{Access, Denied, Keys, Selector};
pub(crate) use user::{User, UserId, is_same};
pub(crate) use users::{Unknown, Users};

#[cfg(test)]
mod tests;
