//! The description of a command, as data.
//!
//! COMMAND and its subcommands, arity errors, the admission checks, ACL categories, routing, and replication read it.
//! Nothing else in the project decides by a command's name.

use super::args::{Args, ArgsBuf};
use super::keys::{BeginSearch, FindKeys, InvalidKeys, KeyAccess, KeySpec, KeyUse, uses_of};
use super::linking::Linking;
use crate::keyspace::Value;
use crate::settings::Settings;
use crate::types::{Identity, RdbId};
use crate::undo::ImageOf;
use crate::{Change, Version};
use smallvec::SmallVec;

/// A command: its description and its handler. `R` is the type of handler: one for commands of a shard, another for commands of
/// the node.
pub struct Command<R: 'static> {
    pub spec: Spec,
    pub run: R,
}

#[derive(Clone, Copy)]
pub struct Spec {
    /// Lower case; a subcommand's name is `container|name`.
    pub name: &'static str,
    pub group: Group,
    pub since: &'static str,
    pub summary: &'static str,
    pub complexity: &'static str,
    /// Exact number of arguments with the name, or `-n`: at least n.
    pub arity: i16,
    pub flags: Flags,
    /// ACL categories beside those that follow from `flags` (see [`Spec::acl_categories`]).
    pub acl: AclCategory,
    pub keys: &'static [KeySpec],
    /// The channels of publish and subscribe that the command uses.
    pub channels: Channels,
    /// Position of the first argument that is a field or member, whose memory the node prefetches when commands come in a
    /// pipeline. 0: there is none.
    pub member_at: usize,
    /// Finds the keys that the handler uses. `None`: `keys` describes them exactly.
    pub find_keys: Option<FindKeysBy>,
    pub route: Route,
    /// Uses keys of databases other than the selected one, or selects another.
    pub spans_databases: bool,
    /// The databases for which its user needs permission.
    pub databases: Databases,
    /// Set if the command treats each key independently, so that each shard can run it on its own keys.
    pub fragments: Option<PerKey>,
    /// Expresses the command's effect on each of its keys as other commands, for the [journal](crate::keyspace::journal) of one key.
    pub divide: Option<fn(&mut dyn Divide, Args<'_>)>,
    /// Whether the command is a blind write: a key's new value depends neither on other keys nor on the old value. The write may
    /// then survive a crash even if earlier writes are lost.
    pub blind: bool,
    /// The command uses only the types, expiries and access clocks of its keys, so it reads no value from the tier.
    pub ignores_values: bool,
    /// The command looks at a value before it replaces or removes it, although its key's flags do not say so.
    pub inspects_old_value: bool,
    /// Keeps the part of a value that the command may change, for a script's rollback. `None`: the whole value is copied.
    pub before_image: Option<ImageOf>,
    /// For commands that use further keys depending on the data (the patterns of SORT).
    pub dynamic_keys: Option<DynamicKeys>,
    /// For commands that use the keys that are linked with theirs, or link keys.
    pub linking: Option<Linking>,
    /// For a blocking command of an extension type.
    pub tailing: Option<&'static Tailing>,
    /// For the subcommands of HIMPORT.
    pub fieldset: Option<FieldsetUse>,
    /// The command decodes a value in its arguments. If that is long, another thread runs the command.
    pub decodes_value: bool,
    /// Whether these arguments can multiply a value's size, for a command that Redis runs on a full node. It may use half of the headroom.
    pub grows: Option<fn(Args<'_>) -> bool>,
    /// Whether the argument at a position is secret, so that logs and MONITOR must not show it. `None`: no argument is.
    pub is_secret: Option<fn(Args<'_>, usize) -> bool>,
    /// All arguments of the subcommand are secret since [`Change::RedactsUserNames`](crate::Change).
    pub names_users: bool,
    pub args: &'static [Arg],
    /// COMMAND INFO's command tips, as `name:value` or a bare word.
    pub tips: &'static [&'static str],
    /// (version, what changed), for COMMAND DOCS.
    pub history: &'static [(&'static str, &'static str)],
    /// (since version, the command to use instead), for COMMAND DOCS.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// What later versions of Redis have changed in the fields above, oldest first. See [`Spec::in_version`].
    pub revisions: &'static [(Change, Revision)],
}

/// A change in a command's description. None affects which keys the command uses, or whether it writes.
#[derive(Clone, Copy)]
pub enum Revision {
    Arity(i16),
    Gains(Flags),
    Loses(Flags),
    Keys(&'static [KeySpec]),
    Tips(&'static [&'static str]),
    Since(&'static str),
    /// As [`Spec::deprecated`].
    Deprecated(&'static str, &'static str),
}

impl Revision {
    /// For a command that changes a setting of a node or a connection, which a cluster's client repeats on every node.
    pub const FOR_ALL_NODES: &[(Change, Revision)] =
        &[(Change::RoutingTips, Revision::Tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]))];
}

/// The databases that a command uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Databases {
    /// The client's database, if the command is about data at all.
    Selected,
    /// The client's database, and the one at this argument.
    AlsoAt(usize),
    /// The client's database, and each one that follows `token` among the arguments from position `from` on.
    AlsoAfter {
        token: &'static str,
        from: usize,
    },
    /// Those that its arguments name.
    Named,
    /// The one that its argument names, which becomes the client's database.
    Selects,
    All,
}

impl Spec {
    /// For `..Spec::DEFAULT` in an item; name, group, arity and flags are always written out.
    pub const DEFAULT: Spec = Spec {
        name: "",
        group: Group::Generic,
        since: "1.0.0",
        summary: "",
        complexity: "O(1)",
        arity: 1,
        flags: Flags::NONE,
        acl: AclCategory::NONE,
        keys: &[],
        channels: Channels::None,
        member_at: 0,
        find_keys: None,
        route: Route::Keys,
        spans_databases: false,
        databases: Databases::Selected,
        fragments: None,
        divide: None,
        blind: false,
        ignores_values: false,
        inspects_old_value: false,
        before_image: None,
        dynamic_keys: None,
        linking: None,
        tailing: None,
        fieldset: None,
        decodes_value: false,
        grows: None,
        is_secret: None,
        names_users: false,
        args: &[],
        tips: &[],
        history: &[],
        deprecated: None,
        revisions: &[],
    };

    /// The index of the key among the arguments, if the command always has exactly one.
    pub fn only_key_at(&self) -> Option<usize> {
        match self.keys {
            [KeySpec { begin: BeginSearch::Index(at), find: FindKeys::Range { last: 0, .. }, .. }] => Some(*at as usize),
            _ => None,
        }
    }

    /// The description as a version of Redis has it. A node registers its commands in this form, so the checks before a command
    /// and COMMAND's replies agree.
    pub fn in_version(&self, version: Version) -> Spec {
        let mut spec = *self;
        for (_, revision) in self.revisions.iter().filter(|(change, _)| version.has(*change)) {
            match *revision {
                Revision::Arity(arity) => spec.arity = arity,
                Revision::Gains(flags) => spec.flags.0 |= flags.0,
                Revision::Loses(flags) => spec.flags.0 &= !flags.0,
                Revision::Keys(keys) => spec.keys = keys,
                Revision::Tips(tips) => spec.tips = tips,
                Revision::Since(since) => spec.since = since,
                Revision::Deprecated(since, instead) => spec.deprecated = Some((since, instead)),
            }
        }
        if spec.flags.has(Flags::BLOCKING) && version.has(Change::BlockingInScripts) {
            spec.flags.0 &= !Flags::NOSCRIPT.0;
        }
        spec
    }

    pub fn arity_matches(&self, argc: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity >= 0 { argc == arity } else { argc >= arity }
    }

    /// The written ACL categories and those that follow from the flags. [`Spec::acl_names`] adds that of an extension type.
    pub const fn acl_categories(&self) -> AclCategory {
        let (flags, mut acl) = (self.flags, self.acl);
        if flags.has(Flags::WRITE) {
            acl = acl.with(AclCategory::WRITE);
        }
        if flags.has(Flags::READONLY) && !acl.has(AclCategory::SCRIPTING) {
            acl = acl.with(AclCategory::READ);
        }
        if flags.has(Flags::ADMIN) {
            acl = acl.with(AclCategory::ADMIN).with(AclCategory::DANGEROUS);
        }
        if flags.has(Flags::PUBSUB) {
            acl = acl.with(AclCategory::PUBSUB);
        }
        if flags.has(Flags::BLOCKING) {
            acl = acl.with(AclCategory::BLOCKING);
        }
        // Redis puts a module's command in neither of these by its flags.
        if flags.has(Flags::MODULE) && matches!(self.group, Group::Extension(_)) {
            return acl;
        }
        acl.with(if flags.has(Flags::FAST) { AclCategory::FAST } else { AclCategory::SLOW })
    }

    /// The names of the command's ACL categories in the order of ACL CAT: those of [`Spec::acl_categories`], and that of its
    /// extension type.
    pub fn acl_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let identity = if let Group::Extension(identity) = self.group { Some(identity) } else { None };
        self.acl_categories().names(identity.into_iter())
    }
}

/// Which arguments are channels that a user needs a permission for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Channels {
    None,
    First,
    All,
    /// All are patterns of channels.
    Patterns,
}

/// How a client waits for additions to its command's first key, which it reads like those to a stream.
pub struct Tailing {
    /// Whether the command can be answered, given the key's value.
    pub has_news: fn(Args<'_>, Option<Value<'_>>) -> bool,
    /// The command with a fixed position in place of one such as `$`.
    pub args_to_repeat: fn(Args<'_>, Option<Value<'_>>) -> ArgsBuf,
    /// The command that answers after the timeout. `None`: the reply is fixed.
    pub args_at_timeout: fn(Args<'_>) -> Option<ArgsBuf>,
}

/// What a command has to do with the [fieldsets](crate::family::import) of its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FieldsetUse {
    Prepares,
    Discards,
    DiscardsAll,
    /// It names one. If the connection has that, the node runs the command's `Bound` form instead.
    Needs,
    /// Its last argument is a fieldset that the node has appended.
    Bound,
}

/// How to find keys that depend on the data.
#[derive(Clone, Copy)]
pub struct DynamicKeys {
    /// Whether a command with these arguments can use such keys.
    pub possible: fn(Args<'_>) -> bool,
    /// Returns the keys, given the value of the command's first key. The command's description and the settings decide whether
    /// its options are valid; with invalid options there are no keys.
    pub find: fn(&Spec, &Settings, Value<'_>, Args<'_>, KeyExists<'_>) -> KeyNames,
}

type KeyNames = Vec<Vec<u8>>;

/// Whether any shard has a key. Patterns can name far more keys than fit into memory, so only those that exist are listed.
pub type KeyExists<'a> = &'a dyn Fn(&[u8]) -> bool;

impl DynamicKeys {
    pub fn possible(&self, args: Args<'_>) -> bool {
        (self.possible)(args)
    }
}

/// Appends the keys that the command's handler uses. `Err` when the arguments make no sense (a bad key count).
pub fn key_uses(spec: &Spec, args: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    match spec.find_keys {
        Some(find) => find(args, out),
        None => keys_by_specs(spec, args, out),
    }
}

/// A command's keys; none if its arguments are wrong.
pub fn used_keys(spec: &Spec, args: Args<'_>) -> SmallVec<KeyUse, 2> {
    if let ([key], None, Some(index)) = (spec.keys, spec.find_keys, spec.only_key_at()) {
        return (index < args.len()).then_some(KeyUse { index, access: key.access }).into_iter().collect();
    }
    let mut uses = Vec::new();
    let _fails_without_keys = key_uses(spec, args, &mut uses);
    uses.into()
}

/// Appends the keys as COMMAND GETKEYS lists them: by the key specs alone where these are complete. Among them may be a key that
/// the handler does not use, such as that of the first of two STORE options.
pub fn listed_keys(spec: &Spec, args: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    let is_complete = |key: &KeySpec| !matches!(key.begin, BeginSearch::Unknown) && !key.access.has(KeyAccess::VARIABLE_FLAGS);
    if spec.keys.iter().all(is_complete) { keys_by_specs(spec, args, out) } else { key_uses(spec, args, out) }
}

fn keys_by_specs(spec: &Spec, args: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    for key_spec in spec.keys {
        uses_of(key_spec, args, out)?;
    }
    Ok(())
}

/// A function that appends a command's keys, or fails if the arguments name no valid keys.
pub(crate) type FindKeysBy = fn(Args<'_>, &mut Vec<KeyUse>) -> Result<(), InvalidKeys>;

/// Which shards a command needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// The shards of its keys. If that is one shard the command runs there. If there are several, their entries are locked and
    /// granted to one core, or each shard runs its fragment ([`Spec::fragments`]).
    Keys,
    /// Every shard runs the command on all its keys. [`Merge`] says how their replies are combined.
    AllShards(Merge),
    /// The shard that is encoded in the first argument after the name (a SCAN cursor).
    Cursor,
    /// The node itself; no shard.
    Node,
}

/// How a command falls into fragments. A shard's fragment is the same command with that shard's keys. No fragment may fail, and the reply
/// must not depend on the order of the fragments.
#[derive(Clone, Copy)]
pub struct PerKey {
    /// All arguments after the name form groups of this size, each beginning with a key.
    pub step: usize,
    pub merge: Merge,
}

impl PerKey {
    /// Whether the arguments are whole groups. Otherwise the command's handler has an error to report.
    pub fn fits(self, args: Args<'_>) -> bool {
        (args.len() - 1).is_multiple_of(self.step)
    }
}

/// What a function of [`Spec::divide`] can use. It is a trait because this file stands below the journals, which implement it.
pub trait Divide {
    /// The present value of a key in the command's database.
    fn held(&self, name: &[u8]) -> Option<Value<'_>>;

    /// Adds a command whose only key is its first argument.
    fn push(&mut self, args: &[&[u8]]);
}

/// How the replies of several shards become one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merge {
    /// Arrays are appended to each other.
    Concat,
    /// Each shard answers an array with a string or a null for each of its keys; these are put into the order of the keys.
    ByKey,
    /// Integers are added.
    Sum,
    /// All answer the same: the first one.
    First,
    /// The reply of a random shard; the probability is proportional to the number of keys.
    Random,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Flags(pub u32);

macro_rules! bits {
    ($type:ident { $($name:ident = $bit:expr, $text:expr;)* }) => {
        impl $type {
            pub const NONE: Self = Self(0);
            $(pub const $name: Self = Self(1 << $bit);)*
            /// In the order in which redis-server lists them. Those with an empty name are never shown.
            pub const NAMES: &'static [($type, &'static str)] = &[$(($type::$name, $text)),*];
            pub const fn with(self, other: Self) -> Self {
                Self(self.0 | other.0)
            }
            pub const fn has(self, other: Self) -> bool {
                self.0 & other.0 == other.0
            }
            pub const fn any(self, other: Self) -> bool {
                self.0 & other.0 != 0
            }
        }
        impl std::ops::BitOr for $type {
            type Output = Self;
            fn bitor(self, other: Self) -> Self {
                self.with(other)
            }
        }
    };
}

bits!(Flags {
    WRITE = 0, "write";
    READONLY = 1, "readonly";
    DENYOOM = 2, "denyoom";
    MODULE = 3, "module";
    ADMIN = 4, "admin";
    PUBSUB = 5, "pubsub";
    NOSCRIPT = 6, "noscript";
    BLOCKING = 7, "blocking";
    LOADING = 8, "loading";
    STALE = 9, "stale";
    SKIP_MONITOR = 10, "skip_monitor";
    SKIP_SLOWLOG = 11, "skip_slowlog";
    ASKING = 12, "asking";
    FAST = 13, "fast";
    NO_AUTH = 14, "no_auth";
    MAY_REPLICATE = 15, "";
    NO_MANDATORY_KEYS = 16, "no_mandatory_keys";
    NO_ASYNC_LOADING = 17, "no_async_loading";
    NO_MULTI = 18, "no_multi";
    MOVABLE_KEYS = 19, "movablekeys";
    ALLOW_BUSY = 20, "allow_busy";
    PROTECTED = 21, "";
    // SENTINEL: the command also exists in a Sentinel. With ONLY_SENTINEL as well, it does not exist in a data node.
    SENTINEL = 22, "";
    ONLY_SENTINEL = 23, "";
    TOUCHES_ARBITRARY_KEYS = 24, "";
    // kvcore's own flags, never shown. NO_QUEUE: inside MULTI the command runs at once instead of being queued. RUNS_QUEUE: EXEC.
    // SUBSCRIBED: allowed to a RESP2 client with subscriptions. NO_PAUSE: CLIENT PAUSE does not delay it.
    NO_QUEUE = 25, "";
    RUNS_QUEUE = 26, "";
    SUBSCRIBED = 27, "";
    NO_PAUSE = 28, "";
    // For use between servers; COMMAND DOCS says so.
    SYSTEM = 29, "";
    // Used as a health check (PING): refused, like writes, while the disk does not accept writes.
    HEALTH = 30, "";
    // A node command that looks at the whole data set (INFO, FT.SEARCH). A transaction with it holds all shards.
    SHOWS_KEYSPACE = 31, "";
});

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AclCategory(pub u32);

bits!(AclCategory {
    KEYSPACE = 0, "keyspace";
    READ = 1, "read";
    WRITE = 2, "write";
    SET = 3, "set";
    SORTEDSET = 4, "sortedset";
    LIST = 5, "list";
    HASH = 6, "hash";
    STRING = 7, "string";
    BITMAP = 8, "bitmap";
    HYPERLOGLOG = 9, "hyperloglog";
    GEO = 10, "geo";
    STREAM = 11, "stream";
    PUBSUB = 12, "pubsub";
    ADMIN = 13, "admin";
    FAST = 14, "fast";
    SLOW = 15, "slow";
    BLOCKING = 16, "blocking";
    DANGEROUS = 17, "dangerous";
    CONNECTION = 18, "connection";
    TRANSACTION = 19, "transaction";
    SCRIPTING = 20, "scripting";
    SEARCH = 21, "search";
});

impl AclCategory {
    /// The names of these categories and of those of `types`. As in Redis, a plain type's category follows `string`, and those of
    /// module types come last.
    pub(crate) fn names(self, types: impl Iterator<Item = &'static Identity> + Clone) -> impl Iterator<Item = &'static str> {
        let own = move |is_early: bool| {
            let is_named = move |category: AclCategory| self.has(category) && (category.0 <= Self::STRING.0) == is_early;
            Self::NAMES.iter().filter(move |(category, _)| is_named(*category)).map(|(_, name)| *name)
        };
        let of_types = |is_early: bool| {
            let types = types.clone().filter(move |identity| matches!(identity.rdb_id, RdbId::Plain(_)) == is_early);
            types.filter_map(|identity| identity.acl_category)
        };
        own(true).chain(of_types(true)).chain(own(false)).chain(of_types(false))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    Generic,
    String,
    List,
    Set,
    SortedSet,
    Hash,
    PubSub,
    Transactions,
    Connection,
    Server,
    Scripting,
    HyperLogLog,
    Cluster,
    Sentinel,
    Geo,
    Stream,
    Bitmap,
    Search,
    /// The commands of one of the [`TYPES`](crate::types::TYPES).
    Extension(&'static Identity),
}

impl Group {
    /// The name shown by COMMAND DOCS.
    pub const fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Hash => "hash",
            Group::PubSub => "pubsub",
            Group::Transactions => "transactions",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Scripting => "scripting",
            Group::HyperLogLog => "hyperloglog",
            Group::Cluster => "cluster",
            Group::Sentinel => "sentinel",
            Group::Geo => "geo",
            Group::Stream => "stream",
            Group::Bitmap => "bitmap",
            Group::Search => "search",
            Group::Extension(identity) => identity.group,
        }
    }
}

/// One argument in COMMAND DOCS' description of a command's syntax.
#[derive(Clone, Copy)]
pub struct Arg {
    pub name: &'static str,
    pub kind: ArgKind,
    pub token: Option<&'static str>,
    pub flags: ArgFlags,
    pub since: Option<&'static str>,
    pub deprecated: Option<&'static str>,
    /// The name since [`Change::RevisedDocs`].
    pub later_name: &'static str,
    /// What a syntax hint shows for the argument since then.
    pub display_text: &'static str,
    /// If set, the argument is described only by versions with (`true`) or without (`false`) that change.
    is_revised: Option<bool>,
}

impl Arg {
    pub const fn new(name: &'static str, kind: ArgKind) -> Self {
        Arg {
            name,
            kind,
            token: None,
            flags: ArgFlags::NONE,
            since: None,
            deprecated: None,
            later_name: name,
            display_text: name,
            is_revised: None,
        }
    }

    /// An optional argument that begins with a keyword.
    pub const fn option(name: &'static str, token: &'static str, kind: ArgKind) -> Self {
        Arg::new(name, kind).token(token).flags(ArgFlags::OPTIONAL)
    }

    /// Gives the argument another name since [`Change::RevisedDocs`].
    pub const fn renamed(mut self, name: &'static str) -> Self {
        (self.later_name, self.display_text) = (name, name);
        self
    }

    /// As [`Arg::renamed`], but syntax hints keep their text.
    pub const fn qualified(mut self, name: &'static str) -> Self {
        self.later_name = name;
        self
    }

    /// Marks the form that [`Change::RevisedDocs`] has replaced.
    pub const fn old_form(mut self) -> Self {
        self.is_revised = Some(false);
        self
    }

    /// Marks the form that [`Change::RevisedDocs`] has brought.
    pub const fn new_form(mut self) -> Self {
        self.is_revised = Some(true);
        self
    }

    /// Whether this version's COMMAND DOCS describes the argument.
    pub fn is_in(&self, version: Version) -> bool {
        self.is_revised.is_none_or(|is_revised| is_revised == version.has(Change::RevisedDocs))
    }

    pub const fn token(mut self, token: &'static str) -> Self {
        self.token = Some(token);
        self
    }

    pub const fn flags(mut self, flags: ArgFlags) -> Self {
        self.flags = flags;
        self
    }

    pub const fn since(mut self, version: &'static str) -> Self {
        self.since = Some(version);
        self
    }

    pub const fn deprecated(mut self, version: &'static str) -> Self {
        self.deprecated = Some(version);
        self
    }
}

#[derive(Clone, Copy)]
pub enum ArgKind {
    String,
    Integer,
    Double,
    /// A key, with the index of its key spec.
    Key(u8),
    Pattern,
    /// A pattern of key names, with the index of the key spec for what it names.
    KeyPattern(u8),
    UnixTime,
    PureToken,
    OneOf(&'static [Arg]),
    Block(&'static [Arg]),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ArgFlags(pub u32);

bits!(ArgFlags {
    OPTIONAL = 0, "optional";
    MULTIPLE = 1, "multiple";
    MULTIPLE_TOKEN = 2, "multiple_token";
});
