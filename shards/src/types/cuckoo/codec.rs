//! The two forms in which Redis stores a cuckoo filter.
//!
//! ```text
//! RDB, version 4   count  buckets  items  deleted  bucket size  kicks  expansion   count × (buckets  slots)
//! RDB, earlier     count  buckets  items   count × slots
//! header           items  buckets  deleted  count  bucket size  kicks  expansion
//! ```

use super::IDENTITY;
use super::table::Probe;
use super::value::{Cuckoo, Shape};
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::error::Error;
use crate::types::filter::{Filter, join_fields, split_fields};
use crate::types::paged::Paged;
use crate::types::{Allowance, DataType, Decoding, Identity};

/// The bytes of the header's fields.
const WIDTHS: [usize; 7] = [8, 8, 8, 8, 2, 2, 2];

const DAMAGED: CodecError = CodecError::Damaged("invalid or too large cuckoo filter");

impl Filter for Cuckoo {
    const IDENTITY: &'static Identity = &IDENTITY;
    const LOADCHUNK: &'static [u8] = b"CF.LOADCHUNK";

    fn arrays(&self) -> impl ExactSizeIterator<Item = &Paged> {
        self.tables.iter().map(|table| &table.slots)
    }

    fn arrays_mut(&mut self) -> impl Iterator<Item = &mut Paged> {
        self.tables.iter_mut().map(|table| &mut table.slots)
    }

    fn header(&self) -> Vec<u8> {
        let Shape { buckets, bucket_size, kicks, expansion } = self.shape;
        join_fields([self.items, buckets, self.deleted, self.tables.len() as u64, bucket_size, kicks, expansion], WIDTHS)
            .collect()
    }

    fn encode_before(&self, number: usize, out: &mut ValueWriter<'_>) {
        if number == 0 {
            let Shape { buckets, bucket_size, kicks, expansion } = self.shape;
            let fields = [self.tables.len() as u64, buckets, self.items, self.deleted, bucket_size, kicks, expansion];
            fields.into_iter().for_each(|field| out.module_unsigned(field));
        }
        if let Some(table) = self.tables.get(number) {
            out.module_unsigned(table.buckets);
        }
    }

    #[inline]
    fn contains(&self, item: &[u8]) -> bool {
        self.has(Probe::of(item))
    }
}

pub(crate) fn decode(reader: &mut Reader<'_>, decoding: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let (count, buckets, items) = (reader.module_unsigned()?, reader.module_unsigned()?, reader.module_unsigned()?);
    let field_or = |reader: &mut Reader<'_>, earlier| if decoding.version >= 4 { reader.module_unsigned() } else { Ok(earlier) };
    let deleted = field_or(reader, 0)?;
    let shape =
        Shape { buckets, bucket_size: field_or(reader, 2)?, kicks: field_or(reader, 20)?, expansion: field_or(reader, 1)? };
    if !shape.is_valid(count) || count > reader.remaining() as u64 {
        return Err(DAMAGED);
    }
    let mut filter = Cuckoo { items, deleted, ..Cuckoo::new(shape, count, Allowance::LOADING).map_err(|_| DAMAGED)? };
    for table in &mut filter.tables {
        let (buckets, slots) = (field_or(reader, buckets)?, Paged::decode(reader)?);
        if buckets != table.buckets || slots.len() != table.slots.len() {
            return Err(DAMAGED);
        }
        table.slots = slots;
    }
    Ok(Box::new(filter))
}

/// The filter that a header describes, with all slots empty.
pub(crate) fn from_header(mut header: &[u8], allowance: Allowance) -> Result<Cuckoo, Error> {
    let [items, buckets, deleted, count, bucket_size, kicks, expansion] =
        split_fields(&mut header, WIDTHS).filter(|_| header.is_empty()).ok_or(Error::Text("Invalid header"))?;
    let shape = Shape { buckets, bucket_size, kicks, expansion };
    if !shape.is_valid(count) {
        return Err(Error::Text("Couldn't create filter!"));
    }
    Ok(Cuckoo { items, deleted, ..Cuckoo::new(shape, count, allowance)? })
}
