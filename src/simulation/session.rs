//! The client's model of its connection state, and of how its commands change that state.

use super::workload;
use std::collections::VecDeque;

pub(crate) type Words = Vec<Vec<u8>>;

/// One command from a client.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    pub words: Words,
    pub does: Does,
}

impl Command {
    pub(crate) fn new((line, does): (&str, Does)) -> Command {
        Command { words: line.split(' ').map(|word| word.as_bytes().to_vec()).collect(), does }
    }
}

/// A command's side effect apart from its work on keys, if it is not refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Does {
    Nothing,
    RunsScript,
    /// `Begins`, `Runs` and `Discards` are MULTI, EXEC and DISCARD.
    Begins,
    Runs,
    Discards,
    /// The command may block.
    Waits,
    Selects,
    /// A call of a SCAN iteration.
    Scans,
    /// ECHO: the reply is the argument.
    Echoes,
    Tracks,
    Monitors,
    Speaks {
        resp3: bool,
    },
    Replies(Replies),
    Resets,
    Quits,
    Pauses,
    Unpauses,
    /// Closes other clients' connections.
    Kills,
    /// Confirmed by a message for each name.
    Subscribes(Kind),
    Unsubscribes(Kind),
    Publishes,
    /// Has the node load its data set again, which ends all watches.
    Reloads,
    /// Changes which writes a crash may lose.
    ChangesSyncs,
    ChangesLog,
    /// Sets a limit by which the node closes connections from then on.
    LimitsClients,
    /// Switches active expiry off.
    ChangesExpiry,
    /// Changes how much memory the node may use, or what it evicts.
    ChangesMemory,
}

/// What a client subscribes to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    Shard,
}

impl Does {
    /// Whether the command ends a transaction instead of being queued in it.
    pub(crate) fn ends_transaction(self) -> bool {
        matches!(self, Does::Runs | Does::Discards | Does::Resets | Does::Quits)
    }
}

/// The CLIENT REPLY mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Replies {
    #[default]
    On,
    Off,
    SkipNext,
}

/// The connection state that results from a client's commands.
#[derive(Default, Debug)]
pub(crate) struct Session {
    pub db: usize,
    pub resp3: bool,
    pub replies: Replies,
    /// CLIENT TRACKING is on.
    pub tracks: bool,
    /// The client has sent MONITOR.
    pub monitors: bool,
    /// Commands of the open transaction; `None`: there is none.
    pub queued: Option<Vec<Command>>,
    /// The client sends nothing more, and expects the node to close the connection.
    pub is_over: bool,
    pub subscriptions: Vec<(Kind, Vec<u8>)>,
}

impl Session {
    /// Whether any command may be sent, runs at once, and is answered.
    pub(crate) fn is_plain(&self) -> bool {
        self.replies == Replies::On && self.queued.is_none() && self.subscriptions.is_empty() && !self.monitors
    }

    /// Applies a command that has run, or will run, to the state.
    pub(crate) fn follow(&mut self, command: &Command) {
        if self.replies == Replies::SkipNext {
            self.replies = Replies::On;
        }
        match command.does {
            Does::Begins => self.queued = Some(Vec::new()),
            Does::Runs | Does::Discards => self.queued = None,
            Does::Selects => self.db = workload::text(&command.words[1]).parse().expect("a database"),
            Does::Speaks { resp3 } => self.resp3 = resp3,
            Does::Replies(replies) => self.replies = replies,
            Does::Tracks => self.tracks = true,
            Does::Monitors => self.monitors = true,
            Does::Resets => *self = Session::default(),
            Does::Quits => self.is_over = true,
            Does::Subscribes(kind) => command.words[1..].iter().for_each(|name| self.subscribe(kind, name, true)),
            Does::Unsubscribes(kind) => self.named(kind, command).iter().for_each(|name| self.subscribe(kind, name, false)),
            _ => {}
        }
    }

    fn subscribe(&mut self, kind: Kind, name: &[u8], begins: bool) {
        let at = self.subscriptions.iter().position(|(other, known)| *other == kind && known == name);
        match at {
            None if begins => self.subscriptions.push((kind, name.to_vec())),
            Some(at) if !begins => _ = self.subscriptions.remove(at),
            _ => {}
        }
    }

    /// The channels or patterns that a command names, or all subscriptions of this kind if it names none.
    fn named(&self, kind: Kind, command: &Command) -> Vec<Vec<u8>> {
        if command.words.len() > 1 {
            return command.words[1..].to_vec();
        }
        let own = self.subscriptions.iter().filter(|(other, _)| *other == kind);
        let mut names: Vec<_> = own.map(|(_, name)| name.clone()).collect();
        if kind != Kind::Pattern {
            names.sort();
        }
        names
    }

    /// The confirmations expected for a subscribe or unsubscribe command, one for each name.
    pub(crate) fn confirmations(&self, command: &Command) -> VecDeque<Vec<u8>> {
        let (kind, begins) = match command.does {
            Does::Subscribes(kind) => (kind, true),
            Does::Unsubscribes(kind) => (kind, false),
            _ => return VecDeque::new(),
        };
        let mut then = Session { subscriptions: self.subscriptions.clone(), ..Session::default() };
        let (head, word) = (if self.resp3 { '>' } else { '*' }, workload::text(&command.words[0]).to_lowercase());
        let mut confirmation = |name: Option<&Vec<u8>>| {
            if let Some(name) = name {
                then.subscribe(kind, name, begins);
            }
            let count = then.subscriptions.iter().filter(|(other, _)| (*other == Kind::Shard) == (kind == Kind::Shard)).count();
            let null = if self.resp3 { "_".to_owned() } else { "$-1".to_owned() };
            let name = name.map_or(null, |name| format!("${}\r\n{}", name.len(), workload::text(name)));
            format!("{head}3\r\n${}\r\n{word}\r\n{name}\r\n:{count}\r\n", word.len()).into_bytes()
        };
        let names = self.named(kind, command);
        if names.is_empty() { [confirmation(None)].into() } else { names.iter().map(|name| confirmation(Some(name))).collect() }
    }

    /// Whether the client gets a reply to this command.
    pub(crate) fn hears(&self, command: &Command) -> bool {
        match command.does {
            Does::Replies(replies) => replies == Replies::On,
            _ => self.replies == Replies::On,
        }
    }
}
