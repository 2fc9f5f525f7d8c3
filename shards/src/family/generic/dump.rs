//! DUMP and RESTORE: a value as bytes, for another server.
//!
//! ```text
//! type: u8   value as in an RDB file   RDB version: u16   CRC-64 of all before      (both little-endian)
//! ```

use crate::codec::commands::write_value;
use crate::codec::crc64::crc64;
use crate::codec::listpack::has_disputed;
use crate::codec::rdb::{Dialect, TEMPLATES_VERSION, VALKEY_VERSION, admit_payload, is_named_hash, unsupported};
pub use crate::codec::rdb::{dump_into, dump_payload};
use crate::codec::{Decoded, Reader, SKIPS_CHECKSUMS, ValueLimits, decode_value};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::effects::Effects;
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::stream::XGROUP_CREATE;
use crate::keyspace::{Key, Value};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::{NotifyFlags, Settings};
use crate::types::{Allowance, RESTORES_LINKS};
use crate::undo::reported;
use crate::value::Object;
use ahash::RandomState;
use std::sync::atomic::Ordering;

pub(crate) static DUMP: ShardCommand = Command {
    spec: Spec {
        name: "dump",
        group: Group::Generic,
        since: "2.6.0",
        summary: "Serializes a key's value.",
        complexity: "O(N) in the size of the value",
        arity: 2,
        flags: Flags::READONLY,
        acl: AclCategory::KEYSPACE,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        tips: &["nondeterministic_output"],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: dump,
};

fn dump(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let Settings { dialect, dumps_links, .. } = *x.settings();
    match x.get(&x.key(a.at(1))) {
        Some(Value::Extension(value)) if !dumps_links => {
            r.bulk(&dump_payload(Value::Extension(value.without_links().as_deref().unwrap_or(value)), dialect))
        }
        Some(value) => r.bulk(&dump_payload(value, dialect)),
        None => r.null(),
    }
    Ok(())
}

const FOOTER: usize = 10;

/// Another server's payload as kvcore would write it. For extension types, equal contents give equal bytes. `None`: RESTORE would
/// refuse the payload.
pub fn canonical_payload(payload: &[u8]) -> Option<Vec<u8>> {
    let limits = ValueLimits::new(&Settings::default(), &RandomState::with_seeds(1, 2, 3, 4));
    let mut decoded = decode(payload, &limits, None).ok()?;
    if let Decoded::Object(Object::Extension(value)) = &mut decoded {
        value.clear_statistics();
    }
    Some(dump_payload(decoded.into_entry(b"", None).value(), Dialect::Redis))
}

/// The type and value in a payload, and their dialect; `None` if its checksum is wrong.
fn checked_body(payload: &[u8]) -> Option<(&[u8], Dialect)> {
    let (body, footer) = payload.split_at_checked(payload.len().checked_sub(FOOTER)?)?;
    let (version, crc) = footer.split_first_chunk()?;
    let is_right = || crc == crc64(0, &payload[..payload.len() - 8]).to_le_bytes() || SKIPS_CHECKSUMS.load(Ordering::Relaxed);
    (omits_checksum(payload) || is_right()).then_some((body, Dialect::of_version(u16::from_le_bytes(*version))))
}

/// Whether the payload has a checksum of 0 on purpose. Redis 8.10 replicates HIMPORT SET as a RESTORE of such a payload.
fn omits_checksum(payload: &[u8]) -> bool {
    let Some(&[low, high, crc @ ..]) = payload.last_chunk::<FOOTER>() else { return false };
    crc == [0; 8] && (TEMPLATES_VERSION..VALKEY_VERSION).contains(&u16::from_le_bytes([low, high]))
}

/// What RESTORE and its form for the migration of slots have in common.
const RESTORING: Spec = Spec {
    complexity: "O(N) in the size of the value, O(N*log(N)) for sorted sets",
    arity: -4,
    acl: AclCategory::KEYSPACE.with(AclCategory::DANGEROUS),
    keys: &[KeySpec::one(1, KeyAccess::OW.with(KeyAccess::UPDATE))],
    args: &[
        Arg::new("key", ArgKind::Key(0)),
        Arg::new("ttl", ArgKind::Integer),
        Arg::new("serialized-value", ArgKind::String),
        Arg::new("replace", ArgKind::PureToken).token("REPLACE").flags(ArgFlags::OPTIONAL).since("3.0.0"),
        Arg::new("absttl", ArgKind::PureToken).token("ABSTTL").flags(ArgFlags::OPTIONAL).since("5.0.0"),
        Arg::new("seconds", ArgKind::Integer).token("IDLETIME").flags(ArgFlags::OPTIONAL).since("5.0.0"),
        Arg::new("frequency", ArgKind::Integer).token("FREQ").flags(ArgFlags::OPTIONAL).since("5.0.0"),
    ],
    decodes_value: true,
    linking: Some(RESTORES_LINKS),
    history: &[("3.0.0", "Option `REPLACE`."), ("5.0.0", "Option `ABSTTL`."), ("5.0.0", "Options `IDLETIME` and `FREQ`.")],
    ..Spec::DEFAULT
};

pub(crate) static RESTORE: ShardCommand = Command {
    spec: Spec {
        name: "restore",
        group: Group::Generic,
        since: "2.6.0",
        summary: "Creates a key from a serialized value.",
        flags: Flags::WRITE.with(Flags::DENYOOM),
        before_image: Some(reported),
        ..RESTORING
    },
    run: restore,
};

pub(crate) static RESTORE_ASKING: ShardCommand = Command {
    spec: Spec {
        name: "restore-asking",
        group: Group::Server,
        since: "3.0.0",
        summary: "RESTORE for the migration of cluster slots.",
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::ASKING).with(Flags::SYSTEM),
        before_image: Some(reported),
        ..RESTORING
    },
    run: restore,
};

#[derive(Default)]
struct RestoreOptions {
    replace: bool,
    absolute: bool,
    idle_seconds: Option<i64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    fn parse(a: Args<'_>) -> Result<Self, Error> {
        let mut options = RestoreOptions::default();
        let mut at = 4;
        while at < a.len() {
            if a.is(at, "replace") {
                options.replace = true;
            } else if a.is(at, "absttl") {
                options.absolute = true;
            } else if a.is(at, "idletime") && at + 1 < a.len() && options.frequency.is_none() {
                at += 1;
                let idle = parse_i64(a.at(at)).ok_or(Error::NotInteger)?;
                options.idle_seconds = Some(idle);
                if idle < 0 {
                    return Err(Error::Text("ERR Invalid IDLETIME value, must be >= 0"));
                }
            } else if a.is(at, "freq") && at + 1 < a.len() && options.idle_seconds.is_none() {
                at += 1;
                let frequency = parse_i64(a.at(at)).ok_or(Error::NotInteger)?;
                let invalid = Error::Text("ERR Invalid FREQ value, must be >= 0 and <= 255");
                options.frequency = Some(u8::try_from(frequency).map_err(|_| invalid)?);
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }

    /// The access clock of the restored key: from the options, if they have what the eviction policy uses.
    fn access(&self, x: &Exec<'_>) -> u32 {
        let fresh = x.shard.fresh_access(x.now);
        match (x.settings().maxmemory_policy.is_lfu(), self.frequency, self.idle_seconds) {
            (true, Some(frequency), _) => fresh & !0xFF | u32::from(frequency),
            (false, _, Some(idle)) => fresh.wrapping_sub(idle as u32) & 0xFF_FFFF,
            _ => fresh,
        }
    }
}

fn restore(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let options = RestoreOptions::parse(a)?;
    let key = x.key(a.at(1));
    if !options.replace && x.exists(&key) {
        return Err(Error::Text("BUSYKEY Target key name already exists."));
    }
    let ttl_ms = parse_i64(a.at(2)).ok_or(Error::NotInteger)?;
    if ttl_ms < 0 {
        return Err(Error::Text("ERR Invalid TTL value, must be >= 0"));
    }
    let allowance = x.limits_expansion().then(|| x.allowance());
    x.shard.stats.checked_payloads += 1;
    let value = decode(a.at(3), &ValueLimits::new(x.settings(), x.shard.hasher.state()), allowance)?;
    let base_ms = if options.absolute { 0 } else { x.now };
    // As in Redis, a time beyond the range of an i64 wraps around.
    let expiry = (ttl_ms != 0).then(|| ttl_ms.wrapping_add(base_ms));
    let old_type = x.type_to_overwrite(&key);
    let replaced = options.replace && x.delete_even_expired(&key);
    r.ok();
    if expiry.is_some_and(|at_ms| x.is_past(at_ms)) {
        if replaced {
            x.changed(&key);
            x.effect(&[b"DEL", key.bytes]);
            x.event(NotifyFlags::GENERIC, "del", &key);
        }
        return Ok(());
    }
    let mut entry = value.into_entry(key.bytes, expiry);
    entry.set_access(options.access(x));
    x.shard.schemas.fit_entry(&mut entry, &x.shard.settings, x.shard.hasher.state());
    entry.extension_mut().into_iter().for_each(|value| value.bind(key.bytes, x.shard.hasher.links()));
    let is_disputed_stream = matches!(entry.value(), Value::Stream(stream) if stream.has_disputed());
    // The client's payload may have a listpack that ends the process of another server that replays it, or a form that only the
    // latest servers read.
    let is_unfit = |payload: &[u8]| has_disputed(entry.value()) || is_named_hash(payload[0]) || omits_checksum(payload);
    let needs_payload = x.wants_effects() && !is_disputed_stream && is_unfit(a.at(3));
    let own_payload = needs_payload.then(|| dump_payload(entry.value(), x.settings().dialect));
    x.put(&key, entry);
    let made_absolute = expiry.filter(|_| !options.absolute);
    if x.wants_effects() && is_disputed_stream {
        give_stream_as_commands(x, &key);
    } else if x.wants_effects() && (made_absolute.is_some() || own_payload.is_some()) {
        let mut digits = itoa::Buffer::new();
        let mut effect: Vec<&[u8]> = a.iter().collect();
        effect[3] = own_payload.as_deref().unwrap_or(a.at(3));
        if let Some(at_ms) = made_absolute {
            effect[2] = digits.format(at_ms).as_bytes();
            effect.push(b"ABSTTL");
        }
        x.effect(&effect);
    }
    x.changed(&key);
    x.event(NotifyFlags::GENERIC, "restore", &key);
    x.overwritten(&key, old_type);
    Ok(())
}

/// Records the commands that build a restored stream. With a disputed string, no payload suits all replicas.
fn give_stream_as_commands(x: &mut Exec<'_>, key: &Key<'_>) {
    let Some(entry) = x.shard.dbs[x.db].find(key) else { return };
    let mut commands = Effects::default();
    commands.push_written(x.db, |out, ended| write_value(key.bytes, entry.value(), entry.expiry(), out, ended));
    x.effect(&[b"DEL", key.bytes]);
    let mut ranges = Vec::new();
    for command in commands.iter() {
        let args = command.args(&mut ranges);
        let words = Vec::from_iter(args.iter());
        // The subcommands of XGROUP have their key at the same position.
        if args.is(0, "xgroup") { x.effect_of(&XGROUP_CREATE.spec, &words) } else { x.effect(&words) }
    }
}

/// Decodes the value. Bytes after it are ignored, as in redis-server.
fn decode<'a>(payload: &'a [u8], limits: &ValueLimits, allowance: Option<Allowance>) -> Result<Decoded<'a>, Error> {
    let (body, dialect) = checked_body(payload).ok_or(Error::Text("ERR DUMP payload version or checksum are wrong"))?;
    if let Some(what) = body.split_first().and_then(|(kind, value)| unsupported(*kind, value)) {
        return Err(Error::Owned(format!("ERR Bad data format: kvcore cannot hold {what}. Keep this key on another server.")));
    }
    if let Some(allowance) = allowance {
        admit_payload(body, dialect, allowance)?;
    }
    let mut reader = Reader::new(body);
    let value = reader.byte().and_then(|kind| decode_value(kind, dialect, &mut reader, limits));
    value.map_err(|_| Error::Text("ERR Bad data format"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ArgsBuf;
    use crate::family::testing::Session;
    use crate::keyspace::ClientId;
    use crate::settings::EvictionPolicy;

    fn payload(s: &mut Session, name: &[u8]) -> Vec<u8> {
        let key = s.shard.hasher.key(name);
        dump_payload(s.shard.dbs[s.db].value(&key).unwrap(), Dialect::Redis)
    }

    fn restore(s: &mut Session, key: &str, ttl: &str, payload: &[u8], options: &[&str]) -> String {
        let mut args = ArgsBuf::from_slices(&[b"RESTORE", key.as_bytes(), ttl.as_bytes(), payload]);
        options.iter().for_each(|option| args.push(option.as_bytes()));
        s.run_args(args.args())
    }

    #[test]
    fn the_documented_payload() {
        let mut s = Session::new();
        s.run("SET mykey 10");
        assert_eq!(payload(&mut s, b"mykey"), b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb");
        assert!(s.run("DUMP mykey").starts_with("$13 "));
        assert_eq!(s.run("DUMP none"), "$-1");
    }

    #[test]
    fn restoring() {
        let mut s = Session::new();
        s.run("SET a hello");
        let dumped = payload(&mut s, b"a");
        let mut check = |key: &str, ttl: &str, options: &[&str], want: &str| {
            assert_eq!(restore(&mut s, key, ttl, &dumped, options), want, "{key} {ttl} {options:?}");
        };
        check("a", "0", &[], "-BUSYKEY Target key name already exists.");
        check("a", "x", &[], "-BUSYKEY Target key name already exists.");
        check("a", "x", &["REPLACE"], "-ERR value is not an integer or out of range");
        check("b", "-1", &[], "-ERR Invalid TTL value, must be >= 0");
        check("b", "0", &["IDLETIME", "-1"], "-ERR Invalid IDLETIME value, must be >= 0");
        check("b", "0", &["FREQ", "256"], "-ERR Invalid FREQ value, must be >= 0 and <= 255");
        check("b", "0", &["FREQ", "1", "IDLETIME", "1"], "-ERR syntax error");
        check("b", "0", &["FREQ"], "-ERR syntax error");
        check("b", "0", &[], "+OK");
        check("c", "1000", &["idletime", "77"], "+OK");
        check("d", "1700000005000", &["ABSTTL"], "+OK");
        check("e", "5", &["ABSTTL"], "+OK");
        check("a", "5", &["ABSTTL", "REPLACE"], "+OK");
        s.check(&[
            ("GET b", "$5 hello"),
            ("PTTL c", ":1000"),
            ("OBJECT IDLETIME c", ":77"),
            ("PTTL d", ":5000"),
            ("EXISTS e a", ":0"),
        ]);
        let effects: Vec<String> = s.effects().iter().map(|e| e.replace(&*String::from_utf8_lossy(&dumped), "DATA")).collect();
        assert_eq!(
            effects,
            [
                "SET a hello",
                "RESTORE b 0 DATA",
                "RESTORE c 1700000001000 DATA idletime 77 ABSTTL",
                "RESTORE d 1700000005000 DATA ABSTTL",
                "DEL a",
            ]
        );
        s.shard.settings.maxmemory_policy = EvictionPolicy::AllkeysLfu;
        assert_eq!(restore(&mut s, "f", "0", &dumped, &["FREQ", "200"]), "+OK");
        s.check(&[("OBJECT FREQ f", ":200")]);
    }

    #[test]
    fn who_has_watched_an_expired_key_does_not_mind_that_it_goes() {
        let mut s = Session::new();
        s.run("SET old 1 PX 5");
        s.run("SET new 1");
        s.now += 6;
        let dumped = payload(&mut s, b"new");
        for (client, key) in [(1, b"old"), (2, b"new")] {
            s.shard.watch_key(ClientId(client), 0, key, s.now);
            let key = str::from_utf8(key).unwrap();
            assert_eq!(restore(&mut s, key, "1", &dumped, &["REPLACE", "ABSTTL"]), "+OK");
        }
        assert_eq!([1, 2].map(|client| s.shard.watch.is_dirty(ClientId(client))), [false, true]);
    }

    #[test]
    fn what_is_no_payload_is_refused() {
        let mut s = Session::new();
        s.run("SET a hello");
        let good = payload(&mut s, b"a");
        const CHECKSUM: &str = "-ERR DUMP payload version or checksum are wrong";
        assert_eq!(restore(&mut s, "b", "0", b"", &[]), CHECKSUM);
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 4;
            assert_eq!(restore(&mut s, "b", "0", &bad, &[]), CHECKSUM, "byte {at}");
        }
        let sealed = |body: &[u8], version: u16| {
            let mut bytes = [body, &version.to_le_bytes()].concat();
            let crc = crc64(0, &bytes);
            bytes.extend_from_slice(&crc.to_le_bytes());
            bytes
        };
        assert_eq!(restore(&mut s, "later", "0", &sealed(b"\x00\x01a", 20), &[]), "+OK");
        for body in [&b""[..], b"\x00", b"\x00\x05a", b"\x02\x00", b"\xff"] {
            assert_eq!(restore(&mut s, "b", "0", &sealed(body, 10), &[]), "-ERR Bad data format", "{body:?}");
        }
        assert!(restore(&mut s, "b", "0", &sealed(b"\x07\x01", 10), &[]).contains("cannot hold a value of the module type"));
        assert_eq!(restore(&mut s, "b", "0", &sealed(b"\x00\x01a", 6), &[]), "+OK");
        s.check(&[("GET b", "$1 a")]);
    }
}
