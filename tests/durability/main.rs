//! What is on disk: snapshots and append-only files, how they are written, checked and loaded, and what a crash leaves of them.

#[path = "../generated/mod.rs"]
mod generated;
#[path = "../harness/mod.rs"]
mod harness;

mod append_only;
mod backups;
mod check_aof;
mod effects;
mod fixtures;
mod flushes;
mod huge_values;
mod kept_files;
mod loading;
mod log_faults;
mod rdb_files;
mod repairs;
mod saving;
mod saving_faults;
mod tiering;
mod tiering_limits;
mod waits;
mod windows;
