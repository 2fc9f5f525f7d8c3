//! Finds the few clauses of a wide group that concern a document, so that the cost is not the product of clauses and matches.
//!
//! The clauses' candidates are the leaves of a tree, and each inner node has the union of its children.

use crate::query::NodeId;
use roaring::RoaringBitmap;
use smallvec::SmallVec;

/// A group with fewer clauses tests them all.
pub(super) const WIDE_MIN: usize = 16;
const FAN_OUT: usize = 4;

pub(super) struct ClauseTree {
    /// From the leaves up. The last nodes of a level may have no parent.
    levels: Vec<Vec<RoaringBitmap>>,
    /// Each leaf's position among the clauses.
    positions: Vec<u32>,
    /// The clauses without a leaf, which concern every document.
    others: RoaringBitmap,
}

impl ClauseTree {
    pub(super) fn new(clauses: usize) -> ClauseTree {
        ClauseTree {
            levels: vec![Vec::new(); clauses.ilog(FAN_OUT) as usize + 1],
            positions: Vec::new(),
            others: (0..clauses as u32).collect(),
        }
    }

    pub(super) fn add(&mut self, position: usize, mut ids: RoaringBitmap) {
        self.others.remove(position as u32);
        self.positions.push(position as u32);
        for level in &mut self.levels {
            level.push(ids);
            if !level.len().is_multiple_of(FAN_OUT) {
                return;
            }
            ids = level[level.len() - FAN_OUT..].iter().fold(RoaringBitmap::new(), |union, child| union | child);
        }
    }

    /// Those of the group's `clauses` that concern an unchanged document, in their order.
    pub(super) fn select(&self, clauses: &[NodeId], id: u32) -> SmallVec<[NodeId; 8]> {
        let mut found = self.others.iter().map(|position| position as usize).collect();
        for (level, nodes) in self.levels.iter().enumerate() {
            self.descend(level, nodes.len() / FAN_OUT * FAN_OUT, id, &mut found);
        }
        found.sort_unstable();
        found.iter_mut().for_each(|clause| *clause = clauses[*clause]);
        found
    }

    fn descend(&self, level: usize, first: usize, id: u32, found: &mut SmallVec<[usize; 8]>) {
        for (at, _) in (first..first + FAN_OUT).zip(&self.levels[level][first..]).filter(|(_, ids)| ids.contains(id)) {
            match level {
                0 => found.push(self.positions[at] as usize),
                _ => self.descend(level - 1, at * FAN_OUT, id, found),
            }
        }
    }
}
