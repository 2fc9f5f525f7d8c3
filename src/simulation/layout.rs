//! Merged shards in the simulated node. The oracle knows of no layout, so any effect of a switch is a fault.

use super::Random;
use crate::core::shared::Node;
use kvconfig::values::MergeShards;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) fn some_choice(random: &mut Random) -> MergeShards {
    [MergeShards::No, MergeShards::No, MergeShards::Auto, MergeShards::Auto, MergeShards::Yes][random.below(5)]
}

/// Lets a node with `merge-shards auto` switch now and then, whatever its work is.
pub(crate) fn perhaps_switch(node: &Node, random: &Random) {
    // A copy, so that the histories of nodes that do not switch are independent of this.
    if Random::new(random.clone().next()).chance(5) {
        node.layout.is_to_switch.store(true, Relaxed);
    }
}
