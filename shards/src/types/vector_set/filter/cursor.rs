//! The words that expressions and attributes have in common.

/// Redis reads no longer number.
pub(crate) const NUMBER_BYTES_MAX: usize = 255;

/// The text that is yet to be read.
pub(crate) struct Cursor<'a>(pub &'a [u8]);

impl<'a> Cursor<'a> {
    /// Skips white space, and returns the next byte.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| matches!(byte, b' ' | b'\t'..=b'\r'));
        self.0.first().copied()
    }

    /// Skips white space, and the word if that is next.
    pub(crate) fn eat(&mut self, word: &str) -> bool {
        self.peek();
        self.0.strip_prefix(word.as_bytes()).map(|rest| self.0 = rest).is_some()
    }

    pub(crate) fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        taken
    }

    pub(crate) fn take_while(&mut self, mut belongs: impl FnMut(u8) -> bool) -> &'a [u8] {
        self.take(self.0.iter().take_while(|&&byte| belongs(byte)).count())
    }

    /// The text between the next byte and its next occurrence, with its backslashes.
    pub(crate) fn quoted(&mut self) -> Option<&'a [u8]> {
        let (quote, mut is_escaped) = (*self.take(1).first()?, false);
        let text = self.take_while(|byte| {
            let belongs = is_escaped || byte != quote;
            is_escaped = !is_escaped && byte == b'\\';
            belongs
        });
        self.take(1).first().map(|_| text)
    }

    /// A decimal number of the next byte and those after it that belong.
    pub(crate) fn number(&mut self, belongs: impl Fn(u8) -> bool) -> Option<f64> {
        let more = self.0.iter().take(NUMBER_BYTES_MAX).skip(1).take_while(|&&byte| belongs(byte)).count();
        std::str::from_utf8(self.take(1 + more)).ok()?.parse().ok()
    }
}
