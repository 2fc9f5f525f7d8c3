//! The version of Redis that a node reports (`redis-version`), and every reply that depends on it.
//!
//! Commands and options of later versions exist whatever the version is, and so do corrections of results that were plainly wrong.
//! [`Change`] lists the cases in which versions give different valid answers to the same request.

use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version(pub u8, pub u8, pub u8);

impl Version {
    /// The oldest version that kvcore matches, and that of the files which it writes.
    pub const BASE: Version = Version(7, 0, 15);
    /// The default of `redis-version`.
    pub const DEFAULT: Version = Version(7, 4, 0);

    /// Reads `major.minor.patch`.
    pub fn parse(text: &[u8]) -> Option<Version> {
        let mut parts = std::str::from_utf8(text).ok()?.split('.').map(|part| part.parse().ok());
        let version = Version(parts.next()??, parts.next()??, parts.next()??);
        parts.next().is_none().then_some(version)
    }

    /// The version as scripts see it: a byte for each part.
    pub fn number(self) -> u32 {
        u32::from_be_bytes([0, self.0, self.1, self.2])
    }

    #[inline]
    pub fn has(self, change: Change) -> bool {
        (self.0, self.1) >= change.since()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

macro_rules! changes {
    ($( $since:expr => { $( $(#[$doc:meta])* $change:ident, )* } )*) => {
        /// A change in the behaviour of Redis.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Change {
            $( $( $(#[$doc])* $change, )* )*
        }

        impl Change {
            #[inline]
            const fn since(self) -> (u8, u8) {
                match self {
                    $( $( Change::$change )|* => $since, )*
                }
            }
        }
    };
}

changes! {
    (7, 2) => {
        /// Doubles have their shortest form instead of 17 digits, in replies and in the commands of scripts.
        ShortestDoubles,
        /// CLIENT TRACKING follows the keys that a script reads, instead of those that it declares.
        TracksScriptReads,
        /// Scripts may call blocking commands, which answer at once.
        BlockingInScripts,
        /// A blocked command runs again when its key is filled: it is checked and counted then, and looks at all its keys.
        BlockedRunsAgain,
        /// A timeout that ends beyond the range of the clock is refused.
        TimeoutsInRange,
        /// LPOS refuses the one RANK that has no positive counterpart.
        RankInRange,
        /// A RESP3 client gets the reply to its PUBLISH before its own message.
        ReplyBeforeOwnMessage,
        /// A group's consumer is created by its first read or claim, not by its first delivery.
        ConsumerAtFirstRead,
        /// XSETID refuses an id below the greatest deleted one.
        SetIdMindsDeleted,
        /// The error for an odd number of XREAD's arguments names the command.
        UnbalancedNamesCommand,
        /// ACL rules for commands are shown as they were given, and new users have `sanitize-payload`.
        AclRulesAsGiven,
        /// Refusals by ACL have the same texts for clients, scripts and ACL DRYRUN.
        UnifiedAclErrors,
        /// Entries of ACL LOG have ids and times.
        AclLogIds,
        /// OBJECT ENCODING calls small lists and sets `listpack`.
        ListpackEncodings,
        /// ZADD makes a sorted set large beforehand if it is given more members than a small one holds.
        SortedSetSizedAhead,
        /// CLIENT LIST shows `lib-name` and `lib-ver` even if they are empty.
        ClientLibraryFields,
        /// TIME stands still in a transaction or script.
        TimeStandsInBlocks,
        /// HELLO changes nothing unless it succeeds.
        HelloAllOrNothing,
        /// The errors of `redis.log` and `redis.set_repl` have their later texts.
        LuaErrorTexts,
        /// Patterns of SENTINEL CONFIG GET match `loglevel`, and the error for a wrong form names several parameters.
        SentinelConfigForms,
        /// Command tips send changes of a node's settings to all nodes, and no longer divide MSETNX.
        RoutingTips,
        /// COMMAND DOCS has `display_text`, other names and forms of some arguments, and further deprecated commands.
        RevisedDocs,
        /// COMMAND GETKEYS takes a command without arguments.
        GetKeysOfBareCommand,
        /// CLUSTER SLOTS and CLUSTER SHARDS are answered during a load.
        SlotsWhileLoading,
    }
    (7, 4) => {
        /// ACL LOAD keeps the connections of users that still exist.
        AclLoadKeepsClients,
        /// LREM refuses the one count that has no positive counterpart.
        RemovalCountInRange,
        /// The slow log hides the names of users in ACL commands.
        RedactsUserNames,
        /// BITCOUNT and BITPOS check their arguments before they look for the key.
        BitArgumentsFirst,
        /// CLIENT LIST shows `watch`.
        ClientWatchField,
        /// Without memory, MULTI still queues commands that need none.
        QueuesReadsWithoutMemory,
        /// In a cluster, SORT takes patterns that map to the slot of its key.
        SortPatternsInCluster,
        /// A script that is refused in a cluster learns the cause.
        ClusterScriptErrors,
        /// A group's `lag` and `entries-read` allow for trimmed and deleted entries.
        StreamLag,
        /// WAIT has the flag and the ACL category `blocking`.
        WaitIsBlocking,
        /// The key specification of SINTERSTORE says that the destination is overwritten.
        IntersectionOverwrites,
    }
    (8, 0) => {
        /// In an expression of search, a division by zero is infinite instead of NaN, and the empty text is not equal to 0.
 StrictExpressions,
        /// HELLO names the built-in modules.
        ModulesInHello,
        /// Coordinates have the form of other doubles instead of 17 decimals.
        ShortestCoordinates,
        /// The error for an odd number of XREAD's arguments names `+`.
        UnbalancedNamesPlus,
        /// `redis.acl_check_cmd` refuses a wrong number of arguments.
        AclCheckMindsArity,
        /// HTTL and HPTTL have the tip `nondeterministic_output`.
        FieldTtlTips,
        /// INFO shows the section `threads` unasked.
        ThreadsSection,
        /// CLIENT LIST shows `io-thread`.
        ClientThreadField,
    }
    (8, 2) => {
        /// CLIENT LIST shows `tot-net-in`, `tot-net-out` and `tot-cmds`.
        ClientTotals,
    }
    (8, 6) => {
        /// XINFO STREAM always shows the fields about producers.
        StreamProducerFields,
        /// INFO shows the section `hotkeys` unasked.
        HotKeysSection,
    }
    (8, 8) => {
        /// SORT takes no score that is empty or begins with a space.
        SortRefusesBlanks,
        /// SET with a time in the past deletes the key, instead of leaving it to expire.
        PastSetDeletes,
        /// The error for an unknown command without arguments does not mention them.
        UnknownWithoutArguments,
        /// XINFO STREAM FULL shows `nacked-count`.
        StreamNackedCount,
        /// The subcommands of CLUSTER that show nodes are answered during a load.
        NodesWhileLoading,
        /// Subscriptions are refused above `maxmemory`.
        SubscribingNeedsMemory,
        /// INFO commandstats counts each command's entries in the slow log.
        SlowCallsByCommand,
        /// ACL CAT lists the categories of extension types, such as `array`.
        ExtensionCategories,
        /// Streams in DUMP payloads and files have [`Backlen::Shortest`](crate::codec::listpack::Backlen).
        ShortestBacklen,
    }
    (8, 10) => {
        /// An entry of SLOWLOG GET has the number of the command's arguments.
        SlowLogArgumentCount,
        /// COMMAND shows the flag `script_runner`.
        ScriptRunnerFlag,
    }
    (8, 12) => {
        /// An entry of SLOWLOG GET has a field for the command's CPU time.
        SlowLogCpuTime,
        /// BITFIELD publishes its event if it has only lengthened the string.
        FailedBitfieldEvent,
    }
    (9, 1) => {
        /// The same for the version that a Valkey replica reports.
        ShortestBacklenInValkey,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_three_bytes() {
        assert_eq!(Version::parse(b"7.0.15"), Some(Version::BASE));
        assert_eq!((Version::BASE.to_string(), Version::BASE.number()), ("7.0.15".to_owned(), 0x7000f));
        for text in ["", "7", "7.4", "7.4.0.1", "7.256.0", "7.x.0"] {
            assert_eq!(Version::parse(text.as_bytes()), None, "{text}");
        }
    }
}
