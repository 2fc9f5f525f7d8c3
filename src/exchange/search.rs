//! Search across a cluster: what the cores and [`Peers`](crate::peers::Peers) share, and the commands between nodes.
//!
//! ```text
//! _FT.PEER AUTH secret [proofs]         admits the connection; the reply has this node's proofs of a password
//! _FT.PEER HOLD token milliseconds      replies once no key is moving, and keeps keys from leaving for so long
//! _FT.PEER RELEASE token                fails with MOVING if a key has left all the same
//! _FT.PEER LIST                         the keys of the slots that are migrating
//! _FT.PEER COUNT slot                   the number of the slot's keys in the databases other than 0
//! _FT.PEER REPAIR                       takes in the others' catalogs; a node sends this to itself
//! _FT.PEER[WRITE] ASK|SHARE|HELD user command milliseconds request lists
//! ```
//!
//! The last carries a request of kvsearch. With SHARE, and with HELD under a hold, it is for the node's keys, and the reply is the
//! node's coverage and the answer. Every other reply is one string.

use kvsearch::cluster::Answers;
use kvsearch::wire::{Decoder, encode};
use kvshard::Error;
use kvshard::keyspace::slot::SlotId;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) const PEER: &str = "_ft.peer";
pub(crate) const PEER_WRITE: &str = "_ft.peerwrite";
/// The coordinator tries again under a hold.
pub(crate) const MOVING: &str = "TRYAGAIN The nodes do not agree on where the keys of the index are";
pub(crate) const TIMED_OUT: &str = "Timeout limit was reached";

pub(crate) enum SearchQuestion {
    /// The answer is an [outcome](encode_outcome).
    Ask(Inquiry),
    /// Sends COUNT to the slot's owner. The outcome has no answer if that is this node, has failed, or is another server.
    CountAtOwner(SlotId),
    Hold {
        token: Vec<u8>,
        for_ms: i64,
    },
    Release {
        token: Vec<u8>,
    },
}

/// A request of one of this node's clients.
pub(crate) struct Inquiry {
    pub request: kvsearch::cluster::NodeRequest,
    /// The names of the client's user and command. Without a command no permission is needed.
    pub user: Vec<u8>,
    pub command: &'static str,
    /// When the nodes stop working, and when this one stops waiting; milliseconds on the steady clock.
    pub limit_ms: i64,
    pub deadline_ms: i64,
}

/// Makes MIGRATE wait for the searches that hold the node's keys in place. It has to wait before it locks them.
#[derive(Default)]
pub(crate) struct MoveGate {
    is_closed: AtomicBool,
    is_awaited: AtomicBool,
}

impl MoveGate {
    pub(crate) fn may_pass(&self) -> bool {
        let is_closed = self.is_closed.load(Relaxed);
        self.is_awaited.fetch_or(is_closed, Relaxed);
        !is_closed
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Relaxed)
    }

    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.is_closed.store(is_closed, Relaxed);
        self.is_awaited.fetch_and(is_closed, Relaxed);
    }
}

pub(crate) fn encode_outcome(outcome: &Result<Answers, String>) -> Vec<u8> {
    let _account = kvheap::Account::Queries.enter();
    encode(|out| match outcome {
        Ok(answers) => out.flag(true).list(answers, |out, (node, answer)| out.bytes(node).bytes(answer)),
        Err(text) => out.flag(false).bytes(text.as_bytes()),
    })
}

pub(crate) fn decode_outcome(bytes: &[u8]) -> Result<Answers, Error> {
    let mut input = Decoder::new(bytes);
    if !input.flag()? {
        return Err(Error::Owned(String::from_utf8_lossy(input.bytes()?).into()));
    }
    input.list(|input| Ok((input.bytes()?.into(), input.bytes()?.to_vec())))
}
