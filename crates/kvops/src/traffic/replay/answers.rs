//! Decides which replies count as differences, and keeps an example for each command.

use super::catalog::{Catalog, Variation};
use super::divergence::Divergence;
use super::judge::{Verdict, first_difference, judge};
use super::plan::Call;
use super::resp::{self, Reply};
use super::rewrite::stream_id_position;
use super::server::Server;
use super::survey::Survey;
use crate::Trouble;
use crate::client::Value;
use crate::terminal::printable;
use crate::traffic::command::{Words, called_hash, declared_keys, hash_of, is, script_text};
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};

/// Most commands with findings of their own. Further ones are only counted.
const FINDINGS_MAX: usize = 200;
/// Most scripts whose texts are looked into. A further one counts as deterministic.
const SCRIPTS_MAX: usize = 100_000;
/// About the longest example.
const EXAMPLE_CHARS: usize = 200;
const EXAMPLE_WORDS: usize = 12;

/// What the comparison of replies has found.
#[derive(Default)]
pub(super) struct Answers {
    /// By the command's name.
    pub findings: BTreeMap<(Verdict, String), Finding>,
    pub refused: u64,
    pub different: u64,
    /// Replies that differ by time, chance or order, or after an earlier difference in their keys.
    pub excused: u64,
    /// Commands that no server has run without an error.
    pub failed: u64,
    pub left_out: BTreeMap<String, u64>,
}

/// The replies to one command that kvcore refuses, or that differ.
pub(super) struct Finding {
    pub count: u64,
    /// The first of them: its position in the recording, the command, and each server's reply, kvcore's first.
    pub position: u64,
    pub command: String,
    pub replies: Vec<String>,
}

pub(super) struct Referee<'a> {
    /// kvcore, and the other server if there is one.
    servers: &'a [Server],
    catalog: &'a Catalog,
    divergence: Divergence,
    /// What [`Catalog::of_script`] says of each script, by its hash, and of all libraries together.
    scripts: HashMap<Vec<u8>, Variation>,
    libraries: Variation,
    began_unix_seconds: u64,
    answers: Answers,
}

impl<'a> Referee<'a> {
    pub(super) async fn new(servers: &'a [Server], catalog: &'a Catalog, survey: &Survey) -> Result<Referee<'a>, Trouble> {
        let mut referee = Referee {
            servers,
            catalog,
            divergence: Divergence::new(servers).await?,
            scripts: HashMap::new(),
            libraries: Variation::None,
            began_unix_seconds: super::unix_time().as_secs(),
            answers: Answers::default(),
        };
        for words in &survey.setup {
            referee.read_script(words);
        }
        for library in servers[0].demand(&["FUNCTION", "LIST", "WITHCODE"]).await?.items() {
            referee.read_library(library.field("library_code").map_or(&[], Value::bytes));
        }
        Ok(referee)
    }

    /// Returns whether it was time to.
    pub(super) async fn tend(&mut self) -> Result<bool, Trouble> {
        self.divergence.tend(self.servers).await
    }

    pub(super) fn into_answers(self) -> Answers {
        self.answers
    }

    /// Looks at each server's reply to a call. `parts`: the commands whose replies it consists of, if any.
    pub(super) async fn review(&mut self, call: &Call, parts: &[Call], frames: &[Bytes]) -> Result<(), Trouble> {
        let has_failed = resp::is_error(&frames[0]);
        if parts.is_empty() && !has_failed && frames.iter().all(|frame| *frame == frames[0]) {
            self.note(call).await?;
            return Ok(());
        }
        let replies: Vec<_> = frames.iter().map(|frame| Reply::of(frame)).collect();
        self.review_replies(call, parts, &replies.iter().collect::<Vec<_>>()).await
    }

    async fn review_replies(&mut self, call: &Call, parts: &[Call], replies: &[&Reply]) -> Result<(), Trouble> {
        if !parts.is_empty() && replies.iter().all(|reply| reply.items().len() == parts.len()) {
            for (index, part) in parts.iter().enumerate() {
                let replies: Vec<_> = replies.iter().map(|reply| &reply.items()[index]).collect();
                Box::pin(self.review_replies(part, &part.inner, &replies)).await?;
            }
            return Ok(());
        }
        let variation = self.note(call).await?;
        // The servers' clocks may lag a moment.
        let now = self.began_unix_seconds.saturating_sub(1)..=super::unix_time().as_secs() + 1;
        let verdict = judge(replies[0], replies.get(1).copied(), variation, &now);
        self.answers.failed += u64::from(verdict != Verdict::Refused && replies.iter().all(|reply| reply.error().is_some()));
        if verdict >= Verdict::Equivalent || (verdict == Verdict::Arbitrary && !may_write(call)) {
            self.answers.excused += u64::from(verdict != Verdict::Same && call.position.is_some());
            return Ok(());
        }
        let mut keys = self.keys(call).await?;
        for part in parts {
            keys.extend(self.keys(part).await?);
        }
        // A refusal that needs no second server to be seen does not depend on the data. An aborted transaction follows one.
        let is_excused = judge(replies[0], None, variation, &now) != Verdict::Refused
            && (verdict == Verdict::Arbitrary
                || replies[0].bytes().starts_with(b"EXECABORT")
                || self.may_differ(call, &keys).await?);
        if is_excused {
            self.answers.excused += 1;
        } else {
            self.report(verdict, call, replies);
        }
        if may_write(call) {
            self.diverge(&keys);
        }
        Ok(())
    }

    /// Notes how a call may have made the servers' data differ, whatever its replies. Returns how those may differ.
    async fn note(&mut self, call: &Call) -> Result<Variation, Trouble> {
        let words = &call.words;
        let of_script = self.read_script(words);
        let is_random = of_script == Some(Variation::Any) && may_write(call);
        // Servers trim streams by blocks of their own sizes.
        let options = if call.spec.name == "xtrim" { words.len() } else { stream_id_position(words).unwrap_or(0) };
        let trims_roughly = words[..options].iter().any(|word| word == b"~");
        let spreads = !call.spec.has_one_key && !self.divergence.is_empty() && may_write(call);
        if is_random || trims_roughly {
            let keys = self.keys(call).await?;
            self.diverge(&keys);
        } else if spreads && words.iter().any(|word| self.divergence.has(word)) && !call.spec.is_among("del unlink") {
            let keys = self.keys(call).await?;
            if keys.iter().any(|key| self.divergence.has(key)) {
                self.diverge(&keys);
            }
        }
        Ok(of_script.unwrap_or(call.spec.variation))
    }

    /// Looks into the text that a command brings. Returns what is known of the script or function that it runs.
    fn read_script(&mut self, words: &Words) -> Option<Variation> {
        if let Some(text) = script_text(words) {
            let hash = hash_of(text);
            let variation = self.scripts.get(&hash).copied().unwrap_or_else(|| self.catalog.of_script(text));
            if self.scripts.len() < SCRIPTS_MAX {
                self.scripts.insert(hash, variation);
            }
            return (!is(words, 0, "script")).then_some(variation);
        }
        if is(words, 0, "function") && is(words, 1, "load") {
            self.read_library(words.last()?);
        } else if is(words, 0, "fcall") || is(words, 0, "fcall_ro") {
            return Some(self.libraries);
        }
        self.scripts.get(&called_hash(words)?).copied()
    }

    fn read_library(&mut self, text: &[u8]) {
        self.libraries = self.libraries.max(self.catalog.of_script(text));
    }

    fn diverge(&mut self, keys: &[Vec<u8>]) {
        for key in keys {
            self.divergence.add(key);
        }
    }

    async fn may_differ(&mut self, call: &Call, keys: &[Vec<u8>]) -> Result<bool, Trouble> {
        if keys.is_empty() && call.spec.has("readonly") {
            return Ok(!self.divergence.is_empty() || self.divergence.has_expired(None, self.servers).await?);
        }
        Ok(keys.iter().any(|key| self.divergence.has(key)) || self.divergence.has_expired(Some(keys), self.servers).await?)
    }

    async fn keys(&self, call: &Call) -> Result<Vec<Vec<u8>>, Trouble> {
        let words = &call.words;
        if call.spec.has_one_key {
            return Ok(words.get(1).cloned().into_iter().collect());
        }
        if let Some(keys) = declared_keys(words) {
            return Ok(keys.to_vec());
        }
        // The other server also knows the commands that kvcore lacks.
        let server = &self.servers[self.servers.len() - 1];
        let question: Vec<&[u8]> = [&b"COMMAND"[..], b"GETKEYS"].into_iter().chain(words.iter().map(Vec::as_slice)).collect();
        let keys = server.call(&question).await.map_err(|error| server.fault(error))?;
        Ok(keys.items().iter().map(|key| key.bytes().to_vec()).collect())
    }

    fn report(&mut self, verdict: Verdict, call: &Call, replies: &[&Reply]) {
        *(if verdict == Verdict::Refused { &mut self.answers.refused } else { &mut self.answers.different }) += 1;
        let key = (verdict, call.spec.name.clone());
        if let Some(finding) = self.answers.findings.get_mut(&key) {
            finding.count += 1;
        } else if self.answers.findings.len() < FINDINGS_MAX {
            let (path, pair) = first_difference(replies[0], replies[replies.len() - 1]);
            let location = if path.is_empty() { String::new() } else { format!("at {path:?}: ") };
            let replies = pair[..replies.len()].iter().map(|reply| format!("{location}{}", reply.shown(EXAMPLE_CHARS))).collect();
            let command = call.words.iter().take(EXAMPLE_WORDS).map(printable).collect::<Vec<_>>().join(" ");
            self.answers.findings.insert(key, Finding { count: 1, position: call.position.unwrap_or(0), command, replies });
        }
    }
}

fn may_write(call: &Call) -> bool {
    call.spec.has("write") || call.spec.is_among("eval evalsha fcall exec")
}
