//! Whose archive it is. The newest [turn](Kind::Turn) names the addresses that its archiver was given, and the primary that it found.
//!
//! An archive is a server's own if it has that server's history or shards, or if the addresses are the same. So a server keeps its
//! archive when it restarts empty, and when it gets another name.

use crate::Trouble;
use crate::catalog::Catalog;
use crate::object::{Header, Kind};
use crate::source::Source;
use crate::store::Store;
use kvops::address::Endpoint;
use std::net::IpAddr;

/// What the newest turn says.
pub(crate) struct Owner {
    pub shard: String,
    /// The replication id.
    pub id: String,
    pub header: Header,
}

impl Owner {
    /// `None`: the archive is empty, or 0.3.0 has written all of it.
    pub(crate) async fn of(store: &Store, catalog: &Catalog) -> Result<Option<Owner>, Trouble> {
        let turns = catalog.objects().filter(|object| matches!(object.name.kind, Kind::Turn { .. }));
        let Some(turn) = turns.max_by_key(|object| &object.name.kind) else { return Ok(None) };
        let header = store.get(&turn.name).await?.header;
        Ok(Some(Owner { shard: turn.name.shard.clone(), id: turn.name.id.clone(), header }))
    }

    pub(crate) fn has_address(&self, addresses: &[String]) -> bool {
        self.header.from.iter().any(|address| addresses.contains(address))
    }

    pub(crate) fn refusal(&self) -> Trouble {
        format!(
            "The archive is that of {}, another server. Give each server a URL of its own. If this one has replaced that, stop the \
             other archiver and add --take-over.",
            self.header.from.join(" and ").escape_debug()
        )
    }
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
