//! The handshake with the primary: PING, AUTH, REPLCONF, PSYNC. Before PSYNC come CLUSTER MYID in a cluster, and INFO in a
//! FAILOVER without force.

use super::transfer::Transfer;
use super::{HandOver, HistoryChange, Link, Output, State, Trust, notice, warning};
use crate::history::{Offset, ReplId};
use crate::primary::request::{ANY_DIALECT, KEEPS_DATA, MEMBER, NO_HISTORY, RDB_CHANNEL, WRONG_GROUP, group_capability};
use kvshard::codec::rdb::VALKEY_READ;
use kvshard::effects::write_command;

/// Longest line that the primary may send before the stream or a data set begins.
pub(super) const LINE_BYTES_MAX: usize = 1024;

/// The command whose reply is waited for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HandshakeStage {
    Ping,
    Auth,
    NodeId,
    Port,
    Ip,
    Capa,
    Version,
    /// `CLUSTER MYID`.
    Identity,
    /// `INFO replication`, sent to the target of a FAILOVER.
    Info,
    Psync,
}

impl HandshakeStage {
    /// The line to log if the connection closes before the reply.
    pub(crate) fn no_response(self) -> &'static str {
        match self {
            HandshakeStage::Psync => "Master did not reply to PSYNC, will try later",
            _ => "Master did not respond to command during SYNC handshake",
        }
    }
}

/// Encodes a command for the wire.
pub(super) fn command(args: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_command(&mut bytes, args.iter().copied());
    bytes
}

impl Link {
    pub(super) fn connected(&mut self, now: i64, out: &mut Vec<Output>) {
        if !matches!(self.state, State::Connecting) {
            return;
        }
        notice(out, "Non blocking connect for SYNC fired the event.");
        self.last_io_ms = now;
        self.state = State::Handshake(HandshakeStage::Ping);
        out.push(Output::Send(command(&[b"PING"])));
    }

    /// Handles the next line, if it was received whole. False: nothing more can be done before the next bytes come.
    pub(super) fn handshake_line(&mut self, now: i64, out: &mut Vec<Output>) -> bool {
        let State::Handshake(step) = self.state else { return false };
        let line = match self.stream.line(LINE_BYTES_MAX) {
            Ok(Some(line)) => line,
            Ok(None) => return false,
            Err(_) => {
                self.note_failure(out, step.no_response().to_owned());
                self.hang_up(out);
                return false;
            }
        };
        let text = String::from_utf8_lossy(&line).into_owned();
        let next = match step {
            HandshakeStage::Ping => return self.pong(&text, out),
            HandshakeStage::Auth if text.starts_with('-') => {
                warning(out, format!("Unable to AUTH to MASTER: {text}"));
                // Only the code: the error of an unknown command repeats the password.
                self.failure = Some(format!("Unable to AUTH to MASTER: {}", text.split(' ').next().unwrap_or_default()));
                self.hang_up(out);
                return false;
            }
            HandshakeStage::Auth if self.config.cluster_node_id.is_some() => HandshakeStage::NodeId,
            // Redis does not know the option, so an error is not worth a log line.
            HandshakeStage::NodeId => {
                self.state = State::Handshake(HandshakeStage::Port);
                return true;
            }
            HandshakeStage::Auth => HandshakeStage::Port,
            HandshakeStage::Port if self.config.replica_announce_ip.is_some() => HandshakeStage::Ip,
            HandshakeStage::Port | HandshakeStage::Ip => HandshakeStage::Capa,
            HandshakeStage::Capa => HandshakeStage::Version,
            HandshakeStage::Version if self.config.primary_node_id.is_some() && self.trust() == Trust::Any => {
                HandshakeStage::Identity
            }
            HandshakeStage::Identity => return self.identity_line(&text, out),
            HandshakeStage::Version if self.hand_over == Some(HandOver::IfCaughtUp) => HandshakeStage::Info,
            HandshakeStage::Version => HandshakeStage::Psync,
            HandshakeStage::Info => return self.info_line(&text, out),
            HandshakeStage::Psync => return self.psync_answer(now, &text, out),
        };
        let option = match step {
            HandshakeStage::Port => "listening-port",
            HandshakeStage::Ip => "ip-address",
            _ => "capa",
        };
        if step == HandshakeStage::Version {
            // Redis refuses the first option, and Valkey takes both. Only kvcore up to 0.3.0 refuses the second.
            self.may_misorder = text.ends_with(RDB_CHANNEL);
        } else if text.starts_with('-') {
            notice(out, &format!("(Non critical) Master does not understand REPLCONF {option}: {text}"));
        }
        match next {
            HandshakeStage::Identity => out.push(Output::Send(command(&[b"CLUSTER", b"MYID"]))),
            HandshakeStage::Info => out.push(Output::Send(command(&[b"INFO", b"replication"]))),
            HandshakeStage::Psync => self.send_psync(out),
            _ => {}
        }
        self.state = State::Handshake(next);
        true
    }

    /// Handles a line of the reply to CLUSTER MYID.
    ///
    /// Another node may have got the primary's address, as pods do after a restart. The replica would copy that node's keys, and
    /// could then be elected to serve its own shard's slots without their keys.
    fn identity_line(&mut self, text: &str, out: &mut Vec<Output>) -> bool {
        match &self.config.primary_node_id {
            _ if text.starts_with('$') => return true,
            _ if text.starts_with('-') => notice(out, &format!("(Non critical) Master does not tell its node id: {text}")),
            Some(wanted) if wanted != text => {
                let line =
                    format!("The node at the master's address is {}, not {wanted}. Keeping the data.", text.escape_debug());
                self.note_failure(out, line);
                self.hang_up(out);
                return false;
            }
            _ => {}
        }
        self.send_psync(out);
        self.state = State::Handshake(HandshakeStage::Psync);
        true
    }

    /// Handles a line of the target's reply to INFO; an empty line ends the reply.
    ///
    /// The target has acknowledged the whole stream, but on another connection: it may have restarted from an older file since.
    /// `PSYNC … FAILOVER` would promote it all the same, and the newer writes would be lost.
    fn info_line(&mut self, text: &str, out: &mut Vec<Output>) -> bool {
        let offset = text.strip_prefix("master_repl_offset:").and_then(|number| number.parse().ok()).map(Offset);
        if offset.zip(self.position).is_some_and(|(offset, own)| offset < own.offset) {
            out.push(Output::FailoverAnswered(Err("Failover target has lost writes that it had acknowledged")));
            return false;
        }
        let is_refused = text.starts_with('-');
        if is_refused {
            notice(out, &format!("(Non critical) Failover target does not tell its offset: {text}"));
        }
        if is_refused || text.is_empty() {
            self.send_psync(out);
            self.state = State::Handshake(HandshakeStage::Psync);
        }
        true
    }

    /// Handles the reply to PING: AUTH and all REPLCONFs are sent together.
    fn pong(&mut self, text: &str, out: &mut Vec<Output>) -> bool {
        let fine = ["+", "-NOAUTH", "-NOPERM", "-ERR operation not permitted"];
        if !fine.iter().any(|start| text.starts_with(start)) {
            self.note_failure(out, format!("Error reply to PING from master: '{text}'"));
            self.hang_up(out);
            return false;
        }
        notice(out, "Master replied to PING, replication can continue...");
        let config = &self.config;
        let mut bytes = match (&config.masteruser, &config.masterauth) {
            (Some(user), Some(password)) => command(&[b"AUTH", user, password]),
            (None, Some(password)) => command(&[b"AUTH", password]),
            (_, None) => Vec::new(),
        };
        let after_auth = if config.cluster_node_id.is_some() { HandshakeStage::NodeId } else { HandshakeStage::Port };
        self.state = State::Handshake(if config.masterauth.is_some() { HandshakeStage::Auth } else { after_auth });
        if let Some(id) = &config.cluster_node_id {
            bytes.extend(command(&[b"REPLCONF", b"set-cluster-node-id", id.as_bytes()]));
        }
        bytes.extend(command(&[b"REPLCONF", b"listening-port", config.port.to_string().as_bytes()]));
        if let Some(ip) = &config.replica_announce_ip {
            bytes.extend(command(&[b"REPLCONF", b"ip-address", ip.as_bytes()]));
        }
        let mut words = vec![&b"REPLCONF"[..], b"capa", b"eof", b"capa", b"psync2", b"capa", ANY_DIALECT.as_bytes()];
        if config.keeps_data && self.trust() == Trust::Any {
            words.extend([b"capa", KEEPS_DATA.as_bytes()]);
        }
        if config.is_member {
            words.extend([b"capa", MEMBER.as_bytes()]);
        }
        let group = group_capability(&config.group);
        if let Some(group) = &group {
            words.extend([&b"capa"[..], group]);
        }
        words.extend(config.codecs.iter().flat_map(|codec| [b"capa", codec.as_bytes()]));
        bytes.extend(command(&words));
        bytes.extend(command(&[b"REPLCONF", b"version", VALKEY_READ.as_bytes(), RDB_CHANNEL.as_bytes(), b"0"]));
        out.push(Output::Send(bytes));
        true
    }

    fn send_psync(&mut self, out: &mut Vec<Output>) {
        let (id, offset) = match self.position {
            // Offset -1 forces a full synchronization. The id is still sent, so that a primary that has lost its data can refuse.
            Some(position) if self.may_misorder && !position.id.is_tagged() => {
                notice(out, "Partial resynchronization not wanted (the stream of kvcore 0.3.0 may have left other data here)");
                (position.id.to_string(), "-1".to_owned())
            }
            Some(position) => {
                let (id, offset) = (position.id.to_string(), position.offset.next_byte().to_string());
                notice(out, &format!("Trying a partial resynchronization (request {id}:{offset})."));
                (id, offset)
            }
            None => {
                notice(out, "Partial resynchronization not possible (no cached master)");
                ("?".to_owned(), "-1".to_owned())
            }
        };
        let mut args = vec![&b"PSYNC"[..], id.as_bytes(), offset.as_bytes()];
        if self.hand_over.is_some() {
            args.push(b"FAILOVER");
        }
        out.push(Output::Send(command(&args)));
    }

    fn psync_answer(&mut self, now: i64, text: &str, out: &mut Vec<Output>) -> bool {
        if text.is_empty() {
            // The primary keeps the connection alive until it can reply.
            return true;
        }
        if self.declines(text, out) {
            return false;
        }
        let is_partial = text.starts_with("+CONTINUE") && self.position.is_some();
        if self.hand_over.is_some() {
            let accepted = is_partial || text.starts_with("+FULLRESYNC");
            out.push(Output::FailoverAnswered(if accepted { Ok(()) } else { Err("Failover target rejected psync request") }));
            if !accepted {
                return false;
            }
        }
        if text.starts_with("+FULLRESYNC") {
            return self.full_resync(now, text, out);
        }
        if is_partial {
            self.resume(text.trim_start_matches("+CONTINUE").trim(), out);
            return false;
        }
        if text == NO_HISTORY {
            self.note_failure(out, super::EMPTY_MASTER.to_owned());
            self.back_off(now, super::EMPTY_MASTER, out);
            return false;
        }
        if text.strip_prefix('-').is_some_and(|error| error.starts_with(WRONG_GROUP)) {
            self.note_failure(out, format!("Keeping the data. The node at the master's address says: {}", text.escape_debug()));
            self.hang_up(out);
            return false;
        }
        if text.starts_with("-NOMASTERLINK") || text.starts_with("-LOADING") {
            notice(out, &format!("Master is currently unable to PSYNC but should be in the future: {text}"));
            self.failure = Some(format!("Master is currently unable to PSYNC: {text}"));
            self.hang_up(out);
            return false;
        }
        if text.starts_with("-ERR") {
            notice(out, &format!("Master does not support PSYNC or is in error state (reply: {text})"));
        } else {
            warning(out, format!("Unexpected reply to PSYNC from master: {text}"));
        }
        notice(out, "Retrying with SYNC...");
        out.push(Output::Send(b"SYNC\r\n".to_vec()));
        self.is_old = true;
        self.state = State::Transfer(Transfer::new(None, now));
        true
    }

    fn full_resync(&mut self, now: i64, text: &str, out: &mut Vec<Output>) -> bool {
        let mut words = text.split(' ').skip(1);
        let id = words.next().and_then(|word| ReplId::parse(word.as_bytes()));
        let offset = words.next().and_then(|word| word.parse::<i64>().ok()).and_then(|offset| u64::try_from(offset).ok());
        let (Some(id), Some(offset)) = (id, offset) else {
            self.note_failure(out, "Master replied with wrong +FULLRESYNC syntax.".to_owned());
            self.hang_up(out);
            return false;
        };
        notice(out, &format!("Full resync from master: {id}:{offset}"));
        self.failure = None;
        self.last_io_ms = now;
        self.state = State::Transfer(Transfer::new(Some((id, Offset(offset))), now));
        true
    }

    fn resume(&mut self, id: &str, out: &mut Vec<Output>) {
        notice(out, "Successful partial resynchronization with master.");
        if let (Some(position), Some(id)) = (&mut self.position, ReplId::parse(id.as_bytes()))
            && position.id != id
        {
            warning(out, format!("Master replication ID changed to {id}"));
            position.id = id;
            out.push(Output::History(HistoryChange::ContinueAs(id)));
        }
        notice(out, "MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
        self.stream_begins(out);
    }

    /// Enters the connected state: the bytes that follow are the replication stream.
    pub(super) fn stream_begins(&mut self, out: &mut Vec<Output>) {
        self.state = State::Connected;
        (self.down_since_ms, self.refused) = (None, None);
        self.failure = None;
        out.push(Output::History(HistoryChange::LinkUp));
    }
}
