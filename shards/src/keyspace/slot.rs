//! Hash slots: which of the 16384 slots a key belongs to, and which shard has a slot.

pub const SLOTS: u16 = 16384;

use crate::ShardId;
use crc_fast::CrcAlgorithm;

/// One of the 16384 hash slots of Redis Cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SlotId(pub u16);

impl SlotId {
    /// CRC16 of the key, or of its hash tag: what stands between the first `{` and the next `}`, if not empty.
    #[inline]
    pub fn of_key(key: &[u8]) -> Self {
        SlotId(crc16(hash_tag(key)) % SLOTS)
    }

    /// The slot that contains all keys matching a pattern. `None`: they may be in several slots.
    pub fn of_pattern(pattern: &[u8]) -> Option<SlotId> {
        let plain = pattern.iter().position(|byte| b"*?[\\".contains(byte)).map_or(pattern, |end| &pattern[..end]);
        if plain.len() == pattern.len() { Some(SlotId::of_key(plain)) } else { SlotId::of_prefix(plain) }
    }

    /// The slot that contains all keys with a prefix. `None`: the prefix has no hash tag.
    pub fn of_prefix(prefix: &[u8]) -> Option<SlotId> {
        (hash_tag(prefix).len() < prefix.len()).then(|| SlotId::of_key(prefix))
    }
}

/// How slots are assigned to a node's shards. Each slot has a *home* shard: round-robin, in runs of consecutive slots. While the shards are
/// [merged](super::layout), the first one has all slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Partition {
    shards: u16,
    /// 2^32 divided by the number of shards, rounded up. A multiplication by it replaces a division.
    reciprocal: u64,
    /// Runs have 2^`run_bits` slots.
    run_bits: u32,
    is_merged: bool,
}

/// Minimum number of runs per shard with long runs: enough to load the shards evenly whichever part of the slots the node owns.
const RUNS_MIN: u32 = 32;

impl Partition {
    const fn new(shards: u16, run_bits: u32) -> Partition {
        Partition { shards, reciprocal: (1u64 << 32).div_ceil(shards as u64), run_bits, is_merged: false }
    }

    /// Runs of one slot: neighbouring slots are on different shards.
    pub const fn single(shards: u16) -> Partition {
        Self::new(shards, 0)
    }

    /// Long runs, so that a few slot ranges describe which shard owns which slots.
    pub fn runs(shards: u16) -> Partition {
        let longest = u32::from(SLOTS) / (u32::from(shards) * RUNS_MIN);
        Self::new(shards, longest.max(1).ilog2())
    }

    pub fn merged(self, is_merged: bool) -> Partition {
        Partition { is_merged, ..self }
    }

    #[inline]
    pub fn is_merged(self) -> bool {
        self.is_merged
    }

    /// How many shards have slots.
    #[inline]
    pub fn shards(self) -> u16 {
        if self.is_merged { 1 } else { self.shards }
    }

    pub fn homes(self) -> u16 {
        self.shards
    }

    /// Number of runs of the same shard that precede the slot's run. The result is exact: the reciprocal is too large by less
    /// than 1, so the product is too large by less than 2^14; but a quotient differs from the next whole number by at least
    /// 1/2^14, which is 2^18 in the product.
    #[inline]
    fn runs_before(self, slot: SlotId) -> u16 {
        const _: () = assert!(SLOTS <= 1 << 14);
        ((u64::from(slot.0 >> self.run_bits) * self.reciprocal) >> 32) as u16
    }

    #[inline]
    pub fn shard_of(self, slot: SlotId) -> ShardId {
        if self.is_merged { ShardId::FIRST } else { self.home_of(slot) }
    }

    #[inline]
    pub fn home_of(self, slot: SlotId) -> ShardId {
        ShardId((slot.0 >> self.run_bits) - self.runs_before(slot) * self.shards)
    }

    /// The slot's number within its home.
    #[inline]
    pub fn number_in_shard(self, slot: SlotId) -> u64 {
        let within_run = slot.0 & ((1 << self.run_bits) - 1);
        u64::from(self.runs_before(slot)) << self.run_bits | u64::from(within_run)
    }

    /// Exclusive upper bound of the slot numbers within a shard.
    pub fn numbers(self) -> u32 {
        (u32::from(SLOTS) >> self.run_bits).div_ceil(u32::from(self.shards)) << self.run_bits
    }
}

impl From<u16> for Partition {
    fn from(shards: u16) -> Partition {
        Partition::single(shards)
    }
}

/// Keys up to this length are searched by inlined code.
const SHORT_KEY: usize = 64;
/// A brace within so many bytes is found sooner by a loop than by a call of `memchr`.
const NEAR: usize = 8;

#[inline]
fn hash_tag(key: &[u8]) -> &[u8] {
    if key.len() <= SHORT_KEY && !has_brace(key) {
        return key;
    }
    let find = |wanted: u8, bytes: &[u8]| match bytes.iter().take(NEAR).position(|&byte| byte == wanted) {
        None => memchr::memchr(wanted, bytes),
        near => near,
    };
    let Some(open) = find(b'{', key) else { return key };
    match find(b'}', &key[open + 1..]) {
        Some(len) if len > 0 => &key[open + 1..open + 1 + len],
        _ => key,
    }
}

/// Whether the key contains `{`. Compares eight bytes at a time.
#[inline]
fn has_brace(key: &[u8]) -> bool {
    const EACH: u64 = u64::MAX / 255;
    let (chunks, rest) = key.as_chunks::<8>();
    let in_word = chunks.iter().any(|chunk| {
        let word = u64::from_le_bytes(*chunk);
        // A byte that is zero now was `{`. Subtracting 1 from each byte sets the top bit of such a byte.
        let zeroed = word ^ (EACH * u64::from(b'{'));
        zeroed.wrapping_sub(EACH) & !zeroed & (EACH << 7) != 0
    });
    in_word || rest.contains(&b'{')
}

/// From this length on, carry-less multiplication is faster than tables.
const FOLDED_MIN: usize = 64;

/// CRC16/XMODEM (polynomial 0x1021, as the cluster specification gives it).
#[inline]
pub fn crc16(bytes: &[u8]) -> u16 {
    if bytes.len() < FOLDED_MIN { crc16_by_tables(bytes) } else { crc_fast::checksum(CrcAlgorithm::Crc16Xmodem, bytes) as u16 }
}

/// The same without vector instructions, eight bytes a step.
pub fn crc16_by_tables(bytes: &[u8]) -> u16 {
    let mut crc = 0u16;
    let (chunks, mut rest) = bytes.as_chunks::<8>();
    for chunk in chunks {
        let mixed = [chunk[0] ^ (crc >> 8) as u8, chunk[1] ^ crc as u8];
        crc = TABLES[7][usize::from(mixed[0])]
            ^ TABLES[6][usize::from(mixed[1])]
            ^ TABLES[5][usize::from(chunk[2])]
            ^ TABLES[4][usize::from(chunk[3])]
            ^ TABLES[3][usize::from(chunk[4])]
            ^ TABLES[2][usize::from(chunk[5])]
            ^ TABLES[1][usize::from(chunk[6])]
            ^ TABLES[0][usize::from(chunk[7])];
    }
    if let [a, b, c, d, behind @ ..] = rest {
        crc = TABLES[3][usize::from(a ^ (crc >> 8) as u8)]
            ^ TABLES[2][usize::from(b ^ crc as u8)]
            ^ TABLES[1][usize::from(*c)]
            ^ TABLES[0][usize::from(*d)];
        rest = behind;
    }
    for &byte in rest {
        crc = crc << 8 ^ TABLES[0][usize::from((crc >> 8) as u8 ^ byte)];
    }
    crc
}

/// `TABLES[n][b]`: the CRC of byte `b` followed by `n` zero bytes.
static TABLES: [[u16; 256]; 8] = tables();

const fn tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { crc << 1 ^ 0x1021 } else { crc << 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut depth = 1;
    while depth < 8 {
        let mut byte = 0;
        while byte < 256 {
            let before = tables[depth - 1][byte];
            tables[depth][byte] = before << 8 ^ tables[0][(before >> 8) as usize];
            byte += 1;
        }
        depth += 1;
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_a_shard_and_a_number_there() {
        for shards in (1..=70).chain([127, 128, 255, 4095, 5461, 8191, 8192, 8193, 16383, 16384]) {
            for partition in [Partition::single(shards), Partition::runs(shards.min(512))] {
                let mut next = vec![0; usize::from(partition.shards())];
                for slot in (0..SLOTS).map(SlotId) {
                    let next = &mut next[partition.shard_of(slot)];
                    assert_eq!(partition.number_in_shard(slot), *next, "{slot:?} of {partition:?}");
                    *next += 1;
                }
                let most = next.into_iter().max().expect("a shard");
                assert!(most <= u64::from(partition.numbers()), "{partition:?}");
            }
        }
    }

    #[test]
    fn long_runs_keep_the_shards_of_a_third_of_the_slots_alike() {
        let partition = Partition::runs(2);
        let of_first = (0..5461).filter(|slot| partition.shard_of(SlotId(*slot)) == ShardId::FIRST).count();
        assert!((2600..=2900).contains(&of_first), "{of_first}");
        assert_eq!(
            (1..SLOTS).filter(|slot| partition.shard_of(SlotId(*slot)) != partition.shard_of(SlotId(slot - 1))).count(),
            63
        );
    }

    #[test]
    fn the_specification_s_check_value() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
    }

    #[test]
    fn folded_sliced_and_bytewise_agree() {
        let bytes: Vec<u8> = (0..600u32).map(|i| (i * 37 % 251) as u8).collect();
        for len in 0..bytes.len() {
            let plain = bytes[..len].iter().fold(0u16, |crc, &b| crc << 8 ^ TABLES[0][usize::from((crc >> 8) as u8 ^ b)]);
            assert_eq!((crc16(&bytes[..len]), crc16_by_tables(&bytes[..len])), (plain, plain));
        }
    }

    #[test]
    fn hash_tags() {
        assert_eq!(SlotId::of_key(b"foo"), SlotId(12182));
        assert_eq!(SlotId::of_key(b"{user1000}.following"), SlotId::of_key(b"{user1000}.followers"));
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
        for len in 0..80 {
            for brace in 0..=len {
                let mut key: Vec<u8> = (0..len).map(|at| if at % 3 == 0 { b'z' } else { 0xFB }).collect();
                assert_eq!(hash_tag(&key), key, "no brace in {len} bytes");
                key.insert(brace, b'{');
                key.extend_from_slice(b"tag}");
                assert_eq!(hash_tag(&key), &key[brace + 1..key.len() - 1], "a brace at {brace} of {len}");
            }
        }
    }

    #[test]
    fn patterns_of_one_slot() {
        let of = |key: &str| Some(SlotId::of_key(key.as_bytes()));
        for (pattern, want) in [
            ("{a}*", of("a")),
            ("x{a}?[b]", of("a")),
            ("plain", of("plain")),
            ("{}a", of("{}a")),
            ("*{a}", None),
            ("{a*}", None),
            ("{}{a}*", None),
            ("{a\\}", None),
            ("user:*", None),
        ] {
            assert_eq!(SlotId::of_pattern(pattern.as_bytes()), want, "{pattern}");
        }
    }
}
