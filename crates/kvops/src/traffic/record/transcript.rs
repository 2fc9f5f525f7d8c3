//! Turns the lines of MONITOR into the entries of a recording.
//!
//! MONITOR names a connection by its address, and shows neither its end nor its pipelines. A script's commands follow the script's
//! own line. All that is remembered here is bounded.

use super::line::Line;
use crate::traffic::command::{Command, Words, called_hash, hash_of, is, is_among, script_text, without_secrets};
use crate::traffic::file::{Entry, Writer};
use std::collections::{HashMap, HashSet};
use std::io;
use std::time::Duration;

/// Most addresses that have a number. When all numbers are taken, the half that has been silent for longest gives them up.
const CLIENTS_MAX: usize = 1 << 16;
/// Most hashes of scripts in each of the two sets.
const SCRIPTS_MAX: usize = 100_000;
/// Most memory for the commands of one call of an unseen script.
const INNER_BYTES_MAX: usize = 64 << 20;
/// A client that waits for a reply cannot send its next command this soon, even on loopback.
const PIPELINE_GAP_US_MAX: u64 = 20;

pub(super) struct Transcript {
    writer: Writer,
    clients: HashMap<Vec<u8>, Connection>,
    free_numbers: Vec<u16>,
    /// The addresses that spoke RESP3 before the recording, and have sent nothing since.
    resp3_addresses: HashSet<Vec<u8>>,
    /// The hashes of scripts whose texts the recording has, and of those that were only called.
    seen_scripts: HashSet<Vec<u8>>,
    unseen_scripts: HashSet<Vec<u8>>,
    /// The newest call of an unseen script. It is written when all of its commands have come.
    open_script: Option<Command>,
    /// The memory that the commands of `open_script` take.
    inner_bytes: usize,
    /// The client and the server's time of the newest line.
    previous: Option<(u16, u64)>,
    clock: Clock,
    commands: u64,
    connections: u64,
    has_unix_clients: bool,
}

struct Connection {
    number: u16,
    is_resp3: bool,
    /// How many commands the recording had at this connection's last one.
    last_command: u64,
}

/// Places the server's times on the recorder's steady clock.
#[derive(Default)]
struct Clock {
    /// The server's time at the start, as the line that came fastest shows it.
    origin_us: Option<u64>,
    at_us: u64,
}

impl Clock {
    /// `elapsed`: the recorder's time at which the line has come.
    fn place(&mut self, unix_us: u64, elapsed: Duration) -> u64 {
        let origin_us = unix_us.saturating_sub(elapsed.as_micros() as u64);
        // Lines of several cores are slightly out of order. More than a second is a step of the server's clock.
        let has_stepped_back = |known: u64| unix_us.saturating_add(1_000_000) < known.saturating_add(self.at_us);
        let origin_us = self.origin_us.filter(|known| !has_stepped_back(*known)).map_or(origin_us, |known| known.max(origin_us));
        self.origin_us = Some(origin_us);
        self.at_us = self.at_us.max(unix_us.saturating_sub(origin_us));
        self.at_us
    }
}

impl Transcript {
    pub(super) fn new(writer: Writer, resp3_addresses: HashSet<Vec<u8>>) -> Transcript {
        Transcript {
            writer,
            clients: HashMap::new(),
            free_numbers: (0..=u16::MAX).rev().collect(),
            resp3_addresses,
            seen_scripts: HashSet::new(),
            unseen_scripts: HashSet::new(),
            open_script: None,
            inner_bytes: 0,
            previous: None,
            clock: Clock::default(),
            commands: 0,
            connections: 0,
            has_unix_clients: false,
        }
    }

    /// Returns by how much the line is late.
    pub(super) fn add(&mut self, line: Line<'_>, elapsed: Duration) -> io::Result<Duration> {
        let Line { unix_us, database, address, words } = line;
        let at_us = self.clock.place(unix_us, elapsed);
        let words = without_secrets(words);
        if let Some(address) = address {
            self.close_script()?;
            let (client, is_resp3) = self.connection(address, &words)?;
            let is_pipelined =
                self.previous.is_some_and(|(other, then)| other == client && unix_us.abs_diff(then) <= PIPELINE_GAP_US_MAX);
            self.previous = Some((client, unix_us));
            self.add_command(Command { at_us, unix_us, client, database, is_pipelined, is_resp3, words, inner: Vec::new() })?;
        } else {
            self.previous = self.previous.map(|(client, _)| (client, unix_us));
            self.add_inner(words)?;
        }
        Ok(elapsed.saturating_sub(Duration::from_micros(at_us)))
    }

    /// Adds a command that a script has run. A call with too many is left out, because a part of it would replay wrongly.
    fn add_inner(&mut self, words: Words) -> io::Result<()> {
        let Some(script) = &mut self.open_script else { return Ok(()) };
        self.inner_bytes += size_of::<Words>() + words.iter().map(|word| size_of_val(word) + word.len()).sum::<usize>();
        if self.inner_bytes > INNER_BYTES_MAX {
            self.open_script = None;
            self.commands -= 1;
            return Err(io::Error::other(format!("one script has run more than {} MiB of commands", INNER_BYTES_MAX >> 20)));
        }
        script.inner.push(words);
        Ok(())
    }

    /// The number of the connection at this address, and whether it has spoken RESP3 up to this command.
    fn connection(&mut self, address: &[u8], words: &Words) -> io::Result<(u16, bool)> {
        if !self.clients.contains_key(address) {
            if self.free_numbers.is_empty() {
                self.forget_silent_clients()?;
            }
            let number = self.free_numbers.pop().expect("numbers have been freed");
            let is_resp3 = self.resp3_addresses.remove(address);
            self.clients.insert(address.to_vec(), Connection { number, is_resp3, last_command: 0 });
            self.connections += 1;
            self.has_unix_clients |= address.starts_with(b"unix:");
        }
        let connection = self.clients.get_mut(address).expect("it has been inserted");
        let was_resp3 = connection.is_resp3;
        if is_among(words, "quit reset") || (is(words, 0, "hello") && words.len() > 1) {
            connection.is_resp3 = is(words, 1, "3");
        }
        connection.last_command = self.commands;
        Ok((connection.number, was_resp3))
    }

    fn forget_silent_clients(&mut self) -> io::Result<()> {
        let mut ages: Vec<u64> = self.clients.values().map(|connection| connection.last_command).collect();
        let median = *ages.select_nth_unstable(CLIENTS_MAX / 2).1;
        for (_, connection) in self.clients.extract_if(|_, connection| connection.last_command <= median) {
            self.free_numbers.push(connection.number);
            self.writer.write(&Entry::Close(connection.number))?;
        }
        Ok(())
    }

    fn add_command(&mut self, command: Command) -> io::Result<()> {
        self.commands += 1;
        if let Some(hash) = script_text(&command.words).map(hash_of) {
            self.unseen_scripts.remove(&hash);
            remember(&mut self.seen_scripts, hash);
        } else if let Some(hash) = called_hash(&command.words).filter(|hash| !self.seen_scripts.contains(hash)) {
            remember(&mut self.unseen_scripts, hash);
            self.open_script = Some(command);
            self.inner_bytes = 0;
            return Ok(());
        }
        self.writer.write(&Entry::Command(command))
    }

    fn close_script(&mut self) -> io::Result<()> {
        self.open_script.take().map_or(Ok(()), |script| self.writer.write(&Entry::Command(script)))
    }

    /// Hands all whole entries to the system, so that they outlive this process.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }

    /// Ends the file. `scripts`: texts of unseen scripts.
    pub(super) fn finish(&mut self, scripts: Vec<Vec<u8>>) -> io::Result<()> {
        self.close_script()?;
        for text in scripts {
            self.unseen_scripts.remove(&hash_of(&text));
            self.writer.write(&Entry::Setup(vec![b"SCRIPT".to_vec(), b"LOAD".to_vec(), text]))?;
        }
        self.writer.write(&Entry::End)?;
        self.writer.flush()
    }

    pub(super) fn unseen_scripts(&self) -> &HashSet<Vec<u8>> {
        &self.unseen_scripts
    }

    pub(super) fn commands(&self) -> u64 {
        self.commands
    }

    pub(super) fn connections(&self) -> u64 {
        self.connections
    }

    pub(super) fn has_unix_clients(&self) -> bool {
        self.has_unix_clients
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.writer.written_bytes()
    }
}

fn remember(hashes: &mut HashSet<Vec<u8>>, hash: Vec<u8>) {
    if hashes.len() < SCRIPTS_MAX {
        hashes.insert(hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traffic::command::words_of;

    #[test]
    fn steps_of_the_server_s_clock_do_not_show() {
        let mut clock = Clock::default();
        // The server's time and the recorder's, in seconds. The third line is late.
        let lines = [(1000, 1), (1002, 3), (1003, 6), (5000, 7), (5001, 8), (200, 9), (202, 11)];
        let placed = lines.map(|(unix, elapsed)| clock.place(unix * 1_000_000, Duration::from_secs(elapsed)) / 1_000_000);
        assert_eq!(placed, [1, 3, 4, 7, 8, 9, 11]);
    }

    #[test]
    fn each_call_of_an_unseen_script_may_run_commands_up_to_a_limit() {
        let mut transcript = Transcript::new(Writer::new(tempfile::tempfile().unwrap()).unwrap(), HashSet::new());
        let mut add = |address, words: &[&str]| {
            transcript.add(Line { unix_us: 0, database: 0, address, words: words_of(words) }, Duration::ZERO)
        };
        let set = ["SET", "key", &"v".repeat(INNER_BYTES_MAX / 2)];
        for _ in 0..2 {
            add(Some(b"h:1"), &["EVALSHA", &"a".repeat(40), "0"]).unwrap();
            add(None, &set).unwrap();
        }
        assert_eq!(add(None, &set).unwrap_err().to_string(), "one script has run more than 64 MiB of commands");
        assert!(transcript.open_script.is_none());
        assert_eq!(transcript.commands(), 1);
    }

    #[test]
    fn silent_clients_give_up_their_numbers_and_a_busy_one_keeps_its_own() {
        let mut transcript = Transcript::new(Writer::new(tempfile::tempfile().unwrap()).unwrap(), HashSet::new());
        for index in 0..2 * CLIENTS_MAX {
            let address = if index % 1000 == 0 { "busy:1".to_owned() } else { format!("h:{index}") };
            let line = Line { unix_us: 0, database: 0, address: Some(address.as_bytes()), words: words_of(&["PING"]) };
            transcript.add(line, Duration::ZERO).unwrap();
        }
        assert_eq!(transcript.clients.len() + transcript.free_numbers.len(), CLIENTS_MAX);
        assert_eq!(transcript.clients[&b"busy:1"[..]].number, 0);
    }
}
