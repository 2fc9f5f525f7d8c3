//! The state of the replicas, as INFO, ROLE, WAIT and `min-replicas-to-write` need it.

use super::Primary;
use super::replica::Replica;
use crate::history::Offset;
use crate::majority::member::Ack;
use crate::majority::roster::MemberId;

/// A replica as INFO's `slave<n>` and ROLE show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaFacts {
    pub ip: String,
    pub port: u16,
    pub state: &'static str,
    /// The offset that the replica has acknowledged.
    pub offset: Offset,
    /// The offset that the replica has acknowledged as being on its disk; `None`: it has never reported one.
    pub on_disk: Option<Offset>,
    /// Seconds since its last acknowledgement.
    pub lag_s: i64,
    /// The replica has the data set and receives the stream. ROLE shows only such replicas.
    pub is_online: bool,
    /// The number of commands that the replica has reported as failed.
    pub skipped_writes: u64,
    /// `None`: it has not acknowledged as a member of a group.
    pub member: Option<MemberId>,
}

impl Primary {
    /// `connected_slaves`.
    pub fn replica_count(&self) -> usize {
        self.replicas.iter().filter(|(_, replica)| !replica.about.is_archiver).count()
    }

    /// All replicas in the order of their arrival, except archivers, and those that only wanted a snapshot and have it.
    pub fn replicas(&self, now: i64) -> impl Iterator<Item = ReplicaFacts> {
        self.replicas.iter().filter_map(move |(_, replica)| {
            let state = replica.state_name()?;
            Some(ReplicaFacts {
                ip: replica.about.ip().to_owned(),
                port: replica.about.port,
                state,
                offset: replica.acked,
                on_disk: replica.acked_on_disk,
                lag_s: replica.lag_s(now),
                is_online: replica.is_online(),
                skipped_writes: replica.skipped_writes,
                member: replica.vouched.map(|(ack, _)| ack.id),
            })
        })
    }

    /// The cluster id of a replica that has acknowledged this offset, for SHUTDOWN FAILOVER. An error says why there is none.
    pub fn successor(&self, offset: Offset) -> Result<&str, &'static str> {
        // The failover command travels in the stream, so a replica that does not know it would get it too, and fail on it.
        if self.online().any(|replica| replica.about.cluster_node_id.is_none()) {
            return Err("a replica is neither kvcore nor Valkey 9");
        }
        let ready = self
            .online()
            .filter(|replica| replica.has_acked(offset) && replica.skipped_writes == 0)
            .min_by_key(|replica| replica.vouched.is_none());
        ready.and_then(|replica| replica.about.cluster_node_id.as_deref()).ok_or("no replica has all writes")
    }

    /// The last acknowledgement of each member, with the round that it answers.
    pub fn member_acks(&self) -> impl Iterator<Item = (Ack, u64)> {
        self.online().filter_map(|replica| replica.vouched)
    }

    /// How many replicas have acknowledged this offset, for WAIT.
    pub fn acked_by(&self, offset: Offset) -> usize {
        self.online().filter(|replica| replica.has_acked(offset)).count()
    }

    /// How many replicas have the stream on their disks up to this offset, for WAITAOF.
    pub fn on_disk_of(&self, offset: Offset) -> usize {
        self.online().filter(|replica| replica.acked_on_disk.is_some_and(|on_disk| on_disk >= offset)).count()
    }

    /// The number of replicas, and a log line for each one that has not acknowledged this offset.
    pub fn lagging(&self, offset: Offset, now: i64) -> (usize, Vec<String>) {
        let shown = self.replicas.iter().filter_map(|(_, replica)| Some((replica, replica.state_name()?)));
        let behind = shown.clone().filter(|(replica, _)| replica.acked < offset);
        let line = |(replica, state): (&Replica, &str)| {
            let (bytes, lag_s) = (offset.since(replica.acked), replica.lag_s(now));
            format!("Lagging replica {} reported offset {bytes} behind master, lag={lag_s}, state={state}.", replica.name())
        };
        (shown.count(), behind.map(line).collect())
    }

    /// Whether there are replicas, and each of them is kvcore.
    pub fn has_only_own_kind(&self) -> bool {
        let mut following = self.replicas.iter().filter(|(_, replica)| !replica.about.rdb_only).peekable();
        following.peek().is_some() && following.all(|(_, replica)| replica.about.reads_any_dialect)
    }

    /// Among the replicas that follow the stream and are not kvcore: whether one does not look like Redis 8, and whether one
    /// does. `None`: there is no such replica.
    pub fn redis_releases(&self) -> Option<[bool; 2]> {
        let others =
            self.replicas.iter().map(|(_, replica)| &replica.about).filter(|about| !about.rdb_only && !about.reads_any_dialect);
        others.fold(None, |seen, about| {
            let mut seen = seen.unwrap_or([false; 2]);
            seen[usize::from(about.is_redis_8)] = true;
            Some(seen)
        })
    }

    fn online(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().map(|(_, replica)| replica).filter(|replica| replica.is_online() && !replica.about.is_archiver)
    }
}
