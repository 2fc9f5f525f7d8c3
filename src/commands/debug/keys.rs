//! The subcommands of DEBUG about keys: OBJECT, HTSTATS, HTSTATS-KEY, LISTPACK, POPULATE, RELOAD, LOADAOF.

use super::{fetching, on_shards};
use crate::commands::persistence::refusal;
use crate::core::Core;
use crate::core::command::{Action, Call, Gather};
use crate::exchange::coordinator::Order;
use crate::exchange::persistence::{Reload, Saving};
use kvshard::codec::{Compression, encode_value};
use kvshard::family::generic::encoding;
use kvshard::keyspace::access::lru_idle_seconds;
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{Db, Value};
use kvshard::number::parse_i64;
use kvshard::tier::{Fetches, Intent};
use kvshard::{Args, Error, Reply, Shard};
use std::io::Write;
use std::ops::ControlFlow;

/// Describes a key, given its shard, database, name and the current time. `None`: there is no such key.
type Look<T> = fn(&mut Shard, usize, &[u8], i64) -> Option<T>;

/// Runs `look` on the core that owns the key, and replies with `answer`.
fn about_key<T: Send + 'static>(
    c: &mut Call<'_>,
    name: &[u8],
    look: Look<T>,
    answer: fn(T, &mut Reply<'_>) -> Result<(), Error>,
) -> Result<Action, Error> {
    let (db, name) = (c.client().db(), name.to_vec());
    let owner = c.core.view.hasher().shard_of(SlotId::of_key(&name));
    let slice = move |core: &mut Core, (): &mut ()| {
        let (shard, reads) = core.store.shard_and_reads().expect("the job waits for the shard");
        let mut fetches = Fetches::default();
        if let Some(Value::Stored(stored)) = shard.dbs()[db].value(&shard.hasher.key(&name)) {
            stored.fetch(Intent::Read, reads, &mut fetches);
        }
        if !fetches.are_done() {
            return Ok(ControlFlow::Continue(fetches));
        }
        shard.promote(db, &name)?;
        Ok(ControlFlow::Break(look(shard, db, &name, core.view.now())))
    };
    let gather = fetching::gather(c.core.view.node().cores, slice, move |parts, r| {
        answer(parts.into_iter().flatten().next().ok_or(Error::NoSuchKey)?, r)
    });
    on_shards(c, gather.on(vec![owner]))
}

pub(crate) fn object(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    about_key(c, args.at(0), describe, |description, r| {
        r.simple(&description);
        Ok(())
    })
}

/// LISTPACK. kvcore does not store small values as listpacks, so this prints their serialized form.
pub(crate) fn print_packed(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let look: Look<_> = |shard, db, name, _| {
        let value = shard.dbs()[db].value(&shard.hasher.key(name))?;
        Some(encoding(value, &shard.settings).starts_with("listpack").then(|| serialized(value, Compression::None)))
    };
    about_key(c, args.at(0), look, |bytes, r| {
        let bytes = bytes.ok_or(Error::Text("ERR Not a listpack encoded object."))?;
        let _may_be_closed = writeln!(std::io::stdout(), "{{total bytes {}}} {}", bytes.len(), bytes.escape_ascii());
        r.simple("Listpack structure printed on stdout");
        Ok(())
    })
}

fn serialized(value: Value<'_>, compression: Compression) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_value(value, compression, &mut bytes);
    bytes
}

/// `now`: milliseconds since 1970.
fn describe(shard: &mut Shard, db: usize, name: &[u8], now: i64) -> Option<String> {
    let key = shard.hasher.key(name);
    let address = shard.dbs()[db].address(&key)?;
    let value = shard.dbs()[db].value(&key)?;
    let access = shard.dbs()[db].access(&key)?;
    // Under an LFU policy the access field is a counter of uses, not a time.
    let idle = if shard.policy().is_lfu() { 0 } else { lru_idle_seconds(access, now) };
    let mut text = format!(
        "Value at:{address:#x} refcount:1 encoding:{} serializedlength:{} lru:{access} lru_seconds_idle:{idle}",
        encoding(value, &shard.settings),
        serialized(value, Compression::Lzf).len()
    );
    if let Value::List(list) = value {
        let (nodes, limit) = (list.chunks(), shard.settings.list_max_listpack_size);
        let average = list.len() as f64 / nodes.max(1) as f64;
        text.push_str(&format!(
            " ql_nodes:{nodes} ql_avg_node:{average:.2} ql_listpack_max:{limit} ql_compressed:{} ql_uncompressed_size:{}",
            u8::from(shard.settings.list_compress_depth > 0),
            list.bytes().max(list.uncompressed_bytes())
        ));
    }
    Some(text)
}

pub(crate) fn table_stats(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let number = parse_i64(args.at(0)).ok_or(Error::NotInteger)?;
    let databases = c.core.view.config().database_count() as usize;
    let db = usize::try_from(number).ok().filter(|&db| db < databases).ok_or(Error::Text("ERR Out of range database"))?;
    let job = move |core: &mut Core| {
        let db: &Db = &core.store.shard().expect("the job waits for the shard").dbs()[db];
        (db.len(), db.volatile(), db.table_bytes())
    };
    on_shards(
        c,
        Gather::all(job, |_, _, parts, r| {
            let mut text = String::from("[Dictionary HT]\n");
            for (shard, (keys, _, bytes)) in parts.iter().enumerate() {
                text.push_str(&format!("Shard {shard}: number of elements: {keys}, table bytes: {bytes}\n"));
            }
            text.push_str("[Expires HT]\n");
            for (shard, (_, volatile, _)) in parts.iter().enumerate() {
                text.push_str(&format!("Shard {shard}: number of elements: {volatile}, in the same table\n"));
            }
            r.verbatim("txt", text.as_bytes());
            Ok(())
        }),
    )
}

/// The elements and the table of a value.
pub(crate) fn value_table_stats(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let look: Look<_> = |shard, db, name, _| {
        let value = shard.dbs()[db].value(&shard.hasher.key(name))?;
        let elements = match value {
            Value::Hash(hash) => hash.len(),
            Value::Set(set) => set.len(),
            Value::SortedSet(zset) => zset.len(),
            _ => 0,
        };
        let has_table = matches!(encoding(value, &shard.settings), "hashtable" | "skiplist");
        Some(has_table.then(|| format!("Hash table 0 stats (main hash table):\n number of elements: {elements}\n")))
    };
    about_key(c, args.at(0), look, |stats, r| {
        let no_table = Error::Text("ERR The value stored at the specified key is not represented using an hash table");
        r.verbatim("txt", stats.ok_or(no_table)?.as_bytes());
        Ok(())
    })
}

/// Longest key that POPULATE makes, bytes; longer ones are cut, as in redis-server.
const POPULATED_KEY_MAX: usize = 127;

pub(crate) fn populate(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let positive = |word| {
        let number = parse_i64(word).and_then(|number| u64::try_from(number).ok());
        number.ok_or(Error::Text("ERR value is out of range, must be positive"))
    };
    let count = positive(args.at(0))?;
    let prefix = args.get(1).unwrap_or(b"key").to_vec();
    let size = args.get(2).map_or(Ok(0), positive)?;
    if size > c.core.view.config().proto_max_bulk_len {
        return Err(Error::StringTooLong);
    }
    let db = c.client().db();
    let job = move |core: &mut Core| {
        let (own, now) = (core.view.id(), core.view.now());
        let shard = core.store.shard_mut().expect("the job waits for the shard");
        for number in 0..count {
            let mut name = [&prefix, format!(":{number}").as_bytes()].concat();
            name.truncate(POPULATED_KEY_MAX);
            if shard.hasher.shard_of(SlotId::of_key(&name)) == own {
                shard.populate(db, &name, &populated_value(number, size as usize), now);
            }
        }
    };
    on_shards(c, Gather::all_ok(job).together())
}

/// `value:<number>`, cut or filled up with zeros to `size` bytes unless that is 0.
fn populated_value(number: u64, size: usize) -> Vec<u8> {
    let mut value = format!("value:{number}").into_bytes();
    if size != 0 {
        value.resize(size, 0);
    }
    value
}

/// Replaces the data in memory by the append-only file. Other clients get -LOADING meanwhile.
pub(crate) fn load_append_only(c: &mut Call<'_>, _args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let asker = c.asker();
    close_for_loading(c, Saving::Reload(Reload { asker, empties: true, replaces: false }))?;
    c.core.view.node().persistence.rdb().has_ended();
    Ok(order_when_still(Order::ReloadAppendOnly(asker)))
}

/// Reserves the node's single save slot, so that no other save runs. This starts the loading phase: other clients get -LOADING.
fn close_for_loading(c: &mut Call<'_>, saving: Saving) -> Result<(), Error> {
    if c.in_exec {
        return Err(Error::Text("ERR This DEBUG subcommand is not allowed inside a transaction"));
    }
    c.core.view.node().persistence.begin_save(saving).map_err(refusal)
}

fn order_when_still(order: Order) -> Action {
    Action::Reload(Box::new(move |core| {
        // If the coordinator is gone the node is ending.
        let _gone = core.view.node().to_coordinator.send(order);
    }))
}

/// Saves the data set and loads the file again, using the regular save and startup code. Other clients get -LOADING meanwhile.
pub(crate) fn reload(c: &mut Call<'_>, args: Args<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let (mut saves, mut reload) = (true, Reload { asker: c.asker(), empties: true, replaces: false });
    for index in 0..args.len() {
        match () {
            () if args.is(index, "merge") => reload.replaces = true,
            () if args.is(index, "noflush") => reload.empties = false,
            () if args.is(index, "nosave") => saves = false,
            () => return Err(Error::Text("ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.")),
        }
    }
    let saving = Saving::Reload(reload);
    close_for_loading(c, saving)?;
    if saves {
        return Ok(Action::Reload(Box::new(move |core| core.requests.save(saving))));
    }
    c.core.view.node().persistence.rdb().has_ended();
    Ok(order_when_still(Order::Reload(reload)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::Settings;
    use kvshard::keyspace::KeyHasher;

    #[test]
    fn populated_keys_are_described() {
        let hasher = KeyHasher::new([1, 2, 3, 4], 1);
        let mut shard = Shard::new(hasher, 2, Settings::default(), 7);
        for number in 0..100 {
            shard.populate(1, format!("key:{number}").as_bytes(), &populated_value(number, 0), 5_000_000);
        }
        shard.populate(1, b"key:1", &populated_value(2, 9), 5_000_000);
        assert_eq!(shard.dbs()[1].len(), 100);
        let text = describe(&mut shard, 1, b"key:1", 5_007_000).unwrap();
        assert!(text.contains("refcount:1 encoding:embstr serializedlength:8 lru:5000 lru_seconds_idle:7"), "{text}");
        assert_eq!(describe(&mut shard, 0, b"key:1", 5_007_000), None);
        shard.dbs()[1].check_invariants();
    }

    #[test]
    fn populated_values_have_the_size_asked_for() {
        assert_eq!(populated_value(7, 0), b"value:7");
        assert_eq!(populated_value(7, 3), b"val");
        assert_eq!(populated_value(7, 9), b"value:7\0\0");
    }
}
