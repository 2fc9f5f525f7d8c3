//! A vector set in memory. An element has the same number, its *node*, among the names and among the vectors.

use crate::defrag::{Mover, Progress};
use crate::value::bptree::BPlusTree;
use kvvector::Pages;
use kvvector::set::{Projection, Set, Shape, Vector};
use std::ops::{Range, RangeInclusive};

/// Redis's bounds.
pub(crate) const DIMS: RangeInclusive<usize> = 1..=65_536;
pub(crate) const MS: RangeInclusive<usize> = 4..=4096;
/// Nodes have 32 bits.
pub(crate) const ELEMENTS_MAX: usize = u32::MAX as usize;

#[derive(Clone)]
pub(crate) struct VectorSet {
    pub elements: Elements,
    pub vectors: Set,
    pub projection: Option<Projection>,
}

impl VectorSet {
    pub(crate) fn new(shape: Shape, m: usize, projection: Option<Projection>) -> VectorSet {
        VectorSet { elements: Elements::default(), vectors: Set::new(shape, m), projection }
    }

    /// Adds or replaces an element, and returns whether it is new. Its old attributes stay unless there are new ones.
    pub(crate) fn put(&mut self, name: &[u8], vector: &Vector, attributes: Option<&[u8]>, ef: usize) -> bool {
        let old = self.elements.find(name);
        let node = old.filter(|&node| self.vectors.vector(node) == *vector).unwrap_or_else(|| {
            let kept = old.map(|node| self.remove(node)).unwrap_or_default();
            self.vectors.push(vector, name, ef);
            self.elements.push(name, kept).expect("the name is new or was removed")
        });
        if let Some(attributes) = attributes {
            self.elements.replace_attributes(node, attributes.into());
        }
        old.is_none()
    }

    /// Returns the element's attributes. The last element gets its node.
    pub(crate) fn remove(&mut self, node: u32) -> Box<[u8]> {
        self.vectors.swap_remove(node);
        self.elements.swap_remove(node)
    }

    /// Moves the blocks of one element, or after the last a part of the tree of names.
    pub(crate) fn defragment_some(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        if from.stage > 0 {
            return self.elements.by_name.defragment(from, mover);
        } else if from.index >= self.vectors.count() as u128 {
            return Some(from.next_stage());
        }
        let node = from.index as u32;
        let Element { name, attributes } = self.elements.by_node.get_mut(node);
        mover.slice(name);
        mover.slice(attributes);
        let mut should_move = |address, bytes| mover.examine(address).then(|| mover.moved(bytes)).is_some();
        self.elements.by_node.defragment(node, &mut should_move);
        self.vectors.defragment(node, &mut should_move);
        Some(from.at(from.index + 1))
    }
}

#[derive(Clone, Default)]
struct Element {
    name: Box<[u8]>,
    /// Empty if there are none, as in RDB files.
    attributes: Box<[u8]>,
}

/// The names and attributes.
pub(crate) struct Elements {
    by_node: Pages<Element>,
    by_name: BPlusTree<u32>,
    with_attributes: usize,
    text_bytes: usize,
}

impl Default for Elements {
    fn default() -> Self {
        Elements { by_node: Pages::new(1), by_name: BPlusTree::new(), with_attributes: 0, text_bytes: 0 }
    }
}

impl Clone for Elements {
    fn clone(&self) -> Self {
        Elements { by_node: self.by_node.clone(), by_name: BPlusTree::from_sorted(self.by_name.iter()), ..*self }
    }
}

impl Elements {
    pub(crate) fn name(&self, node: u32) -> &[u8] {
        &self.by_node.row(node)[0].name
    }

    pub(crate) fn attributes(&self, node: u32) -> Option<&[u8]> {
        Some(&*self.by_node.row(node)[0].attributes).filter(|text| !text.is_empty())
    }

    /// How many elements have attributes.
    pub(crate) fn with_attributes(&self) -> usize {
        self.with_attributes
    }

    /// The length of all names and attributes.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    pub(crate) fn bytes(&self) -> usize {
        self.by_node.bytes() + self.by_name.bytes() + self.text_bytes
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<u32> {
        self.by_name.get(self.by_name.find(|&node| self.name(node).cmp(name)).ok()?)
    }

    /// The rank of the first name for which `is_before` is false.
    pub(crate) fn rank(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.by_name.partition_point(|&node| is_before(self.name(node)))
    }

    pub(crate) fn names(&self, ranks: Range<usize>) -> impl Iterator<Item = &[u8]> {
        self.by_name.range(ranks).map(|node| self.name(node))
    }

    /// Returns the new node; `None` if the name exists.
    pub(crate) fn push(&mut self, name: &[u8], attributes: Box<[u8]>) -> Option<u32> {
        let node = self.by_name.len() as u32;
        self.by_name.insert(node, |&other, _| (*self.by_node.row(other)[0].name).cmp(name)).then_some(())?;
        self.by_node.get_mut(node).name = name.into();
        self.text_bytes += name.len();
        self.replace_attributes(node, attributes);
        Some(node)
    }

    pub(crate) fn replace_attributes(&mut self, node: u32, new: Box<[u8]>) -> Box<[u8]> {
        let old = &mut self.by_node.get_mut(node).attributes;
        self.with_attributes = self.with_attributes + usize::from(old.is_empty()) - usize::from(new.is_empty());
        self.text_bytes = self.text_bytes + new.len() - old.len();
        std::mem::replace(old, new)
    }

    /// Frees one element of a set that is no longer used.
    pub(crate) fn free_last(&mut self) {
        self.by_name.pop_last();
        self.discard(self.by_name.len() as u32);
    }

    fn swap_remove(&mut self, node: u32) -> Box<[u8]> {
        let (last, name) = (self.by_name.len() as u32 - 1, |node: u32| &self.by_node.row(node)[0].name);
        self.by_name.remove_by(|&other| name(other).cmp(name(node)));
        if node != last {
            self.by_name.replace(node, |&other| name(other).cmp(name(last)));
        }
        self.discard(node)
    }

    fn discard(&mut self, node: u32) -> Box<[u8]> {
        let attributes = self.replace_attributes(node, Box::default());
        self.text_bytes -= self.name(node).len();
        self.by_node.swap_remove(node);
        attributes
    }
}
