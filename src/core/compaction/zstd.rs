//! Zstandard with trained dictionaries, as the algorithm for cold values. Frames never leave the process.

use kvshard::keyspace::dictionaries::{Codec, Sample};
use kvshard::value::compressed::{Compressor, Decompressor};
use std::cell::RefCell;
use zstd_safe::zstd_sys::{ZDICT_fastCover_params_t, ZDICT_isError, ZDICT_params_t, ZDICT_trainFromBuffer_fastCover};
use zstd_safe::{CCtx, CParameter, DCtx, DDict};

/// A dictionary has at most this part of its sample's size.
const SAMPLE_PER_DICTIONARY: usize = 16;
const LEVEL: i32 = 3;

/// Segments of 256 bytes are chosen by their strings of 8 bytes, which are counted in 2^17 cells. The library's simple call has 2^20
/// cells and tries five lengths: for the same gain it takes five times as long, and 10 MB that are in no account instead of 1.
const TRAINING: ZDICT_fastCover_params_t = ZDICT_fastCover_params_t {
    k: 256,
    d: 8,
    f: 17,
    steps: 0,
    nbThreads: 0,
    splitPoint: 1.0,
    accel: 1,
    shrinkDict: 0,
    shrinkDictMaxRegression: 0,
    zParams: ZDICT_params_t { compressionLevel: LEVEL, notificationLevel: 0, dictID: 0 },
};

/// Takes up to 20 ms. A sample that is too small or too uniform for a dictionary gives plain Zstandard.
pub(crate) fn train(sample: &Sample) -> Codec {
    let dictionary = dictionary_for(sample);
    let mut context = CCtx::create();
    // A value knows its dictionary and its length.
    for parameter in [CParameter::CompressionLevel(LEVEL), CParameter::DictIdFlag(false), CParameter::ContentSizeFlag(false)] {
        context.set_parameter(parameter).expect("the parameters are within their bounds");
    }
    context.load_dictionary(&dictionary).expect("a new context takes a dictionary");
    let mut compressor = ZstdCompressor(context);
    // The first frame indexes the dictionary, which is no work for a core.
    compressor.compress(&[0; 64], &mut [0; 64]);
    (Box::new(compressor), Box::new(ZstdDecompressor(DDict::create(&dictionary))))
}

/// Empty if the training fails.
fn dictionary_for(Sample { bytes, lengths }: &Sample) -> Vec<u8> {
    assert_eq!(lengths.iter().sum::<usize>(), bytes.len());
    let count = u32::try_from(lengths.len()).expect("a sample is short");
    let capacity = bytes.len() / SAMPLE_PER_DICTIONARY;
    let mut dictionary = vec![0u8; capacity];
    let start = dictionary.as_mut_ptr().cast();
    // SAFETY: the dictionary has `capacity` bytes, and the `count` lengths add up to the sample's bytes. The call keeps no pointer.
    let len = unsafe {
        let result = ZDICT_trainFromBuffer_fastCover(start, capacity, bytes.as_ptr().cast(), lengths.as_ptr(), count, TRAINING);
        if ZDICT_isError(result) == 0 { result } else { 0 }
    };
    dictionary.truncate(len);
    dictionary
}

struct ZstdCompressor(CCtx<'static>);

impl Compressor for ZstdCompressor {
    fn compress(&mut self, plain: &[u8], frame: &mut [u8]) -> Option<usize> {
        self.0.compress2(frame, plain).ok()
    }
}

struct ZstdDecompressor(DDict<'static>);

impl Decompressor for ZstdDecompressor {
    fn decompress(&self, frame: &[u8], plain: &mut [u8]) {
        thread_local! {
            static CONTEXT: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
        }
        let len = CONTEXT.with_borrow_mut(|context| context.decompress_using_ddict(plain, frame, &self.0));
        assert_eq!(len, Ok(plain.len()), "a frame is made with this dictionary, and never changed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::random::Random;

    fn record(number: u64) -> Vec<u8> {
        format!(r#"{{"id": {number}, "status": "waiting for payment", "locale": "en_GB", "email": "u{number}@example.com"}}"#)
            .into()
    }

    fn noise(number: u64) -> Vec<u8> {
        let mut random = Random::new(number);
        (0..20).flat_map(|_| random.next().to_le_bytes()).collect()
    }

    #[test]
    fn any_sample_gives_a_codec_and_a_fitting_one_halves_short_records() {
        let kinds: [fn(u64) -> Vec<u8>; 3] = [record, noise, |_| vec![0; 64]];
        for (kind, count) in (0..3).flat_map(|kind| [1, 7, 70, 1000].map(|count| (kind, count))) {
            let values: Vec<_> = (0..count).map(kinds[kind]).collect();
            let (mut compressor, decompressor) =
                train(&Sample { bytes: values.concat(), lengths: values.iter().map(Vec::len).collect() });
            assert_eq!(compressor.compress(&noise(5000), &mut [0; 160]), None);
            let plain = record(5000);
            let mut frame = [0; 200];
            let len = compressor.compress(&plain, &mut frame).unwrap();
            let mut restored = vec![0; plain.len()];
            decompressor.decompress(&frame[..len], &mut restored);
            assert!(restored == plain && ((kind, count) != (0, 1000) || len < plain.len() / 2), "{kind} {count}: {len}");
        }
    }
}
