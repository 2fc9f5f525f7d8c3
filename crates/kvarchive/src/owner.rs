//! Whose archive it is. The newest [turn](Kind::Turn) names the addresses that its archiver was given, and the primary that it found.
//!
//! An archive is a server's own if it has that server's history or shards, or if the addresses are the same. So a server keeps its
//! archive when it restarts empty, and when it gets another name.

use crate::Trouble;
use crate::catalog::Catalog;
use crate::object::{Header, Kind, Name};
use crate::source::Source;
use crate::store::Store;
use kvops::address::Endpoint;
use std::net::IpAddr;

/// What the newest turn says.
pub(crate) struct Owner {
    pub name: Name,
    pub header: Header,
}

impl Owner {
    /// `None`: the archive is empty, or 0.3.0 has written all of it.
    pub(crate) async fn of(store: &Store, catalog: &Catalog) -> Option<Owner> {
        let name = newest_turn(catalog)?;
        // An archiver need not have the right to get objects. Then the turn's tag has to do.
        let header = store.get(&name).await.map(|content| content.header).unwrap_or_default();
        Some(Owner { name, header })
    }

    pub(crate) fn has_address(&self, addresses: &[String]) -> bool {
        matches!(self.name.kind, Kind::Turn { tag: other, .. } if other == tag(addresses))
            || self.header.from.iter().any(|address| addresses.contains(address))
    }

    pub(crate) fn refusal(&self) -> Trouble {
        let named = String::from_iter(self.header.from.iter().map(|address| format!(", {}", address.escape_debug())));
        format!(
            "The archive is that of another server{named}. Give each server a URL of its own. If this one has replaced that, stop \
             the other archiver and add --take-over."
        )
    }
}

pub(crate) fn newest_turn(catalog: &Catalog) -> Option<Name> {
    let turns = catalog.objects().map(|object| &object.name).filter(|name| matches!(name.kind, Kind::Turn { .. }));
    turns.max_by_key(|name| &name.kind).cloned()
}

/// The tag of an archiver's turns.
pub(crate) fn tag(addresses: &[String]) -> u32 {
    xxhash_rust::xxh3::xxh3_64(addresses.join("\n").as_bytes()) as u32
}

/// The addresses that the user has named. One that means another server on each host has the name of this host too.
pub(crate) fn addresses(source: &Source) -> Vec<String> {
    let own_host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let text = |endpoint: &Endpoint| match endpoint {
        Endpoint::Tcp { host, .. } if host != "localhost" && !host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) => {
            endpoint.to_string()
        }
        _ => format!("{endpoint} on {}", own_host.trim().escape_debug()),
    };
    source.seeds.iter().map(|seed| text(&seed.endpoint)).collect()
}
