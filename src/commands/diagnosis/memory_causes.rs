//! The rules that name what is unusual about memory: pure functions of the evidence. docs/diagnosis.md lists their thresholds.

use super::finding::{Finding, Level, Subject, percent};
use kvshard::keyspace::census::Census;

const LARGE_KEY_BYTES: u64 = 16 << 20;
/// Keys without an expiry are a finding if they take this share of the data, and that fills this share of its room.
const PERSISTENT_PERCENT: u64 = 50;
const FULL_PERCENT: u64 = 80;
/// Resident memory is a finding if it exceeds the memory in use by this share, and by more than the program's code takes.
const RESIDENT_PERCENT: u64 = 140;
const RESIDENT_BYTES: u64 = 96 << 20;
const PEAK_PERCENT: u64 = 150;
const CLIENT_BYTES: u64 = 200 << 10;

/// Sizes are bytes.
#[derive(Default)]
pub(super) struct Evidence {
    pub census: Census,
    pub used: u64,
    pub peak: u64,
    pub resident: u64,
    pub clients: u64,
    pub connections: u64,
    /// How much of `maxmemory` is taken. 0 if there is none, or if any key may be evicted or go to disk.
    pub full_percent: u64,
}

impl Evidence {
    /// The gravest is first.
    pub(super) fn findings(&self) -> Vec<Finding> {
        [self.persistent_keys(), self.large_key(), self.resident_memory(), self.client_buffers()].into_iter().flatten().collect()
    }

    fn persistent_keys(&self) -> Option<Finding> {
        let total = self.census.total();
        let share = percent(total.persistent_bytes, total.bytes);
        (self.full_percent >= FULL_PERCENT && share >= PERSISTENT_PERCENT).then(|| Finding {
            level: Level::Warning,
            title: "Keys that never expire fill the memory",
            evidence: format!("They are {share}% of the data, and {}% of maxmemory is taken.", self.full_percent),
            remedy: "Give them a time to live, choose an allkeys policy in maxmemory-policy, or raise maxmemory.",
            subject: None,
        })
    }

    fn large_key(&self) -> Option<Finding> {
        let key = self.census.largest.first().filter(|key| key.tally.bytes >= LARGE_KEY_BYTES)?;
        let share = percent(key.tally.bytes, self.census.total().bytes);
        Some(Finding {
            level: Level::Notice,
            title: "One key is very large",
            evidence: format!(
                "It takes {}, {share}% of the data. Type {}, database {}.",
                size(key.tally.bytes),
                key.type_name,
                key.db
            ),
            remedy: "Trim it, or divide it into several keys. A command that reads all of it holds up its core.",
            subject: Some(Subject::Key(key.name)),
        })
    }

    fn resident_memory(&self) -> Option<Finding> {
        if percent(self.resident, self.used) <= RESIDENT_PERCENT || self.resident <= self.used + RESIDENT_BYTES {
            return None;
        }
        let mut evidence = format!("The process takes {} for {} in use.", size(self.resident), size(self.used));
        if percent(self.peak, self.used) > PEAK_PERCENT {
            evidence += &format!(" Peak memory was {}.", size(self.peak));
        }
        Some(Finding {
            level: Level::Notice,
            title: "Resident memory is far above the memory in use",
            evidence,
            remedy: "With activedefrag yes it goes back to the system in the background. MEMORY PURGE returns what is free at once.",
            subject: None,
        })
    }

    fn client_buffers(&self) -> Option<Finding> {
        (self.clients / self.connections.max(1) > CLIENT_BYTES).then(|| Finding {
            level: Level::Notice,
            title: "Client buffers are large",
            evidence: format!("{} clients take {}.", self.connections, size(self.clients)),
            remedy: "CLIENT LIST shows which of them read too slowly or send too much at once. maxmemory-clients limits them.",
            subject: None,
        })
    }
}

pub(super) fn size(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_unusual_is_named() {
        let usual = || Evidence { used: 100 << 20, peak: 100 << 20, resident: 110 << 20, ..Evidence::default() };
        assert!(Evidence::default().findings().is_empty() && usual().findings().is_empty());
        let unusual = Evidence { peak: 200 << 20, resident: 200 << 20, clients: 300 << 10, connections: 1, ..usual() };
        let text: String = unusual.findings().iter().flat_map(|finding| [finding.title, &finding.evidence]).collect();
        assert!(["Peak", "Resident", "Client"].iter().all(|word| text.contains(word)), "{text}");
    }
}
