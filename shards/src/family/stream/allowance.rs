//! How many entries XREAD and XREADGROUP may still add to their reply: COUNT for each stream, MAXCOUNT and MAXSIZE for all together.

use crate::reply::Reply;

pub(super) struct Allowance {
    /// Most entries of one stream, and of all streams.
    per_stream: usize,
    total: usize,
    /// The length of the reply from which no further entry is added. The last entry may thus exceed it.
    bytes: usize,
    taken_of_stream: usize,
    taken: usize,
}

impl Allowance {
    pub(super) fn new(per_stream: usize, total: usize, bytes: usize) -> Allowance {
        Allowance { per_stream, total, bytes, taken_of_stream: 0, taken: 0 }
    }

    /// Begins the next stream. False: the reply is full.
    pub(super) fn begin_stream(&mut self, r: &Reply<'_>) -> bool {
        self.taken_of_stream = 0;
        self.taken < self.total && (self.taken == 0 || r.written() < self.bytes)
    }

    /// The most entries that the stream may still add.
    pub(super) fn entries_left(&self) -> usize {
        (self.per_stream - self.taken_of_stream).min(self.total - self.taken)
    }

    /// Counts an entry that is about to be written, unless there is no room. A stream that has begun has room for its first.
    pub(super) fn take(&mut self, r: &Reply<'_>) -> bool {
        let has_room = self.entries_left() > 0 && (self.taken_of_stream == 0 || r.written() < self.bytes);
        self.taken_of_stream += usize::from(has_room);
        self.taken += usize::from(has_room);
        has_room
    }

    pub(super) fn taken_of_stream(&self) -> usize {
        self.taken_of_stream
    }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    /// Streams `a` and `b` with three entries each, and a group `g`.
    fn two_streams() -> Session {
        let mut s = Session::new();
        for (key, ms) in [("a", 1), ("b", 2)] {
            (1..=3).for_each(|seq| _ = s.run(&format!("XADD {key} {ms}-{seq} f {}", "v".repeat(100))));
            s.run(&format!("XGROUP CREATE {key} g 0"));
        }
        s
    }

    fn ids(reply: &str) -> String {
        reply.split(' ').filter(|word| word.contains('-')).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_limits_hold_for_all_streams_together() {
        for (options, expected) in [
            ("MAXCOUNT 2", "1-1 1-2"),
            ("MAXCOUNT 4", "1-1 1-2 1-3 2-1"),
            ("COUNT 2 MAXCOUNT 3", "1-1 1-2 2-1"),
            ("MAXSIZE 1", "1-1"),
            ("MAXSIZE 200", "1-1 1-2"),
            ("COUNT 1 MAXSIZE 200", "1-1 2-1"),
            ("MAXSIZE 9999 MAXCOUNT 1", "1-1"),
            ("MAXSIZE 9999", "1-1 1-2 1-3 2-1 2-2 2-3"),
        ] {
            let mut s = two_streams();
            let read = s.run(&format!("XREAD {options} STREAMS a b 0 0"));
            assert_eq!(ids(&read), expected, "{options}");
            assert_eq!(s.run(&format!("XREADGROUP GROUP g c {options} STREAMS a b > >")), read, "{options}");
            assert_eq!(ids(&s.run("XREADGROUP GROUP g c STREAMS a b 0 0")), expected, "only these are pending");
            s.run("XREADGROUP GROUP g c STREAMS a b > >");
            assert_eq!(s.run(&format!("XREADGROUP GROUP g c {options} STREAMS a b 0 0")), read, "{options}");
            assert_eq!(ids(&s.run(&format!("XREADGROUP GROUP g d {options} CLAIM 0 STREAMS a b > >"))), expected, "{options}");
            assert_eq!(ids(&s.run("XREADGROUP GROUP g d STREAMS a b 0 0")), expected, "only these are claimed");
        }
    }

    #[test]
    fn a_blocked_client_keeps_its_limits() {
        let mut s = Session::new();
        s.block(2, "XREAD MAXCOUNT 2 BLOCK 0 STREAMS a $");
        s.block(3, "XREAD MAXSIZE 1 BLOCK 0 STREAMS a $");
        (1..=3).for_each(|seq| _ = s.run(&format!("XADD a 1-{seq} f v")));
        assert_eq!(s.serve().iter().map(|reply| ids(reply)).collect::<Vec<_>>(), ["1-1 1-2", "1-1"]);
    }

    #[test]
    fn the_limits_are_checked() {
        Session::new().check(&[
            ("XREAD MAXCOUNT 0 STREAMS a 0", "-ERR MAXCOUNT must be a positive integer"),
            ("XREAD MAXSIZE -1 STREAMS a 0", "-ERR MAXSIZE must be a positive integer"),
            ("XREAD MAXCOUNT 2 COUNT 3 STREAMS a 0", "-ERR MAXCOUNT must be greater than or equal to COUNT"),
        ]);
    }
}
