//! Finds the few clauses of a wide group that concern a document, so that the cost is not the product of clauses and matches.
//!
//! Rare clauses are listed by document. The candidates of the others are the leaves of a tree, in which each inner node has the union
//! of its children.

use crate::query::NodeId;
use ahash::AHashMap;
use roaring::RoaringBitmap;
use smallvec::SmallVec;

/// A group with fewer clauses tests them all.
pub(super) const WIDE_MIN: usize = 16;
const FAN_OUT: usize = 4;
/// A clause with at most so many candidates is rare.
pub(super) const RARE_MAX: u64 = 64;
/// No more documents are listed, so that the table grows within about a slice.
const LISTED_MAX: usize = 50_000;

pub(super) struct ClauseTree {
    /// From the leaves up. The last nodes of a level may have no parent.
    levels: Vec<Vec<RoaringBitmap>>,
    /// Each leaf's position among the clauses.
    positions: Vec<u32>,
    /// The positions of the rare clauses, by their candidates.
    listed: AHashMap<u32, SmallVec<u32, 2>>,
    /// The clauses that were not added, which concern every document.
    others: RoaringBitmap,
}

impl ClauseTree {
    pub(super) fn new(clauses: usize) -> ClauseTree {
        ClauseTree {
            levels: vec![Vec::new(); clauses.ilog(FAN_OUT) as usize + 1],
            positions: Vec::new(),
            listed: AHashMap::new(),
            others: (0..clauses as u32).collect(),
        }
    }

    pub(super) fn add(&mut self, position: usize, ids: &RoaringBitmap) {
        self.others.remove(position as u32);
        if ids.len() <= RARE_MAX && self.listed.len() < LISTED_MAX {
            return ids.iter().for_each(|id| self.listed.entry(id).or_default().push(position as u32));
        }
        let mut ids = ids.clone();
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
    pub(super) fn select(&self, clauses: &[NodeId], id: u32) -> SmallVec<NodeId, 8> {
        let listed = self.listed.get(&id).into_iter().flatten().copied();
        let mut found = self.others.iter().chain(listed).map(|position| position as usize).collect();
        for (level, nodes) in self.levels.iter().take_while(|nodes| !nodes.is_empty()).enumerate() {
            self.descend(level, nodes.len() / FAN_OUT * FAN_OUT, id, &mut found);
        }
        found.sort_unstable();
        found.iter_mut().for_each(|clause| *clause = clauses[*clause]);
        found
    }

    fn descend(&self, level: usize, first: usize, id: u32, found: &mut SmallVec<usize, 8>) {
        for (at, _) in (first..first + FAN_OUT).zip(&self.levels[level][first..]).filter(|(_, ids)| ids.contains(id)) {
            match level {
                0 => found.push(self.positions[at] as usize),
                _ => self.descend(level - 1, at * FAN_OUT, id, found),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_common_and_unknown_clauses_are_selected_in_their_order() {
        let clauses: Vec<NodeId> = (1..=90).collect();
        let mut tree = ClauseTree::new(clauses.len());
        for (position, &step) in clauses.iter().enumerate().rev().filter(|(_, step)| **step != 40) {
            tree.add(position, &(0..2000).step_by(step).collect());
        }
        for id in 0..2000 {
            let wanted: Vec<_> =
                clauses.iter().copied().filter(|&step| step == 40 || (id as usize).is_multiple_of(step)).collect();
            assert_eq!(tree.select(&clauses, id)[..], wanted);
        }
    }
}
