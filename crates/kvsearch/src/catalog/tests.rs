//! The commands that change the catalog, and the three ways in which a catalog travels: effects, rewriting, and RDB files.

use super::{Catalog, LoadError};
use crate::budget::Budget;
use crate::schema::{FIELDS_MAX, GROUP_BYTES_MAX, GROUPS_OF_TERM_MAX, TEXT_FIELDS_MAX};
use crate::testing::Node;
use kvshard::codec::rdb::file::{Checksum, Event, FileReader};
use kvshard::codec::rdb::module::ModuleAux;
use kvshard::command::ArgsBuf;
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Redis has written the two files after these commands.
const COMMANDS: &str = include_str!("recorded/commands.txt");
const FILE_OF_8_0: &[u8] = include_bytes!("../../../../tests/fixtures/redisearch/search-8.0.rdb");
const FILE_OF_8_8: &[u8] = include_bytes!("../../../../tests/fixtures/redisearch/search-8.8.rdb");

fn defined() -> Node {
    let mut node = Node::new(1);
    COMMANDS.lines().for_each(|line| assert!(!node.run(line).starts_with('-'), "{line}"));
    node
}

fn records(file: &[u8]) -> Vec<ModuleAux<'static>> {
    let (mut reader, mut records) = (FileReader::new(Checksum::Off), Vec::new());
    while let Some(event) = reader.next(file).unwrap() {
        match event {
            Event::ModuleAux { module, aux } if Catalog::reads_aux(&module) => records.push(aux.into_owned()),
            _ => {}
        }
    }
    records
}

fn saved(catalog: &Catalog) -> Vec<ModuleAux<'static>> {
    records(&[&b"REDIS0010"[..], &catalog.encode_aux()].concat())
}

fn loaded(records: &[ModuleAux<'_>]) -> Result<Catalog, LoadError> {
    let mut catalog = Catalog::default();
    records.iter().try_for_each(|aux| catalog.load_aux(aux)).map(|()| catalog)
}

fn replayed(commands: &[ArgsBuf]) -> Catalog {
    let mut node = Node::new(1);
    for command in commands {
        let reply = node.execute(command.args());
        assert!(reply[0] != b'-', "{}", reply.escape_ascii());
    }
    node.catalog
}

#[test]
fn replies_are_those_of_redis() {
    Node::new(2).replay(include_str!("recorded/replies.txt"));
}

#[test]
fn a_catalog_is_written_as_redis_writes_it() {
    assert_eq!(saved(&defined().catalog), records(FILE_OF_8_0));
    assert!(Catalog::default().encode_aux().is_empty());
}

#[test]
fn the_files_of_redis_are_read() {
    // Redis writes its indexes in any order.
    let commands = |catalog: Catalog| catalog.rewrite().iter().map(|command| format!("{command:?}")).collect::<BTreeSet<_>>();
    for file in [FILE_OF_8_0, FILE_OF_8_8] {
        assert_eq!(commands(loaded(&records(file)).unwrap()), commands(defined().catalog));
    }
}

#[test]
fn languages_without_a_known_number_are_kept_beside_their_records() {
    let mut node = Node::new(2);
    for language in ["indonesian", "malay", "tagalog"] {
        assert_eq!(node.run(&format!("FT.CREATE {language} LANGUAGE {language} SCHEMA t TEXT")), "OK");
    }
    node.check(&[
        ("HSET k t 'membaca tumatakbo'", "1"),
        ("FT.SEARCH malay baca NOCONTENT LANGUAGE malay", "[1 k]"),
        ("FT.SEARCH tagalog tumatakbo NOCONTENT LANGUAGE tagalog", "[1 k]"),
    ]);
    let languages = |catalog: &Catalog| catalog.indexes().map(|index| index.language.name()).collect::<Vec<_>>();
    let mut catalog = loaded(&saved(&node.catalog)).unwrap();
    assert_eq!(languages(&catalog), ["indonesian", "indonesian", "english"]);
    assert!(catalog.load_extras(&node.catalog.extras().unwrap()));
    for catalog in [catalog, replayed(&node.catalog.rewrite())] {
        assert_eq!(languages(&catalog), ["indonesian", "malay", "tagalog"]);
    }
}

#[test]
fn options_that_redis_stack_has_no_place_for_are_kept_beside_its_record() {
    let mut node = Node { is_replay: true, ..Node::new(1) };
    node.check(&[
        ("FT.CREATE e SCHEMA v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 EPSILON 0.5", "OK"),
        ("FT.CREATE s SCHEMA v VECTOR SVS-VAMANA 12 TYPE FLOAT16 DIM 2 DISTANCE_METRIC L2 COMPRESSION LeanVec4x8 REDUCE 1 GRAPH_MAX_DEGREE 41", "OK"),
        ("FT.DICTADD __kvcore_versions 00000000000000007gone", "1"),
        ("HSET k v 1234", "1"),
        ("FT.SEARCH s '*=>[KNN 1 @v $v SEARCH_WINDOW_SIZE 20 USE_SEARCH_HISTORY ON]' PARAMS 2 v 1234 NOCONTENT DIALECT 2", "[1 k]"),
    ]);
    assert!(
        node.run("FT.INFO s").contains("graph_max_degree 41 construction_window_size 200 compression LeanVec4x8 reduced_dim 1")
    );
    let records = saved(&node.catalog);
    assert_eq!(records.iter().map(ModuleAux::version).collect::<Vec<_>>(), [23]);
    let mut catalog = loaded(&records).unwrap();
    let extras = node.catalog.extras().unwrap();
    assert!((0..extras.len()).all(|len| !catalog.clone().load_extras(&extras[..len])) && catalog.load_extras(&extras));
    assert_eq!(format!("{:?}", catalog.rewrite()), format!("{:?}", node.catalog.rewrite()));
}

#[test]
fn only_a_user_of_an_alias_hides_it_behind_an_index() {
    let mut node = Node::new(1);
    node.check(&[("FT.CREATE i PREFIX 1 shop: SCHEMA f TAG", "OK"), ("FT.ALIASADD a i", "OK")]);
    node.readable = b"guest:";
    for create in ["FT.CREATE", "FT._CREATEIFNX", "_FT._CREATEIFNX"] {
        assert!(node.run(&format!("{create} a PREFIX 1 guest: SCHEMA f TAG")).starts_with("-NOPERM"));
    }
    node.readable = b"shop:";
    node.check(&[("FT.CREATE a PREFIX 1 shop: SCHEMA f TAG", "OK")]);
}

#[test]
fn a_filter_sees_the_types_that_an_aggregation_sees() {
    let mut node = Node::new(2);
    for write in
        [r#"JSON.SET j $ '{"yes":true,"no":false,"zero":0,"a":9,"b":10,"s":"9"}'"#, "HSET h yes 1 no '' zero 0 a 9 b 10 s 9"]
    {
        node.run(write);
    }
    for (source, path) in [("JSON", "$."), ("HASH", "")] {
        let fields = [("yes", "TAG"), ("no", "TAG"), ("zero", "NUMERIC"), ("a", "NUMERIC"), ("b", "NUMERIC"), ("s", "TAG")];
        let schema = fields.map(|(name, kind)| format!("{path}{name} AS {name} {kind}")).join(" ");
        node.run(&format!("FT.CREATE {source} ON {source} SCHEMA {schema}"));
        for (filter, count) in [
            ("@yes", 1),
            ("@no", 0),
            ("!@no", 1),
            ("@zero", 0),
            ("@a<@b", 1),
            ("@s<@b", 1),
            (r#"@s<"10""#, 0),
            (r#"@a=="9.0""#, 1),
        ] {
            node.check(&[
                (&format!("FT.CREATE f ON {source} FILTER '{filter}' SCHEMA {schema}"), "OK"),
                ("FT.SEARCH f * LIMIT 0 0", &format!("[{count}]")),
                (&format!("FT.AGGREGATE {source} * FILTER '{filter}' LIMIT 0 0"), &format!("[{count}]")),
                ("FT.DROPINDEX f", "OK"),
            ]);
        }
    }
}

#[test]
fn a_definition_that_cannot_be_held_is_named() {
    let error = loaded(&records(include_bytes!("../../../../tests/fixtures/redisearch/temporary.rdb"))).unwrap_err().to_string();
    assert!(error.ends_with("index 'session': TEMPORARY is not supported"), "{error}");
}

#[test]
fn effects_and_rewritten_commands_make_the_same_catalog() {
    let node = defined();
    let twice: Vec<_> = node.effects.iter().flat_map(|effect| [effect.clone(), effect.clone()]).collect();
    let as_redis_7_sends = |effect: &ArgsBuf| {
        let mut command = ArgsBuf::from_slices(&[effect.args().at(0).strip_prefix(b"_").expect("the name of Redis 8")]);
        effect.args().from(1).iter().for_each(|arg| command.push(arg));
        command
    };
    for commands in [node.catalog.rewrite(), twice, node.effects.iter().map(as_redis_7_sends).collect()] {
        assert_eq!(saved(&replayed(&commands)), saved(&node.catalog));
    }
}

#[test]
fn a_dropped_index_takes_its_aliases_and_its_id_along() {
    let mut node = Node::new(2);
    let mut ids = Vec::new();
    for (drop, keys) in [
        ("FT.DROPINDEX a", "1"),
        ("FT.DROPINDEX i DD", "0"),
        ("FLUSHALL", "0"),
        ("FT.DROP i KEEPDOCS", "1"),
        ("FT.DROP i ''", "0"),
    ] {
        node.run("HSET k f v");
        node.check(&[("FT.CREATE i SCHEMA f TAG", "OK"), ("FT.ALIASADD a i", "OK"), ("FT.ALIASLIST i", "[a]")]);
        assert!(node.run("FT.ALIASLIST a").starts_with("-Unknown index name"));
        ids.push(node.catalog.find(b"a").unwrap().id);
        node.check(&[(drop, "OK"), ("EXISTS k", keys), ("FT.DROPINDEX a", "-Unknown index name")]);
    }
    assert!(ids.is_sorted_by(|a, b| a < b));
}

#[test]
fn a_user_needs_all_prefixes_of_an_index() {
    let mut node = Node::new(1);
    node.check(&[
        ("FT.CREATE own PREFIX 1 a: SCHEMA f TAG", "OK"),
        ("FT.CREATE i PREFIX 2 a: b: SCHEMA f TAG", "OK"),
        ("FT.ALIASADD x i", "OK"),
    ]);
    node.readable = b"a";
    node.check(&[("FT.AGGREGATE own *", "[0]")]);
    let commands = "INFO x;AGGREGATE i *;CURSOR READ i 1;ALTER i SCHEMA ADD g TAG;DROPINDEX i;_DROPIFX i;SYNUPDATE i g t;SYNDUMP i;\
                    ALIASADD y i;ALIASUPDATE x own;ALIASDEL x;ALIASLIST i";
    commands.split(';').for_each(|command| assert!(node.run(&format!("FT.{command}")).starts_with("-NOPERM"), "{command}"));
}

#[test]
fn definitions_are_limited() {
    let mut node = Node::new(1);
    let repeated = |count: usize, text: &str| (0..count).map(|at| text.replace('#', &at.to_string())).collect::<String>();
    for (count, kind, error) in
        [(FIELDS_MAX, "TAG", "1024 fields"), (TEXT_FIELDS_MAX, "TEXT", "128 TEXT"), (32, "TEXT", "wide fields")]
    {
        assert_eq!(node.run(&format!("FT.CREATE {count} SCHEMA {}", repeated(count, &format!("f# {kind} ")))), "OK");
        assert!(node.run(&format!("FT.ALTER {count} SCHEMA ADD more {kind}")).contains(error));
    }
    let filtered = |count| node.run(&format!("FT.CREATE f FILTER {}1 SCHEMA f TAG", repeated(count, "@p#+")));
    assert_eq!([FIELDS_MAX + 1, FIELDS_MAX].map(filtered), ["-FILTER is limited to 1024 properties", "OK"]);
    let refused = (0..2 * GROUPS_OF_TERM_MAX).position(|group| node.run(&format!("FT.SYNUPDATE f {group} term")) != "OK");
    assert_eq!(refused, Some(GROUPS_OF_TERM_MAX));
    let is_accepted = |bytes| node.run(&format!("FT.SYNUPDATE f {} other", "g".repeat(bytes))) == "OK";
    assert_eq!([GROUP_BYTES_MAX, GROUP_BYTES_MAX + 1].map(is_accepted), [true, false]);
    node.db = 1;
    node.check(&[("FT.CREATE i SCHEMA f TAG", "-Cannot create index on db != 0")]);
}

#[test]
fn info_has_the_layout_of_redis() {
    let mut node = Node::new(1);
    node.check(&[("FT.CREATE i NOHL PREFIX 1 p SCHEMA a AS b TAG CASESENSITIVE SORTABLE", "OK")]);
    let start = "[index_name i index_options [NOHL] index_definition [key_type HASH prefixes [p] default_score 1 indexes_all false] \
                 attributes [[identifier a attribute b type TAG SEPARATOR , CASESENSITIVE SORTABLE UNF]] num_docs 0 ";
    assert_eq!(&node.run("FT.INFO i")[..start.len()], start);
    node.resp3 = true;
    let info = node.ask("FT.INFO i");
    assert_eq!(info.get("attributes").items()[0].get("flags").to_string(), "[CASESENSITIVE SORTABLE UNF]");
    assert_eq!(info.items().len(), 68);
}

#[test]
fn info_shows_a_backfill_and_completes_a_short_one() {
    let mut node = Node::new(2);
    (0..600).for_each(|key| drop(node.run(&format!("HSET {key} n {}", if key == 7 { "x" } else { "1" }))));
    node.check(&[("FT.CREATE i SCHEMA n NUMERIC", "OK")]);
    let [early, late] = [Budget(1), Budget::SLICE].map(|budget| {
        node.budget = budget;
        let info = node.ask("FT.INFO i");
        ["indexing", "percent_indexed", "num_docs", "hash_indexing_failures"].map(|name| info.get(name).to_string())
    });
    assert!(early[0] == "1" && early[1].starts_with("0."), "{early:?}");
    assert_eq!(late, ["0", "1", "599", "1"]);
}

#[test]
fn a_damaged_record_is_refused_or_gives_a_catalog_that_can_be_saved() {
    for record in records(FILE_OF_8_8) {
        let load = |fields: &[u8]| loaded(&[ModuleAux { fields: fields.into(), ..record }]);
        for at in 1..record.fields.len() {
            assert!(load(&record.fields[..at]).is_err());
            for flip in [0x01, 0x12, 0x80] {
                let mut fields = record.fields.to_vec();
                fields[at] ^= flip;
                let Ok(catalog) = load(&fields) else { continue };
                let mut again = loaded(&saved(&catalog)).unwrap();
                assert!(catalog.extras().is_none_or(|extras| again.load_extras(&extras)));
                assert_eq!(again.encode_aux(), catalog.encode_aux());
            }
        }
    }
}

proptest! {
    #[test]
    fn whatever_commands_accept_can_be_rewritten(swaps in prop::collection::vec(any::<[prop::sample::Index; 3]>(), 1..6)) {
        let mut lines: Vec<Vec<&str>> = COMMANDS.lines().map(|line| line.split(' ').collect()).collect();
        let words = lines.concat();
        for [line, at, word] in swaps {
            *at.get_mut(&mut line.get_mut(&mut lines)[1..]) = words[word.index(words.len())];
        }
        let mut node = Node::new(1);
        lines.iter().for_each(|line| drop(node.run(&line.join(" "))));
        prop_assert_eq!(replayed(&node.catalog.rewrite()).encode_aux(), node.catalog.encode_aux());
        prop_assert_eq!(loaded(&saved(&node.catalog)).unwrap().encode_aux(), node.catalog.encode_aux());
    }
}
