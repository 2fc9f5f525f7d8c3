//! The two forms in which Redis stores a Bloom filter.
//!
//! ```text
//! RDB      items  count  options  expansion   count × (capacity  error rate  hashes  bits per item  bits  power  array  items)
//! header   items  count  options  expansion   count × (bytes  bits  items  error rate  bits per item  hashes  capacity  power)
//! ```
//!
//! RDB versions before 4 lack the expansion, and version 1 also the options.

use super::IDENTITY;
use super::value::{Bloom, HALVINGS_MAX, Shape, SubFilter, option};
use crate::codec::rdb::{CodecError, Reader, ValueWriter};
use crate::error::Error;
use crate::types::filter::{Filter, join_fields, split_fields};
use crate::types::paged::Paged;
use crate::types::{Allowance, DataType, Decoding, Identity};

/// The bytes of the header's fields.
const CHAIN_WIDTHS: [usize; 4] = [8, 4, 4, 4];
const SUB_FILTER_WIDTHS: [usize; 8] = [8, 8, 8, 8, 8, 4, 8, 1];

pub(crate) const BAD_DATA: Error = Error::Text("ERR received bad data");
const DAMAGED: CodecError = CodecError::Damaged("invalid or too large Bloom filter");

impl Filter for Bloom {
    const IDENTITY: &'static Identity = &IDENTITY;
    const LOADCHUNK: &'static [u8] = b"BF.LOADCHUNK";

    fn arrays(&self) -> impl ExactSizeIterator<Item = &Paged> {
        self.chain.iter().map(|sub| &sub.array)
    }

    fn arrays_mut(&mut self) -> impl Iterator<Item = &mut Paged> {
        self.chain.iter_mut().map(|sub| &mut sub.array)
    }

    fn header(&self) -> Vec<u8> {
        let subs = self.chain.iter().flat_map(|sub| {
            let Shape { capacity, error_rate, bits_per_item, hashes, bits, power } = sub.shape;
            let fields = [bits / 8, bits, sub.items, error_rate.to_bits(), bits_per_item.to_bits(), hashes, capacity, power];
            join_fields(fields, SUB_FILTER_WIDTHS)
        });
        join_fields(chain_fields(self), CHAIN_WIDTHS).chain(subs).collect()
    }

    fn encode_before(&self, number: usize, out: &mut ValueWriter<'_>) {
        match number {
            0 => chain_fields(self).into_iter().for_each(|field| out.module_unsigned(field)),
            _ => out.module_unsigned(self.chain[number - 1].items),
        }
        if let Some(SubFilter { shape, .. }) = self.chain.get(number) {
            out.module_unsigned(shape.capacity);
            out.module_double(shape.error_rate);
            out.module_unsigned(shape.hashes);
            out.module_double(shape.bits_per_item);
            out.module_unsigned(shape.bits);
            out.module_unsigned(shape.power);
        }
    }

    #[inline]
    fn prefetch_item(&self, item: &[u8]) {
        self.prefetch_bits(item);
    }

    #[inline]
    fn contains(&self, item: &[u8]) -> bool {
        self.has(item)
    }
}

pub(crate) fn decode(reader: &mut Reader<'_>, decoding: &Decoding<'_>) -> Result<Box<dyn DataType>, CodecError> {
    let (_items, count) = (reader.module_unsigned()?, reader.module_unsigned()?);
    let options = if decoding.version >= 2 { reader.module_unsigned()? } else { 0 };
    let expansion = if decoding.version >= 4 { reader.module_unsigned()? } else { 2 };
    let mut filter = begin_chain(count, options, expansion).ok_or(DAMAGED)?;
    for _ in 0..count {
        let shape = Shape {
            capacity: reader.module_unsigned()?,
            error_rate: reader.module_double()?,
            hashes: reader.module_unsigned()?,
            bits_per_item: reader.module_double()?,
            bits: reader.module_unsigned()?,
            power: reader.module_unsigned()?,
        };
        let array = Paged::decode(reader)?;
        if !shape.is_valid(array.len() as u64) {
            return Err(DAMAGED);
        }
        let sub = filter.grow(shape, Allowance::LOADING).map_err(|_| DAMAGED)?;
        (sub.array, sub.items) = (array, reader.module_unsigned()?);
    }
    Ok(Box::new(filter))
}

/// The filter that a header describes, with no bit set.
pub(crate) fn from_header(mut header: &[u8], allowance: Allowance) -> Result<Bloom, Error> {
    let [items, count, options, expansion] = split_fields(&mut header, CHAIN_WIDTHS).ok_or(BAD_DATA)?;
    let mut filter = begin_chain(count, options, expansion).ok_or(BAD_DATA)?;
    for _ in 0..count {
        let [bytes, bits, items, error_rate, bits_per_item, hashes, capacity, power] =
            split_fields(&mut header, SUB_FILTER_WIDTHS).ok_or(BAD_DATA)?;
        let [error_rate, bits_per_item] = [error_rate, bits_per_item].map(f64::from_bits);
        let shape = Shape { capacity, error_rate, bits_per_item, hashes, bits, power };
        if !shape.is_valid(bytes) {
            return Err(BAD_DATA);
        }
        filter.grow(shape, allowance)?.items = items;
    }
    if header.is_empty() && filter.items() == items { Ok(filter) } else { Err(BAD_DATA) }
}

fn chain_fields(filter: &Bloom) -> [u64; 4] {
    [filter.items(), filter.chain.len() as u64, filter.options.into(), filter.expansion.into()]
}

/// A filter that is to get `count` sub-filters; `None` if a field is out of range.
fn begin_chain(count: u64, options: u64, expansion: u64) -> Option<Bloom> {
    let filter = Bloom { options: options.try_into().ok()?, expansion: expansion.try_into().ok()?, chain: Default::default() };
    ((1..=HALVINGS_MAX).contains(&count) && filter.options < 2 * option::NONSCALING).then_some(filter)
}
