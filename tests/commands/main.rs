//! What clients see of one node: commands, scripts, permissions and limits, on one core and on several, mostly beside redis-server.

#[path = "../generated/mod.rs"]
mod generated;
#[path = "../harness/mod.rs"]
mod harness;

mod acl;
mod acl_roles;
mod arrivals;
mod audit;
mod bad_input;
mod batches;
mod blocked;
mod command_metadata;
mod cores;
mod diagnosis;
mod differential;
mod eval;
mod expansion;
mod hash_fields;
mod hash_import;
mod interleavings;
mod keyspace;
mod layout;
mod long_strings;
mod newer;
mod observation;
mod panics;
mod pipelined;
mod replies;
mod scripts;
mod search;
mod serializability;
mod set_members;
mod sketches;
mod tracking;
mod user_statistics;
mod vector_sets;
mod watchers;
