use crate::family::testing::Session;

fn stream_of(entries: u64) -> Session {
    let mut s = Session::new();
    (1..=entries).for_each(|seq| assert!(s.run(&format!("XADD k 1-{seq} n {seq}")).starts_with('$')));
    s
}

#[test]
fn ids_only_grow() {
    let mut s = Session::new();
    let small = "-ERR The ID specified in XADD is equal or smaller than the target stream top item";
    s.check(&[
        ("XADD k 0-0 a b", "-ERR The ID specified in XADD must be greater than 0-0"),
        ("XADD k 0-* a b", "$3 0-1"),
        ("XADD k 5 a b", "$3 5-0"),
        ("XADD k 5-* a b", "$3 5-1"),
        ("XADD k 5-1 a b", small),
        ("XADD k 4-* a b", small),
        ("XADD k 6-* a b", "$3 6-0"),
        ("XADD k * a b", "$15 1700000000000-0"),
        ("XADD k * a b", "$15 1700000000000-1"),
        ("XADD k 5-3-* a b", "-ERR Invalid stream ID specified as stream command argument"),
        ("XADD k 18446744073709551615-18446744073709551615 a b", "$41 18446744073709551615-18446744073709551615"),
        ("XADD k * a b", "-ERR The stream has exhausted the last possible ID, unable to add more items"),
        ("XADD k * a b c", "-ERR wrong number of arguments for 'xadd' command"),
        ("XLEN k", ":7"),
    ]);
}

#[test]
fn entries_are_read_in_both_directions() {
    let mut s = stream_of(5);
    s.check(&[
        ("XRANGE k - + COUNT 2", "*2 *2 $3 1-1 *2 $1 n $1 1 *2 $3 1-2 *2 $1 n $1 2"),
        ("XREVRANGE k + - COUNT 1", "*1 *2 $3 1-5 *2 $1 n $1 5"),
        ("XRANGE k (1-1 (1-3", "*1 *2 $3 1-2 *2 $1 n $1 2"),
        ("XRANGE k 1 1 COUNT 0", "*-1"),
        ("XRANGE none - +", "*0"),
        ("XRANGE k (+ +", "-ERR Invalid stream ID specified as stream command argument"),
        ("XRANGE k - (0-0", "-ERR invalid end ID for the interval"),
        ("XREAD COUNT 1 STREAMS k none 1-4 0", "*1 *2 $1 k *1 *2 $3 1-5 *2 $1 n $1 5"),
        ("XREAD STREAMS k $", "*-1"),
        ("XREAD STREAMS k a b", "-ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."),
    ]);
    s.resp3 = true;
    s.check(&[("XREAD STREAMS k 1-4", "%1 $1 k *1 *2 $3 1-5 *2 $1 n $1 5"), ("XREAD STREAMS k 9", "_")]);
}

#[test]
fn all_readers_get_what_has_come_since_they_wait() {
    let mut s = stream_of(1);
    s.run("XGROUP CREATE k g $");
    s.block(2, "XREAD BLOCK 0 STREAMS k other $ $");
    s.block(3, "XREAD BLOCK 0 STREAMS k 7-7");
    s.block(4, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >");
    s.block(5, "XREADGROUP GROUP g d BLOCK 0 STREAMS k >");
    s.run("XADD k 2-2 n 2");
    let entry = "*1 *2 $1 k *1 *2 $3 2-2 *2 $1 n $1 2";
    assert_eq!(s.serve(), [format!("2: {entry}"), format!("4: {entry}")]);
    s.run("XGROUP DESTROY k g");
    assert_eq!(s.serve(), ["5: -NOGROUP the consumer group this client was blocked on no longer exists"]);
    s.run("XGROUP CREATE k g $");
    s.block(7, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >");
    s.run("DEL k");
    assert_eq!(s.serve(), ["7: -UNBLOCKED the stream key no longer exists"]);
    s.check(&[("XADD k 8-8 n 8", "$3 8-8")]);
    assert_eq!(s.serve(), ["3: *1 *2 $1 k *1 *2 $3 8-8 *2 $1 n $1 8"]);
}

#[test]
fn flushed_and_exchanged_streams_tell_their_consumers() {
    for end in ["FLUSHALL", "SWAPDB 0 1", "SWAPDB 0 2", "SET k v", "RENAME k other"] {
        let mut s = stream_of(1);
        s.db = 2;
        s.run("RPUSH k a");
        s.db = 0;
        s.run("XGROUP CREATE k g $");
        s.block(2, "XREADGROUP GROUP g c BLOCK 0 STREAMS k >");
        s.run(end);
        assert_eq!(s.serve(), ["2: -UNBLOCKED the stream key no longer exists"], "{end}");
    }
}

#[test]
fn consumers_share_the_entries() {
    let mut s = stream_of(4);
    s.check(&[
        ("XREADGROUP GROUP g a STREAMS k >", "-NOGROUP No such key 'k' or consumer group 'g' in XREADGROUP with GROUP option"),
        ("XGROUP CREATE k g 0", "+OK"),
        ("XREADGROUP GROUP g a COUNT 1 STREAMS k >", "*1 *2 $1 k *1 *2 $3 1-1 *2 $1 n $1 1"),
        ("XREADGROUP GROUP g b COUNT 2 STREAMS k >", "*1 *2 $1 k *2 *2 $3 1-2 *2 $1 n $1 2 *2 $3 1-3 *2 $1 n $1 3"),
        ("XPENDING k g", "*4 :3 $3 1-1 $3 1-3 *2 *2 $1 a $1 1 *2 $1 b $1 2"),
        ("XDEL k 1-2", ":1"),
        ("XREADGROUP GROUP g b STREAMS k 0", "*1 *2 $1 k *2 *2 $3 1-2 *-1 *2 $3 1-3 *2 $1 n $1 3"),
        ("XACK k g 1-1 1-1 9-9", ":1"),
    ]);
    s.now += 50;
    s.check(&[
        ("XPENDING k g IDLE 50 - + 10", "*2 *4 $3 1-2 $1 b :50 :1 *4 $3 1-3 $1 b :50 :2"),
        ("XPENDING k g - + 10 a", "*0"),
        ("XAUTOCLAIM k g a 50 0 COUNT 1", "*3 $3 1-3 *0 *1 $3 1-2"),
        ("XAUTOCLAIM k g a 50 0 COUNT 5 JUSTID", "*3 $3 0-0 *1 $3 1-3 *0"),
        ("XCLAIM k g c 0 1-3 1-4", "*1 *2 $3 1-3 *2 $1 n $1 3"),
        ("XCLAIM k g c 0 1-4 FORCE JUSTID", "*1 $3 1-4"),
        ("XINFO CONSUMERS k g", "*3 *8 $4 name $1 a $7 pending :0 $4 idle :0 $8 inactive :0 *8 $4 name $1 b $7 pending :0 $4 idle :50 $8 inactive :50 \
          *8 $4 name $1 c $7 pending :2 $4 idle :0 $8 inactive :0"),
        ("XGROUP DELCONSUMER k g c", ":2"),
        ("XGROUP DESTROY k g", ":1"),
    ]);
}

#[test]
fn entries_go_with_regard_to_groups() {
    let mut s = stream_of(5);
    s.check(&[
        ("XGROUP CREATE k g 0", "+OK"),
        ("XGROUP CREATE k h 1-3", "+OK"),
        ("XREADGROUP GROUP g c COUNT 2 STREAMS k >", "*1 *2 $1 k *2 *2 $3 1-1 *2 $1 n $1 1 *2 $3 1-2 *2 $1 n $1 2"),
        ("XACK k g 1-1", ":1"),
        ("XDELEX k ACKED IDS 4 1-1 1-2 1-3 0-1", "*4 :1 :2 :2 :-1"),
        ("XDELEX k IDS 2 1-4 1-4", "*2 :1 :-1"),
        ("XACKDEL k g IDS 2 1-2 1-3", "*2 :1 :-1"),
        ("XACKDEL k none IDS 1 1-2", "*1 :-1"),
        ("XDELEX none DELREF IDS 1 1-2", "*1 :-1"),
        ("XREADGROUP GROUP g c STREAMS k >", "*1 *2 $1 k *2 *2 $3 1-3 *2 $1 n $1 3 *2 $3 1-5 *2 $1 n $1 5"),
        ("XREADGROUP GROUP h c STREAMS k >", "*1 *2 $1 k *1 *2 $3 1-5 *2 $1 n $1 5"),
        ("XACKDEL k g ACKED IDS 1 1-5", "*1 :2"),
        ("XDELEX k IDS 1 DELREF ACKED", "-ERR Invalid stream ID specified as stream command argument"),
        ("XDELEX k DELREF IDS 1 1-5", "*1 :1"),
        ("XPENDING k h - + 9", "*0"),
        ("XLEN k", ":1"),
        ("XDELEX k IDS 0 1-5", "-ERR Number of IDs must be a positive integer"),
        ("XDELEX k IDS 3 1-5 1-6", "-ERR The `numids` parameter must match the number of arguments"),
        ("XDELEX k KEEPREF ACKED IDS 1 1-5", "-ERR syntax error"),
        ("XDELEX k KEEPREF 1-5 1-6", "-ERR syntax error"),
    ]);
}

#[test]
fn trimming_with_regard_to_groups() {
    let mut s = stream_of(6);
    s.check(&[
        ("XGROUP CREATE k g 0", "+OK"),
        (
            "XREADGROUP GROUP g c COUNT 4 NOACK STREAMS none >",
            "-NOGROUP No such key 'none' or consumer group 'g' in XREADGROUP with GROUP option",
        ),
        ("XCLAIM k g c 0 1-2 1-3 FORCE JUSTID LASTID 1-4", "*2 $3 1-2 $3 1-3"),
        ("XTRIM k MAXLEN 3 ACKED", ":2"),
        ("XRANGE k - + COUNT 2", "*2 *2 $3 1-2 *2 $1 n $1 2 *2 $3 1-3 *2 $1 n $1 3"),
        ("XTRIM k ACKED MAXLEN 0", ":0"),
        ("XADD k DELREF MAXLEN ~ 4 * a b", "$15 1700000000000-0"),
        ("XLEN k", ":5"),
        ("XTRIM k DELREF MAXLEN 4", ":1"),
        ("XLEN k", ":4"),
        ("XPENDING k g", "*4 :1 $3 1-3 $3 1-3 *1 *2 $1 c $1 1"),
        ("XTRIM k MINID 1-5 DELREF", ":1"),
        ("XPENDING k g", "*4 :0 $-1 $-1 *-1"),
        ("XTRIM k MAXLEN 0 KEEPREF KEEPREF", "-ERR syntax error"),
        ("XADD k ACKED DELREF * a b", "-ERR Invalid stream ID specified as stream command argument"),
        ("XTRIM k MAXLEN 0 KEEPREF", ":3"),
    ]);
}

#[test]
fn old_entries_are_claimed_before_new_ones_are_read() {
    let mut s = stream_of(3);
    s.check(&[
        ("XGROUP CREATE k g 0", "+OK"),
        ("XREADGROUP GROUP g a COUNT 2 STREAMS k >", "*1 *2 $1 k *2 *2 $3 1-1 *2 $1 n $1 1 *2 $3 1-2 *2 $1 n $1 2"),
        ("XREADGROUP GROUP g b CLAIM x STREAMS k >", "-ERR min-idle-time is not an integer or out of range"),
        ("XREADGROUP GROUP g b CLAIM -1 STREAMS k >", "-ERR min-idle-time must be a positive integer"),
        ("XREAD CLAIM 5 STREAMS k 0", "-ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead."),
    ]);
    s.now += 10;
    s.run("XCLAIM k g a 0 1-1 JUSTID");
    s.now += 10;
    s.check(&[
        ("XREADGROUP GROUP g b COUNT 1 CLAIM 10 STREAMS k >", "*1 *2 $1 k *1 *4 $3 1-2 *2 $1 n $1 2 :20 :1"),
        ("XREADGROUP GROUP g b CLAIM 10 STREAMS k >", "*1 *2 $1 k *2 *4 $3 1-1 *2 $1 n $1 1 :10 :1 *4 $3 1-3 *2 $1 n $1 3 :0 :0"),
        ("XREADGROUP GROUP g b CLAIM 10 STREAMS k >", "*-1"),
        ("XPENDING k g - + 9", "*3 *4 $3 1-1 $1 b :0 :2 *4 $3 1-2 $1 b :0 :2 *4 $3 1-3 $1 b :0 :1"),
    ]);
    s.block(2, "XREADGROUP GROUP g c CLAIM 10 BLOCK 0 STREAMS k >");
    s.shard.waiters.look_for_claims();
    assert!(s.serve().is_empty());
    s.run("XDEL k 1-1 1-3");
    s.now += 10;
    s.shard.waiters.look_for_claims();
    assert_eq!(s.serve(), ["2: *1 *2 $1 k *1 *4 $3 1-2 *2 $1 n $1 2 :10 :2"]);
}

#[test]
fn the_last_entry_can_be_read_without_its_id() {
    let mut s = stream_of(3);
    s.check(&[("XREAD COUNT 9 STREAMS k none + +", "*1 *2 $1 k *1 *2 $3 1-3 *2 $1 n $1 3"), ("XREAD STREAMS none +", "*-1")]);
    s.block(2, "XREAD BLOCK 0 STREAMS new +");
    s.run("XADD new 5-5 a b");
    assert_eq!(s.serve(), ["2: *1 *2 $3 new *1 *2 $3 5-5 *2 $1 a $1 b"]);
}

#[test]
fn a_copy_has_the_counters_that_a_client_has_set() {
    let (mut s, mut copy) = (stream_of(3), Session::new());
    copy.client = crate::keyspace::ClientId::PRIMARY;
    for line in ["XGROUP CREATE k g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS k >", "XCLAIM k g d 0 1-1 LASTID 1-2"] {
        s.run(line);
    }
    s.effects().iter().for_each(|effect| _ = copy.run(effect));
    assert_eq!(copy.run("XINFO GROUPS k"), s.run("XINFO GROUPS k"));
    copy.check(&[("XSETID k 3-0 MAXDELETEDID 5-0", "+OK")]);
}

#[test]
fn a_missing_key_is_reported_before_a_repeated_option() {
    let mut s = stream_of(1);
    s.run("XGROUP CREATE k g 0");
    for name in ["CREATE", "SETID"] {
        let mut run = |key| s.run(&format!("XGROUP {name} {key} g 0 ENTRIESREAD 0 ENTRIESREAD 0"));
        assert!(run("none").contains("requires the key to exist") && run("k").contains("wrong number of arguments"), "{name}");
    }
}

#[test]
fn a_consumer_made_by_reading_its_history_is_propagated() {
    let mut s = stream_of(1);
    s.run("XGROUP CREATE k g 0");
    s.effects();
    s.run("XREADGROUP GROUP g a STREAMS k 0");
    s.run("XREADGROUP GROUP g b NOACK STREAMS k 0");
    assert_eq!(s.effects(), ["XGROUP CREATECONSUMER k g a", "XGROUP CREATECONSUMER k g b"]);
}
