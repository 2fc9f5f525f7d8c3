//! Why a text or a path is refused. Where Redis refuses it too, the message is Redis's.

use kvguard::Panicked;
use std::fmt;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Error {
    NotUtf8,
    /// The JSON parser's message, with line and column.
    Syntax(String),
    /// Damaged CBOR, or an item that JSON lacks.
    Cbor,
    /// A number does not fit the float type with this name.
    OutOfRange(&'static str),
    TooDeep,
    TooLarge,
    PathSyntax {
        position: usize,
        expected: &'static str,
    },
    /// A path has more than `most` of `what`.
    PathLimit {
        most: usize,
        what: &'static str,
    },
    /// A projection stands where only a path may.
    Projection,
    /// A path has spent its [`Budget`](crate::Budget).
    TooMuchWork,
    TooManyMatches,
    /// A bug, which a guard has contained.
    Panicked,
}

impl From<Panicked> for Error {
    fn from(_: Panicked) -> Error {
        Error::Panicked
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::NotUtf8 => f.write_str("Couldn't parse as UTF-8 string"),
            Error::Syntax(message) => f.write_str(message),
            Error::Cbor => f.write_str("invalid CBOR"),
            Error::OutOfRange(name) => write!(f, "value out of range for {name}"),
            Error::TooDeep => f.write_str("recursion limit exceeded"),
            Error::TooLarge => f.write_str("the document would exceed the size limit"),
            Error::PathSyntax { position, expected } => {
                write!(f, "Error occurred at position {position}, Error at position {position}: ")?;
                write!(f, "expected one of the following: {expected}")
            }
            Error::PathLimit { most, what } => write!(f, "the path has more than {most} {what}"),
            Error::Projection => {
                f.write_str("computed/projection expressions are only supported by JSON.GET/JSON.MGET/JSON.RESP")
            }
            Error::TooManyMatches => f.write_str("the path has more matches than 'maxmemory' allows"),
            Error::TooMuchWork => f.write_str("the path visits the document's values too many times"),
            Error::Panicked => f.write_str(Panicked::TEXT),
        }
    }
}

impl std::error::Error for Error {}
