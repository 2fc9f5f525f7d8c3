//! Counts the replies (RESP2) of a node that takes keys. Of a reply only the text of an error is kept.

use kvshard::number::parse_u64;

/// Bytes that are kept of a line.
const LINE_MAX: usize = 1 << 10;

#[derive(Default)]
pub struct Answers {
    /// The beginning of a line.
    line: Vec<u8>,
    /// Bytes of a string that are yet to come. Its end reads as an empty line.
    string: usize,
    /// Lines of the present reply that come behind the next one.
    lines: usize,
}

impl Answers {
    /// Takes bytes from the front of `bytes` until a reply has ended. `None`: they are used up.
    pub fn next(&mut self, bytes: &mut &[u8]) -> Option<Result<(), String>> {
        loop {
            let skipped = self.string.min(bytes.len());
            (self.string, *bytes) = (self.string - skipped, &bytes[skipped..]);
            let end = memchr::memchr(b'\n', bytes);
            let part = bytes.split_off(..end.map_or(bytes.len(), |end| end + 1))?;
            self.line.extend_from_slice(&part[..part.len().min(LINE_MAX - self.line.len())]);
            end?;
            let (kind, text) = self.line.trim_ascii_end().split_first().unwrap_or((&b'+', b""));
            let answer = if *kind == b'-' { Err(String::from_utf8_lossy(text).into_owned()) } else { Ok(()) };
            let size = || parse_u64(text).filter(|_| !text.starts_with(b"-")).map(|size| size as usize);
            let announced = match kind {
                b'*' => size().unwrap_or(0),
                b'$' => size().inspect(|size| self.string = *size).map_or(0, |_| 1),
                _ => 0,
            };
            self.line.clear();
            match self.lines.saturating_add(announced).checked_sub(1) {
                Some(lines) => self.lines = lines,
                None => return Some(answer),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_counted_however_they_are_cut() {
        let replies = b"+OK\r\n$4\r\n\r\n-x\r\n*2\r\n*1\r\n$0\r\n\r\n$-1\r\n*0\r\n*-1\r\n-ERR no\r\n:1\r\n";
        for size in 1..=replies.len() {
            let (mut answers, mut found) = (Answers::default(), Vec::new());
            replies.chunks(size).for_each(|mut bytes| found.extend(std::iter::from_fn(|| answers.next(&mut bytes))));
            assert_eq!(found, [Ok(()), Ok(()), Ok(()), Ok(()), Ok(()), Err("ERR no".to_owned()), Ok(())], "{size}");
        }
    }
}
