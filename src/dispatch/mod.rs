//! From requests to replies: all of one core's logic, without kernel I/O.
//!
//! The modules here are *rooms*. Each owns its state, and gets other rooms as arguments. They have an order, which ARCHITECTURE.md
//! gives and the tidy test holds. A room uses only earlier ones; what it has for a later one, it returns, or leaves as an
//! [`Event`](mesh::message::Event). [`Engine`] connects them.

mod admission;
pub(crate) mod clients;
mod cluster;
mod control;
pub(crate) mod engine;
mod fetch;
mod group;
pub(crate) mod host;
mod invalidate;
pub(crate) mod keys;
mod layout;
mod links;
mod locks;
mod log;
pub(crate) mod mesh;
mod node;
mod offload;
pub(crate) mod outlook;
mod pause;
mod publish;
mod queue;
mod replay;
mod route;
mod script;
mod txn;
pub(crate) mod upkeep;
mod workspace;

pub(crate) use engine::Engine;
