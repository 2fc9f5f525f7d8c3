//! How a replica takes its primary's place: by an `election`, which a failure or a `manual` failover starts, and in which the
//! primaries [`vote`].

mod election;
mod manual;
pub(crate) mod vote;

use election::Election;
use manual::Manual;

#[derive(Default)]
pub(crate) struct Failover {
    election: Election,
    manual: Manual,
}
