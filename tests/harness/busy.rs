//! Keeps a core busy with slow ordinary commands, so that races that last microseconds become likely.

use super::{Client, Server, words};
use kvshard::keyspace::slot::SlotId;
use std::time::Duration;

/// A key that begins with `prefix` and belongs to core `core` of `cores`.
pub(crate) fn key_of(core: usize, cores: usize, prefix: &str) -> String {
    let belongs = |key: &String| usize::from(SlotId::of_key(key.as_bytes()).0) % cores == core;
    (0..).map(|number| format!("{prefix}{number}")).find(belongs).expect("every core has keys")
}

/// Sets `key`, and returns a command that reads it in a time that grows with the square of `size`.
pub(crate) fn slow_read(client: &mut Client, key: &str, size: usize) -> Vec<Vec<u8>> {
    client.command(&["SADD", key, &"a".repeat(8 * size)]);
    words(&format!("SSCAN {key} 0 MATCH *{}b", "?a".repeat(size)))
}

/// Keeps a core busy for some hundred milliseconds.
pub(crate) struct Busy {
    client: Client,
    slow: Vec<Vec<u8>>,
    commands: usize,
}

impl Busy {
    pub(crate) fn second_core(server: &Server, commands: usize) -> Busy {
        Busy::core(server, (1, 2), commands)
    }

    /// Core `core` of `cores`.
    pub(crate) fn core(server: &Server, core: (usize, usize), commands: usize) -> Busy {
        let mut busy = Busy::prepared(server, core);
        busy.begin(commands);
        std::thread::sleep(Duration::from_millis(10));
        busy
    }

    /// A core of a replica, for the time of one slow command.
    pub(crate) fn reading(primary: &Server, replica: &Server, core: (usize, usize)) -> Busy {
        let mut busy = Busy { client: replica.client(), ..Busy::prepared(primary, core) };
        super::following::caught_up(primary, &[replica]);
        busy.begin(1);
        busy
    }

    /// Sets the values, but sends no slow command yet.
    pub(crate) fn prepared(server: &Server, (core, cores): (usize, usize)) -> Busy {
        let mut client = server.client();
        let slow = slow_read(&mut client, &key_of(core, cores, "busy"), 1500);
        Busy { client, slow, commands: 0 }
    }

    pub(crate) fn begin(&mut self, commands: usize) {
        (0..commands).for_each(|_| self.client.send(&self.slow));
        self.commands += commands;
    }

    pub(crate) fn ends(mut self) {
        (0..self.commands).for_each(|_| _ = self.client.reply());
    }
}
