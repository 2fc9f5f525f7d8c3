//! A vector set outside of its commands. RDB files and DUMP payloads have these fields of a module, strings in capitals:
//!
//! ```text
//! set       dim   count   M << 8 | quantization   flags   [input dim   MATRIX]   count × element
//! element   NAME   [ATTRIBUTES]   VECTOR   count of the following numbers
//!           id   form << 24 | top level   level 0 … top level   range << 32 | norm
//! level     count   capacity   count × id   [in form 1: the longest link's distance and index]
//! ```
//!
//! Form 0 is written, for which Redis finds the longest links itself. An element's id is its node plus 1.

use super::IDENTITY;
use super::value::{DIMS, ELEMENTS_MAX, Elements, MS, VectorSet};
use crate::codec::rdb::{CodecError, Dialect, Reader, ValueWriter, dump_payload, write_length};
use crate::command::ArgsBuf;
use crate::defrag::{Mover, Progress};
use crate::keyspace::Value;
use crate::types::{DataType, Decoding, Digest, Identity, Position, RESERVED_BYTES_MAX};
use kvvector::set::{Loader, Projection, Quantization, Shape, Vector};
use std::ops::RangeInclusive;

const HAS_PROJECTION: usize = 1;
const HAS_ATTRIBUTES: usize = 2;
const BYTES_PER_WEIGHT: usize = 32;
const INVALID: CodecError = CodecError::Damaged("invalid vector set");
const INVALID_GRAPH: CodecError = CodecError::Damaged("invalid graph of a vector set");

/// A node's links on each level, until all ids are known: their count and their ids as RDB lengths, which take about as much
/// memory as the graph will.
type SavedLinks = Box<[u8]>;

impl DataType for VectorSet {
    fn identity(&self) -> &'static Identity {
        &IDENTITY
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn weight(&self) -> usize {
        self.vectors.count() * self.node_weight() + (self.elements.text_bytes() + self.matrix_bytes()) / BYTES_PER_WEIGHT
    }

    fn bytes(&self) -> usize {
        self.vectors.bytes() + self.elements.bytes() + self.matrix_bytes()
    }

    fn copy(&self) -> Box<dyn DataType> {
        Box::new(self.clone())
    }

    fn free_some(&mut self, budget: usize) -> bool {
        for _ in 0..(budget / self.node_weight()).max(1).min(self.vectors.count()) {
            self.vectors.free_last();
            self.elements.free_last();
        }
        self.vectors.count() == 0
    }

    fn defragment(&mut self, from: Progress, mover: &mut Mover) -> Option<Progress> {
        self.defragment_some(from, mover)
    }

    /// A position's index counts the rows of the matrix, and then the elements.
    fn encode(&self, from: Position, want: usize, out: &mut ValueWriter<'_>) -> Option<Position> {
        if from == Position::START {
            self.encode_header(out);
        }
        let (rows, mut weight) = (self.projection.as_ref().map_or(0, |_| self.vectors.shape().dim), 0);
        for index in from.index as usize..rows + self.vectors.count() {
            if weight >= want.max(1) {
                return Some(Position { stage: 0, index: index as u64 });
            } else if let Some(row) = self.projection.as_ref().filter(|_| index < rows).map(|matrix| matrix.row(index)) {
                out.bytes(&row);
                weight += row.len().div_ceil(BYTES_PER_WEIGHT);
            } else {
                weight += self.encode_element((index - rows) as u32, out);
            }
        }
        None
    }

    /// Only RESTORE keeps the graph. A payload is less than twice as large as the set.
    fn rewrite(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        let fits_one_payload = from == Position::START && 2 * self.bytes() as u64 <= RESERVED_BYTES_MAX;
        if fits_one_payload { None } else { self.rewrite_element(key, from, command) }
    }

    fn digest(&self, digest: &mut dyn Digest) {
        let Shape { quantization, dim } = self.vectors.shape();
        for number in [quantization as usize, dim, self.vectors.m(), self.matrix_bytes()] {
            digest.mix(&(number as u64).to_le_bytes());
        }
        for node in 0..self.vectors.count() as u32 {
            let (vector, attributes) = (self.vectors.vector(node), self.elements.attributes(node).unwrap_or_default());
            digest.xor_mixed(&[self.elements.name(node), attributes, &vector.bytes, &scales(&vector).to_le_bytes()]);
        }
    }
}

impl VectorSet {
    /// For a set beyond one payload: RESTORE with the options, the matrix and one element, and `VADD … STORED` for each other.
    pub(super) fn rewrite_element(&self, key: &[u8], from: Position, command: &mut ArgsBuf) -> Option<Position> {
        let node = from.index as u32;
        let (name, attributes) = (self.elements.name(node), self.elements.attributes(node).unwrap_or_default());
        let vector = self.vectors.vector(node);
        *command = if node == 0 {
            let mut first = VectorSet::new(self.vectors.shape(), self.vectors.m(), self.projection.clone());
            first.put(name, &vector, Some(attributes), 1);
            ArgsBuf::from_slices(&[b"RESTORE", key, b"0", &dump_payload(Value::Extension(&first), Dialect::Redis)])
        } else {
            let (norm, range) = (vector.norm.to_le_bytes(), vector.range.to_le_bytes());
            ArgsBuf::from_slices(&[b"VADD", key, b"STORED", &vector.bytes, &norm, &range, name, attributes])
        };
        Some(Position { index: from.index + 1, ..from }).filter(|next| next.index < self.vectors.count() as u64)
    }

    /// The weight of a vector and its links.
    fn node_weight(&self) -> usize {
        4 + self.vectors.shape().vector_bytes() / BYTES_PER_WEIGHT
    }

    fn matrix_bytes(&self) -> usize {
        self.projection.as_ref().map_or(0, Projection::bytes)
    }

    fn encode_header(&self, out: &mut ValueWriter<'_>) {
        let Shape { quantization, dim } = self.vectors.shape();
        let flags =
            HAS_PROJECTION * usize::from(self.projection.is_some()) + HAS_ATTRIBUTES * self.elements.with_attributes().min(1);
        for number in [dim, self.vectors.count(), self.vectors.m() << 8 | quantization as usize, flags] {
            out.module_unsigned(number as u64);
        }
        if let Some(projection) = &self.projection {
            out.module_unsigned(projection.input_dim() as u64);
            out.module_string_head(projection.bytes(), None);
        }
    }

    /// Returns the element's weight.
    fn encode_element(&self, node: u32, out: &mut ValueWriter<'_>) -> usize {
        let (name, attributes) = (self.elements.name(node), self.elements.attributes(node).unwrap_or_default());
        let vector = self.vectors.vector(node);
        out.module_string(name);
        if self.elements.with_attributes() > 0 {
            out.module_string(attributes);
        }
        out.module_string(&vector.bytes);
        out.module_unsigned(3 + self.vectors.links(node).map(|links| 2 + links.len() as u64).sum::<u64>());
        out.module_unsigned(u64::from(node) + 1);
        out.module_unsigned(self.vectors.links(node).len() as u64 - 1);
        for (level, links) in self.vectors.links(node).enumerate() {
            out.module_unsigned(links.len() as u64);
            out.module_unsigned(links.len().max(self.vectors.m() * if level == 0 { 2 } else { 1 }) as u64);
            links.iter().for_each(|&link| out.module_unsigned(u64::from(link) + 1));
        }
        out.module_unsigned(scales(&vector));
        self.node_weight() + (name.len() + attributes.len()) / BYTES_PER_WEIGHT
    }
}

fn scales(vector: &Vector) -> u64 {
    u64::from(vector.range.to_bits()) << 32 | u64::from(vector.norm.to_bits())
}

pub(crate) fn decode(reader: &mut Reader<'_>, _: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let (dim, count) = (within(reader, DIMS)?, within(reader, 0..=ELEMENTS_MAX)?);
    let options = within(reader, MS.start() << 8..=MS.end() << 8 | 0xFF)?;
    let quantization = *[Quantization::Float, Quantization::Int8, Quantization::Binary].get(options & 0xFF).ok_or(INVALID)?;
    let (shape, flags, mut projection) =
        (Shape { quantization, dim }, within(reader, 0..=HAS_PROJECTION | HAS_ATTRIBUTES)?, None);
    if flags & HAS_PROJECTION != 0 {
        projection =
            Some(Projection::from_rows(within(reader, DIMS)?, dim, &reader.module_string()?.into_bytes()).ok_or(INVALID)?);
    }
    let (mut elements, mut loader, mut nodes_by_id, mut saved) =
        (Elements::default(), Loader::new(shape), Vec::new(), Vec::new());
    for _ in 0..count {
        let name = reader.module_string()?.into_bytes();
        let attributes =
            if flags & HAS_ATTRIBUTES == 0 { Box::default() } else { reader.module_string()?.into_bytes()[..].into() };
        let bytes = Some(reader.module_string()?.into_bytes().to_vec()).filter(|bytes| shape.admits(bytes)).ok_or(INVALID)?;
        let numbers = (0..reader.module_unsigned()?).map(|_| reader.module_unsigned()).collect::<Result<Vec<_>, _>>()?;
        let (id, links, scales) = split_numbers(&numbers).ok_or(INVALID_GRAPH)?;
        loader.push(&Vector { bytes, norm: f32::from_bits(scales as u32), range: f32::from_bits((scales >> 32) as u32) });
        nodes_by_id.push((id, elements.push(&name, attributes).ok_or(INVALID)?));
        saved.push(links);
    }
    nodes_by_id.sort_unstable();
    if !nodes_by_id.is_sorted_by(|a, b| a.0 < b.0) {
        return Err(INVALID_GRAPH);
    }
    // The loader refuses a link to a node beyond the last.
    let node = |id: &u64| match nodes_by_id.get(id.wrapping_sub(1) as usize) {
        Some((found, node)) if found == id => *node,
        _ => nodes_by_id.binary_search_by_key(id, |pair| pair.0).map_or(u32::MAX, |at| nodes_by_id[at].1),
    };
    let mut links = saved.into_iter().map(|levels| resolve_links(&levels, node));
    let vectors = loader.finish(options >> 8, &mut links).ok_or(INVALID_GRAPH)?;
    if count == 0 { Err(CodecError::Empty) } else { Ok(Box::new(VectorSet { elements, vectors, projection })) }
}

fn resolve_links(saved: &[u8], node: impl Fn(&u64) -> u32) -> Vec<Vec<u32>> {
    let mut reader = Reader::new(saved);
    let mut numbers = std::iter::from_fn(|| reader.length().ok());
    let mut levels = Vec::new();
    while let Some(count) = numbers.next() {
        let mut links = Vec::with_capacity(count as usize);
        links.extend(numbers.by_ref().take(count as usize).map(|id| node(&id)));
        levels.push(links);
    }
    levels
}

fn within(reader: &mut Reader<'_>, bounds: RangeInclusive<usize>) -> Result<usize, CodecError> {
    usize::try_from(reader.module_unsigned()?).ok().filter(|number| bounds.contains(number)).ok_or(INVALID)
}

/// An element's id, links and scales.
fn split_numbers(numbers: &[u64]) -> Option<(u64, SavedLinks, u64)> {
    let (&[id, form_and_top], mut rest) = numbers.split_first_chunk()?;
    let (form, top) = (Some(form_and_top >> 24).filter(|&form| form <= 1)?, form_and_top & 0xFF);
    let mut levels = Vec::new();
    for _ in 0..=top {
        let (&[count, _capacity], tail) = rest.split_first_chunk()?;
        let (ids, tail) = tail.split_at_checked(count as usize)?;
        [count].iter().chain(ids).for_each(|number| write_length(*number, &mut levels));
        rest = tail.get(form as usize..)?;
    }
    Some((id, levels.into(), *rest.first()?))
}
