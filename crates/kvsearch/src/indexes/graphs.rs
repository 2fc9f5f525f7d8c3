//! The graphs of VECTOR fields in a snapshot. Each chunk is an auxiliary field, which other servers and older releases skip.
//!
//! The value is in the [wire format](crate::wire): 0, the home, the names of the index and the field, and kvvector's chunk. The 0
//! also ends the value for tools that print it.

use super::Indexes;
use crate::schema::IndexId;
use crate::wire::{Decoder, MALFORMED, encode};
use kvshard::Error;
use kvvector::{Dump, SavedGraph};
use std::collections::BTreeMap;

pub const AUX_NAME: &[u8] = b"kvcore-graph";

/// One graph that is being written.
pub struct GraphWriter {
    index: IndexId,
    field: usize,
    dump: Dump,
}

/// The graphs that have been read, by home, index and field.
#[derive(Default)]
pub struct SavedGraphs(BTreeMap<GraphName, SavedGraph>);

type GraphName = (usize, Box<[u8]>, Box<[u8]>);

/// The number of the home that has written a value.
pub fn home_of(value: &[u8]) -> Option<usize> {
    decode(value).ok().map(|((home, ..), _)| home)
}

fn decode(value: &[u8]) -> Result<(GraphName, &[u8]), Error> {
    let mut input = Decoder::new(value.strip_prefix(&[0]).ok_or(MALFORMED)?);
    Ok(((input.count()?, input.bytes()?.into(), input.bytes()?.into()), input.bytes()?))
}

impl SavedGraphs {
    /// Ignores a value that names no graph.
    pub fn add(&mut self, value: &[u8]) {
        if let Ok((name, chunk)) = decode(value) {
            self.0.entry(name).or_default().add(chunk);
        }
    }
}

impl Indexes {
    pub fn graph_writers(&self) -> impl Iterator<Item = GraphWriter> {
        self.live.iter().flat_map(|(&id, (index, _))| {
            index.vectors().filter_map(move |(field, vectors)| Some(GraphWriter { index: id, field, dump: vectors.dump()? }))
        })
    }

    /// The writer's next value; `None` at its end.
    pub fn write_graph(&self, writer: &mut GraphWriter) -> Option<Vec<u8>> {
        let (index, _) = self.live.get(&writer.index)?;
        let chunk = writer.dump.next_chunk(index.fields[writer.field].vectors()?)?;
        Some(encode(|out| {
            out.count(0)
                .count(self.home.index())
                .bytes(&index.definition.name)
                .bytes(&index.definition.fields[writer.field].name)
                .bytes(&chunk)
        }))
    }

    /// Takes this home's graphs. Returns the names of the indexes that cannot use theirs.
    pub fn restore_graphs(&mut self, saved: &mut SavedGraphs) -> Vec<Box<[u8]>> {
        let mut refused = Vec::new();
        for (index, _) in self.live.values_mut().filter(|_| !self.is_disabled) {
            let definition = index.definition.clone();
            for (field, vectors) in index.vectors_mut() {
                let name = (self.home.index(), definition.name.clone(), definition.fields[field].name.clone());
                if saved.0.remove(&name).is_some_and(|graph| !vectors.restore(graph)) {
                    refused.push(name.1);
                }
                self.building.insert(definition.id);
            }
        }
        refused
    }
}
