//! A first reading of the whole recording. It finds damage before any server starts, and what the later readings must know ahead.

use crate::Trouble;
use crate::terminal::printable;
use crate::traffic::command::{
    Command, SETTINGS, Words, called_hash, declared_keys, hash_of, is, is_among, script_text, words_of,
};
use crate::traffic::file::{Entry, Reader};
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Most scripts that are looked for.
const SCRIPTS_MAX: usize = 100_000;

/// Runs the commands in its arguments, each after its number of words, in place of a script whose text is unknown. The first
/// argument says whether it returns their replies.
pub(super) const STAND_IN: &str = "local replies, at = {}, 2 \
    while at <= #ARGV do \
      local count = tonumber(ARGV[at]) \
      replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + count)) \
      at = at + count + 1 \
    end \
    if ARGV[1] == '1' then return replies end";

#[derive(Default)]
pub(super) struct Survey {
    pub path: PathBuf,
    /// The recorded server's make and version.
    pub source: String,
    /// Its settings, as lines of configuration.
    pub settings: Vec<String>,
    /// The commands that load its scripts and libraries.
    pub setup: Vec<Words>,
    /// The hashes of scripts that it had before the recording, and whose texts are nowhere in it.
    pub missing_scripts: HashSet<Vec<u8>>,
    pub runs_scripts: bool,
    pub commands: u64,
    pub connections: u64,
    /// The times of the first command, and of the last.
    pub first_at_us: u64,
    pub first_unix_us: u64,
    pub last_at_us: u64,
    /// False: the file is cut short.
    pub is_whole: bool,
    /// For each client's number: the position of its last command, counted from 1. 0: the number is free.
    last_commands: Vec<u64>,
}

impl Survey {
    pub(super) fn read(path: &Path) -> Result<Survey, Trouble> {
        let mut survey = Survey {
            path: path.to_owned(),
            setup: vec![words_of(&["SCRIPT", "LOAD", STAND_IN])],
            last_commands: vec![0; 1 << u16::BITS],
            ..Survey::default()
        };
        let mut reader = Reader::open(path)?;
        while let Some(entry) = reader.next_entry()? {
            survey.is_whole = entry == Entry::End;
            match entry {
                Entry::Source(words) => survey.add_source(&words),
                Entry::Setup(words) if is_among(&words, "script function") && is(&words, 1, "load") => {
                    if let Some(text) = script_text(&words) {
                        survey.missing_scripts.remove(&hash_of(text));
                    }
                    survey.setup.push(words);
                }
                Entry::Command(command) => survey.add_command(&command),
                Entry::Close(client) => survey.last_commands[usize::from(client)] = 0,
                Entry::Setup(_) | Entry::End => {}
            }
        }
        if survey.commands == 0 {
            return Err(format!(
                "{} holds no command{}",
                path.display(),
                if survey.is_whole { "" } else { ", and is cut short" }
            ));
        }
        Ok(survey)
    }

    /// Takes only known settings with plain values: they go into a file of configuration.
    fn add_source(&mut self, words: &Words) {
        self.source = printable(&words[0]);
        self.settings.clear();
        for pair in words[1..].as_chunks::<2>().0 {
            let is_plain = !pair[1].is_empty() && pair[1].iter().all(|byte| byte.is_ascii_alphanumeric() || b"-$".contains(byte));
            if is_plain && SETTINGS.iter().any(|name| name.as_bytes() == pair[0]) {
                self.settings.push(String::from_utf8_lossy(&pair.join(&b' ')).into_owned());
            }
        }
    }

    fn add_command(&mut self, command: &Command) {
        if self.commands == 0 {
            self.first_at_us = command.at_us;
            self.first_unix_us = command.unix_us;
        }
        self.commands += 1;
        self.runs_scripts |= declared_keys(&command.words).is_some();
        self.last_at_us = self.last_at_us.max(command.at_us);
        let last = std::mem::replace(&mut self.last_commands[usize::from(command.client)], self.commands);
        self.connections += u64::from(last == 0);
        // A call that has run no command may have got NOSCRIPT, and must get that again.
        if !command.inner.is_empty() && self.missing_scripts.len() < SCRIPTS_MAX {
            self.missing_scripts.extend(called_hash(&command.words));
        } else if !self.missing_scripts.is_empty()
            && let Some(text) = script_text(&command.words)
            && self.missing_scripts.remove(&hash_of(text))
        {
            self.setup.push(vec![b"SCRIPT".to_vec(), b"LOAD".to_vec(), text.to_vec()]);
        }
    }

    pub(super) fn is_last_of(&self, client: u16, position: u64) -> bool {
        self.last_commands[usize::from(client)] == position
    }

    pub(super) fn length(&self) -> Duration {
        Duration::from_micros(self.last_at_us - self.first_at_us)
    }
}
