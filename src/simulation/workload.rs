//! Generates the clients' commands, and parses the replies.

use super::directives;
use super::extras::{self, Extras};
use super::families;
use super::memory;
use super::node::REGISTRY;
use super::random::Random;
use super::session::{Command, Does, Kind, Replies, Session};
use crate::core::registry::Run;
use crate::dispatch::keys::is_about_node;
use crate::observe::clock;
use kvshard::Args;
use kvshard::command::ArgsBuf;
use kvshard::family::generic::dump_payload;
use kvshard::keyspace::{ClientId, Value};

/// There are few keys, so that commands conflict. Keys with the same hash tag are always on one core.
pub(crate) const KEYS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "{t}1", "{t}2", "{u}1", "{u}2"];
pub(crate) const DATABASES: usize = 2;
/// The checks treat the function libraries as one more key. This is its index, after those of [`all_keys`].
pub(crate) const LIBRARIES: usize = DATABASES * KEYS.len();

/// Each key of each database.
pub(crate) fn all_keys() -> impl Iterator<Item = (usize, &'static str)> {
    (0..DATABASES).flat_map(|db| KEYS.iter().map(move |&key| (db, key)))
}

/// A key's index in [`all_keys`].
pub(crate) fn index_of(db: usize, key: &[u8]) -> Option<usize> {
    all_keys().position(|(of, name)| of == db && name.as_bytes() == key)
}

/// Returns a key's name and database, given its index in [`all_keys`].
pub(crate) fn key_name(key: usize) -> String {
    all_keys().nth(key).map_or("the function library".to_owned(), |(db, key)| format!("{key} in database {db}"))
}

/// Keys that mostly have values of one type, by the letter that stands for them in commands: strings, lists, sets, sorted sets, hashes, HyperLogLogs, streams.
/// `key` is the placeholder in the examples of extension types.
const TYPED: &[(&str, &[&str])] = &[
    ("s", &["a", "b", "{t}1"]),
    ("l", &["c", "d", "{t}2"]),
    ("e", &["e", "f", "{u}1"]),
    ("z", &["g", "{u}2"]),
    ("h", &["h", "a"]),
    ("p", &["b", "{u}1"]),
    ("x", &["d", "{t}2"]),
    ("key", &["f", "g", "{u}2"]),
];

/// `k` stands for any key, other letters for one of a type; `n` for a small number, `v` for a value, `d` for a database, `id` for that of a
/// stream's entry.
const COMMANDS: &[&str] = &[
    "GET s",
    "GET s",
    "GET s",
    "SET k u",
    "SET k v",
    "INCR s",
    "INCRBY s n",
    "APPEND s v",
    "STRLEN s",
    "GETSET s v",
    "GETDEL s",
    "SETNX k v",
    "DEL k",
    "DEL k k",
    "EXISTS k k k",
    "TYPE k",
    "MSET s v s v",
    "MSET s v k v s v",
    "MGET s s",
    "MGET k k k k",
    "MSETNX s v s v",
    "MSETEX 2 s v s v",
    "MSETEX 2 s v k v XX",
    "SET s v IFEQ v",
    "DELEX s IFNE v",
    "RENAME k k",
    "RENAMENX k k",
    "COPY k k",
    "COPY k k DB d REPLACE",
    "MOVE k d",
    "LPUSH l v",
    "RPUSH l v v",
    "LPOP l",
    "RPOP l n",
    "LLEN l",
    "LRANGE l 0 -1",
    "LMOVE l l LEFT RIGHT",
    "LMOVE l l RIGHT LEFT",
    "SADD e v v",
    "SREM e v",
    "SCARD e",
    "SISMEMBER e v",
    "SMOVE e e v",
    "SUNIONSTORE e e e",
    "SINTERSTORE e e e",
    "SDIFFSTORE e e e",
    "SINTERCARD 2 e e",
    "ZADD z n v",
    "ZINCRBY z n v",
    "ZSCORE z v",
    "ZCARD z",
    "ZRANGE z 0 -1 WITHSCORES",
    "ZPOPMIN z",
    "ZUNIONSTORE z 2 z e",
    "ZINTERSTORE z 2 z z",
    "HSET h v v",
    "HGET h v",
    "HLEN h",
    "HDEL h v",
    "HINCRBY h v n",
    "SETBIT s n 1",
    "BITCOUNT s",
    "BITOP OR s s s",
    "PFADD p v",
    "PFCOUNT p p",
    "PFMERGE p p p",
    "XADD x * v v",
    "XADD x * v v v v",
    "XRANGE x - +",
    "XLEN x",
    "XTRIM x MAXLEN n",
    "XGROUP CREATE x workers 0 MKSTREAM",
    "XREADGROUP GROUP workers me COUNT n STREAMS x >",
    "XPENDING x workers",
    "XAUTOCLAIM x workers you 0 0 COUNT n",
    "XADD x IDMP me n * v v",
    "SORT l ALPHA STORE l",
    "PERSIST k",
    "DBSIZE",
    "FLUSHDB",
    "SWAPDB 0 1",
    "PING",
];
/// The lines of `COMMANDS` whose replies the oracle cannot give exactly, and so cannot check inside a script's reply: one depends on
/// which expired keys have been removed, the other is not a shard's command.
const NOT_IN_SCRIPTS: &[&str] = &["DBSIZE", "PING"];
/// Commands that deal with expiry. `ms` stands for a short duration, `at` for a time in the near future or just past, `dump` for
/// a DUMP payload.
const EXPIRING: &[&str] = &[
    "PEXPIRE k ms",
    "PEXPIRE k ms",
    "PEXPIRE k ms NX",
    "PEXPIRE k ms GT",
    "PEXPIREAT k at",
    "PEXPIREAT k at LT",
    "EXPIRE k n",
    "EXPIRE k -1",
    "SET k v PX ms",
    "SET k v PXAT at",
    "SET k v PX ms GET",
    "SET k v KEEPTTL",
    "PSETEX k ms v",
    "GETEX s PX ms",
    "GETEX s PXAT at",
    "GETEX s PERSIST",
    "PERSIST k",
    "RESTORE k ms dump REPLACE",
    "RESTORE k at dump REPLACE ABSTTL",
    "PTTL k",
    "PEXPIRETIME k",
];
/// The first line of [`SCRIPT`].
pub(crate) const SHEBANG: &str = "#!lua";
/// A script that runs the commands in ARGV, each terminated by `|`, and returns their replies.
pub(crate) const SCRIPT: &str = "#!lua
local replies, command = {}, {}
for _, word in ipairs(ARGV) do
    if word == '|' then
        replies[#replies + 1] = redis.pcall(unpack(command))
        command = {}
    else
        command[#command + 1] = word
    end
end
return replies";
/// Index of the first key among EVAL's arguments.
const KEYS_AT: usize = 3;
/// Blocking commands, used outside of transactions.
const BLOCKING: &[&str] = &[
    "BLPOP l 0.01",
    "BRPOP l 0.05",
    "BLPOP l l l 0.03",
    "BLMOVE l l LEFT RIGHT 0.02",
    "BRPOPLPUSH l l 0.02",
    "BLMOVEM l l LEFT RIGHT 0.03 EXACTLY 2 BULK",
    "BZMOVE z z MIN 0.02 COUNT 2",
    "BLMPOP 0.01 2 l l LEFT",
    "BZPOPMIN z 0.01",
    "BZPOPMAX z z 0.02",
    "BZMPOP 0.01 2 z z MIN COUNT 2",
    "XREAD BLOCK 20 STREAMS x x $ $",
    "XREADGROUP GROUP workers me BLOCK 20 STREAMS x >",
    "XREADGROUP GROUP workers me COUNT 1 BLOCK 20 STREAMS x x > >",
];
const RARE: &[&str] = &["FLUSHALL", "BGREWRITEAOF", "BGSAVE", "INFO keyspace", "INFO replication", "CLIENT LIST"];
/// Administrative commands, used outside of transactions. `nothing` stands for an empty argument, `often` for a save after each
/// second with a change, `room` for a memory limit that fits a few keys.
const ADMINISTRATION: &[(&str, Does)] = &[
    ("SAVE", Does::Nothing),
    ("CONFIG SET save nothing", Does::Nothing),
    ("CONFIG SET save often", Does::Nothing),
    ("DEBUG SET-ACTIVE-EXPIRE 0", Does::ChangesExpiry),
    ("DEBUG SET-ACTIVE-EXPIRE 1", Does::Nothing),
    ("CONFIG SET maxmemory room", Does::ChangesMemory),
    ("CONFIG SET maxmemory 0", Does::ChangesMemory),
    ("CONFIG SET maxmemory-policy policy", Does::ChangesMemory),
    ("DEBUG RELOAD", Does::Reloads),
    ("DEBUG RELOAD", Does::Reloads),
    ("CONFIG SET appendfsync always", Does::ChangesSyncs),
    ("CONFIG SET appendfsync everysec", Does::ChangesSyncs),
    ("CONFIG SET appendfsync no", Does::ChangesSyncs),
];
/// A simulation uses only one of these two: loading an incomplete append-only file would leave a data set that the oracle does
/// not know.
const LOGGING: [(&str, Does); 2] = [("CONFIG SET appendonly yn", Does::ChangesLog), ("DEBUG LOADAOF", Does::Reloads)];
/// Connection commands, used outside of transactions. `c` stands for a client id.
const CONNECTIONS: &[(&str, Does)] = &[
    ("HELLO 3", Does::Speaks { resp3: true }),
    ("HELLO 2", Does::Speaks { resp3: false }),
    ("HELLO", Does::Nothing),
    ("RESET", Does::Resets),
    ("QUIT", Does::Quits),
    ("CLIENT REPLY OFF", Does::Replies(Replies::Off)),
    ("CLIENT REPLY SKIP", Does::Replies(Replies::SkipNext)),
    ("CLIENT NO-EVICT on", Does::Nothing),
    ("CLIENT UNBLOCK c", Does::Nothing),
    ("CLIENT UNBLOCK c TIMEOUT", Does::Nothing),
    ("CLIENT UNBLOCK c ERROR", Does::Nothing),
    ("CLIENT PAUSE n", Does::Pauses),
    ("CLIENT PAUSE n WRITE", Does::Pauses),
    ("CLIENT PAUSE 40 WRITE", Does::Pauses),
    ("CLIENT UNPAUSE", Does::Unpauses),
    ("CLIENT KILL ID c", Does::Kills),
    ("CLIENT KILL ID c SKIPME no", Does::Kills),
    ("CLIENT KILL TYPE normal", Does::Kills),
];
/// `ch` stands for a channel, `pt` for a pattern, `ev` for the channel of a key.
const CHANNELS: [&str; 2] = ["x", "y"];
const PATTERNS: [&str; 4] = ["*", "x*", "y*", "__keyspace@0__:*"];
/// The commands that a RESP2 subscriber may send.
const SUBSCRIBING: &[(&str, Does)] = &[
    ("SUBSCRIBE ch", Does::Subscribes(Kind::Channel)),
    ("SUBSCRIBE ch ev ch ev", Does::Subscribes(Kind::Channel)),
    ("PSUBSCRIBE pt", Does::Subscribes(Kind::Pattern)),
    ("PSUBSCRIBE pt pt", Does::Subscribes(Kind::Pattern)),
    ("SSUBSCRIBE ch", Does::Subscribes(Kind::Shard)),
    ("UNSUBSCRIBE", Does::Unsubscribes(Kind::Channel)),
    ("UNSUBSCRIBE ch ev", Does::Unsubscribes(Kind::Channel)),
    ("PUNSUBSCRIBE", Does::Unsubscribes(Kind::Pattern)),
    ("PUNSUBSCRIBE pt", Does::Unsubscribes(Kind::Pattern)),
    ("SUNSUBSCRIBE", Does::Unsubscribes(Kind::Shard)),
    ("PING", Does::Nothing),
    ("PING", Does::Nothing),
    ("RESET", Does::Resets),
    ("QUIT", Does::Quits),
];
/// The message gets its text from [`Channels`](super::channels::Channels).
const PUBLISHING: &[(&str, Does)] = &[("PUBLISH ch 0", Does::Publishes), ("SPUBLISH ch 0", Does::Publishes)];
pub(crate) const REPLY_ON: (&str, Does) = ("CLIENT REPLY ON", Does::Replies(Replies::On));
/// Commands that clients send while replies are off. `u` stands for a unique value, which shows which of them have run.
const UNHEARD: &[&str] = &["SET k u", "APPEND s u", "RPUSH l u", "SADD e u", "HSET h u v", "MSET s u s u", "MSET k u k u k u"];

/// No other word of digits has the length of such a value.
const UNIQUE_DIGITS: usize = 17;

pub(crate) fn is_unique(word: &[u8]) -> bool {
    word.len() == UNIQUE_DIGITS && word.iter().all(u8::is_ascii_digit)
}

/// The commands and keys that the clients of one simulation use. They are random subsets, so that commands conflict more often.
pub(crate) struct Grammar {
    commands: Vec<(&'static str, Does)>,
    connections: Vec<(&'static str, Does)>,
    administration: Vec<(&'static str, Does)>,
    /// CONFIG SET of other directives than those of `administration`.
    directives: Vec<&'static Command>,
    keys: Vec<&'static str>,
    /// Percentages of all commands: transactions, blocking commands, connection commands, subscriptions, and scripts.
    transactions: usize,
    blocking: usize,
    about_connections: usize,
    subscribing: usize,
    scripts: usize,
    /// Administrative commands per thousand commands.
    administrating: usize,
    /// `None`: the history has no extras.
    pub extras: Option<Extras>,
}

/// Draws at least `least` items from `all`, with replacement.
pub(crate) fn some<T: Copy>(random: &mut Random, all: &[T], least: usize) -> Vec<T> {
    let count = least + random.below(all.len() - least + 1);
    (0..count).map(|_| *random.pick(all)).collect()
}

impl Grammar {
    /// `may_load`: the append-only file always has the whole data set, unless clients switch it off.
    pub(crate) fn new(random: &mut Random, may_load: bool, extras: Option<Extras>) -> Grammar {
        let plain = COMMANDS.iter().map(|line| (*line, Does::Nothing));
        let mut all: Vec<_> = plain.chain([("SELECT d", Does::Selects)]).collect();
        let subscribing = [0, 2, 5, 10][random.below(4)];
        if subscribing > 0 {
            all.extend(PUBLISHING.repeat(10));
        }
        if random.chance(60) {
            all.extend(EXPIRING.repeat(1 + random.below(4)).iter().map(|line| (*line, Does::Nothing)));
        }
        let families = families::all();
        for _ in 0..random.below(3) {
            let lines: Vec<_> = families[random.below(families.len())].iter().map(|line| (*line, Does::Nothing)).collect();
            all.extend(lines.repeat(1 + random.below(4)));
        }
        let mut administration = some(random, ADMINISTRATION, 1);
        administration.push(LOGGING[usize::from(may_load && random.chance(50))]);
        Grammar {
            administration,
            directives: directives::some(random, 12),
            administrating: [0, 0, 6, 40][random.below(4)],
            commands: some(random, &all, 3),
            connections: some(random, CONNECTIONS, 1),
            keys: some(random, &KEYS, 2),
            transactions: [0, 4, 15][random.below(3)],
            blocking: [0, 3, 20][random.below(3)],
            about_connections: [0, 0, 2, 10][random.below(4)],
            subscribing,
            scripts: [0, 0, 5, 30][random.below(4)],
            extras,
        }
    }

    /// A grammar of only these `lines`, on a few keys. `scripts` percent of the commands are scripts.
    pub(crate) fn of(lines: &[&'static str], scripts: usize) -> Grammar {
        let does = |line: &str| match line {
            _ if line.starts_with("BL") => Does::Waits,
            _ if line.starts_with("PUBLISH") => Does::Publishes,
            _ => Does::Nothing,
        };
        Grammar {
            commands: lines.iter().map(|line| (*line, does(line))).collect(),
            connections: Vec::new(),
            administration: Vec::new(),
            directives: Vec::new(),
            keys: KEYS[..4].to_vec(),
            transactions: 0,
            blocking: 0,
            about_connections: 0,
            subscribing: 0,
            scripts,
            administrating: 0,
            extras: None,
        }
    }

    pub(crate) fn with_transactions(self, transactions: usize) -> Grammar {
        Grammar { transactions, ..self }
    }

    /// Clients use all keys, and `blocking` percent of their commands may block.
    pub(crate) fn with_blocking(self, blocking: usize) -> Grammar {
        Grammar { blocking, keys: KEYS.to_vec(), ..self }
    }

    /// Whether clients may shrink or drop a node's backlog.
    pub(crate) fn changes_backlog(&self) -> bool {
        self.administrating > 0 && self.directives.iter().any(|command| command.words[2].starts_with(b"repl-backlog"))
    }

    /// Whether clients may send DEBUG LOADAOF.
    pub(crate) fn loads_logs(&self) -> bool {
        self.administration.iter().any(|(line, _)| *line == "DEBUG LOADAOF")
    }

    /// Generates the next command for a client whose session state is `said`. `clients`: the ids of all clients.
    pub(crate) fn command(&self, random: &mut Random, said: &Session, clients: &[ClientId]) -> Command {
        let in_multi = said.queued.is_some();
        let extra = self.extras.as_ref().and_then(|extras| extras.line(random, said));
        let may_script = extra.is_none() && said.replies == Replies::On && (said.resp3 || said.subscriptions.is_empty());
        if may_script && random.chance(self.scripts) {
            return Command { words: self.script(random, in_multi), does: Does::RunsScript };
        }
        let (line, does) = if let Some(extra) = extra {
            extra
        } else if said.replies != Replies::On {
            if random.chance(30) { REPLY_ON } else { (*random.pick(UNHEARD), Does::Nothing) }
        } else if !in_multi && (random.chance(self.subscribing) || (!said.resp3 && !said.subscriptions.is_empty())) {
            *random.pick(SUBSCRIBING)
        } else if in_multi && random.chance(20) {
            if random.chance(85) {
                ("EXEC", Does::Runs)
            } else {
                *random.pick(&[("DISCARD", Does::Discards), ("RESET", Does::Resets)])
            }
        } else if !in_multi && random.chance(self.transactions) {
            if random.chance(60) { ("MULTI", Does::Begins) } else { ("WATCH k k", Does::Nothing) }
        } else if !in_multi && random.chance(self.blocking) {
            (*random.pick(BLOCKING), Does::Waits)
        } else if !in_multi && random.chance(self.about_connections) {
            *random.pick(&self.connections)
        } else if !in_multi && random.below(1000) < self.administrating {
            if random.chance(50) {
                return (*random.pick(&self.directives)).clone();
            }
            *random.pick(&self.administration)
        } else if !in_multi && random.below(500) == 0 {
            (*random.pick(RARE), Does::Nothing)
        } else {
            *random.pick(&self.commands)
        };
        let word = |word| match word {
            "c" => random.pick(clients).0.to_string().into_bytes(),
            word => self.word(random, word),
        };
        Command { words: line.split(' ').map(word).collect(), does }
    }

    /// Generates an EVAL that declares all, some or none of its keys.
    fn script(&self, random: &mut Random, in_multi: bool) -> Vec<Vec<u8>> {
        // A command that is under way while a script links keys may get TRYAGAIN, which the oracle cannot foresee.
        let has_rules = self.commands.iter().any(|(line, _)| line.starts_with("TS.CREATERULE"));
        let links = |line: &str| has_rules && (line.starts_with("TS.CREATERULE") || line.starts_with("RENAME"));
        let is_left_out = |line: &str| NOT_IN_SCRIPTS.contains(&line) || links(line) || line.starts_with("HIMPORT");
        let may_run = |(line, does): &&(&str, Does)| *does == Does::Nothing && !is_left_out(line);
        let all: Vec<&str> = self.commands.iter().filter(may_run).map(|(line, _)| *line).collect();
        let (mut keys, mut words) = (Vec::new(), Vec::new());
        let named = [100, 50, 0][random.below(3)];
        // Like a job queue's script, which declares one key with a hash tag and makes the others.
        let tagged: Vec<&str> = self.keys.iter().copied().filter(|key| key.starts_with("{t}")).collect();
        let has_tag = !tagged.is_empty() && random.chance(20);
        for _ in 0..1 + random.below(4) {
            let line = if all.is_empty() { "GET k" } else { *random.pick(&all) };
            let mut command: Vec<Vec<u8>> = line.split(' ').map(|word| self.word(random, word)).collect();
            for key in command.iter_mut().filter(|word| has_tag && is_key(word)) {
                *key = random.pick(&tagged).as_bytes().to_vec();
            }
            keys.extend(command.iter().skip(1).filter(|word| is_key(word) && random.chance(named)).cloned());
            words.extend(command);
            words.push(b"|".to_vec());
        }
        if has_tag {
            keys = vec![random.pick(&tagged).as_bytes().to_vec()];
        }
        // The script's text must mention a flush if it runs FLUSHALL, FLUSHDB or SWAPDB, unless that is its first command.
        let is_flush = |word: &Vec<u8>| word.starts_with(b"FLUSH") || *word == b"SWAPDB";
        let is_named = in_multi || words.iter().skip(1).any(is_flush) || random.chance(50);
        let text = if is_named && words.iter().any(is_flush) { format!("{SCRIPT} -- flush") } else { SCRIPT.to_owned() };
        // The node remembers which scripts needed all shards. Vary the text, so that it also sees unknown scripts.
        let text = if random.chance(50) { format!("{text} -- {}", random.below(1000)) } else { text };
        let (name, text) = match &self.extras {
            _ if has_tag || random.chance(30) => ("EVAL", unrolled(&keys, &words)),
            Some(extras) if !words.iter().any(is_flush) => extras.call(random, text),
            _ => ("EVAL", text),
        };
        let head = [name.into(), text.into_bytes(), keys.len().to_string().into_bytes()];
        head.into_iter().chain(keys).chain(words).collect()
    }

    fn word(&self, random: &mut Random, word: &str) -> Vec<u8> {
        match word {
            "k" => random.pick(&self.keys).as_bytes().to_vec(),
            "u" => format!("1{:0width$}", random.next() >> 20, width = UNIQUE_DIGITS - 1).into_bytes(),
            "compressible" => format!("text{}", random.below(30)).repeat(20 + 1700 * usize::from(random.chance(2))).into_bytes(),
            "nothing" => Vec::new(),
            "library" => extras::library(random).into_bytes(),
            "often" => b"1 1".to_vec(),
            "room" => memory::some_limit(random).into_bytes(),
            "policy" => memory::some_policy(random).into(),
            "yn" => ["yes", "no"][random.below(2)].into(),
            "ch" => random.pick(&CHANNELS).as_bytes().to_vec(),
            "pt" => random.pick(&PATTERNS).as_bytes().to_vec(),
            "ev" => format!("__keyspace@{}__:{}", random.below(DATABASES), random.pick(&self.keys)).into_bytes(),
            "ms" => random.below(30).to_string().into_bytes(),
            "at" => (clock::wall_ms() - 5 + random.below(30) as i64).to_string().into_bytes(),
            "id" if random.chance(50) => random.below(30).to_string().into_bytes(),
            "id" => (clock::wall_ms() - random.below(5) as i64).to_string().into_bytes(),
            "dump" => dump_payload(
                match random.below(30) {
                    15.. if self.extras.is_some() => Value::Short(b"so long that another thread has to run RESTORE for it"),
                    number => Value::Integer(number as i64),
                },
                Default::default(),
            ),
            "n" => random.below(9).to_string().into_bytes(),
            "v" => random.below(30).to_string().into_bytes(),
            "d" => random.below(DATABASES).to_string().into_bytes(),
            word => match TYPED.iter().find(|(letter, _)| *letter == word) {
                Some((_, keys)) if random.chance(90) => {
                    let known: Vec<&str> = keys.iter().copied().filter(|key| self.keys.contains(key)).collect();
                    if known.is_empty() { keys[0] } else { random.pick(&known) }.as_bytes().to_vec()
                }
                Some(_) => random.pick(&self.keys).as_bytes().to_vec(),
                None => word.as_bytes().to_vec(),
            },
        }
    }
}

pub(crate) fn is_key(word: &[u8]) -> bool {
    KEYS.iter().any(|key| key.as_bytes() == word)
}

/// A script that does what [`SCRIPT`] does with these `words`, and whose text shows its commands and which keys they use.
fn unrolled(keys: &[Vec<u8>], words: &[Vec<u8>]) -> String {
    let (mut text, mut arguments) = (format!("{SHEBANG}\nlocal replies = {{}}\n"), Vec::new());
    for (at, word) in words.iter().enumerate() {
        match keys.iter().position(|key| key == word) {
            _ if word == b"|" => {
                text += &format!("replies[#replies + 1] = redis.pcall({})\n", std::mem::take(&mut arguments).join(", "))
            }
            _ if arguments.is_empty() => arguments.push(format!("'{}'", word.escape_ascii())),
            Some(key) => arguments.push(format!("KEYS[{}]", key + 1)),
            None => arguments.push(format!("ARGV[{}]", at + 1)),
        }
    }
    text + "return replies"
}

/// The commands that a script runs.
pub(crate) fn commands_of_script<'a>(args: Args<'a>) -> Vec<Vec<&'a [u8]>> {
    let keys: usize = text(&args[2]).parse().expect("a number");
    let words: Vec<&[u8]> = args.iter().skip(KEYS_AT + keys).collect();
    let mut commands: Vec<Vec<&[u8]>> = words.split(|word| *word == b"|").map(<[_]>::to_vec).collect();
    commands.pop();
    commands
}

/// Converts a command's RESP2 reply to the form in which a script returns it.
pub(crate) fn as_of_script(reply: &[u8], resp3: bool) -> Vec<u8> {
    match reply {
        b"$-1\r\n" | b"*-1\r\n" => if resp3 { &b"_\r\n"[..] } else { b"$-1\r\n" }.to_vec(),
        [b'*', ..] => {
            let items = items(reply).expect("an array");
            let head = format!("*{}\r\n", items.len()).into_bytes();
            head.into_iter().chain(items.iter().flat_map(|item| as_of_script(item, resp3))).collect()
        }
        // Lua has no integers.
        [b':', digits @ .., b'\r', b'\n'] => {
            format!(":{}\r\n", kvshard::number::parse_i64(digits).expect("an integer") as f64 as i64).into_bytes()
        }
        _ => reply.to_vec(),
    }
}

pub(crate) fn shown(words: &[Vec<u8>]) -> String {
    shown_args(words.iter().map(Vec::as_slice))
}

pub(crate) fn shown_args<'a>(words: impl Iterator<Item = &'a [u8]>) -> String {
    let word = |word: &'a [u8]| match word.len() >= SCRIPT.len() - SHEBANG.len() {
        true if word.len() > SCRIPT.len() * 10 => format!("({} bytes)", word.len()).into(),
        true => format!("(script of {} bytes)", word.len()).into(),
        false => String::from_utf8_lossy(word),
    };
    words.map(word).collect::<Vec<_>>().join(" ")
}

pub(crate) fn text(reply: &[u8]) -> String {
    String::from_utf8_lossy(&reply[..reply.len().min(300)]).replace("\r\n", " ")
}

/// A command's arguments without the fieldset that the node may have appended. No value of a simulated client has a zero byte.
pub(crate) fn as_sent(args: Args<'_>) -> Args<'_> {
    let is_bound = args.is(0, "himport") && args.at(args.len() - 1).contains(&0);
    args.slice(0, args.len() - usize::from(is_bound))
}

/// Whether the node runs this command by itself, and the data set is not involved.
pub(crate) fn is_the_nodes(words: &[Vec<u8>]) -> bool {
    let names = ArgsBuf::from_slices(&words.iter().take(2).map(Vec::as_slice).collect::<Vec<_>>());
    REGISTRY.find(names.args()).is_none_or(|command| matches!(command.run, Run::Node(_)) && !is_about_node(command))
}

/// Whether the reply is an error with which the node refuses a command without running it.
pub(crate) fn is_refusal(reply: &[u8]) -> bool {
    let errors =
        ["-LOADING", "-MISCONF", "-EXECABORT", "-NOREPLICAS", "-READONLY", "-BUSY ", "-IOERR", "-ERR Function not found"];
    is_out_of_memory(reply) || errors.iter().any(|error| reply.starts_with(error.as_bytes()))
}

/// Whether the reply says that the node's memory is full. A command that finds its value too large has run, and is not meant.
pub(crate) fn is_out_of_memory(reply: &[u8]) -> bool {
    reply.starts_with(b"-OOM") && !reply.starts_with(b"-OOM the value")
}

/// Whether the reply says that a save or rewrite failed, or that another one is in progress.
pub(crate) fn is_not_saved(reply: &[u8]) -> bool {
    [&b"-ERR\r\n"[..], b"-ERR Background", b"-ERR Another child"].iter().any(|error| reply.starts_with(error))
}

/// The length of the reply that `bytes` begin with, if it is whole.
pub(crate) fn reply_len(bytes: &[u8]) -> Option<usize> {
    let line = bytes.iter().position(|byte| *byte == b'\n')? + 1;
    let number = || std::str::from_utf8(&bytes[1..line - 2]).ok()?.parse::<i64>().ok();
    let items = |count: i64| (0..count).try_fold(line, |at, _| Some(at + reply_len(bytes.get(at..)?)?));
    match bytes[0] {
        b'$' | b'=' => {
            let len = number()?;
            let end = if len < 0 { line } else { line + len as usize + 2 };
            (end <= bytes.len()).then_some(end)
        }
        b'*' | b'~' | b'>' => items(number()?),
        b'%' => items(2 * number()?),
        _ => Some(line),
    }
}

/// The parts of an array, set, map or message.
pub(crate) fn items(reply: &[u8]) -> Option<Vec<Vec<u8>>> {
    let start = reply.windows(2).position(|pair| pair == b"\r\n")? + 2;
    matches!(reply[0], b'*' | b'~' | b'%' | b'>').then(|| replies(&reply[start..]))
}

/// The elements of a Pub/Sub message. `None`: the reply is not a message.
pub(crate) fn message(reply: &[u8]) -> Option<Vec<Vec<u8>>> {
    let parts = items(reply).filter(|_| matches!(reply[0], b'*' | b'>'))?;
    let is_message = matches!(bulk(parts.first()?)?, b"message" | b"smessage" | b"pmessage");
    is_message.then(|| parts.iter().filter_map(|part| bulk(part).map(<[u8]>::to_vec)).collect())
}

/// The whole replies that `bytes` begin with.
pub(crate) fn replies(bytes: &[u8]) -> Vec<Vec<u8>> {
    let (mut replies, mut rest) = (Vec::new(), bytes);
    while let Some(len) = reply_len(rest) {
        replies.push(rest[..len].to_vec());
        rest = &rest[len..];
    }
    replies
}

/// The string of a reply; `None`: it is null.
pub(crate) fn bulk(reply: &[u8]) -> Option<&[u8]> {
    let start = reply.windows(2).position(|pair| pair == b"\r\n")? + 2;
    (start < reply.len()).then(|| &reply[start..reply.len() - 2])
}

/// The value of a numeric INFO field, or 0 if it is missing.
pub(crate) fn field(info: &[u8], name: &str) -> u64 {
    let text = String::from_utf8_lossy(info);
    let values = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    values.filter_map(|value| value.trim().parse().ok()).next().unwrap_or_default()
}

/// The value of an integer reply.
pub(crate) fn number(reply: &[u8]) -> Option<i64> {
    text(reply).trim().strip_prefix(':')?.parse().ok()
}

#[test]
fn clients_know_all_commands_on_keys() {
    // Two commands for Redis's own tests, and two about slots.
    const OTHERS: [&str; 4] = ["pfdebug", "pfselftest", "cluster", "trimslots"];
    let lines = [COMMANDS, EXPIRING, BLOCKING, RARE].concat().into_iter().chain(families::all().concat());
    let known: Vec<&str> = lines.filter_map(|line| line.split(' ').next()).chain(extras::names()).chain(OTHERS).collect();
    let names = kvshard::family::commands().filter_map(|command| command.spec.name.split('|').next());
    let missing: Vec<&str> = names.filter(|name| !known.iter().any(|known| known.eq_ignore_ascii_case(name))).collect();
    assert!(missing.is_empty(), "no simulated client says {missing:?}");
}
