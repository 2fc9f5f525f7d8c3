//! A coordinator and two other nodes, against one node with the same data.

use super::{Answers, Audience, NodeRequest, Share, answer, repair};
use crate::catalog::versions::TOMBSTONES_MAX;
use crate::matching::tests::model::{Dice, create_index};
use crate::testing::{Node, Resp};
use kvshard::Error;
use kvshard::random::Random;
use std::cell::RefCell;
use std::rc::Rc;

/// A node's slots among each eight. The coordinator is the last.
const OWNED: [u8; 3] = [0b111, 0b11_1000, 0b1100_0000];
const COMMANDS: [&str; 13] = [
    "FT.SEARCH i '#' WITHSCORES LIMIT 5 50 ...",
    "FT.SEARCH i '#' WITHSCORES EXPLAINSCORE SCORER BM25STD.NORM NOCONTENT ...",
    "FT.SEARCH i '#' SORTBY n DESC WITHSORTKEYS LIMIT 0 3 ...",
    "FT.SEARCH i '(#)=>[KNN 40 @v $v]' SORTBY t RETURN 1 r ...",
    "FT.AGGREGATE i '#' ADDSCORES LOAD * SORTBY 2 @__score DESC ...",
    "FT.AGGREGATE i '#' GROUPBY 1 @n REDUCE STDDEV 1 r REDUCE MIN 1 r REDUCE QUANTILE 2 r 0.5 REDUCE TOLIST 1 t REDUCE COUNT 0 ...",
    "FT.AGGREGATE i '(#)=>[KNN 7 @v $v]' GROUPBY 0 REDUCE SUM 1 r ...",
    r#"FT.HYBRID i SEARCH bb|cd* VSIM @v "\x00\x00\x00\x00" LOAD 3 @__key @__score @r"#,
    "FT.AGGREGATE i '#' GROUPBY 1 @n REDUCE COLLECT 12 FIELDS 2 @__key @t SORTBY 3 @r DESC @t LIMIT 1 3 REDUCE COLLECT 4 FIELDS 1 @g DISTINCT ...",
    "FT.TAGVALS i g",
    "FT.MGET i 1 2 3 4 none",
    "FT.SPELLCHECK i 'bb bbx'",
    "FT.SEARCH i '#' LIMIT 0 0 ...",
];

type Damage = Box<dyn FnMut(&mut Vec<u8>)>;

struct Others {
    nodes: [Node; 2],
    down: Option<usize>,
    /// Sees each request and each answer.
    damage: Damage,
}

impl Others {
    fn ask(&mut self, own: &mut Node, mut request: NodeRequest) -> Result<Answers, Error> {
        let mut answers = Answers::new();
        (self.damage)(&mut request.bytes);
        for (at, node) in self.nodes.iter_mut().chain([own]).enumerate() {
            let name = [at as u8].into();
            match &request.audience {
                Audience::Owners(_) if self.down.is_some() => return Err(Error::Text("down")),
                Audience::Reachable(Some(names)) if !names.contains(&name) => continue,
                Audience::One(one) if *one != name => continue,
                Audience::Own if at != 2 => continue,
                _ if self.down == Some(at) => continue,
                _ => {}
            }
            let share = Share::new(&[OWNED[at]; 2048], |_| false, &[]);
            match Resp::parse(
                &mut &node.drive(|context, reply| answer(context, &request.bytes, request.writes, Some(share), reply))[..],
            ) {
                Resp::Text(bytes) => answers.push((name, bytes)),
                other => return Err(Error::Owned(other.to_string()[1..].into())),
            }
        }
        answers.iter_mut().for_each(|(_, bytes)| (self.damage)(bytes));
        Ok(answers)
    }
}

fn cluster() -> (Node, Rc<RefCell<Others>>) {
    let others = Rc::new(RefCell::new(Others { nodes: [1, 3].map(Node::new), down: None, damage: Box::new(|_| {}) }));
    let network = others.clone();
    (Node { network: Some(Box::new(move |own, request| network.borrow_mut().ask(own, request))), ..Node::new(2) }, others)
}

/// Every node has a copy of every document, as if all slots were moving.
fn filled(dice: &mut Dice, keys: usize, is_json: bool) -> ([Node; 2], Rc<RefCell<Others>>) {
    let (coordinator, others) = cluster();
    let mut pair = [coordinator, Node::new(1)];
    for node in &mut pair {
        node.settings.max_prefix_expansions = 5;
        create_index(node, is_json);
    }
    for key in 0..keys {
        let document = dice.document(key, is_json);
        others.borrow_mut().nodes.iter_mut().chain(&mut pair).for_each(|node| document.write(node, &key.to_string(), is_json));
    }
    (pair, others)
}

fn line(command: &str, dice: &mut Dice) -> String {
    command
        .replace('#', &dice.clause(1).text())
        .replace("...", &format!(r#"DIALECT {} PARAMS 2 v "\x00\x00\x00\x00""#, 2 + dice.below(2)))
}

fn definitions(node: &Node) -> Vec<String> {
    let mut commands: Vec<_> = node.catalog.rewrite().iter().map(|command| format!("{command:?}")).collect();
    commands.sort();
    commands
}

#[track_caller]
fn change(node: &mut Node, commands: &str) {
    commands.split(';').for_each(|command| assert!(!node.run(&format!("FT.{command}")).starts_with('-'), "{command}"));
}

#[test]
fn a_cluster_answers_as_one_node() {
    for is_json in [false, true] {
        let dice = &mut Dice(Random::new(1));
        let ([mut coordinator, mut single], _others) = filled(dice, 200, is_json);
        assert_eq!(coordinator.ask("FT.INFO i").get("num_docs"), &Resp::Integer(200));
        for steps in ["", "SORTBY 1 @n MAX 999", "FILTER @r%2"] {
            let line = format!("FT.AGGREGATE i * LOAD 1 __key {steps} WITHCURSOR COUNT 9");
            assert_eq!(coordinator.read_cursor(&line), single.read_cursor(&line), "{line}");
        }
        for command in COMMANDS.repeat(8) {
            [coordinator.resp3, single.resp3] = [dice.below(2) == 0; 2];
            let line = line(command, dice);
            let expected = single.run(&line);
            assert!(!expected.starts_with('-'), "{line}: {expected}");
            coordinator.check(&[(&line, &expected)]);
        }
    }
}

#[test]
fn a_damaged_message_causes_no_panic() {
    let dice = &mut Dice(Random::new(2));
    let ([mut coordinator, _], others) = filled(dice, 12, false);
    let mut noise = Dice(Random::new(3));
    others.borrow_mut().damage = Box::new(move |bytes| {
        let at = noise.below(4 * bytes.len() + 1);
        bytes.get_mut(at).into_iter().for_each(|byte| *byte = [0, 1, 2, 5, 0x7f, 0xff][noise.below(6)]);
    });
    let mut errors = 0;
    for command in COMMANDS.repeat(150) {
        let words = kvshard::words::split(line(command, dice).as_bytes()).unwrap();
        let command = kvshard::command::ArgsBuf::from_slices(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        errors += usize::from(coordinator.execute(command.args()).starts_with(b"-"));
    }
    assert!(errors > 200, "{errors}");
}

#[test]
fn a_node_that_was_down_gets_every_change_and_undoes_none() {
    for down in 0..2 {
        let (mut own, others) = cluster();
        change(
            &mut own,
            "CREATE grows SCHEMA t TEXT;CREATE goes SCHEMA t TEXT;CREATE other SCHEMA t TEXT;ALIASADD a goes;ALIASADD b other;ALIASADD c grows;DICTADD d x y",
        );
        others.borrow_mut().down = Some(down);
        change(
            &mut own,
            "ALTER c SCHEMA ADD n NUMERIC;SYNUPDATE grows 1 x y;DROPINDEX a;DROPINDEX other;CREATE other SCHEMA g TAG;ALIASUPDATE c other;DICTDEL d x;DICTADD d z",
        );
        own.check(&[("FT.SEARCH grows *", "-down"), ("FT.DROPINDEX grows DD", "-down")]);
        let expected = definitions(&own);
        others.borrow_mut().down = None;
        own.check(&[("FT.SEARCH grows @n:[1,2]", "[0]")]);
        for node in others.borrow().nodes.iter().chain([&own]) {
            let mut replica = Node { is_replay: true, ..Node::new(1) };
            node.effects.iter().for_each(|effect| _ = replica.execute(effect.args()));
            assert_eq!([&definitions(node), &definitions(&replica)], [&expected; 2]);
            assert_eq!(node.catalog.named(b"grows").unwrap().id.0, 1, "it is not built again");
        }
    }
}

#[test]
fn the_indexes_of_an_older_release_spread_and_replace_none() {
    let (mut own, others) = cluster();
    change(&mut others.borrow_mut().nodes[0], "CREATE one SCHEMA t TEXT;CREATE both PREFIX 1 a SCHEMA t TEXT");
    change(&mut others.borrow_mut().nodes[1], "CREATE both PREFIX 1 b SCHEMA t TEXT");
    own.drive(|context, _| Ok(repair(context)));
    assert!(others.borrow().nodes[1].catalog.named(b"one").is_none(), "a repair changes no other node");
    own.check(&[("FT.SEARCH one *", "[0]"), ("FT.DICTADD __kvcore_versions x", "-ERR The name of this dictionary is reserved")]);
    assert!(others.borrow().nodes.iter().all(|node| node.catalog.digest() == own.catalog.digest()));
    assert!(own.run("FT.SEARCH both *").contains("a different index"));
}

#[test]
fn only_the_latest_tombstones_are_kept() {
    let mut node = Node { is_replay: true, ..Node::new(1) };
    let words: String = (0..TOMBSTONES_MAX + 2).map(|at| format!(" 0{:016x}{at}", at + 1)).collect();
    change(&mut node, &format!("CREATE 0 SCHEMA t TEXT;DICTADD __kvcore_versions{words}"));
    let version = |name: &str| node.catalog.version(&(crate::catalog::versions::EntryKind::Index, name.as_bytes().into()));
    assert_eq!(["0", "1", "2"].map(version), [Some(1), None, Some(3)]);
}
