//! The rows that leave a pipeline.

use crate::expression::{Text, Value};
use crate::wire::{Decoder, Encoder, MALFORMED};
use kvshard::{Error, Reply};
use std::collections::VecDeque;
use std::sync::Arc;

/// A value for each column.
pub(crate) type Row = Vec<Value>;

/// How replies show a column.
#[derive(Clone, Debug)]
pub(crate) enum Column {
    Named(Text),
    /// `LOAD *`: a map, whose entries are shown like columns.
    AllFields,
    Hidden,
}

#[derive(Default)]
pub(crate) struct Table {
    pub columns: Arc<[Column]>,
    pub rows: VecDeque<Row>,
    /// How many rows there were before the last LIMIT.
    pub total: usize,
}

impl Table {
    /// Writes a row as a map.
    pub(crate) fn write_row(&self, row: &[Value], reply: &mut Reply<'_>) {
        let named = self.columns.iter().zip(row).filter_map(|(column, value)| match column {
            Column::Named(name) if !value.is_missing() => Some((name, value)),
            _ => None,
        });
        let others = self.columns.iter().zip(row).find_map(|pair| match pair {
            (Column::AllFields, Value::Map(fields)) => Some(&fields[..]),
            _ => None,
        });
        let entries = named.chain(others.unwrap_or_default().iter().map(|(name, value)| (name, value)));
        reply.map(entries.clone().count());
        for (name, value) in entries {
            reply.bulk(name);
            value.write(reply);
        }
    }

    /// The bytes of the names, which a reply repeats for each row.
    pub(crate) fn name_bytes(&self) -> usize {
        self.columns.iter().map(|column| if let Column::Named(name) = column { name.len() } else { 0 }).sum()
    }

    /// Removes up to `count` rows from the start.
    pub(crate) fn take(&mut self, count: usize) -> Table {
        let rows = self.rows.drain(..count.min(self.rows.len())).collect();
        Table { columns: self.columns.clone(), rows, total: self.total }
    }
}

/// About the memory of a row.
pub(crate) fn row_bytes(row: &[Value]) -> usize {
    size_of::<Row>() + row.iter().map(Value::bytes).sum::<usize>()
}

pub(crate) fn encode_row(row: &[Value], out: &mut Encoder) {
    out.list(row, |out, value| value.encode(out));
}

pub(crate) fn decode_row(width: usize, input: &mut Decoder<'_>) -> Result<Row, Error> {
    Some(input.list(Value::decode)?).filter(|row: &Row| row.len() == width).ok_or(MALFORMED)
}
