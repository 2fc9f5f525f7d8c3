//! Digests, by which a start tells whether the append-only files are as the node has written them.
//!
//! A segment's digest is the CRC-64 of its commands, without the annotations. A [checkpoint](super::checkpoint) has the digest of
//! its own segment so far. A line in a later segment has the sum of the digests of earlier ones:
//!
//! ```text
//! #KVSUM:<first>-<last> <sum>     of the segments with these sequence numbers
//! ```
//!
//! A core writes that line for its previous segment. After a start it writes one for all segments that the start has loaded.

use super::recovery::Contents;
use super::segment::SegmentSeq;
use kvshard::codec::crc64::crc64;
use kvshard::codec::envelope;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

const PREFIX: &str = "#KVSUM:";
/// If a base ends with its own checksum, its digest covers only this many bytes at each end.
const BASE_END_BYTES: u64 = 4 << 10;

/// The digests of consecutive segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DigestSum {
    first: SegmentSeq,
    last: SegmentSeq,
    sum: u64,
}

impl DigestSum {
    /// `None` without segments.
    pub(crate) fn of(digests: impl IntoIterator<Item = (SegmentSeq, u64)>) -> Option<DigestSum> {
        let one = |(segment, digest): (SegmentSeq, u64)| DigestSum {
            first: segment,
            last: segment,
            sum: crc64(digest, &segment.0.to_le_bytes()),
        };
        digests.into_iter().map(one).reduce(|all, next| DigestSum { last: next.last, sum: all.sum.wrapping_add(next.sum), ..all })
    }

    pub(crate) fn line(self) -> Vec<u8> {
        format!("{PREFIX}{}-{} {:016x}\r\n", self.first.0, self.last.0, self.sum).into_bytes()
    }

    /// `None`: the annotation is of another kind, or damaged.
    pub(crate) fn parse(line: &[u8]) -> Option<DigestSum> {
        let (range, sum) = std::str::from_utf8(line).ok()?.strip_prefix(PREFIX)?.split_once(' ')?;
        let (first, last) = range.split_once('-')?;
        Some(DigestSum {
            first: SegmentSeq(first.parse().ok()?),
            last: SegmentSeq(last.parse().ok()?),
            sum: u64::from_str_radix(sum, 16).ok()?,
        })
    }

    fn covers(self, segment: SegmentSeq) -> bool {
        (self.first..=self.last).contains(&segment)
    }

    /// Whether the segments that this sum covers still have it. `None`: a rewrite has replaced these segments.
    fn holds(self, segments: &[Contents]) -> Option<bool> {
        let first = segments.partition_point(|own| own.segment < self.first);
        let covered = segments[first..].iter().take_while(|own| self.covers(own.segment));
        (self.first >= segments.first()?.segment)
            .then(|| DigestSum::of(covered.map(|own| (own.segment, own.trail.digest()))) == Some(self))
    }
}

/// The index of the first segment from which on the checkpoints can be trusted. Earlier ones were edited, and a later start has
/// loaded them as they are now. `None`: they were edited since the last start.
pub(crate) fn first_unedited(segments: &[Contents]) -> Option<usize> {
    let mut edited: Option<(SegmentSeq, SegmentSeq)> = None;
    let mut trusted = 0;
    for own in segments {
        let wrong_sums = own.trail.sums().iter().filter(|sum| sum.holds(segments) == Some(false));
        let faults = wrong_sums.map(|sum| sum.first).chain(own.trail.is_edited().then_some(own.segment));
        if let Some(first) = faults.min() {
            edited = Some((edited.map_or(first, |(earlier, _)| earlier.min(first)), own.segment));
        } else if let Some((first, last)) = edited
            && let Some(sum) =
                own.trail.sums().iter().find(|sum| sum.covers(first) && sum.covers(last) && sum.holds(segments) == Some(true))
        {
            edited = None;
            trusted = segments.partition_point(|own| own.segment <= sum.last);
        }
    }
    edited.is_none().then_some(trusted)
}

/// Identifies a base: its sequence number, and a digest of its bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct BaseDigest {
    pub seq: i64,
    pub digest: u64,
}

impl BaseDigest {
    /// The digest for a base that was changed after it was written. No other digest [admits](BaseDigest::admits) it.
    pub(crate) const EDITED: BaseDigest = BaseDigest { seq: i64::MIN, digest: 0 };

    /// A file that cannot be read has the digest 0.
    pub(crate) fn of(seq: i64, path: &Path) -> BaseDigest {
        BaseDigest { seq, digest: digest_of_base(path).unwrap_or(0) }
    }

    /// Whether the base that is `found` is this one, or that of a later rewrite.
    pub(crate) fn admits(self, found: BaseDigest) -> bool {
        self.seq < found.seq || self == found
    }
}

/// A file's length, and its first and last [`BASE_END_BYTES`].
struct Ends {
    len: u64,
    head: Vec<u8>,
    tail: Vec<u8>,
}

impl Ends {
    fn of(file: &File) -> std::io::Result<Ends> {
        let len = file.metadata()?.len();
        let mut head = vec![0; len.min(BASE_END_BYTES) as usize];
        let mut tail = head.clone();
        file.read_exact_at(&mut head, 0)?;
        file.read_exact_at(&mut tail, len.saturating_sub(BASE_END_BYTES))?;
        Ok(Ends { len, head, tail })
    }

    fn digest(&self) -> u64 {
        crc64(crc64(self.len, &self.head), &self.tail)
    }

    fn has_checksum(&self) -> bool {
        matches!(self.tail.last_chunk::<9>(), Some([0xff, sum @ ..]) if *sum != [0; 8]) && !self.head.starts_with(b"*")
    }
}

/// A digest that costs two reads, however long the file is. The ends of a snapshot have its time and its checksum.
pub(crate) fn digest_of_ends(file: &File) -> std::io::Result<u64> {
    Ok(Ends::of(file)?.digest())
}

/// Whether a snapshot ends with a checksum that its bytes do not have. This reads the whole file.
pub(crate) fn fails_checksum(path: &Path) -> std::io::Result<bool> {
    let file = File::open(path)?;
    let ends = Ends::of(&file)?;
    let is_plain = !ends.head.starts_with(envelope::MAGIC);
    Ok(is_plain && ends.has_checksum() && !ends.tail.ends_with(&crc_of(0, file.take(ends.len - 8))?.to_le_bytes()))
}

fn digest_of_base(path: &Path) -> std::io::Result<u64> {
    let file = File::open(path)?;
    let ends = Ends::of(&file)?;
    if ends.len <= 2 * BASE_END_BYTES || ends.has_checksum() { Ok(ends.digest()) } else { crc_of(ends.digest(), file) }
}

fn crc_of(mut crc: u64, file: impl Read) -> std::io::Result<u64> {
    let mut file = BufReader::with_capacity(1 << 20, file);
    while let bytes @ [_, ..] = file.fill_buf()? {
        let count = bytes.len();
        crc = crc64(crc, bytes);
        file.consume(count);
    }
    Ok(crc)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_amid_a_base_without_a_checksum_is_noticed() {
        let commands = b"*1\r\n$4\r\nPING\r\n".repeat(2000);
        for mut base in [commands.clone(), [b"REDIS0011", &commands[..], b"\xff\0\0\0\0\0\0\0\0"].concat()] {
            let file = tempfile::NamedTempFile::new().expect("a temporary file");
            std::fs::write(&file, &base).expect("a write");
            let written = BaseDigest::of(1, file.path());
            assert!(written.admits(BaseDigest::of(1, file.path())));
            base[commands.len() / 2] ^= 1;
            std::fs::write(&file, &base).expect("a write");
            assert!(!written.admits(BaseDigest::of(1, file.path())));
        }
    }
}
