//! The command lines of `--archive` and `--restore`.

#![allow(rustdoc::broken_intra_doc_links, rustdoc::bare_urls, reason = "the comments are the text of --help")]

use crate::Trouble;
use crate::moment::Moment;
use crate::omission::Mistake;
use kvops::compare::SLOTS;
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

const ARCHIVING: &str = "Continuous backup";
const RESTORING: &str = "Restoring from an archive";

// A doc comment here would become the program's description.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub struct Options {
    /// Keep all writes of a server in s3://BUCKET/PREFIX or file:///DIRECTORY
    #[arg(long, value_name = "URL", requires = "from", help_heading = ARCHIVING)]
    pub(crate) archive: Option<String>,
    /// A node, a Sentinel or a node of a cluster, in the forms of --compare; give several to outlive one
    #[arg(long, value_name = "ADDRESS", num_args = 1.., requires = "archive", help_heading = ARCHIVING)]
    pub(crate) from: Vec<String>,
    /// The primary's name at the Sentinels, if they watch several
    #[arg(long, value_name = "NAME", help_heading = ARCHIVING)]
    pub(crate) primary_name: Option<String>,
    /// Refuse nodes with another replication-group
    #[arg(long, value_name = "NAME", requires = "archive", help_heading = ARCHIVING)]
    pub(crate) group: Option<String>,
    /// Go on with an archive that another server has begun
    #[arg(long, requires = "archive", help_heading = ARCHIVING)]
    pub(crate) take_over: bool,
    /// How long you can go back
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = duration, requires = "archive", help_heading = ARCHIVING)]
    pub(crate) keep: Duration,
    /// Take a snapshot at least this often
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = duration, requires = "archive", help_heading = ARCHIVING)]
    pub(crate) base_every: Duration,
    /// Serve /metrics there
    #[arg(long, value_name = "IP:PORT", requires = "archive", help_heading = ARCHIVING)]
    pub(crate) archive_metrics: Option<SocketAddr>,
    /// The authorities that rediss:// trusts
    #[arg(long, value_name = "FILE", help_heading = ARCHIVING)]
    pub(crate) archive_ca_cert_file: Option<PathBuf>,
    /// The client certificate for rediss://
    #[arg(long, value_name = "FILE", requires = "archive_key_file", help_heading = ARCHIVING)]
    pub(crate) archive_cert_file: Option<PathBuf>,
    /// Its key; if that is encrypted, set KVCORE_ARCHIVE_KEY_PASSWORD
    #[arg(long, value_name = "FILE", requires = "archive_cert_file", help_heading = ARCHIVING)]
    pub(crate) archive_key_file: Option<PathBuf>,
    /// Without other credentials for S3, ask the instance's metadata service
    #[arg(long, help_heading = ARCHIVING)]
    pub(crate) instance_credentials: bool,

    /// Read this archive: into --dir or --into, or for --list, --deletions, --history or --check
    #[arg(long, value_name = "URL", help_heading = RESTORING)]
    pub(crate) restore: Option<String>,
    /// The data as it was when this second began: a time with its zone, Unix seconds, a position from --deletions, or "latest"
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, requires = "restore", help_heading = RESTORING)]
    pub(crate) to: Option<Moment>,
    /// With --dir: only the slots of this shard of a new cluster, counted from 0
    #[arg(long, value_name = "NUMBER/SHARDS", value_parser = shard, requires = "restore", help_heading = RESTORING)]
    pub(crate) shard: Option<Shard>,
    /// Copy keys into this running primary, or the one behind this Sentinel, or this cluster
    #[arg(long, value_name = "ADDRESS", requires = "restore", conflicts_with = "shard", help_heading = RESTORING)]
    pub(crate) into: Option<String>,
    /// Replay the writes without the commands of this line of --deletions or --history, or of the lines FIRST..LAST
    #[arg(long, value_name = "POINT", value_parser = Mistake::parse, requires = "restore", help_heading = RESTORING)]
    #[arg(conflicts_with_all = ["list", "deletions", "history", "check"])]
    pub(crate) without: Vec<Mistake>,
    /// The keys to copy, or whose commands are left out, as a pattern of SCAN
    #[arg(long, value_name = "PATTERN", requires = "restore", help_heading = RESTORING)]
    pub(crate) keys: Option<String>,
    /// Only this database
    #[arg(long, value_name = "NUMBER", requires = "restore", conflicts_with_all = ["list", "check"], help_heading = RESTORING)]
    pub(crate) db: Option<u32>,
    /// Change nothing, and list what would change, and the conflicts
    #[arg(long, requires = "into", help_heading = RESTORING)]
    pub(crate) dry_run: bool,
    /// Postpone the expiries by the time that has passed since --to
    #[arg(long, requires = "to", conflicts_with_all = ["without", "check"], help_heading = RESTORING)]
    pub(crate) shift_expiries: bool,
    /// Also overwrite keys that are in another state now
    #[arg(long, requires = "into", help_heading = RESTORING)]
    pub(crate) replace: bool,
    /// Show the restore points: the times to which you can go back
    #[arg(long, requires = "restore", conflicts_with_all = ["to", "deletions", "check"], help_heading = RESTORING)]
    pub(crate) list: bool,
    /// Show the flushes, and the seconds in which at least so many keys were deleted or set to expire
    #[arg(long, value_name = "KEYS", num_args = 0..=1, default_missing_value = "1000")]
    #[arg(requires = "restore", conflicts_with_all = ["to", "check"], help_heading = RESTORING)]
    pub(crate) deletions: Option<u64>,
    /// Show the writes of the keys that match this pattern, with their times
    #[arg(long, value_name = "PATTERN", requires = "restore", conflicts_with = "to", help_heading = RESTORING)]
    pub(crate) history: Option<String>,
    /// With --deletions or --history: look only at the archive's last hours, such as 2h
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "restore", help_heading = RESTORING)]
    pub(crate) last: Option<Duration>,
    /// Verify every object, and load the latest restore point or that of --to
    #[arg(long, requires = "restore", conflicts_with_all = ["into", "shard"], help_heading = RESTORING)]
    pub(crate) check: bool,
    /// A node's configuration. The node that loads the data meanwhile takes databases, the tier and the like from it
    #[arg(long, value_name = "FILE", requires = "restore", help_heading = RESTORING)]
    pub(crate) node_config: Option<PathBuf>,
    /// A restore starts a process with this, which removes its directory in the end
    #[arg(long, value_name = "DIR", requires = "restore", hide = true)]
    pub(crate) keeper_of: Option<PathBuf>,
    /// `--dir`, which a node has too.
    #[arg(skip)]
    pub directory: Option<PathBuf>,
}

impl Options {
    /// Refuses the options of a restore that do not go together, where that depends on `--dir` or on several others.
    pub(crate) fn check_restore(&self) -> Result<(), Trouble> {
        let surveys = self.deletions.is_some() || self.history.is_some();
        let copies = self.into.is_some();
        let writes = self.directory.is_some();
        let omits = !self.without.is_empty();
        let actions = [self.list, self.deletions.is_some(), self.history.is_some(), self.check, copies, writes];
        let faults = [
            (
                actions.into_iter().filter(|is_given| *is_given).count() != 1,
                "--restore needs one of --dir, --into, --list, --deletions, --history and --check.",
            ),
            ((copies || writes) && !omits && self.to.is_none(), "Name a restore point with --to; --list shows them."),
            (copies && !omits && self.keys.is_none(), "Say with --keys which keys to copy; '*' is all."),
            (self.keys.is_some() && !copies && !omits, "--keys needs --into or --without."),
            (self.db.is_some() && writes && !omits, "--dir restores all databases. For one, use --into."),
            (self.last.is_some() && !surveys, "--last needs --deletions or --history."),
        ];
        faults.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| Err(why.to_owned()))
    }
}

/// One of several shards that have equal shares of the slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Shard {
    pub number: usize,
    count: usize,
}

impl Shard {
    pub(crate) fn slots(self) -> Range<usize> {
        self.number * SLOTS / self.count..(self.number + 1) * SLOTS / self.count
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    (1..1 << 32).contains(&duration.as_secs()).then_some(duration).ok_or_else(|| "give from one second to 100 years".to_owned())
}

fn shard(text: &str) -> Result<Shard, &'static str> {
    let parsed =
        text.split_once('/').and_then(|(number, count)| Some(Shard { number: number.parse().ok()?, count: count.parse().ok()? }));
    parsed
        .filter(|shard| shard.number < shard.count && shard.count <= SLOTS)
        .ok_or("the three shards of a cluster are 0/3, 1/3 and 2/3")
}

/// Shows nothing, as an address may contain a password.
impl fmt::Debug for Options {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Options").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_have_all_slots_between_them() {
        assert_eq!(["0/3", "1/3", "2/3"].map(|text| shard(text).unwrap().slots()), [0..5461, 5461..10922, 10922..16384]);
        assert!(["3/3", "0/0", "1", "0/16385"].iter().all(|text| shard(text).is_err()));
    }
}
