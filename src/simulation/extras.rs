//! Client behaviour that only some histories have ([`Plan::has_extras`](super::runs::Plan::has_extras)): client-side caching,
//! SCAN, functions, MONITOR, restricted users, SCRIPT KILL, long RESTOREs, values that are saved in slices, and node commands in
//! transactions and scripts.
//!
//! The other histories draw no random number for these, so the seeds that tests and mutations name keep their meaning.

use super::random::Random;
use super::session::{Does, Replies, Session};
use super::workload::{SCRIPT, SHEBANG, some};

type Line = (&'static str, Does);

/// `library` stands for the code of [`library`].
const LOAD: Line = ("FUNCTION LOAD REPLACE library", Does::Nothing);
/// Commands that may also stand in a transaction.
const ANYWHERE: &[Line] = &[
    LOAD,
    LOAD,
    LOAD,
    ("FUNCTION FLUSH", Does::Nothing),
    ("FUNCTION KILL", Does::Nothing),
    ("SCRIPT KILL", Does::Nothing),
    ("SCRIPT FLUSH", Does::Nothing),
    ("ACL SETUSER default -lolwut", Does::Nothing),
    ("ACL SETUSER default +@all", Does::Nothing),
    ("ACL SETROLE extra +lolwut", Does::Nothing),
    ("ACL SETUSER default resetroles", Does::Nothing),
    ("ACL DELROLE extra", Does::Nothing),
    ("SCAN 0 COUNT 99999", Does::Nothing),
    ("RANDOMKEY", Does::Nothing),
    ("OBJECT ENCODING k", Does::Nothing),
    ("MEMORY USAGE k", Does::Nothing),
    ("MEMORY REPORT", Does::Nothing),
    ("LATENCY REPORT", Does::Nothing),
    ("XINFO STREAM x", Does::Nothing),
    ("DUMP k", Does::Nothing),
    ("INFO keyspace", Does::Nothing),
    ("CLIENT LIST", Does::Nothing),
    ("PUBSUB NUMSUB ch", Does::Nothing),
    ("CONFIG SET slowlog-max-len n", Does::Nothing),
    ("CONFIG RESETSTAT", Does::Nothing),
    ("UNWATCH", Does::Nothing),
    ("WAIT 1 5", Does::Waits),
    ("WAITAOF 1 0 5", Does::Waits),
];
/// Commands whose replies the oracle cannot know: they depend on encodings, on chance, or on what is running.
const UNPREDICTABLE: &[&str] =
    &["RANDOMKEY", "OBJECT", "MEMORY", "XINFO", "DUMP", "SCRIPT KILL", "FUNCTION KILL", "WAIT", "WAITAOF"];
/// What a client sends after MONITOR, which forbids commands on keys.
const MONITORING: &[Line] = &[("PING", Does::Nothing), ("PING", Does::Nothing), ("RESET", Does::Resets)];
/// Node commands that a script may run after each of its commands. No client subscribes to this channel.
const ASIDES: [&str; 3] = ["'info', 'keyspace'", "'spublish', 'z', '0'", "'time'"];
/// The name of the only function of [`library`].
const FUNCTION: &str = "run";

/// The choices of one history.
pub(crate) struct Extras {
    commands: Vec<Line>,
    /// Percent of all commands that are drawn from `commands`.
    percent: usize,
    /// How clients switch tracking on. `None`: they do not cache.
    tracking: Option<&'static str>,
    pub has_monitors: bool,
    compacts: bool,
    /// Percent of a client's sends that are the next call of a SCAN iteration.
    pub scans: usize,
}

impl Extras {
    pub(crate) fn new(random: &mut Random, compacts: bool) -> Extras {
        Extras {
            compacts,
            commands: some(random, ANYWHERE, 1),
            percent: [0, 2, 10][random.below(3)],
            tracking: *random.pick(&[None, None, Some("CLIENT TRACKING ON"), Some("CLIENT TRACKING ON BCAST")]),
            has_monitors: random.chance(20),
            scans: [0, 0, 30][random.below(3)],
        }
    }

    /// The next command of a client whose session state is `said`. `None`: it sends an ordinary one.
    pub(crate) fn line(&self, random: &mut Random, said: &Session) -> Option<Line> {
        if said.monitors {
            return Some(*random.pick(MONITORING));
        }
        if said.is_plain() {
            if let Some(line) = self.tracking.filter(|_| !said.tracks && random.chance(20)) {
                return Some(if said.resp3 { (line, Does::Tracks) } else { ("HELLO 3", Does::Speaks { resp3: true }) });
            }
            if self.has_monitors && random.chance(2) {
                return Some(("MONITOR", Does::Monitors));
            }
        }
        let may_send = said.replies == Replies::On && said.subscriptions.is_empty();
        if may_send && self.compacts && random.chance(10) {
            return Some((*random.pick(&super::compaction::LINES), Does::Nothing));
        }
        (may_send && random.chance(self.percent)).then(|| *random.pick(&self.commands))
    }

    /// A command and its first argument that do what `EVAL text` does, in another way. The script must not flush.
    pub(crate) fn call(&self, random: &mut Random, text: String) -> (&'static str, String) {
        let has_library = self.percent > 0 && self.commands.contains(&LOAD);
        match random.below(6) {
            0 | 1 if has_library => ("FCALL", FUNCTION.to_owned()),
            2 => ("EVAL", text.replace("else", &format!("redis.pcall({}) else", random.pick(&ASIDES)))),
            3 => ("EVAL", text.replace(SHEBANG, "")),
            _ => ("EVAL", text),
        }
    }
}

/// A new version of the library whose function does what [`SCRIPT`] does.
pub(crate) fn library(random: &mut Random) -> String {
    let (body, version) = (SCRIPT.replace(SHEBANG, ""), random.next());
    format!("{SHEBANG} name=only\nredis.register_function('{FUNCTION}', function(KEYS, ARGV) {body} end) -- {version}")
}

pub(crate) fn is_unpredictable(words: &[Vec<u8>]) -> bool {
    UNPREDICTABLE.iter().any(|start| start.split(' ').zip(words).all(|(known, word)| known.as_bytes() == word))
}

/// The names of the commands in this module.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    ANYWHERE.iter().filter_map(|(line, _)| line.split(' ').next())
}
