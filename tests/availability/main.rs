//! Several nodes together: replication, Sentinel and cluster, among themselves and with redis-server.

#[path = "../generated/mod.rs"]
mod generated;
#[path = "../harness/mod.rs"]
mod harness;

mod boundaries;
mod cluster;
mod cluster_extras;
mod cluster_operations;
mod compare;
mod diskless;
mod every_command;
mod failover_safety;
mod haproxy;
mod hostile_peers;
mod in_force;
mod kubernetes;
mod later_cluster;
mod later_data;
mod later_sentinel;
mod log_position;
mod majority;
mod majority_cluster;
mod majority_failover;
mod majority_files;
mod majority_group;
mod majority_history;
mod majority_leases;
mod majority_linearizable;
mod majority_members;
mod newer_types;
mod order;
mod partition;
mod replication;
mod resharding;
mod roles;
mod runbooks;
mod search;
mod search_cluster;
mod sentinel;
mod sentinel_cases;
mod sentinel_embedded;
mod sentinel_failover;
mod sentinel_monitoring;
mod sentinel_partition;
mod sentinel_safety;
mod skipped_writes;
mod slow_peers;
mod stuck_threads;
mod time_series;
mod tls;
mod tls_files;
mod tls_trust;
mod upgrade;
mod valkey_compression;
mod waiting;
