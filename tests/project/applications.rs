//! Software that people run on Redis, at versions pinned by `tests/python/prepare` and `tests/node/prepare`: `docs/compatibility.md`
//! lists what is tested with each.

use crate::harness::Server;
use crate::harness::applications::{node, python};

#[test]
fn redis_py_locks_and_limits() {
    for cores in [1, 2] {
        let mut server = Server::kvcore(cores, &[]);
        python(server.port, "locks.py", &[]);
        server.check_healthy();
    }
}

#[test]
fn rq_and_celery_do_their_jobs() {
    let mut server = Server::kvcore(2, &[]);
    python(server.port, "queues.py", &[]);
    server.check_healthy();
}

#[test]
fn bullmq_does_its_jobs() {
    let mut server = Server::kvcore(2, &[]);
    node(server.port, "queues.js", &[]);
    server.check_healthy();
}

#[test]
fn ioredis_node_redis_and_redlock_run_their_scripts() {
    let mut servers = [2, 1, 3].map(|cores| Server::kvcore(cores, &[]));
    let ports = [1, 2].map(|other: usize| servers[other].port.to_string());
    node(servers[0].port, "scripts.js", &ports.each_ref().map(String::as_str));
    servers.iter_mut().for_each(Server::check_healthy);
}

#[test]
fn redisvl_searches_hashes_and_documents() {
    for cores in [1, 3] {
        let mut server = Server::kvcore(cores, &[]);
        python(server.port, "vector_store.py", &[]);
        server.check_healthy();
    }
}

#[test]
fn langgraph_resumes_from_its_checkpoints() {
    for cores in [1, 3] {
        let mut server = Server::kvcore(cores, &[]);
        python(server.port, "checkpoints.py", &[]);
        server.check_healthy();
    }
}
