//! The command line of `--compare`, and what it means for each side.

#![allow(rustdoc::broken_intra_doc_links, reason = "the comments are the text of --help")]

use super::Trouble;
use super::report::NAMES;
use crate::access::{Access, MakeTls, PlainValue, TlsFiles, read_password};
use crate::address::Address;
use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const HEADING: &str = "Comparing two servers";

// A doc comment here would become the program's description.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub struct Options {
    /// Compare the data and users of two servers or clusters, and exit with 0 (same), 1 (different) or 2 (unknown)
    ///
    /// An address is HOST:PORT, redis://[USER[:PASSWORD]@]HOST[:PORT], the same with rediss:// for TLS, or the path of a Unix
    /// socket. Passwords are also taken from KVCORE_COMPARE_PASSWORD_A and KVCORE_COMPARE_PASSWORD_B, or else from REDISCLI_AUTH.
    #[arg(id = "compare", long, num_args = 2, value_names = ["A", "B"], action = clap::ArgAction::Set, help_heading = HEADING)]
    addresses: Vec<String>,

    /// Read the password from a file: one for both sides, or one for each
    #[arg(long = "compare-password-file", num_args = 1..=2, value_name = "FILE", action = clap::ArgAction::Set)]
    #[arg(requires = "compare", help_heading = HEADING)]
    password_files: Vec<PathBuf>,

    /// The authorities that rediss:// trusts: one file for both sides, or one for each
    #[arg(long = "compare-ca-cert-file", num_args = 1..=2, value_name = "FILE", action = clap::ArgAction::Set)]
    #[arg(requires = "compare", help_heading = HEADING)]
    authority_files: Vec<PathBuf>,

    /// The client certificate for rediss://: one file for both sides, or one for each
    #[arg(long = "compare-cert-file", num_args = 1..=2, value_name = "FILE", action = clap::ArgAction::Set)]
    #[arg(requires = "compare", requires = "key_files", help_heading = HEADING)]
    certificate_files: Vec<PathBuf>,

    /// The key of that certificate; if it is encrypted, set KVCORE_COMPARE_KEY_PASSWORD
    #[arg(long = "compare-key-file", num_args = 1..=2, value_name = "FILE", action = clap::ArgAction::Set)]
    #[arg(requires = "certificate_files", help_heading = HEADING)]
    key_files: Vec<PathBuf>,

    /// Expiries that are at most this far apart are the same
    #[arg(long = "compare-tolerance", value_name = "MILLISECONDS", default_value_t = 1000)]
    #[arg(requires = "compare", help_heading = HEADING)]
    pub(super) tolerance_ms: u32,

    /// How long a key that differs is looked at again before it is reported
    #[arg(long = "compare-patience", value_name = "SECONDS", default_value_t = 5)]
    #[arg(requires = "compare", help_heading = HEADING)]
    pub(super) patience_seconds: u16,

    /// Give up if a server does not answer for this long
    #[arg(long = "compare-timeout", value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(requires = "compare", help_heading = HEADING)]
    timeout_seconds: u16,

    /// Exit with 0 even if some keys change too fast on both sides to be compared
    #[arg(long = "compare-allow-changing", requires = "compare", help_heading = HEADING)]
    pub(super) allows_changing: bool,

    /// Do not compare the users and their passwords and permissions
    #[arg(long = "compare-skip-users", requires = "compare", help_heading = HEADING)]
    pub(super) skips_users: bool,
}

impl Options {
    /// How side 0 or 1 is reached.
    pub(super) fn access(&self, side: usize, tls: &MakeTls<'_>, plain_value: PlainValue) -> Result<Access, Trouble> {
        let name = NAMES[side];
        let text = self.addresses.get(side).ok_or("--compare needs two addresses")?;
        let mut address = Address::parse(text).map_err(|why| format!("address {name} {why}"))?;
        if address.password.is_none() {
            let variables = [&format!("KVCORE_COMPARE_PASSWORD_{name}"), "REDISCLI_AUTH"];
            address.password = match file_of(&self.password_files, side) {
                Some(file) => Some(plain_value(&read_password("--compare-password-file", file)?)),
                None => variables.into_iter().find_map(std::env::var_os).map(OsString::into_vec),
            };
        }
        let tls = if address.has_tls {
            let authorities = file_of(&self.authority_files, side).ok_or("rediss:// needs --compare-ca-cert-file")?;
            let identity = file_of(&self.certificate_files, side).zip(file_of(&self.key_files, side));
            Some(tls(&TlsFiles { authorities, identity })?)
        } else {
            None
        };
        Ok(Access { name, address, tls, timeout: Duration::from_secs(self.timeout_seconds.into()) })
    }
}

/// Shows nothing, as an address may contain a password.
impl fmt::Debug for Options {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Options").finish_non_exhaustive()
    }
}

fn file_of(files: &[PathBuf], side: usize) -> Option<&Path> {
    files.get(side).or(files.first()).map(PathBuf::as_path)
}
