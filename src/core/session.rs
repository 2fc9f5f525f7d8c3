//! The client state that a command needs, captured when the command is accepted.
//!
//! A command may run later and on another core than where it was read, and its connection may be gone by then. The code that runs
//! the command therefore takes the database, the protocol and the like from here and never from the connection.

use crate::acl::UserId;
use kvcluster::client_address::{Family, Reach};
use kvconfig::structures::OutputLimits;
use kvshard::exec::ShardCommand;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::links::KnownLinks;
use kvshard::{Args, Request, ShardId};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Session {
    pub client: ClientId,
    /// The selected database.
    pub db: u32,
    pub resp3: bool,
    /// CLIENT NO-TOUCH: reads leave the access clocks alone.
    pub no_touch: bool,
    /// CLIENT IMPORT-SOURCE, CLUSTER SYNCSLOTS: the client replays another node's effects. With `import-mode` it sees expired
    /// keys.
    pub imports: bool,
    /// [`UserId::NOBODY`] until the client has logged in.
    pub user: UserId,
    /// The client's user may not do everything.
    pub is_restricted: bool,
    /// The client's user may read every key.
    pub reads_all_keys: bool,
    pub known_links: KnownLinks,
    /// The client's core, if this command's reads are tracked for the client's cache (CLIENT TRACKING).
    pub caches: Option<ShardId>,
    /// The client has subscriptions, and with them another limit on its output.
    pub is_subscribed: bool,
    /// READONLY: in a cluster, this node may answer for its primary.
    pub reads_replica: bool,
    /// ASKING came just before: in a cluster, keys of a slot that is on its way here are served.
    pub asks: bool,
    /// In a cluster, which of a node's addresses a redirect names.
    pub reach: Reach,
    /// The client has no socket: it runs the commands of an append-only file, or those of the primary.
    pub is_loader: bool,
}

impl Session {
    /// The session of work that no client waits for.
    pub(crate) const NOBODY: Session = Session {
        client: ClientId::NOBODY,
        db: 0,
        resp3: false,
        no_touch: false,
        imports: false,
        user: UserId::NOBODY,
        is_restricted: false,
        reads_all_keys: true,
        known_links: KnownLinks::All,
        caches: None,
        is_subscribed: false,
        reads_replica: false,
        asks: false,
        reach: Reach { family: Family::V4, has_tls: false },
        is_loader: false,
    };

    /// Bytes of output that the client may leave unread; `usize::MAX`: any number.
    #[inline]
    pub(crate) fn output_max(self, limits: &OutputLimits) -> usize {
        let limit = if self.is_subscribed { limits.pubsub } else { limits.normal };
        if limit.hard_bytes == 0 || self.is_loader { usize::MAX } else { limit.hard_bytes as usize }
    }

    /// Builds a shard request for one of the client's commands, with defaults: no blocking, no precomputed key location, and no
    /// limit on the reply's length.
    #[inline]
    pub(crate) fn request<'a>(self, command: &'static ShardCommand, args: Args<'a>, now: i64) -> Request<'a> {
        let Session { client, db, resp3, no_touch, imports, reads_all_keys, caches, .. } = self;
        Request {
            command,
            args,
            db: db as usize,
            now,
            client,
            resp3,
            may_block: false,
            no_touch,
            imports,
            reads_all_keys,
            caches,
            known_links: self.known_links,
            first_key: None,
            prefetched: &[],
            reply_max: usize::MAX,
            may_share: false,
        }
    }
}
