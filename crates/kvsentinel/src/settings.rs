//! SENTINEL CONFIG: the directives that concern no single primary, at run time.

use super::link::Purpose;
use super::requests::{Outcome, text};
use super::{Answer, Output, Sentinel};
use kvmachine::Level;
use kvshard::{Args, Change, Error, Reply, Version, glob};

const LOG_LEVEL: &str = "loglevel";
const LOG_LEVELS: [(&str, Level); 5] = [
    ("debug", Level::Debug),
    ("verbose", Level::Verbose),
    ("notice", Level::Notice),
    ("warning", Level::Warning),
    ("nothing", Level::Nothing),
];

/// What SENTINEL CONFIG needs to know of the process. The caller keeps it current.
#[derive(Clone, Copy)]
pub struct Process {
    /// `redis-version`.
    pub version: Version,
    pub log_level: Level,
    /// The Sentinel runs inside a data node, which owns the log.
    pub is_embedded: bool,
}

impl Default for Process {
    fn default() -> Process {
        Process { version: Version::BASE, log_level: Level::Notice, is_embedded: false }
    }
}

impl Sentinel {
    pub fn config(&mut self, args: Args<'_>, r: &mut Reply<'_>) -> Outcome {
        if args.is(2, "get") && args.len() >= 4 {
            self.get_config(args.from(3), r);
            return Ok(Answer::Whole);
        }
        if args.is(2, "set") && args.len() >= 5 {
            return self.set_config(args.from(3));
        }
        Err(Error::Text(match self.process.version.has(Change::SentinelConfigForms) {
            true => {
                "ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> [<param> <value> ...] are supported."
            }
            false => "ERR Only SENTINEL CONFIG GET <option> / SET <option> <value> are supported.",
        }))
    }

    /// The directives of SENTINEL CONFIG, with their values.
    fn settings(&self) -> [(&'static str, String); 7] {
        let options = &self.context.options;
        let yes_or_no = |is_on: bool| if is_on { "yes" } else { "no" }.to_owned();
        let level = LOG_LEVELS.iter().filter(|(_, level)| *level == self.process.log_level);
        [
            ("resolve-hostnames", yes_or_no(options.resolve_hostnames)),
            ("announce-hostnames", yes_or_no(options.announce_hostnames)),
            ("announce-ip", options.announce_ip.clone()),
            ("announce-port", options.announce_port.to_string()),
            ("sentinel-user", options.user.clone()),
            ("sentinel-pass", options.password.clone()),
            (LOG_LEVEL, level.map(|(name, _)| *name).collect()),
        ]
    }

    /// Shows each directive once, in the order of the patterns that match.
    fn get_config(&self, patterns: Args<'_>, r: &mut Reply<'_>) {
        let lists_level = self.process.version.has(Change::SentinelConfigForms);
        let (mut left, mut found) = (self.settings().to_vec(), Vec::new());
        for pattern in patterns.iter() {
            found.extend(left.extract_if(.., |(name, _)| match *name {
                LOG_LEVEL if !lists_level => pattern.eq_ignore_ascii_case(name.as_bytes()),
                _ => glob::matches(pattern, name.as_bytes(), true),
            }));
        }
        r.map(found.len());
        found.iter().for_each(|(name, value)| r.text_entry(name, value));
    }

    /// Sets all of the directives, or none.
    fn set_config(&mut self, pairs: Args<'_>) -> Outcome {
        let before = self.context.options.clone();
        let log_level = self.set_options(pairs).inspect_err(|_| self.context.options = before)?;
        self.context.out.extend(log_level.map(Output::SetLogLevel));
        if pairs.iter().step_by(2).any(|name| name.to_ascii_lowercase().starts_with(b"sentinel-")) {
            self.reconnect_sentinels();
        }
        self.context.save();
        Ok(Answer::OnceSaved)
    }

    /// Changes the options up to the first error. Returns the new `loglevel`, if there is one.
    fn set_options(&mut self, pairs: Args<'_>) -> Result<Option<&'static str>, Error> {
        let (known, mut seen, mut log_level) = (self.settings().map(|(name, _)| name), Vec::new(), None);
        for at in (0..pairs.len()).step_by(2) {
            let given = pairs.at(at);
            let name = known.into_iter().find(|name| pairs.is(at, name));
            let name = name.ok_or_else(|| Error::repeating("ERR Invalid argument '", given, "' to SENTINEL CONFIG SET"))?;
            if seen.contains(&name) {
                return Err(Error::repeating("ERR Duplicate argument '", given, "' to SENTINEL CONFIG SET"));
            }
            seen.push(name);
            let value = pairs.get(at + 1).ok_or_else(|| Error::repeating("ERR Missing argument '", given, "' value"))?;
            let invalid =
                || Error::repeating("ERR Invalid value '", value, &format!("' to SENTINEL CONFIG SET '{}'", text(given)));
            match name {
                LOG_LEVEL if self.process.is_embedded => {
                    return Err(Error::Text("ERR This Sentinel writes to its node's log: send CONFIG SET loglevel to the node"));
                }
                LOG_LEVEL => {
                    log_level = Some(LOG_LEVELS.iter().find(|(level, _)| pairs.is(at + 1, level)).ok_or_else(invalid)?.0)
                }
                _ => self.context.set(name, &text(value)).map_err(|_| invalid())?,
            }
        }
        Ok(log_level)
    }

    /// Closes the connections to other Sentinels, so that they reconnect with the new password.
    fn reconnect_sentinels(&mut self) {
        let links = self.groups.values().flat_map(|group| group.sentinels.values().map(|sentinel| sentinel.instance.link));
        for link in links.collect::<Vec<_>>() {
            self.context.disconnect(link, Purpose::Commands);
        }
    }
}
