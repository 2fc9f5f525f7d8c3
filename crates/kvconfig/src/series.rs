//! The values of the `ts-*` directives.

use super::directive::{Refusal, Setting, Spec};
use super::values::only_word;
use kvshard::number::{parse_f64, parse_i64};
use kvshard::series_settings::{CompactionPolicy, SeriesOptions};

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ChunkSize(pub u32);

impl Setting for ChunkSize {
    fn text(&self, _: &Spec) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        self.0 =
            parse_i64(only_word(words)?).and_then(SeriesOptions::checked_chunk_bytes).ok_or(SeriesOptions::BAD_CHUNK_SIZE)?;
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Tolerance(pub f64);

impl Setting for Tolerance {
    fn text(&self, _: &Spec) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        self.0 = parse_f64(only_word(words)?)
            .filter(|&number| number >= 0.0)
            .ok_or("argument must be a number that is not negative")?;
        Ok(())
    }
}

impl Setting for CompactionPolicy {
    fn text(&self, _: &Spec) -> Vec<u8> {
        CompactionPolicy::text(self).into_bytes()
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        *self = CompactionPolicy::parse(only_word(words)?)
            .ok_or("Invalid compaction policy: expected rules such as max:1M:1h;avg:1h:30d")?;
        Ok(())
    }
}
