//! What every listed type must do, checked with its examples.

pub(crate) mod pile;
pub(crate) mod transcript;

use super::{DataType, Description, Digest, RdbId, TYPES, acl_categories, names};
use crate::codec::commands::{ITEMS_PER_COMMAND, PartStart, write_part, write_value};
use crate::codec::crc64::crc64;
use crate::codec::rdb::file::{Cause, Checksum, Event, FileReader, Records, encode_record};
use crate::codec::rdb::{Compression, Dialect, Reader, Sliced, ValueLimits, decode_value, encode_value, unsupported};
use crate::codec::sink::parts_of;
use crate::codec::sliced_commands::SlicedCommands;
use crate::command::{ArgsBuf, Flags, Group, key_uses};
use crate::effects::Effects;
use crate::family::generic::{canonical_payload, dump_payload};
use crate::family::testing::{Session, lookup, words};
use crate::keyspace::cut::CutForm;
use crate::keyspace::long_record::testing::Collector;
use crate::keyspace::{NewerForm, Value};
use crate::random::Random;
use crate::settings::{EvictionPolicy, NotifyFlags};
use crate::undo::Undo;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

/// How often `grow` runs for a large value.
const LARGE: usize = 2000;
/// The RDB version and the checksum at the end of a DUMP payload.
const FOOTER: usize = 10;

/// An example with its placeholders filled in.
fn line(example: &str, key: &str, count: usize, random: &mut Random) -> String {
    let word = |word: &str| match word {
        "key" => key.to_owned(),
        "n" => random.below(9).to_string(),
        "v" => random.below(30).to_string(),
        "i" => count.to_string(),
        "far" => (count * 100_000).to_string(),
        word => word.to_owned(),
    };
    example.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

/// A session whose key `k` has the type's example, grown `size` times.
fn built(description: &Description, size: usize) -> Session {
    let (mut s, mut random, examples) = (Session::new(), Random::new(1), &description.examples);
    // Otherwise the examples of bitmaps make a string of a missing key.
    s.shard.settings.bitmap_default_roaring = true;
    let first = examples.large.filter(|_| size == LARGE).unwrap_or(examples.build[0]);
    for (count, example) in
        [&first].into_iter().chain(&examples.build[1..]).map(|example| (0, *example)).chain((0..size).map(|i| (i, examples.grow)))
    {
        let line = line(example, "k", count, &mut random);
        let reply = s.run(&line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    s
}

/// A random one of the type's writing examples.
fn modification(description: &Description, key: &str, random: &mut Random) -> String {
    let examples = description.examples.modify;
    line(examples[random.below(examples.len() as u64) as usize], key, 0, random)
}

/// Calls `check` for each type with sessions whose key `k` has a small, a large and several modified values.
fn for_each_value(mut check: impl FnMut(&'static Description, &mut Session)) {
    for description in TYPES {
        let mut random = Random::new(2);
        for (size, changes) in [(0, 0), (LARGE, 0), (0, 3), (0, 10), (5, 30), (LARGE, 10)] {
            let mut s = built(description, size);
            (0..changes).for_each(|_| _ = s.run(&modification(description, "k", &mut random)));
            if value(&s, "k").is_some() {
                check(description, &mut s);
            }
        }
    }
}

fn value<'a>(s: &'a Session, key: &str) -> Option<Value<'a>> {
    s.shard.dbs[0].value(&s.shard.hasher.key(key.as_bytes()))
}

fn extension<'a>(s: &'a Session, key: &str) -> &'a dyn DataType {
    let Some(Value::Extension(value)) = value(s, key) else { panic!("{key} has no extension type") };
    value
}

/// Stands in for SHA-1.
#[derive(Default)]
struct Sum(u64);

impl Digest for Sum {
    fn mix(&mut self, bytes: &[u8]) {
        self.0 = hashed((self.0, bytes));
    }

    fn xor(&mut self, bytes: &[u8]) {
        self.0 ^= hashed(bytes);
    }

    fn xor_mixed(&mut self, parts: &[&[u8]]) {
        self.0 ^= hashed(parts);
    }
}

fn hashed(content: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}

fn digest(value: &dyn DataType) -> u64 {
    let mut sum = Sum::default();
    value.digest(&mut sum);
    sum.0
}

/// All that can be seen of a key: hashes of its DUMP and its digest, and the replies to the type's reading examples.
fn state(description: &Description, s: &mut Session, key: &str) -> Option<(u64, u64, Vec<String>)> {
    // An encoding may repeat its key.
    let mut unnamed = value(s, key).map(|_| extension(s, key).copy())?;
    unnamed.rename(b"");
    let dump = hashed(dump_payload(Value::Extension(&*unnamed), Dialect::Redis));
    let digest = digest(extension(s, key));
    let mut random = Random::new(3);
    Some((dump, digest, description.examples.read.iter().map(|example| s.run(&line(example, key, 0, &mut random))).collect()))
}

/// An RDB version in whose dialect the value's type byte has its meaning.
fn version_of(body: &[u8]) -> u16 {
    super::of_value_type(body[0]).map_or(10, |description| description.identity.rdb_version)
}

/// The header of a file that can hold the type.
fn header(description: &Description) -> Vec<u8> {
    let is_valkey = Dialect::of_version(description.identity.rdb_version).is_valkey();
    if is_valkey { b"VALKEY081".to_vec() } else { b"REDIS0010".to_vec() }
}

/// RESTORE of a type byte and an encoded value, with a right checksum.
fn restore(s: &mut Session, key: &str, body: &[u8]) -> String {
    let mut payload = [body, &version_of(body).to_le_bytes()].concat();
    payload.extend(crc64(0, &payload).to_le_bytes());
    s.run_args(ArgsBuf::from_slices(&[b"RESTORE", key.as_bytes(), b"0", &payload, b"REPLACE"]).args())
}

/// The DUMP payload of `k` without its footer.
fn body(s: &Session) -> Vec<u8> {
    let payload = dump_payload(value(s, "k").unwrap(), Dialect::Redis);
    payload[..payload.len() - FOOTER].to_vec()
}

fn replay(effects: &Effects, s: &mut Session) {
    for effect in effects.iter() {
        let reply = s.run_args(effect.args(&mut Vec::new()));
        assert!(!reply.starts_with('-'), "{}: {reply}", effect.resp.escape_ascii());
    }
}

/// Whether the type's values are a single allocation, which is moved and freed in one step.
fn is_one_block(description: &Description) -> bool {
    description.identity == super::t_digest::T_DIGEST.identity
}

fn limits(s: &Session) -> ValueLimits {
    ValueLimits::new(&s.shard.settings, s.shard.hasher.state())
}

#[test]
fn names_and_numbers_are_distinct() {
    assert_eq!(names().collect::<BTreeSet<_>>().len(), names().count());
    assert_eq!(acl_categories().collect::<BTreeSet<_>>().len(), acl_categories().count());
    let id = |description: &&Description| match description.identity.rdb_id {
        RdbId::Plain(value_type) => vec![value_type],
        RdbId::Module { name, written, read } => {
            assert!(read.contains(&written) && read.iter().all(|version| *version < 1024));
            name.to_vec()
        }
    };
    assert_eq!(TYPES.iter().map(id).collect::<BTreeSet<_>>().len(), TYPES.len());
}

#[test]
fn examples_use_every_command() {
    for Description { identity, commands, examples, .. } in TYPES {
        let spec_of = |example: &str| &lookup(words(example).args()).expect(example).spec;
        for spec in commands.iter().map(|command| &command.spec) {
            assert_eq!(spec.group, Group::Extension(identity), "{}", spec.name);
            assert!(identity.acl_category.is_none_or(|own| spec.acl_names().any(|name| name == own)));
            assert!(examples.lines().any(|example| spec_of(example).name == spec.name), "{} has no example", spec.name);
        }
        assert!(examples.modify.iter().all(|example| spec_of(example).flags.has(Flags::WRITE)));
        assert!(examples.read.iter().all(|example| !spec_of(example).flags.has(Flags::WRITE)));
        // The simulated node has further placeholders, which an example must not use by accident.
        let is_placeholder = |word: &&str| word.bytes().all(|byte| byte.is_ascii_lowercase());
        for word in examples.lines().flat_map(|example| example.split(' ')).filter(is_placeholder) {
            assert!(["key", "n", "v"].contains(&word), "{}: '{word}' is no placeholder", identity.name);
        }
    }
}

#[test]
fn commands_on_any_key_know_the_type() {
    for_each_value(|description, s| {
        let (name, encoding, before) = (description.identity.name, extension(s, "k").encoding(), state(description, s, "k"));
        s.check(&[
            ("TYPE k", &format!("+{name}")),
            ("OBJECT ENCODING k", &format!("${} {encoding}", encoding.len())),
            ("SET other 1", "+OK"),
            (&format!("SCAN 0 TYPE {name}"), "*2 $1 0 *1 $1 k"),
            ("EXPIRE k 100", ":1"),
            ("RENAME k other", "+OK"),
            ("MOVE other 1", ":1"),
            ("SWAPDB 0 1", "+OK"),
            ("TTL other", ":100"),
        ]);
        assert_eq!(state(description, s, "other"), before);
        for line in ["GET other", "APPEND other x", "LLEN other", "HLEN other", "SCARD other", "XLEN other", "SORT other"] {
            assert!(s.run(line).starts_with("-WRONGTYPE"), "{line}");
        }
        assert!(s.run("ZUNION 1 other").starts_with("-WRONGTYPE"));
    });
}

#[test]
fn commands_leave_other_types_alone() {
    for description in TYPES {
        let others = TYPES.iter().filter(|other| other.identity != description.identity).map(|other| built(other, 0));
        let mut string = Session::new();
        string.run("SET k text");
        // The commands of bitmaps are also those of strings.
        let string = (description.identity != super::bitmap::BITMAP.identity).then_some(string);
        for mut s in others.chain(string) {
            let before = body(&s);
            for example in description.examples.lines() {
                s.run(&line(example, "k", 0, &mut Random::new(1)));
                assert!(body(&s) == before, "{example}");
            }
        }
    }
}

#[test]
fn dump_and_restore_keep_the_value() {
    for_each_value(|description, s| {
        let (identity, payload) = (description.identity, dump_payload(value(s, "k").unwrap(), Dialect::Redis));
        let canonical = canonical_payload(&payload).unwrap();
        assert!(canonical_payload(&canonical) == Some(canonical) && canonical_payload(&payload[1..]).is_none());
        assert_eq!(payload[0], identity.rdb_id.value_type());
        assert_eq!(payload[payload.len() - FOOTER..][..2], identity.rdb_version.to_le_bytes());
        assert_eq!(s.run_args(ArgsBuf::from_slices(&[b"RESTORE", b"copy", b"0", &payload]).args()), "+OK");
        assert_eq!(state(description, s, "copy"), state(description, s, "k"));
    });
}

/// A decoder must not be stricter than the commands. Each history repeats a few examples, with some numbers at their limits.
#[test]
fn whatever_commands_build_is_restored() {
    let edges: Vec<_> = "0 1 1 2 -1 -0 0.5 255 4294967296 9223372036854775807 1e308 -3e38 5e-324 inf nan".split(' ').collect();
    let pick = |all: &[&'static str], random: &mut Random| all[random.below(all.len() as u64) as usize];
    for Description { examples, .. } in TYPES {
        let writes = [examples.build, examples.modify].concat();
        for seed in 0..100 {
            let (mut s, random) = (Session::new(), &mut Random::new(seed));
            s.shard.settings.maxmemory = 100_000;
            let (few, edge) = ([(); 3].map(|()| pick(&writes, random)), pick(&edges, random));
            for step in 0..120 {
                let plain = line(examples.build.get(step).copied().unwrap_or_else(|| pick(&few, random)), "k", 0, random);
                let words =
                    plain.split(' ').map(|word| if word.parse::<f64>().is_ok() && random.below(4) == 0 { edge } else { word });
                let line = words.collect::<Vec<_>>().join(" ");
                if !s.run(&line).starts_with('-') && value(&s, "k").is_some() {
                    let dumped = body(&s);
                    assert_eq!(restore(&mut s, "copy", &dumped), "+OK", "seed {seed}: {line}");
                    assert_eq!(digest(extension(&s, "copy")), digest(extension(&s, "k")), "seed {seed}: {line}");
                }
            }
        }
    }
}

#[test]
fn slices_are_the_whole_encoding() {
    for_each_value(|description, s| {
        let value = value(s, "k").unwrap();
        for (compression, slice_weight) in [(Compression::Lzf, 1), (Compression::Lzf, 70), (Compression::None, 70)] {
            let mut whole = Vec::new();
            encode_value(value, compression, &mut whole);
            let mut sliced = Sliced::new(value, compression, slice_weight);
            let slices = parts_of(|out| sliced.advance(value, out));
            assert!(slices.len() > 5 || value.weight() < LARGE / 2, "{}: {} slices", description.identity.name, slices.len());
            assert!(slices.concat() == whole, "{}", description.identity.name);
        }
    });
}

#[test]
fn a_snapshot_has_the_value_of_its_cut() {
    [None, Some(0)].into_iter().for_each(check_snapshots);
}

fn check_snapshots(shareable_bytes: Option<usize>) {
    for_each_value(|description, s| {
        let (before, mut random) = (body(s), Random::new(4));
        let form = CutForm {
            encoding: Compression::Lzf.into(),
            policy: EvictionPolicy::NoEviction,
            now: 0,
            slice_weight: 50,
            is_for_commands: false,
            waiting_bytes_max: usize::MAX,
        };
        let (mut file, mut found) = (header(description), Vec::new());
        let mut shared = Vec::new();
        let mut outlet = Collector::default();
        outlet.shareable_bytes = shareable_bytes;
        let outlet = std::sync::Arc::new(outlet);
        s.shard.begin_cut(form, outlet.clone());
        for step in 0.. {
            if step == 3 {
                (0..5).for_each(|_| _ = s.run(&modification(description, "k", &mut random)));
            }
            let step = s.shard.continue_cut(10, usize::MAX, &mut file);
            file.extend(outlet.take());
            shared.extend(step.shared);
            if step.ended {
                break;
            }
        }
        for record in shared {
            s.run(&line(description.examples.grow, "k", LARGE, &mut random));
            record.write(|part| std::io::Write::write_all(&mut file, part)).unwrap();
        }
        file.extend(b"\xff\0\0\0\0\0\0\0\0");
        let mut reader = FileReader::new(Checksum::On);
        for chunk in file.chunks(7) {
            while let Some(event) = reader.next(chunk).unwrap() {
                if let Event::Key(record) = event {
                    found.push(dump_payload(record.entry(&limits(s)).unwrap().value(), Dialect::Redis));
                }
            }
        }
        assert_eq!(reader.finish(), Ok(()));
        assert!(found.len() == 1 && found[0].starts_with(&before), "{}", description.identity.name);
    });
}

#[test]
fn a_value_can_be_decoded_while_it_is_read() {
    for_each_value(|description, s| {
        let mut file = header(description);
        let begun = file.len() + 12;
        encode_record(b"k", value(s, "k").unwrap(), None, None, Compression::Lzf, &mut file);
        for end in [file.len(), file.len() - 1, begun.midpoint(file.len())] {
            let mut reader = FileReader::new(Checksum::On);
            assert!(reader.next(&file[..begun]).unwrap().is_none() && reader.has_long_record(0));
            let mut chunks = file[begun..end].chunks(61);
            let found = reader
                .finish_record(&mut |chunk| chunk.extend(chunks.next().unwrap_or_default()), |record| record.entry(&limits(s)));
            let found = found.map(|(entry, _)| dump_payload(entry.value(), Dialect::Redis).starts_with(&body(s)));
            let expected = if end == file.len() { Ok(true) } else { Err(Cause::Incomplete) };
            assert_eq!(found.map_err(|error| error.cause), expected, "{}", description.identity.name);
        }
    });
}

#[test]
fn a_file_has_the_type_s_version_while_there_is_such_a_value() {
    for description in TYPES {
        let (mut s, form) = (built(description, 0), NewerForm::Extension(description.identity));
        assert_eq!(form.file_version(), description.identity.rdb_version);
        assert_eq!(s.shard.dbs[0].newest_form(), Some((form, Some(&b"k"[..]))));
        s.check(&[("COPY k copy", ":1"), ("DEL k", ":1")]);
        assert_eq!(s.shard.dbs[0].newest_form(), Some((form, None)));
        s.run("SET copy 1");
        assert_eq!(s.shard.dbs[0].newest_form(), None);
    }
}

#[test]
fn rewriting_gives_commands_that_build_the_value() {
    for_each_value(|description, s| {
        let (value, mut whole, mut parts, mut next) =
            (value(s, "k").unwrap(), Effects::default(), Vec::new(), Some(PartStart::First));
        whole.push_written(0, |out, ended| write_value(b"k", value, None, out, ended));
        while let Some(from) = next {
            next = write_part(b"k", value, from, &mut parts);
        }
        assert!(whole.iter().flat_map(|effect| effect.resp).eq(&parts), "{}", description.identity.name);
        let mut sliced = SlicedCommands::new(value, 70);
        assert!(parts_of(|out| sliced.advance(b"k", value, out)).concat() == parts, "{}", description.identity.name);
        for effect in whole.iter() {
            let mut ranges = Vec::new();
            let args = effect.args(&mut ranges);
            assert!(args.at(1) == b"k" && args.len() <= 8 * ITEMS_PER_COMMAND, "{}", effect.resp.escape_ascii());
        }
        let mut copy = Session::new();
        replay(&whole, &mut copy);
        assert_eq!(state(description, &mut copy, "k"), state(description, s, "k"));
    });
}

#[test]
fn a_copy_is_equal_and_independent() {
    for_each_value(|description, s| {
        let (before, mut random) = (state(description, s, "k"), Random::new(5));
        s.check(&[("COPY k copy", ":1")]);
        assert_eq!(state(description, s, "copy"), before);
        s.run(&line(description.examples.grow, "k", LARGE, &mut random));
        assert_ne!(digest(extension(s, "k")), digest(extension(s, "copy")));
        (0..10).for_each(|_| _ = s.run(&modification(description, "k", &mut random)));
        assert_eq!(state(description, s, "copy"), before);
    });
}

#[test]
fn blocks_move_in_steps_and_nothing_changes() {
    for_each_value(|description, s| {
        let (before, mut walk) = (state(description, s, "k"), Default::default());
        let steps = (0..).take_while(|_| s.shard.defragment(&mut walk, crate::defrag::Mover::new(|_| true, 1))).count();
        // Each empty database takes a step.
        let further = if is_one_block(description) { 0 } else { extension(s, "k").weight() / 500 };
        assert!(steps > s.shard.dbs.len() + further, "{}: {steps}", description.identity.name);
        assert_eq!((s.shard.stats.defrag_key_hits, state(description, s, "k")), (1, before));
    });
}

#[test]
fn memory_is_accounted_for() {
    for description in TYPES {
        let [(small, _), (large, s)] = [0, LARGE].map(|size| {
            let mut s = built(description, size);
            (s.run("MEMORY USAGE k")[1..].parse::<usize>().unwrap(), s)
        });
        let value = extension(&s, "k");
        assert!(value.weight() >= LARGE / 2, "{}: a weight of {}", description.identity.name, value.weight());
        assert!(large > value.bytes() + size_of_val(value) && large >= small + value.weight(), "{small}, then {large} bytes");
        let mut encoded = Vec::new();
        encode_value(Value::Extension(value), Compression::Lzf, &mut encoded);
        assert!(value.bytes() > encoded.len() / 4, "{} bytes for {} encoded ones", value.bytes(), encoded.len());
    }
}

#[test]
fn a_large_value_is_freed_in_slices() {
    for description in TYPES {
        for removal in ["DEL k", "SET k 1", "FLUSHALL"] {
            let mut s = built(description, LARGE);
            let (weight, mut slices) = (extension(&s, "k").weight(), 0);
            s.run(removal);
            while !s.shard.trash.is_empty() {
                s.shard.trash.free_some(10);
                slices += 1;
                assert!(slices <= weight + 10, "{}: freeing does not end", description.identity.name);
            }
            // The table of a flushed database takes a slice of its own.
            let is_at_once = slices <= 1 + usize::from(removal == "FLUSHALL");
            assert_eq!(is_at_once, is_one_block(description), "{}: {slices} slices", description.identity.name);
            assert_eq!(s.shard.trash.freed, 1, "{}", description.identity.name);
        }
    }
}

#[test]
fn truncated_input_is_refused() {
    for_each_value(|description, s| {
        let (body, limits) = (body(s), limits(s));
        for len in (1..body.len()).step_by(1 + body.len() / 200).chain([body.len() - 1]) {
            let decoded = decode_value(body[0], Dialect::of_version(version_of(&body)), &mut Reader::new(&body[1..len]), &limits);
            assert!(decoded.is_err(), "{}: {len} of {} bytes", description.identity.name, body.len());
        }
        assert_eq!(restore(s, "copy", &body[..body.len() - 1]), "-ERR Bad data format");
    });
}

#[test]
fn damaged_input_is_refused_or_gives_a_usable_value() {
    for description in TYPES {
        let (mut s, mut random) = (built(description, 3), Random::new(6));
        let body = body(&s);
        let huge = [&[0x81][..], &[0xFF; 8]].concat();
        for (at, damage) in
            (1..body.len()).flat_map(|at| [&[0][..], &[body[at] ^ 1], &[0x3F], &[0xFF], &huge].map(|d| (at, d.to_vec())))
        {
            if restore(&mut s, "k", &[&body[..at], &damage, &body[at + 1..]].concat()) == "+OK" {
                let (before, again) = (state(description, &mut s, "k"), self::body(&s));
                assert_eq!(restore(&mut s, "k", &again), "+OK");
                assert_eq!(state(description, &mut s, "k"), before);
                s.run(&modification(description, "k", &mut random));
            }
        }
    }
}

/// Each change must be reported: to the log, to watching clients, as an event of the type's class, and to a script's rollback.
#[test]
fn changes_are_reported_and_can_be_taken_back() {
    for description in TYPES {
        let (mut s, mut copy, mut random) = (built(description, 0), Session::new(), Random::new(7));
        s.shard.settings.notify = NotifyFlags(!(NotifyFlags::KEY_MISS.0 | NotifyFlags::NEW.0));
        let examples: Vec<&str> = description.examples.lines().collect();
        for _ in 0..500 {
            if random.below(50) == 0 {
                s.run("DEL k");
            }
            replay(&s.shard.effects.take(), &mut copy);
            let (before, mut undo, mut uses) = (state(description, &mut s, "k"), Undo::default(), Vec::new());
            assert_eq!(state(description, &mut copy, "k"), before);
            let line = line(examples[random.below(examples.len() as u64) as usize], "k", 0, &mut random);
            let args = words(&line);
            let command = (&lookup(args.args()).unwrap().spec, args.args());
            assert!(key_uses(command.0, command.1, &mut uses).is_ok());
            let is_kept = uses.iter().all(|used| undo.keep(&mut s.shard, 0, command, *used, s.now));
            s.shard.begin_recording();
            s.run(&line);
            assert!(!s.shard.end_recording().is_empty() || state(description, &mut s, "k") == before, "{line}");
            let classes = [description.identity.event_class, NotifyFlags::GENERIC];
            assert!(s.shard.take_events().iter().all(|event| classes.contains(&event.class)), "{line}");
            if is_kept && random.below(3) == 0 {
                undo.take_back(&mut s.shard);
                s.shard.effects.clear();
                assert_eq!(state(description, &mut s, "k"), before, "{line}");
            }
        }
    }
}

#[test]
fn a_module_type_is_found_by_name_and_version() {
    let with_version = |version: u8, fields: &[u8]| {
        let id = pile::IDENTITY.rdb_id.module_id().unwrap() & !1023 | u64::from(version);
        [&[7, 0x81][..], &id.to_be_bytes(), fields].concat()
    };
    let mut s = Session::new();
    assert_eq!(restore(&mut s, "k", &with_version(1, b"\x02\x01\x05\x01a\x00")), "+OK");
    assert_eq!(body(&s), with_version(2, b"\x02\x00\x02\x01\x05\x01a\x00"));
    for fields in [&b"\x02\x01\x05\x01a\x02\x01\x00"[..], b"\x05\x01a\x00", b"\x02\x00\x00"] {
        assert_eq!(restore(&mut s, "k", &with_version(1, fields)), "-ERR Bad data format");
    }
    let (later, what) = (with_version(3, b"\x00"), "a value of the module type 'test-pile'");
    assert!(restore(&mut s, "k", &later).contains(&format!("kvcore cannot hold {what}")));
    assert_eq!(unsupported(6, &body(&s)[1..]).as_deref(), Some(what));
    // A batch of records begins with an offset and a dialect.
    let mut batch = vec![0; 9];
    encode_record(b"k", value(&s, "k").unwrap(), None, None, Compression::None, &mut batch);
    batch[9 + 3 + 8] += 1;
    let refused = Records::new(&batch).next().unwrap().unwrap().entry(&limits(&s)).err().map(|error| error.cause);
    assert_eq!(refused, Some(Cause::Unsupported(what.to_owned())));
}

/// The id is that of a DUMP by Redis 8.8 with RedisBloom.
#[test]
fn module_ids_are_redis_s() {
    assert_eq!(RdbId::Module { name: b"CMSk-TYPE", written: 0, read: &[0] }.module_id(), Some(0x08c4_a4f9_360f_1000));
}

#[test]
fn the_fields_of_module_types_are_read_as_written() {
    let mut bytes = Vec::new();
    let mut writer = crate::codec::rdb::ValueWriter::new(&mut bytes, Compression::Lzf);
    writer.module_signed(-2);
    writer.module_float(0.5);
    writer.module_double(-1.5);
    writer.module_string(b"12");
    let mut reader = Reader::new(&bytes);
    assert!(reader.clone().module_double().is_err());
    assert_eq!((reader.module_signed(), reader.module_float(), reader.module_double()), (Ok(-2), Ok(0.5), Ok(-1.5)));
    assert_eq!((&*reader.module_string().unwrap().into_bytes(), reader.remaining()), (&b"12"[..], 0));
}
