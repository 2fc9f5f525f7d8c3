//! Commands and records that come from no client: a data set that is [`loading`], and the primary's stream ([`apply`]).
//!
//! Commands become the input of a connection without a socket. The engine runs that like any other.

pub(crate) mod apply;
pub(crate) mod loading;
