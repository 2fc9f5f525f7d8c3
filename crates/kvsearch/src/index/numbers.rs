//! Numbers by document and in order: NUMERIC fields, the geohashes of GEO fields, and times of expiry.

use super::column::Column;
use kvshard::number::sort_key;
use kvshard::value::bptree::BPlusTree;
use std::ops::RangeInclusive;

#[derive(Default)]
pub struct Numbers {
    order: BPlusTree<Pair>,
    first: Column<f64>,
    /// The further numbers of a JSON document.
    further: Column<Box<[f64]>>,
    further_len: usize,
}

/// A number and a document, ordered by both.
#[derive(Clone, Copy, Debug)]
pub struct Pair {
    pub number: f64,
    pub id: u32,
}

impl Pair {
    fn key(self) -> (u64, u32) {
        (sort_key(self.number), self.id)
    }
}

impl Numbers {
    pub fn records(&self) -> usize {
        self.order.len()
    }

    pub fn bytes(&self) -> usize {
        self.order.bytes() + self.first.bytes() + self.further.bytes() + self.further_len * size_of::<f64>()
    }

    pub fn first(&self, id: u32) -> Option<f64> {
        self.first.get(id).copied()
    }

    pub fn of(&self, id: u32) -> impl Iterator<Item = f64> {
        self.first(id).into_iter().chain(self.further.get(id).into_iter().flatten().copied())
    }

    pub fn least(&self) -> Option<Pair> {
        self.order.first()
    }

    /// The pairs from `start` on whose number is at most `max`.
    pub fn range(&self, start: Pair, max: f64) -> impl ExactSizeIterator<Item = Pair> {
        let first = self.order.partition_point(|pair| pair.key() < start.key());
        self.order.range(first..first.max(self.order.partition_point(|pair| pair.number <= max)))
    }

    /// The pairs with numbers in `bounds`, ascending or descending, from behind `last`.
    pub fn after(
        &self,
        bounds: &RangeInclusive<f64>,
        is_descending: bool,
        last: Option<Pair>,
    ) -> impl Iterator<Item = Pair> + use<'_> {
        let start = match last.filter(|_| !is_descending) {
            Some(last) => self.order.partition_point(|pair| pair.key() <= last.key()),
            None => self.order.partition_point(|pair| pair.number < *bounds.start()),
        };
        let end = match last.filter(|_| is_descending) {
            Some(last) => self.order.partition_point(|pair| pair.key() < last.key()),
            None => self.order.partition_point(|pair| pair.number <= *bounds.end()),
        };
        let mut pairs = self.order.range(start..end.max(start));
        std::iter::from_fn(move || if is_descending { pairs.next_back() } else { pairs.next() })
    }

    /// Whether no document has several numbers.
    pub fn is_single_valued(&self) -> bool {
        self.further_len == 0
    }

    /// No number is NaN.
    pub(super) fn set(&mut self, id: u32, numbers: &[f64]) {
        if self.of(id).eq(numbers.iter().copied()) {
            return;
        }
        let further = numbers.get(1..).unwrap_or_default();
        let old_first = self.first.replace(id, numbers.first().copied());
        let old_further = self.further.replace(id, (!further.is_empty()).then(|| further.into())).unwrap_or_default();
        self.further_len = self.further_len + further.len() - old_further.len();
        for number in old_first.into_iter().chain(old_further) {
            self.order.remove_by(|pair| pair.key().cmp(&Pair { number, id }.key()));
        }
        for &number in numbers {
            self.order.insert(Pair { number, id }, |a, b| a.key().cmp(&b.key()));
        }
    }

    pub(super) fn free_some(&mut self) -> bool {
        self.order.free_some(64) && self.first.free_some() && self.further.free_some()
    }
}
