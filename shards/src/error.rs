//! Every error a client can get from a command on keys, with Redis's exact code and text, in one place.

use kvguard::Panicked;
use std::borrow::Cow;

/// A client error. `text()` is the line after `-`, without CR LF.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Error {
    WrongType,
    Syntax,
    NotInteger,
    NotFloat,
    OutOfRange,
    NoSuchKey,
    IndexOutOfRange,
    InvalidExpire(&'static str),
    Overflow,
    NanOrInfinity,
    StringTooLong,
    /// Any other fixed text, code included.
    Text(&'static str),
    /// A text with computed values in it, code included. For a text that contains an argument of the client use
    /// [`Error::repeating`].
    Owned(String),
    /// A text that contains bytes of the client, which need not be UTF-8.
    Bytes(Vec<u8>),
}

/// The word up to its first NUL, as redis-server sees it when treating it as a C string.
pub fn until_nul(word: &[u8]) -> &[u8] {
    word.split(|&byte| byte == 0).next().unwrap_or_default()
}

impl From<Panicked> for Error {
    #[cold]
    fn from(_: Panicked) -> Error {
        Error::Owned(format!("ERR {}", Panicked::TEXT))
    }
}

impl Error {
    /// An error that repeats an argument of the client, byte for byte. As in redis-server the argument ends at its first NUL.
    pub fn repeating(before: &str, word: &[u8], after: &str) -> Error {
        Error::Bytes([before.as_bytes(), until_nul(word), after.as_bytes()].concat())
    }

    /// A wrong number of arguments. `command`: its name, as the reply shows it.
    pub fn wrong_arity(command: &str) -> Error {
        Error::Owned(format!("ERR wrong number of arguments for '{command}' command"))
    }

    pub fn text(&self) -> Cow<'_, str> {
        match self {
            Error::WrongType => "WRONGTYPE Operation against a key holding the wrong kind of value".into(),
            Error::Syntax => "ERR syntax error".into(),
            Error::NotInteger => "ERR value is not an integer or out of range".into(),
            Error::NotFloat => "ERR value is not a valid float".into(),
            Error::OutOfRange => "ERR value is out of range".into(),
            Error::NoSuchKey => "ERR no such key".into(),
            Error::IndexOutOfRange => "ERR index out of range".into(),
            Error::InvalidExpire(command) => format!("ERR invalid expire time in '{command}' command").into(),
            Error::Overflow => "ERR increment or decrement would overflow".into(),
            Error::NanOrInfinity => "ERR increment would produce NaN or Infinity".into(),
            Error::StringTooLong => "ERR string exceeds maximum allowed size (proto-max-bulk-len)".into(),
            Error::Text(text) => (*text).into(),
            Error::Owned(text) => text.as_str().into(),
            Error::Bytes(text) => String::from_utf8_lossy(text),
        }
    }
}

/// `Err` is written to the client as an error reply; a handler that fails has written nothing and changed nothing.
pub type CommandResult = Result<(), Error>;
