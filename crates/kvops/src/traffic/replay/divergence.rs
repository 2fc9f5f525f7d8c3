//! The keys in which two right servers may differ by now: those that have just expired, and those that chance has changed.
//!
//! SPOP takes other members from each server, and a key can expire between the two runs of one command. A later difference in such
//! a key says nothing. Nor does one in a key for which a difference has been reported already.

use super::server::{PATIENCE, Server};
use crate::Trouble;
use crate::client::{Client, within};
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

/// The size of the filter of diverged keys. With 100,000 of them, it mistakes one other key in 600 for one.
const FILTER_BITS: usize = 1 << 26;
/// A key counts as just expired for one or two such periods.
const EXPIRY_PERIOD: Duration = Duration::from_secs(1);

pub(super) struct Divergence {
    hasher: RandomState,
    /// Empty until a key diverges.
    filter: Vec<u8>,
    /// For each server, a subscriber to its expiries.
    listeners: Vec<Client>,
    /// The hashes of the keys that have expired in this period, and in the one before.
    expired: [HashSet<u64>; 2],
    period_began: Instant,
}

impl Divergence {
    pub(super) async fn new(servers: &[Server]) -> Result<Divergence, Trouble> {
        let mut listeners = Vec::new();
        for server in servers {
            let setting = server.demand(&["CONFIG", "GET", "notify-keyspace-events"]).await?;
            let events = setting.items().last().map(|events| events.text()).unwrap_or_default();
            // Expired fields are among the events of hashes.
            server.demand(&["CONFIG", "SET", "notify-keyspace-events", &format!("{events}Exh")]).await?;
            let mut listener = server.connect().await?;
            let subscribed = within(PATIENCE, listener.call(&["PSUBSCRIBE", "__keyevent@*__:*expired"])).await;
            subscribed.map_err(|error| server.fault(error))?;
            listeners.push(listener);
        }
        let expired = Default::default();
        Ok(Divergence { hasher: RandomState::new(), filter: Vec::new(), listeners, expired, period_began: Instant::now() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filter.is_empty()
    }

    pub(super) fn add(&mut self, key: &[u8]) {
        self.filter.resize(FILTER_BITS / 8, 0);
        let (byte, mask) = self.bit(key);
        self.filter[byte] |= mask;
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        !self.is_empty() && {
            let (byte, mask) = self.bit(key);
            self.filter[byte] & mask != 0
        }
    }

    fn bit(&self, key: &[u8]) -> (usize, u8) {
        let bit = self.hasher.hash_one(key) as usize % FILTER_BITS;
        (bit / 8, 1 << (bit % 8))
    }

    /// Whether one of these keys has just expired. For `None`, any key counts.
    pub(super) async fn has_expired(&mut self, keys: Option<&[Vec<u8>]>, servers: &[Server]) -> Result<bool, Trouble> {
        self.listen(servers).await?;
        Ok(self.expired.iter().any(|expired| match keys {
            Some(keys) => keys.iter().any(|key| expired.contains(&self.hasher.hash_one(&key[..]))),
            None => !expired.is_empty(),
        }))
    }

    /// Forgets old expiries, if a period has passed. Returns whether one has.
    pub(super) async fn tend(&mut self, servers: &[Server]) -> Result<bool, Trouble> {
        if self.period_began.elapsed() < EXPIRY_PERIOD {
            return Ok(false);
        }
        self.listen(servers).await?;
        self.expired[1] = std::mem::take(&mut self.expired[0]);
        self.period_began = Instant::now();
        Ok(true)
    }

    async fn listen(&mut self, servers: &[Server]) -> Result<(), Trouble> {
        for (listener, server) in self.listeners.iter_mut().zip(servers) {
            listener.queue(&["PING"]);
            while let [_, _, _, key] = within(PATIENCE, listener.reply()).await.map_err(|error| server.fault(error))?.items() {
                self.expired[0].insert(self.hasher.hash_one(key.bytes()));
            }
        }
        Ok(())
    }
}
