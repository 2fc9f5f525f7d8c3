//! Why a store has not done what it was asked, and whether to ask again.

use std::error::Error;
use std::{fmt, io};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The store is down, busy or out of reach. That may end by itself.
    Passing,
    /// It stays so until somebody acts.
    Refused,
    /// The store refuses an upload for having a checksum, or for having none.
    Checksum,
    /// The store says that it has no such object.
    Absent,
    /// The store has handed out the whole object, and its bytes are wrong.
    Damaged,
}

/// Its text is for the user, and has no secret.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    cause: Cause,
    text: String,
}

impl Fault {
    pub(crate) fn new(cause: Cause, text: impl Into<String>) -> Fault {
        Fault { cause, text: text.into() }
    }

    pub(crate) fn cause(&self) -> Cause {
        self.cause
    }

    /// As a sentence that begins with what has failed.
    pub(crate) fn of(self, what: &str) -> Fault {
        Fault::new(self.cause, format!("{what}: {self}."))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

impl Error for Fault {}

impl From<Fault> for crate::Trouble {
    fn from(fault: Fault) -> Self {
        fault.text
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Fault {
        let cause = match error.kind() {
            io::ErrorKind::NotFound => Cause::Absent,
            io::ErrorKind::TimedOut | io::ErrorKind::StaleNetworkFileHandle => Cause::Passing,
            _ => Cause::Refused,
        };
        Fault::new(cause, error.to_string())
    }
}

/// The faults of our transport and credentials come back inside the library's errors.
impl From<object_store::Error> for Fault {
    fn from(error: object_store::Error) -> Fault {
        let own = causes(&error).find_map(|cause| cause.downcast_ref::<Fault>());
        own.cloned().unwrap_or_else(|| Fault::new(Cause::Refused, with_first_cause(&error)))
    }
}

/// The error, what has caused it, and so on.
pub(crate) fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        // Its `source` skips the error that it wraps.
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => error.source(),
    })
}

/// The error's text, and that of its first cause if it does not have it already.
pub(crate) fn with_first_cause(error: &(dyn Error + 'static)) -> String {
    let text = error.to_string();
    match causes(error).last().map(ToString::to_string) {
        Some(cause) if !text.contains(&cause) => format!("{text}: {cause}"),
        _ => text,
    }
}
