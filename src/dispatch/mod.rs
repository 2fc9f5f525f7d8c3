//! From requests to replies: all of one core's logic, without kernel I/O.
//!
//! The modules here are *rooms*. Each owns its state, and gets other rooms as arguments. They have an order, which ARCHITECTURE.md
//! gives and the tidy test holds. A room uses only earlier ones; what it has for a later one, it returns, or leaves as an
//! [`Event`](mesh::message::Event). [`Engine`] connects them.

mod admission;
pub mod clients;
mod cluster;
mod control;
pub mod engine;
mod group;
pub mod host;
mod invalidate;
pub mod keys;
mod layout;
mod locks;
mod log;
pub mod mesh;
mod node;
mod offload;
mod pause;
mod publish;
mod queue;
mod replay;
mod route;
mod script;
mod txn;
pub mod upkeep;
mod workspace;

pub use engine::Engine;
