//! The environment variables of the image: their spellings, their forms of values, and which of them nothing has read.
//!
//! Callers ask for a name without its prefix, such as `MASTER_PASSWORD`. It may be set with `REDIS_` or `VALKEY_` before it, with
//! `PRIMARY` for `MASTER`, and with `_FILE` after it to name a file that holds the value. An empty variable counts as unset.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use kvconfig::load::LoadError;
use kvconfig::plain_value;

const PREFIXES: [&str; 2] = ["REDIS_", "VALKEY_"];
/// The one variable that is read without a prefix.
pub(crate) const ALLOW_EMPTY_PASSWORD: &str = "ALLOW_EMPTY_PASSWORD";
/// How the names of the other images' further variables begin.
const FOREIGN: [&str; 3] = ["BITNAMI_", "DISABLE_COMMANDS", ALLOW_EMPTY_PASSWORD];

/// A variable that is set.
#[derive(Clone, Debug)]
pub(crate) struct Variable {
    /// The name as it is spelled in the environment.
    pub name: String,
    pub value: Vec<u8>,
}

impl Variable {
    /// The error for a value that is not `expected`.
    pub(crate) fn must_be(&self, expected: &str) -> LoadError {
        LoadError::Image(format!("{} must be {expected}, not {}.", self.name, self.value.escape_ascii()))
    }

    pub(crate) fn is_yes(&self) -> Result<bool, LoadError> {
        match &self.value.to_ascii_lowercase()[..] {
            b"yes" | b"true" | b"1" => Ok(true),
            b"no" | b"false" | b"0" => Ok(false),
            _ => Err(self.must_be("yes or no")),
        }
    }

    pub(crate) fn port(&self) -> Result<u16, LoadError> {
        str::from_utf8(&self.value).ok().and_then(|text| text.parse().ok()).ok_or_else(|| self.must_be("a port number"))
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.value))
    }

    /// The items of a list that commas or blanks separate.
    pub(crate) fn items(&self) -> impl Iterator<Item = &[u8]> {
        self.value.split(|byte| *byte == b',' || byte.is_ascii_whitespace()).filter(|item| !item.is_empty())
    }
}

/// The variables that look like those of the other images, and have not been read yet.
#[derive(Debug, Default)]
pub(crate) struct Variables {
    unread: BTreeMap<String, Vec<u8>>,
}

impl Variables {
    pub(crate) fn of(environment: &[(OsString, OsString)]) -> Variables {
        let all = environment.iter().map(|(name, value)| (name.to_string_lossy().into_owned(), value.clone().into_vec()));
        let looks_like_one = |name: &str| PREFIXES.iter().chain(&FOREIGN).any(|start| name.to_uppercase().starts_with(start));
        let is_meant = |(name, value): &(String, Vec<u8>)| looks_like_one(name) && !value.is_empty() && !is_link(name, value);
        Variables { unread: all.filter(is_meant).collect() }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        spellings(name).any(|(spelling, _)| self.unread.contains_key(&spelling))
    }

    pub(crate) fn take(&mut self, name: &str) -> Result<Option<Variable>, LoadError> {
        self.take_first(&[name])
    }

    /// Reads the first of these synonyms that is set. A later one that has another value stays unread.
    pub(crate) fn take_first(&mut self, names: &[&str]) -> Result<Option<Variable>, LoadError> {
        let mut first: Option<Variable> = None;
        for (name, is_file) in names.iter().flat_map(|name| spellings(name)) {
            let Some(value) = self.unread.get(&name).cloned() else { continue };
            let variable = Variable { name, value };
            let variable = if is_file { with_content(variable)? } else { variable };
            if first.get_or_insert_with(|| variable.clone()).value == variable.value {
                self.unread.remove(&variable.name);
            }
        }
        Ok(first)
    }

    /// Reads a variable that is yes or no. Returns it only if it is `wanted`.
    pub(crate) fn take_if(&mut self, name: &str, wanted: bool) -> Result<Option<Variable>, LoadError> {
        let Some(variable) = self.take(name)? else { return Ok(None) };
        Ok((variable.is_yes()? == wanted).then_some(variable))
    }

    pub(crate) fn unread(&self) -> impl Iterator<Item = &str> {
        self.unread.keys().map(String::as_str)
    }
}

/// The full names of a variable in the order in which they count, each with whether it names a file.
fn spellings(name: &str) -> impl Iterator<Item = (String, bool)> {
    let prefixes: &[&str] = if name == ALLOW_EMPTY_PASSWORD { &[""] } else { &PREFIXES };
    let names = prefixes.iter().map(move |prefix| format!("{prefix}{name}"));
    let names = names.flat_map(|name| [name.clone(), name.replace("MASTER", "PRIMARY")]);
    names.flat_map(|name| [(format!("{name}_FILE"), true), (name, false)])
}

/// Replaces the path in a `_FILE` variable by the file's text, without the line ends after it.
fn with_content(variable: Variable) -> Result<Variable, LoadError> {
    let value = plain_value(&fs::read(variable.path()).unwrap_or_default());
    if value.is_empty() {
        return Err(LoadError::Image(format!("{}: {} is empty or cannot be read.", variable.name, variable.path().display())));
    }
    Ok(Variable { value, ..variable })
}

/// Whether Kubernetes has made this variable for a service whose name begins with redis or valkey.
fn is_link(name: &str, value: &[u8]) -> bool {
    let is_address = name.contains("_PORT") && value.starts_with(b"tcp://");
    let is_part = name.contains("_PORT_") && name.contains("_TCP_");
    is_address || is_part || name.ends_with("_SERVICE_HOST") || name.contains("_SERVICE_PORT")
}
