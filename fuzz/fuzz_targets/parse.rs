//! Any bytes, cut anywhere: no panic, no more memory than the bytes justify, and one verdict.
//!
//! The first byte says how many of the next bytes place the cuts and whether the client has authenticated.
//! `cargo +nightly fuzz run parse`
#![no_main]

use kvprotocol::verdict::judge;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((&control, rest)) = data.split_first() else { return };
    let (positions, stream) = rest.split_at(rest.len().min(usize::from(control & 7)));
    let mut cuts: Vec<usize> = positions.iter().map(|&position| usize::from(position) * stream.len() / 255).collect();
    cuts.sort_unstable();
    let limits = kvprotocol::Limits::default().for_client(control & 8 == 0);
    assert_eq!(judge(stream, cuts, &limits), judge(stream, [], &limits));
});
