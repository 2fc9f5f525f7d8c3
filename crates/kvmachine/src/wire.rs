//! Client-side RESP: writes commands to another server and parses its replies.
//!
//! Only RESP2 is parsed, since these connections never request RESP3. The other server may be hostile, so lengths and nesting
//! depth are limited.

/// Maximum size of a reply, which also bounds the buffer for an incomplete one.
pub const REPLY_BYTES_MAX: usize = 16 << 20;
/// Maximum array length and nesting depth.
const ELEMENTS_MAX: i64 = 1024;
const DEPTH_MAX: usize = 4;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply<'a> {
    /// `+OK`
    Status(&'a [u8]),
    /// The error text, including its code but not the leading `-`.
    Error(&'a [u8]),
    Integer(i64),
    Bulk(&'a [u8]),
    Null,
    Array(Vec<Reply<'a>>),
}

/// Why no reply was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unread {
    /// More bytes have to come.
    Partial,
    /// The bytes are not valid RESP2, or exceed a limit.
    Invalid,
}

impl<'a> Reply<'a> {
    /// Reads the reply at the beginning of `bytes`, and says how many bytes it has.
    pub fn read(bytes: &'a [u8]) -> Result<(Reply<'a>, usize), Unread> {
        let mut rest = bytes;
        match read(&mut rest, 0) {
            Ok(reply) => Ok((reply, bytes.len() - rest.len())),
            Err(Unread::Partial) if bytes.len() > REPLY_BYTES_MAX => Err(Unread::Invalid),
            Err(unread) => Err(unread),
        }
    }

    /// The text of a status or an error.
    pub fn line(&self) -> Option<&'a [u8]> {
        match self {
            Reply::Status(text) | Reply::Error(text) => Some(text),
            _ => None,
        }
    }
}

fn read<'a>(rest: &mut &'a [u8], depth: usize) -> Result<Reply<'a>, Unread> {
    let line = take_line(rest)?;
    let (kind, text) = line.split_first().ok_or(Unread::Invalid)?;
    let number = || kvshard::number::parse_i64(text).ok_or(Unread::Invalid);
    Ok(match kind {
        b'+' => Reply::Status(text),
        b'-' => Reply::Error(text),
        b':' => Reply::Integer(number()?),
        b'$' => match number()? {
            -1 => Reply::Null,
            len => take_bulk(rest, len)?,
        },
        b'*' => match number()? {
            -1 => Reply::Null,
            len @ 0..=ELEMENTS_MAX if depth < DEPTH_MAX => {
                Reply::Array((0..len).map(|_| read(rest, depth + 1)).collect::<Result<_, _>>()?)
            }
            _ => return Err(Unread::Invalid),
        },
        _ => return Err(Unread::Invalid),
    })
}

fn take_line<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Unread> {
    // Search for LF only: setting up a CRLF search takes longer than scanning most lines.
    let is_end = |end: &usize| *end > 0 && rest[end - 1] == b'\r';
    let end = memchr::memchr_iter(b'\n', rest).find(is_end).ok_or(Unread::Partial)?;
    let line = &rest[..end - 1];
    *rest = &rest[end + 1..];
    Ok(line)
}

fn take_bulk<'a>(rest: &mut &'a [u8], len: i64) -> Result<Reply<'a>, Unread> {
    let len = usize::try_from(len).ok().filter(|len| *len <= REPLY_BYTES_MAX).ok_or(Unread::Invalid)?;
    let (bytes, after) = rest.split_at_checked(len).ok_or(Unread::Partial)?;
    let end = after.get(..2).ok_or(Unread::Partial)?;
    if end != b"\r\n" {
        return Err(Unread::Invalid);
    }
    *rest = &after[2..];
    Ok(Reply::Bulk(bytes))
}

/// Appends a command to what is to be sent.
pub fn write_command(words: &[&[u8]], out: &mut Vec<u8>) {
    kvshard::effects::write_command(out, words.iter().copied());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read_one_after_the_other() {
        let bytes = b"+PONG\r\n-ERR no\r\n:-7\r\n$3\r\na\r\n\r\n$-1\r\n*2\r\n$1\r\na\r\n*1\r\n:1\r\nrest";
        let expected = [
            Reply::Status(b"PONG"),
            Reply::Error(b"ERR no"),
            Reply::Integer(-7),
            Reply::Bulk(b"a\r\n"),
            Reply::Null,
            Reply::Array(vec![Reply::Bulk(b"a"), Reply::Array(vec![Reply::Integer(1)])]),
        ];
        let mut at = 0;
        for reply in expected {
            let (found, len) = Reply::read(&bytes[at..]).expect("a whole reply");
            assert_eq!(found, reply);
            for end in at..at + len {
                assert_eq!(Reply::read(&bytes[at..end]), Err(Unread::Partial), "cut at {end}");
            }
            at += len;
        }
        assert_eq!(&bytes[at..], b"rest");
    }

    #[test]
    fn what_is_no_reply_is_refused() {
        for bytes in ["\r\n", "hello\r\n", "$-2\r\n", "$99999999999\r\n", "*9999999\r\n", ":x\r\n", "$1\r\nabc", "%1\r\n"] {
            assert_eq!(Reply::read(bytes.as_bytes()), Err(Unread::Invalid), "{bytes:?}");
        }
        let deep = "*1\r\n".repeat(100);
        assert_eq!(Reply::read(deep.as_bytes()), Err(Unread::Invalid));
        assert_eq!(Reply::read(&vec![b'+'; REPLY_BYTES_MAX + 1]), Err(Unread::Invalid));
    }

    #[test]
    fn commands_are_written_as_arrays() {
        let mut out = Vec::new();
        write_command(&[b"AUTH", b"a b"], &mut out);
        assert_eq!(out, b"*2\r\n$4\r\nAUTH\r\n$3\r\na b\r\n");
    }
}
