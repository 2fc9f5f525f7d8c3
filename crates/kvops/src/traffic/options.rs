//! The command lines of `--record` and `--replay`.

#![allow(rustdoc::broken_intra_doc_links, reason = "the comments are the text of --help")]

use crate::Trouble;
use crate::access::{Access, MakeTls, PlainValue, TlsFiles, read_password};
use crate::address::Address;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt;
use std::num::NonZero;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

const RECORDING: &str = "Recording traffic";
const REPLAYING: &str = "Replaying traffic";
/// For connecting to the recorded server, and for its replies before the recording.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most cores that are tried unless the user names more.
const DEFAULT_CORES_MAX: usize = 8;

// A doc comment here would become the program's description.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub struct Options {
    /// Record the commands of the server that --from names, with MONITOR, into a new file
    ///
    /// The address has the forms of --compare. A password is also taken from REDISCLI_AUTH.
    #[arg(long, value_name = "FILE", requires = "from", help_heading = RECORDING)]
    pub(super) record: Option<PathBuf>,
    /// How long to record; Ctrl-C ends it earlier
    #[arg(long = "for", value_name = "DURATION", default_value = "1m", value_parser = duration)]
    #[arg(requires = "record", help_heading = RECORDING)]
    pub(super) length: Duration,
    /// Stop if the server's replies take this much longer than before, three times in a row
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = duration)]
    #[arg(requires = "record", help_heading = RECORDING)]
    pub(super) max_delay: Duration,
    /// Read the password from a file
    #[arg(long, value_name = "FILE", requires = "record", help_heading = RECORDING)]
    record_password_file: Option<PathBuf>,
    /// The authorities that rediss:// trusts
    #[arg(long, value_name = "FILE", requires = "record", help_heading = RECORDING)]
    record_ca_cert_file: Option<PathBuf>,
    /// The client certificate for rediss://
    #[arg(long, value_name = "FILE", requires = "record", requires = "record_key_file", help_heading = RECORDING)]
    record_cert_file: Option<PathBuf>,
    /// Its key; if that is encrypted, set KVCORE_RECORD_KEY_PASSWORD
    #[arg(long, value_name = "FILE", requires = "record_cert_file", help_heading = RECORDING)]
    record_key_file: Option<PathBuf>,

    /// Send a recording to servers of its own, report, and exit with 0 (same answers), 1 (not) or 2 (failed)
    ///
    /// --cores takes a list here, such as 1,2,4.
    #[arg(long, value_name = "FILE", help_heading = REPLAYING)]
    pub(super) replay: Option<PathBuf>,
    /// The snapshot from which each server starts; it is only read
    #[arg(long, value_name = "FILE", requires = "replay", help_heading = REPLAYING)]
    pub(super) data: Option<PathBuf>,
    /// The server to compare with, such as redis-server or valkey-server
    #[arg(long, value_name = "PROGRAM", requires = "replay", help_heading = REPLAYING)]
    pub(super) beside: Option<PathBuf>,
    /// When the commands are sent
    #[arg(long, value_enum, default_value_t = Pace::Recorded, requires = "replay", help_heading = REPLAYING)]
    pub(super) pace: Pace,
    /// Measure each server this often, and report the round of median CPU time
    #[arg(long, value_name = "N", default_value = "1", requires = "replay", help_heading = REPLAYING)]
    pub(super) rounds: NonZero<u8>,
    /// A line of configuration for all servers, such as 'appendonly yes'; may be repeated
    #[arg(long, value_name = "LINE", requires = "replay", help_heading = REPLAYING)]
    pub(super) with: Vec<String>,
    /// The same for kvcore only
    #[arg(long, value_name = "LINE", requires = "replay", help_heading = REPLAYING)]
    pub(super) kvcore_with: Vec<String>,
    /// The same for the other server only, such as 'io-threads 4'
    #[arg(long, value_name = "LINE", requires = "beside", help_heading = REPLAYING)]
    pub(super) beside_with: Vec<String>,
    /// Also write the report as an HTML page with plots
    #[arg(long, value_name = "FILE", requires = "replay", help_heading = REPLAYING)]
    pub(super) page: Option<PathBuf>,
    /// Also write the figures as CSV
    #[arg(long, value_name = "FILE", requires = "replay", help_heading = REPLAYING)]
    pub(super) csv: Option<PathBuf>,
    /// A replay starts a process with this, which becomes the server of --beside and ends with the replay
    #[arg(long, value_name = "PID", requires = "beside", hide = true)]
    pub(super) server_of: Option<i32>,

    /// `--from`, which `--archive` has too.
    #[arg(skip)]
    pub from: Vec<String>,
    /// `--cores`, which a node has too.
    #[arg(skip)]
    pub cores: Option<String>,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pace {
    /// At the recorded times
    Recorded,
    /// In the recorded order, as soon as the client has had its replies
    Fast,
}

impl Options {
    /// How the recorded server is reached.
    pub(super) fn access(&self, tls: &MakeTls<'_>, plain_value: PlainValue) -> Result<Access, Trouble> {
        let [text] = &self.from[..] else { return Err("--record takes one address after --from".to_owned()) };
        let mut address = Address::parse(text).map_err(|why| format!("the address {why}"))?;
        if address.password.is_none() {
            address.password = match &self.record_password_file {
                Some(file) => Some(plain_value(&read_password("--record-password-file", file)?)),
                None => std::env::var_os("REDISCLI_AUTH").map(OsString::into_vec),
            };
        }
        let tls = if address.has_tls {
            let authorities = self.record_ca_cert_file.as_deref().ok_or("rediss:// needs --record-ca-cert-file")?;
            let identity = self.record_cert_file.as_deref().zip(self.record_key_file.as_deref());
            Some(tls(&TlsFiles { authorities, identity })?)
        } else {
            None
        };
        Ok(Access { name: "the server", address, tls, timeout: TIMEOUT })
    }

    /// The numbers of cores to try, in ascending order. There is at least one.
    pub(super) fn core_counts(&self) -> Result<Vec<usize>, Trouble> {
        let Some(list) = &self.cores else {
            let most = std::thread::available_parallelism().map_or(1, NonZero::get).min(DEFAULT_CORES_MAX);
            return Ok((1..=most).filter(|count| count.is_power_of_two()).collect());
        };
        let counts: Result<BTreeSet<NonZero<usize>>, _> = list.split(',').map(str::parse).collect();
        let counts = counts.map_err(|_| "--cores takes numbers from 1 on, such as 1,2,4")?;
        Ok(counts.into_iter().map(NonZero::get).collect())
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let allowed = Duration::from_millis(1)..=Duration::from_hours(30 * 24);
    allowed.contains(&duration).then_some(duration).ok_or_else(|| "give from 1ms to 30d".to_owned())
}

/// Shows nothing, as an address may contain a password.
impl fmt::Debug for Options {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Options").finish_non_exhaustive()
    }
}
