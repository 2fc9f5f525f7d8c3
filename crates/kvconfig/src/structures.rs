//! Values of several words: save points, addresses, output limits, event classes and the like.
//!
//! Each type knows its syntax, its checks and its printed form, in Redis's words. Addresses are not resolved, ports not opened;
//! the one thing asked of the system is whether `dir` can be entered.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::directive::{FileLine, Refusal, Setting, Spec};
use super::values::{loose_integer, not_among, only_word, parse_memory, with_memory_unit};
use super::words;

/// The most addresses one `bind` takes.
pub const BIND_ADDRESSES_MAX: usize = 16;

/// Whether the words stand for "nothing": none at all, or one empty string.
fn is_nothing(words: &[Vec<u8>]) -> bool {
    words.iter().all(|word| word.is_empty()) && words.len() <= 1
}

fn joined<T: ToString>(parts: &[T]) -> Vec<u8> {
    parts.iter().map(T::to_string).collect::<Vec<_>>().join(" ").into_bytes()
}

/// Save a snapshot when `seconds` have passed and at least `changes` were made since the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePoint {
    pub seconds: u64,
    pub changes: u64,
}

impl Setting for Vec<SavePoint> {
    fn text(&self, _: &Spec) -> Vec<u8> {
        joined(&self.iter().flat_map(|point| [point.seconds, point.changes]).collect::<Vec<_>>())
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let words = if is_nothing(words) { &[] } else { words };
        let point = |pair: &[Vec<u8>]| {
            let [seconds, changes] = pair else { return None };
            let seconds = loose_integer(seconds).filter(|seconds| *seconds >= 1)?;
            let changes = loose_integer(changes).filter(|changes| *changes >= 0)?;
            Some(SavePoint { seconds: seconds as u64, changes: changes as u64 })
        };
        let points: Option<Vec<SavePoint>> = words.chunks(2).map(point).collect();
        *self = points.ok_or("Invalid save parameters")?;
        Ok(())
    }

    fn file_lines(&self, _: &Spec, _: &dyn Setting) -> Vec<FileLine> {
        if self.is_empty() {
            return vec![FileLine { value: b"\"\"".to_vec(), required: true }];
        }
        let line = |point: &SavePoint| joined(&[point.seconds, point.changes]);
        self.iter().map(|point| FileLine { value: line(point), required: true }).collect()
    }
}

/// The addresses to listen on. A leading `-` makes an address optional; `*` and `::*` mean all addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

impl Setting for Addresses {
    fn text(&self, _: &Spec) -> Vec<u8> {
        joined(&self.0)
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        if words.len() > BIND_ADDRESSES_MAX {
            return Err("Too many bind addresses specified.".into());
        }
        let words = if is_nothing(words) { &[] } else { words };
        self.0 = words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        Ok(())
    }

    fn file_lines(&self, spec: &Spec, default: &dyn Setting) -> Vec<FileLine> {
        let value = self.text(spec);
        if value == default.text(spec) {
            return Vec::new();
        }
        vec![FileLine { value: if self.0.is_empty() { b"\"\"".to_vec() } else { value }, required: true }]
    }
}

/// How much unsent output a client of one class may pile up before it is closed; 0 switches a limit off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    pub hard_bytes: u64,
    pub soft_bytes: u64,
    /// How long the soft limit may be exceeded.
    pub soft_seconds: u64,
}

/// The output limits by class of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimits {
    pub normal: OutputLimit,
    pub replica: OutputLimit,
    pub pubsub: OutputLimit,
}

impl OutputLimits {
    pub const DEFAULT: OutputLimits = OutputLimits {
        normal: OutputLimit { hard_bytes: 0, soft_bytes: 0, soft_seconds: 0 },
        replica: OutputLimit { hard_bytes: 256 << 20, soft_bytes: 64 << 20, soft_seconds: 60 },
        pubsub: OutputLimit { hard_bytes: 32 << 20, soft_bytes: 8 << 20, soft_seconds: 60 },
    };

    fn by_class(&mut self, class: &[u8]) -> Option<&mut OutputLimit> {
        match class.to_ascii_lowercase().as_slice() {
            b"normal" => Some(&mut self.normal),
            b"slave" | b"replica" => Some(&mut self.replica),
            b"pubsub" => Some(&mut self.pubsub),
            _ => None,
        }
    }
}

impl Setting for OutputLimits {
    fn text(&self, _: &Spec) -> Vec<u8> {
        let line = |class: &str, limit: &OutputLimit| {
            format!("{class} {} {} {}", limit.hard_bytes, limit.soft_bytes, limit.soft_seconds)
        };
        joined(&[line("normal", &self.normal), line("slave", &self.replica), line("pubsub", &self.pubsub)])
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let mut limits = *self;
        if !words.len().is_multiple_of(4) {
            return Err("Wrong number of arguments in buffer limit configuration.".into());
        }
        for group in words.chunks(4) {
            let limit = limits.by_class(&group[0]).ok_or("Invalid client class specified in buffer limit configuration.")?;
            let seconds = loose_integer(&group[3]).filter(|seconds| *seconds >= 0);
            let (Some(hard), Some(soft), Some(seconds)) = (parse_memory(&group[1]), parse_memory(&group[2]), seconds) else {
                return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.".into());
            };
            *limit = OutputLimit { hard_bytes: hard, soft_bytes: soft, soft_seconds: seconds as u64 };
        }
        *self = limits;
        Ok(())
    }

    fn file_lines(&self, _: &Spec, _: &dyn Setting) -> Vec<FileLine> {
        let default = OutputLimits::DEFAULT;
        let line = |class: &str, limit: OutputLimit, default: OutputLimit| {
            let mut value = class.as_bytes().to_vec();
            for part in [with_memory_unit(limit.hard_bytes), with_memory_unit(limit.soft_bytes)] {
                value.push(b' ');
                value.extend(part);
            }
            value.extend(format!(" {}", limit.soft_seconds).into_bytes());
            FileLine { value, required: limit != default }
        };
        vec![
            line("normal", self.normal, default.normal),
            line("replica", self.replica, default.replica),
            line("pubsub", self.pubsub, default.pubsub),
        ]
    }
}

/// The classes of keyspace events that are published, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyspaceEvents(pub u32);

impl KeyspaceEvents {
    pub const GENERIC: u32 = 1 << 0;
    pub const STRING: u32 = 1 << 1;
    pub const LIST: u32 = 1 << 2;
    pub const SET: u32 = 1 << 3;
    pub const HASH: u32 = 1 << 4;
    pub const SORTED_SET: u32 = 1 << 5;
    pub const EXPIRED: u32 = 1 << 6;
    pub const EVICTED: u32 = 1 << 7;
    pub const STREAM: u32 = 1 << 8;
    pub const MODULE: u32 = 1 << 9;
    /// Published on `__keyspace@…__`.
    pub const KEYSPACE: u32 = 1 << 10;
    /// Published on `__keyevent@…__`.
    pub const KEYEVENT: u32 = 1 << 11;
    pub const KEY_MISS: u32 = 1 << 12;
    pub const NEW_KEY: u32 = 1 << 13;
    pub const OVERWRITTEN: u32 = 1 << 14;
    pub const TYPE_CHANGED: u32 = 1 << 15;
    pub const ARRAY: u32 = 1 << 16;
    pub const SUBKEYSPACE: u32 = 1 << 17;
    pub const SUBKEYEVENT: u32 = 1 << 18;
    pub const SUBKEYSPACE_ITEM: u32 = 1 << 19;
    pub const SUBKEYSPACE_EVENT: u32 = 1 << 20;
    pub const PATH_HASH: u32 = 1 << 24;
    /// The classes of later servers that A includes.
    const IMPLIED: u32 = Self::ARRAY | Self::PATH_HASH;
    /// What the letter A stands for in Redis 7.0. These are shown as A, so they imply [`Self::IMPLIED`].
    pub const ALL: u32 = Self::KEYSPACE - 1;

    /// Letters and bits in the order they are printed; those from `K` on are printed beside an `A` too.
    const LETTERS: &[(u8, u32)] = &[
        (b'g', Self::GENERIC),
        (b'$', Self::STRING),
        (b'l', Self::LIST),
        (b's', Self::SET),
        (b'h', Self::HASH),
        (b'z', Self::SORTED_SET),
        (b'x', Self::EXPIRED),
        (b'e', Self::EVICTED),
        (b't', Self::STREAM),
        (b'd', Self::MODULE),
        (b'a', Self::ARRAY),
        (b'p', Self::PATH_HASH),
        (b'n', Self::NEW_KEY),
        (b'o', Self::OVERWRITTEN),
        (b'c', Self::TYPE_CHANGED),
        (b'K', Self::KEYSPACE),
        (b'E', Self::KEYEVENT),
        (b'm', Self::KEY_MISS),
        (b'S', Self::SUBKEYSPACE),
        (b'T', Self::SUBKEYEVENT),
        (b'I', Self::SUBKEYSPACE_ITEM),
        (b'V', Self::SUBKEYSPACE_EVENT),
    ];

    /// Whether any class in `classes` is switched on.
    pub fn any(self, classes: u32) -> bool {
        let implied = if self.0 & Self::ALL == Self::ALL { Self::IMPLIED } else { 0 };
        (self.0 | implied) & classes != 0
    }
}

impl Setting for KeyspaceEvents {
    fn text(&self, _: &Spec) -> Vec<u8> {
        let all = self.0 & Self::ALL == Self::ALL;
        // Redis shows neither the classes nor `n` beside an A. It hides `o` and `c` too: here they are shown.
        let covered = if all { Self::ALL | Self::NEW_KEY | Self::IMPLIED } else { 0 };
        let letters = Self::LETTERS.iter().filter(|(_, bit)| self.0 & !covered & bit != 0).map(|(letter, _)| *letter);
        all.then_some(b'A').into_iter().chain(letters).collect()
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let mut bits = 0;
        for letter in only_word(words)? {
            bits |= match (letter, Self::LETTERS.iter().find(|(known, _)| known == letter)) {
                (b'A', _) => Self::ALL,
                (_, Some((_, bit))) => *bit,
                (_, None) => return Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".into()),
            };
        }
        self.0 = bits;
        Ok(())
    }

    fn file_lines(&self, spec: &Spec, _: &dyn Setting) -> Vec<FileLine> {
        let mut letters = self.text(spec);
        if self.any(Self::NEW_KEY) && !letters.contains(&b'n') {
            letters.push(b'n');
        }
        vec![FileLine { value: words::quote(&letters), required: self.0 != 0 }]
    }
}

/// The words of a directive without effect, which are only kept and shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words(pub Vec<Vec<u8>>);

impl Setting for Words {
    fn text(&self, _: &Spec) -> Vec<u8> {
        self.0.join(&b' ')
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let is_plain = |word: &Vec<u8>| !word.is_empty() && word.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-');
        if words.is_empty() || !words.iter().all(is_plain) {
            return Err("argument(s) must be names or numbers".into());
        }
        self.0 = words.to_vec();
        Ok(())
    }
}

/// What to do on SIGINT or SIGTERM; nothing set is Redis's `default`: save if there are save points.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownBySignal {
    pub save: bool,
    pub nosave: bool,
    /// Do not wait for replicas.
    pub now: bool,
    /// Exit even if saving failed.
    pub force: bool,
    /// In a cluster, refuse if the node has slots.
    pub safe: bool,
    /// In a cluster, have a replica take over.
    pub failover: bool,
}

impl Setting for ShutdownBySignal {
    fn text(&self, _: &Spec) -> Vec<u8> {
        let ShutdownBySignal { save, nosave, now, force, safe, failover } = *self;
        let switches =
            [("save", save), ("nosave", nosave), ("now", now), ("force", force), ("safe", safe), ("failover", failover)];
        let on: Vec<&str> = switches.iter().filter(|(_, on)| *on).map(|(name, _)| *name).collect();
        if on.is_empty() { b"default".to_vec() } else { joined(&on) }
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let names = || ["default", "save", "nosave", "now", "force", "safe", "failover"].into_iter();
        let mut chosen = ShutdownBySignal::default();
        if words.is_empty() {
            return Err(not_among(names()));
        }
        for word in words {
            match word.to_ascii_lowercase().as_slice() {
                b"default" => {}
                b"save" => chosen.save = true,
                b"nosave" => chosen.nosave = true,
                b"now" => chosen.now = true,
                b"force" => chosen.force = true,
                b"safe" => chosen.safe = true,
                b"failover" => chosen.failover = true,
                _ => return Err(not_among(names())),
            }
        }
        if chosen.save && chosen.nosave {
            return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".into());
        }
        *self = chosen;
        Ok(())
    }
}

/// Which figures CLUSTER SLOT-STATS collects beyond the number of keys. Redis 8.4 lets users name single ones; here any of them
/// switches on all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotStats(Vec<&'static str>);

impl SlotStats {
    #[inline]
    pub fn are_on(&self) -> bool {
        !self.0.is_empty()
    }
}

impl Setting for SlotStats {
    fn text(&self, _: &Spec) -> Vec<u8> {
        if self.are_on() { joined(&self.0) } else { b"no".to_vec() }
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let names = ["no", "yes", "cpu", "net", "mem"].into_iter();
        let is_given = |name: &str| words.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let is_known = |word: &Vec<u8>| names.clone().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));
        if words.is_empty() || !words.iter().all(is_known) {
            return Err(not_among(names));
        }
        self.0 = names.skip(1).filter(|name| is_given(name)).collect();
        Ok(())
    }
}

/// The oom_score_adj of a primary, a replica and a background child.
impl Setting for [i32; 3] {
    fn text(&self, _: &Spec) -> Vec<u8> {
        joined(self)
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let [primary, replica, child] = words else {
            return Err("wrong number of arguments".into());
        };
        let score = |word: &[u8]| loose_integer(word).filter(|score| (-2000..=2000).contains(score)).map(|s| s as i32);
        let (Some(primary), Some(replica), Some(child)) = (score(primary), score(replica), score(child)) else {
            return Err("Invalid oom-score-adj-values, elements must be between -2000 and 2000.".into());
        };
        *self = [primary, replica, child];
        Ok(())
    }
}

/// The false-positive rate of a Bloom filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ErrorRate(pub f64);

impl ErrorRate {
    /// Higher rates are lowered to this one, as in Redis.
    const MAX: f64 = 0.25;
}

impl Setting for ErrorRate {
    fn text(&self, _: &Spec) -> Vec<u8> {
        self.0.to_string().into_bytes()
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let rate = kvshard::number::parse_f64(only_word(words)?).filter(|&rate| rate > 0.0 && rate < 1.0);
        self.0 = rate.ok_or("argument must be a number above 0 and below 1")?.min(Self::MAX);
        Ok(())
    }
}

/// The percentiles INFO latencystats prints.
#[derive(Clone, Debug, PartialEq)]
pub struct Percentiles(pub Vec<f64>);

impl Setting for Percentiles {
    fn text(&self, _: &Spec) -> Vec<u8> {
        let short = |percentile: &f64| format!("{percentile:.6}").trim_end_matches('0').trim_end_matches('.').to_owned();
        joined(&self.0.iter().map(short).collect::<Vec<_>>())
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let mut percentiles = Vec::new();
        for word in if is_nothing(words) { &[] } else { words } {
            let number = std::str::from_utf8(word).ok().and_then(|text| text.parse::<f64>().ok());
            let number = number.filter(|number| !number.is_nan());
            let percentile = number.ok_or("Invalid latency-tracking-info-percentiles parameters")?;
            if !(0.0..=100.0).contains(&percentile) {
                return Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".into());
            }
            percentiles.push(percentile);
        }
        self.0 = percentiles;
        Ok(())
    }

    fn file_lines(&self, spec: &Spec, _: &dyn Setting) -> Vec<FileLine> {
        let value = if self.0.is_empty() { b"\"\"".to_vec() } else { self.text(spec) };
        vec![FileLine { value, required: true }]
    }
}

/// The primary a node replicates from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrimaryAddress {
    pub host: String,
    pub port: u16,
}

impl Setting for Option<PrimaryAddress> {
    fn text(&self, _: &Spec) -> Vec<u8> {
        self.as_ref().map_or_else(Vec::new, |primary| format!("{} {}", primary.host, primary.port).into_bytes())
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let [host, port] = words else {
            return Err("wrong number of arguments".into());
        };
        if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
            *self = None;
            return Ok(());
        }
        let port = loose_integer(port).and_then(|port| u16::try_from(port).ok()).ok_or("Invalid master port")?;
        *self = Some(PrimaryAddress { host: String::from_utf8_lossy(host).into_owned(), port });
        Ok(())
    }

    fn file_lines(&self, spec: &Spec, _: &dyn Setting) -> Vec<FileLine> {
        self.iter().map(|_| FileLine { value: self.text(spec), required: true }).collect()
    }
}

/// The working directory, always absolute; a relative value counts from the previous one. Setting it does not move the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Directory(pub PathBuf);

impl Directory {
    /// The directory the process is in.
    pub fn current() -> Directory {
        Directory(std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/")))
    }

    /// Resolves `path` relative to this directory.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        self.0.join(path)
    }
}

impl Setting for Directory {
    fn text(&self, _: &Spec) -> Vec<u8> {
        self.0.as_os_str().as_bytes().to_vec()
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let target = self.resolve(Path::new(std::ffi::OsStr::from_bytes(only_word(words)?)));
        // `stat` on "x/." succeeds only if x is a directory that may be entered.
        let entered = std::fs::metadata(target.join(".")).and_then(|_| std::fs::canonicalize(&target));
        self.0 = entered.map_err(|error| os_reason(&error))?;
        Ok(())
    }

    fn file_lines(&self, spec: &Spec, _: &dyn Setting) -> Vec<FileLine> {
        vec![FileLine { value: words::quote(&self.text(spec)), required: true }]
    }
}

/// The system's words for an error, without the number Rust appends.
pub fn os_reason(error: &io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error ") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

/// Kernel features that kvcore must not use, written `no-multishot-recv`; `all` or `no-all` names every optional one. The reactor
/// knows their names and refuses others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SwitchedOff(Vec<String>);

impl SwitchedOff {
    /// The names as the reactor has them: `multishot_recv`, `all`.
    pub fn names(&self) -> &[String] {
        &self.0
    }
}

impl Setting for SwitchedOff {
    fn text(&self, _: &Spec) -> Vec<u8> {
        joined(&self.0.iter().map(|name| format!("no-{}", name.replace('_', "-"))).collect::<Vec<_>>())
    }

    fn assign(&mut self, words: &[Vec<u8>], _: &Spec) -> Result<(), Refusal> {
        let name = |word: &Vec<u8>| {
            let word = String::from_utf8_lossy(word).to_ascii_lowercase().replace('-', "_");
            let name = if word == "all" { Some("all") } else { word.strip_prefix("no_") };
            name.filter(|name| !name.is_empty()).map(str::to_owned)
        };
        let words = if is_nothing(words) { &[] } else { words };
        let names: Option<Vec<String>> = words.iter().map(name).collect();
        self.0 = names.ok_or("each argument must name a feature to switch off, as in no-multishot-recv, or be all")?;
        Ok(())
    }

    fn file_lines(&self, spec: &Spec, _: &dyn Setting) -> Vec<FileLine> {
        if self.0.is_empty() { Vec::new() } else { vec![FileLine { value: self.text(spec), required: true }] }
    }
}
