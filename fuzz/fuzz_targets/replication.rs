//! Hostile other nodes, whose bytes are cut anywhere, and connections that come and go: neither a replica nor a primary panics or holds
//! much.
//!
//! The first byte says whether it is the node's primary that talks, or its replicas. The next one sets directives; the rest is the talk
//! (see `talk.rs`).
//! `cargo +nightly fuzz run replication -- -malloc_limit_mb=8`
#![no_main]

use kvreplication::talk::{check, from_primary, from_replicas};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Some((side, talk)) = data.split_first() {
        check(talk, if side & 1 == 0 { from_primary } else { from_replicas }, 1);
    }
});
