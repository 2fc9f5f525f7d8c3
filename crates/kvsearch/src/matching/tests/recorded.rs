//! Replays `recorded.txt`: commands, each followed by the reply that Redis 8.8 gave, without the code of an error.
//! `↵` is a line feed.

use crate::testing::Node;
use kvshard::Version;

#[test]
fn replies_equal_those_of_redis() {
    let lines: Vec<_> = include_str!("recorded.txt").lines().map(|line| line.replace('↵', "\n")).collect();
    for shards in [1, 3] {
        let mut node = Node::new(shards);
        node.settings.version = Version(8, 0, 0);
        for pair in lines.chunks(2) {
            node.resp3 = pair[0].starts_with("RESP3 ");
            node.check(&[(pair[0].trim_start_matches("RESP3 "), &pair[1])]);
        }
    }
}
