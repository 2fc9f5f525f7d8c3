//! The evidence behind the doctors and the status page: why the node is slow, and what takes its memory.
//!
//! Each core samples its commands all the time ([`sampler`]), and adds them to the node's [`timeline`] once a second. Keys are walked
//! only on request ([`census`]). `commands::diagnosis` draws the conclusions.

pub(crate) mod census;
pub(crate) mod sampler;
pub(crate) mod timeline;
pub(crate) mod top_keys;
pub(crate) mod top_users;
