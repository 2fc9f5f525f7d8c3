//! Redis's compressed form of samples, after Gorilla (Pelkonen et al., 2015). A sample is appended in a few instructions.
//!
//! Bits are read lowest first. Each sample after the first has:
//!
//! ```text
//! time    0 to 6 ones, and a zero unless six; the change of the interval, signed, in 0, 5, 8, 11, 15, 32 or 64 bits
//! value   the XOR with the one before:  0 none │ 10 the bits of the last window │ 11 leading zeros (5), width - 1 (6), bits
//! ```

use super::{Columns, Sample};

const CHANGE_WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];

/// At least one sample.
#[derive(Clone)]
pub(crate) struct Gorilla {
    pub words: Vec<u64>,
    pub bits: usize,
    pub len: usize,
    pub first: Sample,
    pub last: Sample,
    pub interval: u64,
    /// The zeros on both sides of the last window.
    pub leading: u32,
    pub trailing: u32,
}

impl Gorilla {
    pub(crate) fn new(first: Sample) -> Gorilla {
        Gorilla { words: Vec::new(), bits: 0, len: 1, first, last: first, interval: 0, leading: 32, trailing: 32 }
    }

    pub(crate) fn of(mut samples: impl Iterator<Item = Sample>) -> Option<Gorilla> {
        let mut all = Gorilla::new(samples.next()?);
        samples.for_each(|sample| all.push(sample));
        all.words.shrink_to_fit();
        Some(all)
    }

    pub(crate) fn push(&mut self, sample: Sample) {
        let interval = sample.time - self.last.time;
        let change = interval.wrapping_sub(self.interval) as i64;
        let needed = if change == 0 { 0 } else { 65 - (change ^ (change >> 63)).leading_zeros() };
        let class = CHANGE_WIDTHS.iter().take_while(|&&width| width < needed).count();
        self.write((1 << class) - 1, (class as u32 + 1).min(6));
        self.write(change as u64, CHANGE_WIDTHS[class]);
        self.write_difference(sample.value.to_bits() ^ self.last.value.to_bits());
        self.interval = interval;
        self.last = sample;
        self.len += 1;
    }

    fn write_difference(&mut self, xor: u64) {
        if xor == 0 {
            return self.write(0, 1);
        }
        let leading = xor.leading_zeros().min(31);
        let trailing = xor.trailing_zeros();
        // A new window costs eleven bits.
        if leading >= self.leading && trailing >= self.trailing && leading + trailing < self.leading + self.trailing + 11 {
            self.write(0b01, 2);
        } else {
            self.write(u64::from(0b11 | leading << 2 | (63 - leading - trailing) << 7), 13);
            self.leading = leading;
            self.trailing = trailing;
        }
        self.write(xor >> self.trailing, 64 - self.leading - self.trailing);
    }

    #[inline]
    fn write(&mut self, bits: u64, width: u32) {
        let bits = bits & !u64::MAX.unbounded_shl(width);
        let free = (self.words.len() * 64 - self.bits) as u32;
        if let Some(word) = self.words.last_mut() {
            *word |= bits.unbounded_shl(64 - free);
        }
        if width > free {
            if self.words.len() == self.words.capacity() {
                self.words.reserve_exact(2 + self.words.len() / 4);
            }
            self.words.push(bits >> free);
        }
        self.bits += width as usize;
    }

    /// Needs only the words, `bits`, `len` and `first`. `None`: these are damaged.
    pub(crate) fn try_for_each(&self, mut take: impl FnMut(Sample) -> Option<()>) -> Option<()> {
        let mut input = BitReader { words: &self.words, at: 0 };
        let mut sample = self.first;
        let mut interval = 0u64;
        let mut width = 0;
        let mut trailing = 0;
        for _ in 1..self.len {
            take(sample)?;
            let class = input.peek().trailing_ones().min(6);
            input.at += (class as usize + 1).min(6);
            if class > 0 {
                let unused = 64 - CHANGE_WIDTHS[class as usize];
                interval = interval.wrapping_add_signed((input.read(64 - unused) << unused) as i64 >> unused);
            }
            sample.time = sample.time.wrapping_add(interval);
            let control = input.peek() as u32;
            input.at += [1, 2, 1, 13][control as usize & 3];
            if control & 3 == 3 {
                width = (control >> 7 & 63) + 1;
                trailing = (64 - width).checked_sub(control >> 2 & 31)?;
            }
            if control & 1 == 1 {
                sample.value = f64::from_bits(sample.value.to_bits() ^ input.read(width) << trailing);
            }
            self.bits.checked_sub(input.at)?;
        }
        take(sample)
    }

    pub(super) fn unpack(&self, out: &mut Columns) {
        out.times.reserve(self.len + 2);
        out.values.reserve(self.len + 2);
        let push = |sample| {
            out.push(sample);
            Some(())
        };
        self.try_for_each(push).expect("the bits were written here");
    }
}

/// Reads zeros behind the end.
struct BitReader<'a> {
    words: &'a [u64],
    at: usize,
}

impl BitReader<'_> {
    #[inline]
    fn peek(&self) -> u64 {
        let word = |ahead: usize| u128::from(self.words.get(self.at / 64 + ahead).copied().unwrap_or(0));
        ((word(0) | word(1) << 64) >> (self.at % 64)) as u64
    }

    #[inline]
    fn read(&mut self, width: u32) -> u64 {
        let bits = self.peek() & !u64::MAX.unbounded_shl(width);
        self.at += width as usize;
        bits
    }
}
