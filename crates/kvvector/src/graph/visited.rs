//! The nodes that a walk has seen. Each walk has its own set, because walks are suspended and interleave.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// Clearing a bitmap of this many nodes takes about as long as hashing those of a short walk.
const BITMAP_NODES_MAX: usize = 1 << 21;

pub(super) struct Visited {
    bitmap: Vec<u64>,
    /// The nodes beyond the bitmap.
    table: HashTable<u32>,
}

impl Visited {
    pub(super) fn new(nodes: usize) -> Visited {
        Visited { bitmap: vec![0; if nodes > BITMAP_NODES_MAX { 0 } else { nodes.div_ceil(64) }], table: HashTable::new() }
    }

    /// Returns whether the node is new.
    #[inline(always)]
    pub(super) fn insert(&mut self, node: u32) -> bool {
        let Some(word) = self.bitmap.get_mut(node as usize / 64) else { return self.insert_hashed(node) };
        let bit = 1 << (node % 64);
        std::mem::replace(word, *word | bit) & bit == 0
    }

    #[inline(never)]
    fn insert_hashed(&mut self, node: u32) -> bool {
        let hash = |node: &u32| u64::from(*node).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26);
        let Entry::Vacant(entry) = self.table.entry(hash(&node), |&other| other == node, hash) else { return false };
        entry.insert(node);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_new_once_in_a_graph_of_any_size() {
        for nodes in [0, 100, BITMAP_NODES_MAX, BITMAP_NODES_MAX + 1] {
            let mut visited = Visited::new(nodes);
            assert!((0..2000).all(|node| visited.insert(node * node)));
            assert!((0..2000).all(|node| !visited.insert(node * node)));
        }
    }
}
