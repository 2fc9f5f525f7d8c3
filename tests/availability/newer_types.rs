//! The types and moves of Redis 8.10, 8.12 and Valkey 9.2 beside a cluster, a failover, a backup and `maxmemory`.

use crate::harness::clusters::{gather, lone, replicate, wait_for_primary};
use crate::harness::following::{FOLLOWING, THREE, TWO, check_same};
use crate::harness::{Client, Server, ok, wait_until};

/// `@` stands for a hash tag.
const WRITES: &[&str] = &[
    "TS.CREATE @sums",
    "TS.ADD @series 1 1 LABELS l v",
    "TS.CREATERULE @series @sums AGGREGATION sum 10",
    "TS.MADD @series 2 2 @series 15 3 @series 25 4",
    "SADDEX @set EX 1000 MEMBERS 2 a b",
    "SETBIT @bits 70000 1",
    "BITCONVERT @bits",
    "PHSET @paths /a FIELDS 1 f v",
    "RPUSH @list 1 2 3",
    "LMOVEM @list @other LEFT LEFT COUNT 2 OBO",
    "ZADD @ranks 1 a 2 b 3 c",
    "ZMOVE @ranks @best MAX COUNT 2",
];

fn write_all(client: &mut Client, tag: usize) -> Vec<String> {
    let lines: Vec<String> = WRITES.iter().map(|line| line.replace('@', &format!("{{{tag}}}"))).collect();
    lines.iter().map(|line| client.run(line)).filter(|reply| reply.is_error()).map(|reply| reply.text()).collect()
}

#[test]
fn they_outlast_a_cluster_s_failover_and_a_backup_during_it() {
    let nodes = [TWO, THREE].map(|program| lone(program, FOLLOWING));
    let [first, second] = &nodes;
    gather(&[first, second]);
    let mut client = first.client();
    (0..10).for_each(|tag| assert_eq!(write_all(&mut client, tag), [""; 0]));
    for line in ["LMOVEM {0}list {1}list LEFT LEFT", "ZMOVE {0}ranks {1}ranks MIN", "SUNIONCARD 2 {0}set {1}set"] {
        assert!(client.run(line).text().starts_with("CROSSSLOT"), "{line}");
    }
    replicate(second, first);
    ok(&mut second.client(), "BACKUP START");
    wait_until("the backup has a base", || second.client().run("BACKUP STATUS").to_string().contains("incrementing"));
    (10..20).for_each(|tag| assert_eq!(write_all(&mut client, tag), [""; 0]));

    ok(&mut second.client(), "CLUSTER FAILOVER");
    wait_for_primary(second);
    let mut client = second.client();
    (20..30).for_each(|tag| assert_eq!(write_all(&mut client, tag), [""; 0]));
    assert_eq!(client.run("TS.ADD {0}series 35 1").integer(), 35);
    assert_eq!(client.run("TS.RANGE {0}sums - +").items().len(), 3);
    check_same(second, &[first]);

    ok(&mut client, "BACKUP SEAL");
    let preload = format!("aof:{}", second.dir.path().join("backupdir/appendonly.aof.manifest").display());
    assert_eq!(Server::following(TWO, &["--preload-file", &preload]).digest(), second.digest());
}

#[test]
fn they_are_evicted_or_refused_at_maxmemory_and_the_replica_agrees() {
    let primary = Server::following(THREE, &["--merge-shards", "no", "--maxmemory-policy", "allkeys-lru"]);
    let replica = Server::following(TWO, &[]);
    replica.follow(primary.port);
    replica.linked();
    let mut client = primary.client();
    (0..300).for_each(|tag| assert_eq!(write_all(&mut client, tag), [""; 0]));
    let limit = primary.info_number("used_memory") - primary.info_number("mem_not_counted_for_evict");
    ok(&mut client, &format!("CONFIG SET maxmemory {limit} compress-when-full no"));
    // A key may be evicted between two commands that use it.
    let errors: Vec<String> = (300..900).flat_map(|tag| write_all(&mut client, tag)).collect();
    assert!(errors.iter().all(|error| error.starts_with("ERR") && error.contains("key")), "{errors:?}");
    assert!(primary.info_number("evicted_keys") > 500);

    ok(&mut client, "CONFIG SET maxmemory-policy noeviction maxmemory 1");
    for line in ["TS.ADD s 1 1", "SADDEX s EX 9 MEMBERS 1 a", "PHSET s /a FIELDS 1 f v", "ZMOVE a b MIN", "LMOVEM a b LEFT LEFT"]
    {
        assert!(client.run(line).text().starts_with("OOM"), "{line}");
    }
    check_same(&primary, &[&replica]);
}
