//! What a primary knows of one attached replica, and how it reads the replica's acknowledgements.

use super::request::{About, Contents, integer};
use crate::history::Offset;
use crate::majority::member;
use crate::majority::roster::MemberId;
use kvprotocol::{Args, Limits, Parsed, Parser};

/// Identifies a replica's connection. The caller chooses the number and never reuses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReplicaId(pub u64);

/// The stage of a replica's synchronization.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// It waits for the next snapshot to be begun.
    WaitsForCut,
    /// It gets the present snapshot, which is being written to disk or streamed.
    WaitsForEnd,
    /// The snapshot is complete, and the replica is still being sent it: a file, or the spooled rest of a streamed one.
    File { is_streamed: bool },
    /// It receives the stream. `until_ack`: not yet, as the snapshot was streamed; the stream begins after the replica's first ACK.
    Online { until_ack: bool },
    /// It only wanted the snapshot (`rdb-only`), and is disconnected when that was sent.
    Leaving,
}

#[derive(Debug)]
pub(super) struct Replica {
    pub about: About,
    /// The replica sent SYNC instead of PSYNC, and never acknowledges.
    pub is_old: bool,
    pub state: State,
    /// The offset up to which the stream has been emitted for this replica.
    pub emitted: Offset,
    /// Bytes emitted for this replica but not yet written to its connection.
    pub in_flight: u64,
    /// How many of the last bytes of `in_flight` belong to a snapshot and are buffered in memory for this replica.
    pub buffered: u64,
    /// The time since which none of the bytes in flight could be written; `None`: nothing is in flight.
    pub stuck_since: Option<i64>,
    /// When bytes were last received from the replica, or when it began to receive the stream.
    pub heard_ms: i64,
    /// The offset that it has acknowledged.
    pub acked: Offset,
    /// The offset that it has acknowledged as being on its disk (`FACK`, Redis 7.2); `None`: never.
    pub acked_on_disk: Option<Offset>,
    /// The number of commands that the replica has reported as failed.
    pub skipped_writes: u64,
    /// When the replica's output began to exceed the soft limit; `None`: it is within the limit.
    pub soft_since: Option<i64>,
    /// The replica's last acknowledgement as a member of a group, with the round that it answered. `None`: it has sent none.
    pub vouched: Option<(member::Ack, u64)>,
    /// The last round that was sent to the replica.
    pub round: u64,
    pub input: Input,
}

/// Bytes from the replica that are not a whole command yet.
#[derive(Debug, Default)]
pub(super) struct Input {
    parser: Parser,
    bytes: Vec<u8>,
    /// An acknowledgement has come, so the replica has loaded its data set.
    has_acked: bool,
}

/// An acknowledgement: `REPLCONF ACK <offset> [FACK <on_disk>] [SKIPPED <skipped_writes>] [MEMBER <id>:<term>:<offset>:<round>[:<promises>]]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ack {
    pub offset: u64,
    pub on_disk: Option<u64>,
    pub vouched: Option<(member::Ack, u64)>,
    pub skipped_writes: u64,
}

/// The replica has sent something that replicas do not send.
#[derive(Debug)]
pub(super) struct Nonsense;

/// The meaning of a command from a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Said {
    Ack(Ack),
    Nothing,
    /// A command that needs a reply, which cannot be sent within the stream.
    WantsAnswer,
}

impl Input {
    /// Parses bytes from the replica and passes its acknowledgements to `seen`. Replicas send only acknowledgements and empty
    /// lines. As in Redis, a command that needs a reply is an error. An incomplete command has the same size limit as for an
    /// unauthenticated client.
    pub(crate) fn acks(&mut self, bytes: &[u8], mut seen: impl FnMut(Ack)) -> Result<(), Nonsense> {
        let (limits, mut args, mut at) = (Limits::default().for_client(false), Args::new(), 0);
        self.bytes.extend_from_slice(bytes);
        loop {
            let input = self.bytes.get(at..).unwrap_or_default();
            match self.parser.parse(input, &limits, &mut args) {
                Parsed::Command { consumed } => {
                    match understand(&args, input) {
                        Said::Ack(ack) => {
                            self.has_acked = true;
                            seen(ack);
                        }
                        Said::Nothing => {}
                        Said::WantsAnswer => return Err(Nonsense),
                    }
                    at += consumed;
                }
                Parsed::Empty { consumed } => at += consumed,
                Parsed::Incomplete { .. } => break,
                Parsed::Fatal(_) => return Err(Nonsense),
            }
        }
        self.bytes.drain(..at);
        Ok(())
    }
}

fn understand(args: &Args, input: &[u8]) -> Said {
    let mut words = args.iter(input);
    let name = words.next().unwrap_or_default().to_ascii_lowercase();
    match (&name[..], args.len()) {
        // The replica is already being synchronized.
        (b"sync", 1) | (b"psync", 3..) => return Said::Nothing,
        (b"replconf", len) if len % 2 == 1 => {}
        _ => return Said::WantsAnswer,
    }
    let mut said = Said::WantsAnswer;
    while let (Some(option), Some(value)) = (words.next(), words.next()) {
        let number = integer(value).and_then(|number| u64::try_from(number).ok());
        match (&option.to_ascii_lowercase()[..], &mut said) {
            (b"ack", Said::WantsAnswer) => {
                said = number
                    .map_or(Said::Nothing, |offset| Said::Ack(Ack { offset, on_disk: None, skipped_writes: 0, vouched: None }))
            }
            (b"getack", Said::WantsAnswer) => said = Said::Nothing,
            (b"fack", Said::Ack(ack)) => ack.on_disk = number,
            (b"member", Said::Ack(ack)) => ack.vouched = vouched(value),
            (b"skipped", Said::Ack(ack)) => ack.skipped_writes = number.unwrap_or_default(),
            _ => {}
        }
    }
    said
}

fn vouched(word: &[u8]) -> Option<(member::Ack, u64)> {
    let mut numbers = word.split(|byte| *byte == b':').map(kvshard::number::parse_u64);
    let [id, term, offset, round, promises] = std::array::from_fn(|_| numbers.next().flatten());
    Some((member::Ack { id: MemberId(id?), term: term?, offset: Offset(offset?), promises: promises == Some(1) }, round?))
}

impl Replica {
    pub(crate) fn new(about: About, is_old: bool, state: State, now: i64) -> Replica {
        Replica {
            about,
            is_old,
            state,
            emitted: Offset(0),
            in_flight: 0,
            buffered: 0,
            stuck_since: None,
            heard_ms: now,
            acked: Offset(0),
            acked_on_disk: None,
            skipped_writes: 0,
            soft_since: None,
            vouched: None,
            round: 0,
            input: Input::default(),
        }
    }

    pub(crate) fn contents(&self) -> Contents {
        self.about.contents
    }

    pub(crate) fn name(&self) -> String {
        self.about.name()
    }

    /// Whether the backlog has to keep the stream from `emitted` on for this replica.
    pub(crate) fn needs_stream(&self) -> bool {
        let begun = matches!(self.state, State::WaitsForEnd | State::File { .. } | State::Online { .. });
        begun && !self.about.rdb_only
    }

    pub(crate) fn is_online(&self) -> bool {
        matches!(self.state, State::Online { .. })
    }

    /// Whether the replica has confirmed that it has the data up to `offset`. One that is still loading has not, even at offset
    /// 0.
    pub(crate) fn has_acked(&self, offset: Offset) -> bool {
        self.input.has_acked && self.acked >= offset
    }

    /// The state's name in INFO; `None`: INFO does not show the replica.
    pub(crate) fn state_name(&self) -> Option<&'static str> {
        match self.state {
            _ if self.about.is_archiver => None,
            State::WaitsForCut | State::WaitsForEnd => Some("wait_bgsave"),
            State::File { .. } => Some("send_bulk"),
            State::Online { .. } => Some("online"),
            State::Leaving => None,
        }
    }

    /// Seconds since its last acknowledgement or newline.
    pub(crate) fn lag_s(&self, now: i64) -> i64 {
        if self.is_online() { now.saturating_sub(self.heard_ms).max(0) / 1000 } else { 0 }
    }

    /// Bytes of the stream that were emitted but not yet written. 0 while the replica waits for its snapshot: a snapshot in
    /// flight uses no backlog memory.
    pub(crate) fn stream_in_flight(&self) -> u64 {
        if self.state == (State::Online { until_ack: false }) { self.in_flight } else { 0 }
    }

    /// Counts bytes that were emitted for the replica.
    pub(crate) fn gave_out(&mut self, bytes: u64, now: i64) {
        self.in_flight += bytes;
        self.stuck_since.get_or_insert(now);
    }

    /// Counts bytes that were written to its connection.
    pub(crate) fn sent(&mut self, bytes: u64, now: i64) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
        self.buffered = self.buffered.min(self.in_flight);
        self.stuck_since = (self.in_flight > 0).then_some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acks(pieces: &[&[u8]]) -> (Vec<Ack>, bool) {
        let (mut input, mut seen) = (Input::default(), Vec::new());
        let good = pieces.iter().all(|piece| input.acks(piece, |ack| seen.push(ack)).is_ok());
        (seen, good)
    }

    #[test]
    fn acknowledgements_come_in_any_pieces_and_among_other_things() {
        let text = b"\n*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$2\r\n70\r\n\nSYNC\r\n*3\r\n$8\r\nreplconf\r\n$6\r\nGETACK\r\n$1\r\n*\r\nREPLCONF ack 71 FACK 5\n";
        let wanted = [
            Ack { offset: 70, on_disk: None, skipped_writes: 0, vouched: None },
            Ack { offset: 71, on_disk: Some(5), skipped_writes: 0, vouched: None },
        ];
        assert_eq!(acks(&[text]), (wanted.to_vec(), true));
        let bytes: Vec<&[u8]> = text.chunks(1).collect();
        assert_eq!(acks(&bytes), (wanted.to_vec(), true));
        assert_eq!(acks(&[b"REPLCONF ACK -1\r\nREPLCONF ACK x\r\nPSYNC ? -1\r\n"]), (Vec::new(), true));
    }

    #[test]
    fn whoever_wants_an_answer_is_no_replica() {
        for text in ["PING", "REPLCONF", "REPLCONF ACK", "REPLCONF listening-port 1", "PSYNC ?", "SYNC x", "nonsense"] {
            assert!(!acks(&[text.as_bytes(), b"\r\n"]).1, "{text}");
        }
    }

    #[test]
    fn a_hostile_replica_is_found_out_before_it_has_cost_much() {
        for text in [&b"*1000000\r\n"[..], b"*2\r\n$1000000000\r\n", b"*1\r\nxx\r\n", &[b'x'; 100_000]] {
            let (mut input, mut good) = (Input::default(), true);
            for piece in text.chunks(1000) {
                good = good && input.acks(piece, |_| {}).is_ok();
                assert!(input.bytes.len() < 70_000);
            }
            assert!(!good, "{}", text[..5].escape_ascii());
        }
    }
}
