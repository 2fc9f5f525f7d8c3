//! An archive under clocks that are stepped, primaries that return, and servers that are not its own.

use crate::archive::{BASE, archived};
use crate::archive_undo::expect;
use crate::harness::archive::{Archive, next_moment, patiently, unix_second};
use crate::harness::certificates::Certificates;
use crate::harness::clusters::{Clustered, address};
use crate::harness::following::{FOLLOWING, ONE, REDIS, TWO, caught_up};
use crate::harness::stepped_clock::SteppedClock;
use crate::harness::{Program, Server, Value, fill, free_port, http, ok};

fn value_at(archive: &Archive, moment: impl ToString) -> String {
    archive.restore(moment).server.client().run("GET key").text()
}

/// Sets the key, and returns a moment with that value which the archive has. The primary's clock is `ahead` by so many seconds.
fn store(archive: &Archive, primary: &Server, value: &str, ahead: i64) -> i64 {
    ok(&mut primary.client(), &format!("SET key {value}"));
    let moment = next_moment(&[primary]) + ahead;
    archive.reaches(moment, 1);
    moment
}

/// The moments stayed in the future: later writes had no second, `latest` stayed old, and the kept time ran out at once.
#[test]
fn a_clock_that_was_ahead_costs_no_moment() {
    const MONTH: i64 = 30 * 86400;
    let clock = SteppedClock::new();
    let mut primary = Server::with_environment(TWO, FOLLOWING, &[("LD_PRELOAD", &clock.preload())]);
    let mut archive = archived(&primary, &["--base-every", "2s"]);
    let before = store(&archive, &primary, "before", 0);
    clock.set(MONTH);
    let ahead = store(&archive, &primary, "ahead", MONTH);
    clock.set(0);
    archive.logs("the clock has gone back", 1);
    let after = store(&archive, &primary, "after", 0);
    assert!(archive.try_restore(before + 3600, &[]).unwrap_err().contains("a step of the clock"));

    archive.kill();
    primary.kill();
    primary.start_again();
    archive.follow(&[primary.port], &["--keep", "1h"]);
    archive.logs("which has a gap", 1);
    ok(&mut primary.client(), "SET key restarted");
    let is_latest = || archive.try_restore("latest", &[]).is_ok() && value_at(&archive, "latest") == "restarted";
    patiently("the new history is the latest", is_latest);
    assert_eq!([before, ahead, after].map(|moment| value_at(&archive, moment)), ["before", "ahead", "after"]);
}

/// It told the seconds of its first turn again, which then counted as shown twice.
#[test]
fn a_primary_that_returns_with_its_clock_ahead_keeps_its_moments() {
    let clock = SteppedClock::new();
    clock.set(3600);
    let ahead = Server::with_environment(ONE, FOLLOWING, &[("LD_PRELOAD", &clock.preload())]);
    let other = Server::following(ONE, &[]);
    other.follow(ahead.port);
    other.linked();
    let mut archive = Archive::new();
    archive.follow(&[ahead.port, other.port], &[]);
    archive.logs(BASE, 1);
    let first = store(&archive, &ahead, "first", 3600);
    for (old, new, step) in [(&ahead, &other, 0), (&other, &ahead, 3600)] {
        ok(&mut old.client(), "FAILOVER");
        patiently("the other node is the primary", || new.info("role") == "master");
        old.linked();
        store(&archive, new, "later", step);
    }
    assert_eq!(value_at(&archive, first), "first");
}

/// The node saw a step only at its next tick, and a second that began before that had no moment.
#[test]
fn the_timeline_has_a_step_of_the_clock_at_once() {
    let clock = SteppedClock::new();
    let primary = Server::with_environment(ONE, FOLLOWING, &[("LD_PRELOAD", &clock.preload())]);
    let mut client = primary.client();
    for step in [3600, 0, -3600, 7200] {
        clock.set(step);
        let earliest = unix_second() + step - 1;
        let second = client.run("REPLCONF TIMELINE 0").items()[4].integer();
        assert!((earliest..=unix_second() + step + 1).contains(&second), "{step}: {second} is not about {earliest}");
    }
}

#[test]
fn a_second_that_the_clock_has_shown_twice_is_refused_with_both_positions() {
    let clock = SteppedClock::new();
    let primary = Server::with_environment(ONE, FOLLOWING, &[("LD_PRELOAD", &clock.preload())]);
    let mut archive = archived(&primary, &[]);
    let twice = store(&archive, &primary, "first", 0);
    clock.set(-3600);
    archive.logs("the clock has gone back", 1);
    store(&archive, &primary, "second", -3600);
    store(&archive, &primary, "third", -3600);
    clock.set(twice - unix_second() - 5);
    archive.reaches(twice, 2);
    archive.stop();
    let refusal = archive.try_restore(twice, &[]).unwrap_err();
    let (_, choices) = refusal.trim().trim_end_matches('.').split_once("Give --to ").expect(&refusal);
    let mut values = Vec::from_iter(choices.split(" or ").map(|moment| value_at(&archive, moment)));
    values.sort();
    assert_eq!(values, ["first", "third"]);
}

/// The archiver went on from the time at which it noticed the step, so the seconds before that could not be named.
#[test]
fn a_step_back_while_the_archiver_is_down_costs_no_moment() {
    let clock = SteppedClock::new();
    let primary = Server::with_environment(ONE, FOLLOWING, &[("LD_PRELOAD", &clock.preload())]);
    let mut archive = archived(&primary, &[]);
    let before = store(&archive, &primary, "before", 0);
    archive.stop();
    clock.set(-3600);
    next_moment(&[&primary]);
    ok(&mut primary.client(), "SET key unseen");
    let unseen = next_moment(&[&primary]) - 3600;
    ok(&mut primary.client(), "SET key later");
    next_moment(&[&primary]);
    archive.follow(&[primary.port], &[]);
    archive.reaches(unseen, 1);
    assert_eq!([before, unseen].map(|moment| value_at(&archive, moment)), ["before", "unseen"]);
    assert!(!expect(&archive, &["--deletions"], 0).contains("gap"));
}

#[test]
fn a_former_primary_that_restarts_is_not_followed() {
    let mut old = Server::following(ONE, &[]);
    let new = Server::following(ONE, &[]);
    new.follow(old.port);
    new.linked();
    let mut archive = archived(&old, &[]);
    store(&archive, &old, "old", 0);
    ok(&mut old.client(), "SAVE");
    caught_up(&old, &[&new]);
    old.kill();
    new.stand_alone();
    store(&archive, &new, "promoted", 0);
    old.start_again();
    for value in ["running", "restarted"] {
        let moment = store(&archive, &new, value, 0);
        assert_eq!([value_at(&archive, moment), value_at(&archive, "latest")], [value; 2]);
        archive.stop();
        archive.follow(&[old.port], &[]);
    }
    assert_eq!(archive.log().matches(BASE).count(), 1);
}

#[test]
fn an_archive_is_one_server_s_until_another_is_told_to_take_it() {
    let [shop, blog] = [(); 2].map(|()| Server::following(ONE, &[]));
    let mut archive = archived(&shop, &[]);
    let of_shop = store(&archive, &shop, "shop", 0);
    let refused = archive.command("--archive").args(["--from", &address(&blog)]).output().unwrap();
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains(&address(&shop)) && said.contains("--take-over"), "{said}");

    archive.stop();
    archive.follow(&[], &[&format!("localhost:{}", shop.port)]);
    archive.logs("archiving the stream", 2);
    archive.stop();
    archive.follow(&[blog.port], &["--take-over"]);
    archive.logs(BASE, 2);
    store(&archive, &blog, "blog", 0);
    assert_eq!([value_at(&archive, of_shop), value_at(&archive, "latest")], ["shop", "blog"]);
}

#[test]
fn an_idle_shard_does_not_hold_back_the_others_writes() {
    let cluster = Clustered::with(&[ONE, ONE, ONE], 0, FOLLOWING);
    let nodes = Vec::from_iter(&cluster.nodes);
    let mut archive = Archive::new();
    archive.follow(&[nodes[0].port], &[]);
    archive.logs(BASE, 3);
    archive.reaches(next_moment(&nodes), 3);
    cluster.client().run("SET key 1");
    let moment = next_moment(&nodes);
    archive.reaches(moment, 1);
    // Without writes of its own, another shard would have one log in a minute.
    cluster.client().run("SET key 2");
    archive.reaches(next_moment(&nodes), 1);
    cluster.client().run("SET key 3");
    archive.reaches(next_moment(&nodes), 1);
    archive.kill();
    assert_eq!(value_at(&archive, moment), "1");
}

#[test]
fn a_store_that_is_emptied_is_noticed_and_filled_again() {
    let primary = Server::following(ONE, &[]);
    let port = free_port();
    let archive = archived(&primary, &["--keep", "3s", "--archive-metrics", &format!("127.0.0.1:{port}")]);
    let has_loss = || !http::get(port, "/metrics", &[]).body.contains("kvcore_archive_last_loss_time_seconds 0\n");
    store(&archive, &primary, "1", 0);
    assert!(!has_loss());
    for object in archive.objects("") {
        std::fs::remove_file(object).unwrap();
    }
    archive.logs(BASE, 2);
    assert!(has_loss());
    store(&archive, &primary, "2", 0);
    assert_eq!(value_at(&archive, "latest"), "2");
}

#[test]
fn messages_are_not_stored_also_after_a_restart_of_the_archiver() {
    let primary = Server::following(TWO, &[]);
    let mut client = primary.client();
    let mut archive = archived(&primary, &[]);
    client.run("PUBLISH hidden-channel hidden-1");
    archive.stop();
    client.run("SPUBLISH hidden-channel hidden-2");
    ok(&mut client, "SET key visible");
    archive.follow(&[primary.port], &[]);
    archive.logs("archiving the stream", 2);
    archive.stop();
    let mut stored = String::new();
    for log in archive.objects("log-") {
        let mut plain = Vec::with_capacity(1 << 20);
        zstd_safe::decompress(&mut plain, &std::fs::read(log).unwrap()).unwrap();
        stored += &String::from_utf8_lossy(&plain);
    }
    assert!(stored.contains("visible") && stored.contains("SPUBLISH") && !stored.contains("hidden"), "{stored}");
    assert_eq!(value_at(&archive, "latest"), "visible");
}

#[test]
fn renewed_certificates_and_a_password_alone_are_taken() {
    let certificates = Certificates::new();
    let (mut primary, port) = certificates.server(ONE, &[FOLLOWING, &["--requirepass", "secret"]].concat());
    let mut archive = Archive::new();
    let [authority, certificate, key] = ["ca.crt", "node.crt", "node.key"].map(|file| certificates.path(file));
    let from = format!("rediss://secret@127.0.0.1:{port}");
    let files = ["--archive-ca-cert-file", &authority, "--archive-cert-file", &certificate, "--archive-key-file", &key];
    archive.follow(&[], &[&[&*from][..], &files].concat());
    archive.logs(BASE, 1);
    primary.kill();
    certificates.self_signed("ca");
    certificates.issue("node", "ca", "rsa:2048", "");
    primary.start_again();
    archive.logs(BASE, 2);
}

/// As [`store`], for a server without a timeline: the archiver has to have seen the write before the moment begins.
fn sample(archive: &Archive, primary: &Server, value: &str) -> i64 {
    ok(&mut primary.client(), &format!("SET key {value}"));
    next_moment(&[]);
    let written = next_moment(&[]);
    let mut moment = None;
    patiently("the archive has a later moment", || {
        moment = archive.windows().last().map(|[_, last]| *last).filter(|last| *last >= written);
        moment.is_some()
    });
    moment.unwrap()
}

fn is_archived_through_a_failover_and_a_move_to_kvcore_and_back(program: Program) {
    let mut first = Server::following(program, &[]);
    fill(&first);
    let mut archive = archived(&first, &[]);
    let mut moments = vec![sample(&archive, &first, "first")];
    let mut client = first.client();
    ok(&mut client, "SET other 1");
    assert_eq!(client.run("WAIT 1 1500"), Value::Integer(0));

    let second = Server::following(program, &[]);
    second.follow(first.port);
    second.linked();
    moments.push(sample(&archive, &first, "shared"));
    first.kill();
    second.stand_alone();
    moments.push(sample(&archive, &second, "promoted"));

    let kvcore = Server::following(TWO, &[]);
    kvcore.follow(second.port);
    kvcore.linked();
    archive.stop();
    ok(&mut second.client(), "SET key unseen");
    archive.follow(&[kvcore.port], &[]);
    moments.push(sample(&archive, &second, "behind"));
    kvcore.stand_alone();
    // Both are primaries now, and the archiver follows the former one until it asks its source again.
    archive.logs(&format!("archiving the stream of {}", address(&kvcore)), 1);
    moments.push(sample(&archive, &kvcore, "moved"));
    assert_eq!(archive.restore("latest").server.digest(), kvcore.digest());
    assert_eq!(archive.log().matches(BASE).count(), 1);

    second.follow(kvcore.port);
    second.linked();
    second.stand_alone();
    kvcore.follow(second.port);
    moments.push(sample(&archive, &second, "back"));
    let values = Vec::from_iter(moments.into_iter().map(|moment| value_at(&archive, moment)));
    assert_eq!(values, ["first", "shared", "promoted", "behind", "moved", "back"]);
    a_flush_is_undone(&archive, &second);
}

fn a_flush_is_undone(archive: &Archive, primary: &Server) {
    let mut client = primary.client();
    client.run("RPUSH jobs 1 2");
    let keys = client.run("DBSIZE");
    ok(&mut client, "FLUSHDB");
    client.run("RPUSH jobs 3");
    sample(archive, primary, "flushed");
    let found = expect(archive, &["--deletions"], 0);
    let point = found.lines().find(|line| line.contains("FLUSHDB")).and_then(|line| line.split(' ').next()).expect(&found);
    expect(archive, &["--without", point, "--into", &address(primary)], 0);
    assert_eq!(client.run("LRANGE jobs 0 -1").items(), ["1", "2", "3"].map(Value::bulk));
    assert_eq!((client.run("DBSIZE"), client.run("GET key")), (keys, Value::bulk("flushed")));
}

#[test]
fn redis_7_0_is_archived() {
    is_archived_through_a_failover_and_a_move_to_kvcore_and_back(REDIS);
}

mod later {
    use super::*;
    use crate::harness::Later;

    #[test]
    fn redis_8_8() {
        is_archived_through_a_failover_and_a_move_to_kvcore_and_back(Program::Later(Later::Redis88));
    }

    #[test]
    fn valkey_9_1() {
        is_archived_through_a_failover_and_a_move_to_kvcore_and_back(Program::Later(Later::Valkey91));
    }
}
