//! The figures that monitoring reads, from the node and from the kernel, follow what they stand for.

use crate::harness::clusters::{gather, id, lone};
use crate::harness::following::TWO;
use crate::harness::{Client, Server, Value, ok, wait_until};
use std::collections::BTreeMap;
use std::fs;

fn figure(client: &mut Client, name: &str) -> f64 {
    client.info("default", name).parse().unwrap()
}

fn of_memory(client: &mut Client, name: &str) -> i64 {
    client.run("MEMORY STATS").field(name).expect(name).integer()
}

/// The threads that sleep in a ring now, each with the flags of its call.
fn ring_waits(server: &Server) -> impl Iterator<Item = (String, u32)> {
    fs::read_dir(format!("/proc/{}/task", server.process_id())).unwrap().flatten().filter_map(|task| {
        let call = fs::read_to_string(task.path().join("syscall")).ok()?;
        let arguments = call.strip_prefix(&format!("{} ", libc::SYS_io_uring_enter))?;
        let argument = |at| u64::from_str_radix(&arguments.split(' ').nth(at).unwrap()[2..], 16).unwrap() as u32;
        let name = fs::read_to_string(task.path().join("comm")).ok()?;
        (argument(2) > 0).then(|| (name.trim().to_owned(), argument(3)))
    })
}

/// Regression: the thread for other nodes showed as a whole CPU of iowait.
#[test]
fn idle_threads_do_not_count_as_waiting_for_a_disk() {
    let has_flag = io_uring::IoUring::new(2).unwrap().params().is_feature_no_iowait();
    for (options, is_wanted) in [(&[][..], has_flag), (&["--io-uring-features", "all"], false)] {
        let server = lone(TWO, &[&["--io-backend", "io_uring"], options].concat());
        let mut seen = BTreeMap::new();
        wait_until("each thread has slept", || {
            seen.extend(ring_waits(&server));
            ["kvcore-0", "kvcore-1", "kvcore-peers"].iter().all(|name| seen.contains_key(*name))
        });
        assert!(seen.values().all(|flags| (flags & io_uring::EnterFlags::NO_IOWAIT.bits() != 0) == is_wanted), "{seen:?}");
    }
}

#[test]
fn expired_keys_checked_payloads_and_a_pending_rewrite_are_shown() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &["--appendonly", "yes", "--rdb-key-save-delay", "100000"]);
        let client = &mut server.client();
        let names = ["expired_stale_perc", "dump_payload_sanitizations", "aof_pending_rewrite"];
        assert_eq!(names.map(|name| figure(client, name)), [0.0; 3]);
        let set = |key: usize| ["PSETEX", &key.to_string(), ["1000000", "1"][key % 2], "v"].map(str::to_owned).to_vec();
        client.pipeline(&(0..2000).map(set).collect::<Vec<_>>());
        wait_until("expired keys are met", || (0.01..100.0).contains(&figure(client, "expired_stale_perc")));
        let payload = client.run("DUMP 0");
        for key in [b"a", b"b"] {
            assert_eq!(client.command(&[&b"RESTORE"[..], key, b"0", payload.bytes()]), Value::ok());
        }
        assert_eq!(figure(client, "dump_payload_sanitizations"), 2.0);
        client.run("BGSAVE");
        client.run("BGREWRITEAOF");
        assert_eq!(figure(client, "aof_pending_rewrite"), 1.0);
    }
}

#[test]
fn scripts_functions_and_the_program_have_their_memory() {
    let server = Server::kvcore(2, &[]);
    let client = &mut server.client();
    let comment = "-".repeat(10_000);
    client.command(&["SCRIPT", "LOAD", &comment]);
    assert!(of_memory(client, "lua.caches") >= 10_000 && of_memory(client, "functions.caches") < 10_000);
    client.command(&["FUNCTION", "LOAD", &format!("#!lua name=l\nredis.register_function('f', function() end) {comment}")]);
    assert!(of_memory(client, "functions.caches") >= 10_000);
    assert!(of_memory(client, "rss-overhead.bytes") > 1_000_000 && figure(client, "rss_overhead_bytes") > 1e6);
}

#[test]
fn the_bus_and_a_slot_export_have_their_memory() {
    let [source, target] = [TWO; 2].map(|program| lone(program, &[]));
    let client = &mut source.client();
    assert_eq!(figure(client, "mem_cluster_links"), 0.0);
    gather(&[&source, &target]);
    wait_until("the links count", || figure(client, "mem_cluster_links") > 0.0 && of_memory(client, "cluster.links") > 0);
    ok(client, &format!("SET b {}", (0..300).map(|number| number.to_string()).collect::<String>()));
    ok(&mut target.client(), "CLIENT PAUSE 100000 WRITE");
    ok(client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", id(&target)));
    wait_until("the key is on its way", || figure(client, "mem_cluster_slot_migration_output_buffer") > 500.0);
    ok(&mut target.client(), "CLIENT UNPAUSE");
    wait_until("it has arrived", || figure(client, "mem_cluster_slot_migration_output_buffer") == 0.0);
}

#[test]
fn an_unread_value_is_shared_until_its_key_is_deleted() {
    let server = Server::kvcore(2, &[]);
    let client = &mut server.client();
    for key in ["a", "b"] {
        let mut reader = server.client();
        client.command(&["SET", key, &"x".repeat(20 << 20)]);
        reader.send(&["GET", key]);
        wait_until("the reply waits", || figure(client, "mem_clients_normal_shared") > 1e6);
        assert_eq!(figure(client, "mem_clients_normal_unshared"), 0.0);
        client.command(&["DEL", key]);
        wait_until("only the reply has the value", || figure(client, "mem_clients_normal_unshared") > 1e6);
        reader.reply();
        wait_until("the value is gone", || figure(client, "mem_clients_normal_shared") == 0.0);
    }
}
