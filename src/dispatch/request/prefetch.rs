//! Prefetches keys across the connections of one turn.
//!
//! A client without pipelines sends one command per read, and its lookup would wait for two cache misses in a row: the table's
//! chunk, then the entry. A busy core has reads of several connections at hand, so it fetches all their first keys before it
//! runs any command, and the misses overlap. Cost: the first command of each read is parsed and hashed twice. Nothing here has an
//! effect on any reply.

use super::keys;
use crate::dispatch::Engine;
use crate::exchange::ConnectionId;
use crate::protocol::{Limits, Parsed, Parser};
use kvshard::Args;

/// Most reads whose keys are prefetched together; more misses than these cannot overlap.
pub const READS_MAX: usize = 32;

impl Engine {
    /// Prefetches the key of each read's first command, if this core owns it. `reads`: connection index and received bytes.
    pub fn prefetch_reads<'a>(&mut self, reads: impl Iterator<Item = (ConnectionId, &'a [u8])>) {
        let Some(shard) = self.core.shard.as_deref() else { return };
        let limits = Limits::new(u64::MAX, u64::MAX, true);
        let (mut wanted, mut count) = ([None; READS_MAX], 0);
        for (index, bytes) in reads.take(READS_MAX) {
            // With pending input the read may begin in the middle of a command, and with TLS it is still encrypted.
            let connection = self.core.connections.get(index).filter(|c| c.link.pending_input() == 0 && c.link.tls.is_none());
            let Some(connection) = connection else { continue };
            let Parsed::Command { .. } = Parser::new().parse(bytes, &limits, &mut self.requests.parse_args) else { continue };
            let args = Args::new(self.requests.parse_args.bytes(bytes), self.requests.parse_args.ranges());
            let hint = self.core.node.registry.find(args).and_then(|command| keys::only_key(command, args, &shard.hasher));
            if let Some(hint) = hint.filter(|hint| shard.hasher.shard_of(hint.slot) == self.core.id) {
                wanted[count] = Some((&shard.dbs[connection.client.db()], hint));
                count += 1;
            }
        }
        // Each stage is a tight loop: a prefetch that misses the TLB stalls the processor, and only its neighbours overlap with it.
        let wanted = wanted[..count].iter().flatten();
        wanted.clone().for_each(|(db, hint)| db.prefetch(&hint.without_name()));
        wanted.for_each(|(db, hint)| db.prefetch_entry(&hint.without_name()));
    }
}

#[cfg(test)]
mod tests {
    use crate::simulation::node::lone_engine;
    use kvshard::keyspace::ClientId;

    /// The bytes are unchecked: the client may be unauthenticated, or gone.
    #[test]
    fn no_input_has_an_effect() {
        let (mut engine, _to_peers) = lone_engine();
        let (index, _) = engine.inner_client(ClientId(1));
        let requests = [
            "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n",
            "*1\r\n$3\r\nGET\r\n",
            "EVAL x 1\r\n",
            "OBJECT ENCODING\r\n",
            "*2147483647\r\n$4294967295\r\nx",
            "*1\r\n$9223372036854775807\r\nx",
            "*0\r\n",
            "SET \"k\r\n",
        ];
        for request in requests.map(str::as_bytes) {
            let prefixes = (0..=request.len()).map(|len| &request[..len]);
            prefixes.for_each(|bytes| {
                engine.prefetch_reads([(index, bytes), (crate::exchange::ConnectionId(index.0 + 1), bytes)].into_iter())
            });
        }
        let link = &engine.core.connections[index].link;
        assert!(link.out.is_empty() && link.pending_input() == 0 && link.parser.heap_bytes() == 0 && !link.closing);
        assert!(engine.core.shard.as_ref().is_some_and(|shard| shard.dbs[0].is_empty()));
    }
}
