//! Merges and splits a node's shards.

use super::{Server, encode, ok, wait_until, words};
use std::time::Duration;

/// Options of a node whose shards stay with their cores.
pub(crate) const SPLIT: [&str; 2] = ["--merge-shards", "no"];

impl Server {
    pub(crate) fn is_merged(&self) -> bool {
        self.client().info("stats", "kvcore_shards_merged") == "1"
    }

    /// Merges the shards, or splits them if they are merged.
    pub(crate) fn switch_layout(&self) {
        let was_merged = self.is_merged();
        ok(&mut self.client(), if was_merged { "CONFIG SET merge-shards no" } else { "CONFIG SET merge-shards yes" });
        wait_until("the other layout", || self.is_merged() != was_merged);
    }

    /// Asks for the other layout again and again, until the process ends.
    pub(crate) fn keep_switching(&self, period: Duration) {
        let mut client = self.client();
        std::thread::spawn(move || {
            for choice in ["yes", "no"].into_iter().cycle() {
                let request = encode(&words(&format!("CONFIG SET merge-shards {choice}")));
                if client.try_send_raw(&request).and_then(|()| client.try_message()).is_err() {
                    return;
                }
                std::thread::sleep(period);
            }
        });
    }
}
