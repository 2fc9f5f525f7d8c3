//! Compares replies with recorded ones of Redis 8.8.

use crate::Version;
use crate::codec::rdb::Dialect;
use crate::family::generic::{canonical_payload, dump_payload};
use crate::family::testing::{Session, words};

/// Each line is `request => reply`, in the notation of [`Session::run`] and in RESP3. The reply to DUMP is a quoted word.
pub(crate) fn replay(transcript: &str) {
    let (mut s, mut differences) = (Session::new(), Vec::new());
    (s.resp3, s.shard.settings.version) = (true, Version(8, 8, 0));
    for (number, line) in (1..).zip(transcript.lines()) {
        let (request, expected) = line.split_once(" => ").unwrap();
        let reply = s.run(request);
        let agrees = match request.strip_prefix("DUMP ") {
            None => reply == expected,
            Some(key) => {
                let value = s.shard.dbs[0].value(&s.shard.hasher.key(key.as_bytes())).unwrap();
                canonical_payload(words(expected).args().at(0)).unwrap()
                    == canonical_payload(&dump_payload(value, Dialect::Redis)).unwrap()
            }
        };
        if !agrees {
            differences.push(format!("line {number}: {request:.80}: {reply:?} instead of {expected:.200}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
