//! The choice of a node's links among candidates.

use super::candidate::Candidate;
use super::walk::Probe;

/// The distances between nodes. They are symmetric.
pub trait Space {
    fn probe(&self, node: u32) -> impl Probe;
}

/// The nodes with their distances, nearest first.
pub(super) fn measure(probe: &impl Probe, nodes: Vec<u32>) -> Vec<Candidate> {
    nodes.iter().for_each(|&node| probe.prefetch(node));
    let mut candidates: Vec<_> = nodes.iter().map(|&node| Candidate::new(probe.distance(node), node)).collect();
    candidates.sort_unstable();
    candidates
}

/// The paper's heuristic: adds sorted candidates to a node's links up to `count`, except those to which a shorter link leads.
pub(super) fn select(space: &impl Space, links: &mut Vec<Candidate>, candidates: &[Candidate], count: usize) {
    for &candidate in candidates {
        if links.len() >= count {
            break;
        }
        let probe = space.probe(candidate.node());
        let mut detours = links.iter().filter(|&&link| link < candidate).map(|link| probe.distance(link.node()));
        if !detours.any(|rest| rest < candidate.distance() || rest == 0.0) {
            links.push(candidate);
        }
    }
}
