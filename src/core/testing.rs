//! Single parts of a core, for the unit tests of the rooms that use them.

use super::connection::Connection;
use super::connections::Connections;
use super::store::Store;
use super::view::CoreView;
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use crate::simulation::node::{bare_node, run_on};
use kvconfig::Config;
use kvshard::ShardId;
use kvshard::keyspace::{ClientId, KeyHasher};

/// The view of the only core of a node that serves.
pub(crate) fn view(config: Config) -> CoreView {
    let (node, _) = bare_node(config, 1);
    let mut view = CoreView::new(ShardId::FIRST, &node, KeyHasher::new([1, 2, 3, 4], node.partition));
    refresh(&mut view);
    view
}

pub(crate) fn refresh(view: &mut CoreView) {
    view.read_conditions();
}

/// A store on which these commands have run, at the time 0.
pub(crate) fn store(view: &CoreView, commands: &[&str]) -> Store {
    let mut store = Store::new(view, 1);
    commands.iter().for_each(|line| run_on(store.shard_mut().expect("the shard is in place"), line));
    store
}

pub(crate) fn connect(connections: &mut Connections, client: u64) -> ConnectionId {
    connections.add(Connection::new(ClientId(client), i32::MAX, 1, String::new(), String::new(), false, SteadyMs(0)))
}
