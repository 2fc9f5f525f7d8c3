//! A CLUSTER command as the state machine gets it, and the parsers of its arguments.

use crate::Cluster;
use crate::client_address::Reach;
use crate::node::NodeId;
use crate::topology::NodeKey;
use crate::view::View;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Reply};

pub(super) const KEYS_ARE_BEING_REMOVED: &str = "TRYAGAIN Keys of an earlier migration are being removed";

/// A client's CLUSTER command, with the context needed to answer it.
pub struct Question<'a> {
    pub args: Args<'a>,
    pub known: &'a Known,
}

/// Context that the cores supply: details of the client's connection, and key counts summed over all cores.
#[derive(Default)]
pub struct Known {
    /// Number of keys in all databases; 0 for subcommands that do not count them.
    pub keys: usize,
    /// Keys in the slot that the command is about, if there is one.
    pub count_in_slot: usize,
    /// The core whose own port the client connected to; `None`: it used the shared port.
    pub asked_core: Option<usize>,
    /// This node's IP address as the client sees it; empty for a Unix socket.
    pub own_ip: String,
    pub reach: Reach,
    /// A replica that has not failed is disconnected, or lacks writes from before this command.
    pub has_lagging_replica: bool,
    /// The client that asks.
    pub client: Option<kvshard::keyspace::ClientId>,
}

/// Handles one subcommand.
pub type ClusterHandler = fn(&mut Cluster, &Question<'_>, &mut Reply<'_>) -> Result<(), Error>;

/// A slot that an argument names.
pub fn slot(word: &[u8]) -> Result<SlotId, Error> {
    let number = parse_i64(word).filter(|slot| (0..i64::from(SLOTS)).contains(slot));
    number.map(|slot| SlotId(slot as u16)).ok_or(Error::Text("ERR Invalid or out of range slot"))
}

/// A range that two arguments name: its first and its last slot.
pub fn range(first: &[u8], last: &[u8]) -> Result<(u16, u16), Error> {
    let SlotId(first) = slot(first)?;
    let SlotId(last) = slot(last)?;
    if first > last {
        return Err(Error::Owned(format!("ERR Start slot number {first} is greater than end slot number {last}")));
    }
    Ok((first, last))
}

pub(super) fn epoch_named(args: Args<'_>, at: usize) -> Result<u64, Error> {
    let epoch = args.iter().nth(at).and_then(parse_i64);
    epoch.and_then(|epoch| u64::try_from(epoch).ok()).ok_or(Error::Syntax)
}

pub(crate) fn slots_named(args: Args<'_>, from: usize) -> Result<Vec<SlotId>, Error> {
    args.from(from).iter().map(slot).collect()
}

/// Expands the arguments starting at `from`, pairs of first and last slot, into a list of slots.
pub fn ranges_named(args: Args<'_>, from: usize) -> Result<Vec<SlotId>, Error> {
    let mut slots = Vec::new();
    for pair in slots_named(args, from)?.chunks(2) {
        let [SlotId(first), SlotId(last)] = *pair else {
            let name = String::from_utf8_lossy(args.at(1)).to_ascii_lowercase();
            return Err(Error::Owned(format!("ERR wrong number of arguments for 'cluster|{name}' command")));
        };
        if first > last {
            return Err(Error::Owned(format!("ERR start slot number {first} is greater than end slot number {last}")));
        }
        slots.extend((first..=last).map(SlotId));
    }
    Ok(slots)
}

/// The node that an argument names.
pub(crate) fn named(view: &View, question: &Question<'_>, at: usize) -> Result<NodeKey, Error> {
    find(view, question.args.at(at)).ok_or_else(|| Error::repeating("ERR Unknown node ", question.args.at(at), ""))
}

pub(crate) fn find(view: &View, name: &[u8]) -> Option<NodeKey> {
    view.topology.find(NodeId::parse(name)?)
}
