//! Keeps the channels and messages of PUBLISH and SPUBLISH out of the store. They are no data, and users do not expect them to last.
//!
//! Their bytes are overwritten in place, as offsets must not move. The stream is followed by its lengths alone, so a huge command
//! costs no memory.

const BLANK: u8 = b'-';
const LONGEST_NAME: usize = b"spublish\r\n".len();

/// What the next byte belongs to.
#[derive(Clone, Copy)]
enum NextBytes {
    /// The line that begins a command with `*`, or a word with `$`. `number`: its digits so far; `None`: it has not begun.
    Line { number: Option<u64> },
    /// So many bytes of a word, with its CR LF.
    Word { left: u64 },
}

pub(crate) struct Blanker {
    /// The offset of the next byte to look at. `u64::MAX`: the stream is not understood, and stays as it is.
    offset: u64,
    part: NextBytes,
    /// The words of the command that have not ended.
    words_left: u64,
    /// The beginning of its first word, until that has ended.
    name: Option<Vec<u8>>,
    is_message: bool,
}

impl Blanker {
    /// A command must begin at `offset`. Earlier bytes stay as they are.
    pub(crate) fn starting_at(offset: u64) -> Blanker {
        Blanker { offset, part: NextBytes::Line { number: None }, words_left: 0, name: None, is_message: false }
    }

    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Whether a command is known to begin there.
    pub(crate) fn is_boundary(&self, offset: u64) -> bool {
        self.offset == offset && self.words_left == 0 && matches!(self.part, NextBytes::Line { number: None })
    }

    /// `bytes` begin at the offset `from`, and follow those of the last call.
    pub(crate) fn blank(&mut self, from: u64, bytes: &mut [u8]) {
        while let Some(rest @ [_, ..]) = usize::try_from(self.offset - from).ok().and_then(|at| bytes.get_mut(at..)) {
            let taken = match self.part {
                NextBytes::Line { number } => self.take_line(number, rest),
                NextBytes::Word { left } => Some(self.take_word(left, rest)),
            };
            self.offset = taken.map_or(u64::MAX, |taken| self.offset + taken as u64);
        }
    }

    /// Returns how many bytes it has taken. `None`: they are no such line.
    fn take_line(&mut self, number: Option<u64>, bytes: &[u8]) -> Option<usize> {
        let kind = if self.words_left == 0 { b'*' } else { b'$' };
        let first = usize::from(number.is_none());
        let mut number = number.or((bytes[0] == kind).then_some(0))?;
        for (at, byte) in bytes.iter().enumerate().skip(first) {
            match byte {
                b'0'..=b'9' => number = number.checked_mul(10)?.checked_add(u64::from(byte - b'0'))?,
                b'\r' => {}
                b'\n' if kind == b'$' => {
                    self.part = NextBytes::Word { left: number.checked_add(2)? };
                    return Some(at + 1);
                }
                b'\n' => {
                    *self = Blanker { words_left: number, name: Some(Vec::new()), ..Blanker::starting_at(self.offset) };
                    return Some(at + 1);
                }
                _ => return None,
            }
        }
        self.part = NextBytes::Line { number: Some(number) };
        Some(bytes.len())
    }

    fn take_word(&mut self, left: u64, bytes: &mut [u8]) -> usize {
        let taken = (bytes.len() as u64).min(left) as usize;
        if let Some(name) = &mut self.name {
            name.extend(bytes[..taken].iter().take((LONGEST_NAME + 1).saturating_sub(name.len())));
        } else if self.is_message {
            bytes[..(taken as u64).min(left.saturating_sub(2)) as usize].fill(BLANK);
        }
        self.part = NextBytes::Word { left: left - taken as u64 };
        if taken as u64 == left {
            if let Some(name) = self.name.take() {
                self.is_message = name.eq_ignore_ascii_case(b"publish\r\n") || name.eq_ignore_ascii_case(b"spublish\r\n");
            }
            self.words_left -= 1;
            self.part = NextBytes::Line { number: None };
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(commands: &[&[&str]]) -> Vec<u8> {
        let word = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
        let command = |words: &&[&str]| format!("*{}\r\n{}", words.len(), String::from_iter(words.iter().map(word)));
        String::from_iter(commands.iter().map(command)).into_bytes()
    }

    #[test]
    fn only_messages_change_wherever_the_stream_is_cut() {
        let lookalike = String::from_utf8(stream(&[&["PUBLISH", "a", "b"]])).unwrap();
        let others: [&[&str]; 3] = [&["SET", "publish", &lookalike], &["SPUBLISH\r\nX", "kept"], &["PING"]];
        let sent = stream(&[&["publish", "news", "secret\r\n1234"], others[0], others[1], &["SPUBLISH", "", "x"], others[2]]);
        let stored = stream(&[&["publish", "----", "------------"], others[0], others[1], &["SPUBLISH", "", "-"], others[2]]);
        for piece_bytes in 1..=sent.len() {
            let mut bytes = [b"\r\n$7", &sent[..]].concat();
            let mut blanker = Blanker::starting_at(104);
            for (index, piece) in bytes.chunks_mut(piece_bytes).enumerate() {
                blanker.blank((100 + index * piece_bytes) as u64, piece);
            }
            assert_eq!(bytes[4..].escape_ascii().to_string(), stored.escape_ascii().to_string());
            assert!(blanker.is_boundary(100 + bytes.len() as u64));
        }
    }

    #[test]
    fn a_stream_that_is_not_understood_stays_as_it_is() {
        let sent = [b"PING\r\n", &stream(&[&["PUBLISH", "a", "b"]])[..]].concat();
        let mut bytes = sent.clone();
        Blanker::starting_at(0).blank(0, &mut bytes);
        assert_eq!(bytes, sent);
    }
}
