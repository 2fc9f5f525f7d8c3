//! Effects: the commands that reproduce what a shard has changed. They are written to the append-only file and sent to replicas.
//!
//! Owns one flat buffer of effects that are encoded already, and an index of where each one ends. Both are reused from turn to
//! turn, and a command's own text is copied once. Does not know who reads the effects, nor which database that reader has
//! selected: [`Effects::write_log`] and [`Effects::write_block`] add SELECT, MULTI and EXEC.
//!
//! Effects that a replica must apply together form a *group*: the effects of one command (with the deletions of expired keys that
//! the command met), of one EXEC, of one script. Redis wraps a group of more than one in MULTI and EXEC; a group of one stands
//! alone. The command of a blocked client is a group of its own, after the group of the command that filled the key. So is each
//! removal of a key by the expiry cycle or by eviction.
//!
//! ```text
//! bytes   *3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n*2\r\n$3\r\nDEL\r\n…
//! index   (end, db, opens a group, command)         (end, …
//! ```

use crate::command::{Args, Channels, KeyUse, Spec, key_uses};
use crate::reply::Reply;
use kvheap::Account;

/// A long effect in RESP.
pub type Shared = bytes::Bytes;

/// The effects of one shard since they were last taken, in order.
#[derive(Default)]
pub struct Effects {
    /// Whether effects are recorded. False when there is neither a replica nor an append-only file.
    pub enabled: bool,
    /// Destinations (append-only file, replicas) from which newly added effects are withheld.
    pub hidden: Hidden,
    bytes: Vec<u8>,
    index: Vec<Mark>,
    /// The effects that take no room in `bytes`, in order: see [`Effects::push_long`].
    shared: Vec<Shared>,
    /// How many calls of [`Effects::begin`] have not been ended. Only the outermost makes a group.
    depth: u32,
    /// Whether the next effect is the first of its group.
    fresh: bool,
    /// Where the open group begins. Meaningless while `depth` is 0.
    group: Beginning,
}

/// The destinations from which an effect is withheld, as set by a script's `redis.set_repl`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Hidden {
    pub from_files: bool,
    pub from_replicas: bool,
}

impl std::ops::BitOr for Hidden {
    type Output = Hidden;

    fn bitor(self, other: Hidden) -> Hidden {
        Hidden { from_files: self.from_files || other.from_files, from_replicas: self.from_replicas || other.from_replicas }
    }
}

/// The number of effects, and of their bytes, before a group.
#[derive(Clone, Copy, Default)]
struct Beginning {
    effects: usize,
    bytes: usize,
}

#[derive(Clone, Copy)]
struct Mark {
    /// Where the effect ends in `bytes`. It begins where the effect before ends.
    end: usize,
    db: u32,
    opens_group: bool,
    hidden: Hidden,
    spec: Option<&'static Spec>,
}

/// One effect.
#[derive(Clone, Copy)]
pub struct Effect<'a> {
    pub db: usize,
    /// The command, encoded in RESP.
    pub resp: &'a [u8],
    /// Whether the effect is the first of its group. The group ends before the next effect with this flag.
    pub opens_group: bool,
    /// The command, for finding the keys; `None`: its first argument is its only key.
    pub spec: Option<&'static Spec>,
    /// The owner of `resp`, if the effect is too long to be copied.
    pub shared: Option<&'a Shared>,
}

/// Finds the keys of effects, and reuses its buffers for that.
#[derive(Default)]
pub struct KeyFinder {
    ranges: Vec<(u32, u32)>,
    uses: Vec<KeyUse>,
}

impl KeyFinder {
    pub fn keys_of<'a>(&mut self, effect: &Effect<'a>) -> impl Iterator<Item = &'a [u8]> {
        let resp = effect.resp;
        let args = effect.args(&mut self.ranges);
        self.uses.clear();
        let is_described = effect.is_message() || effect.spec.is_some_and(|spec| key_uses(spec, args, &mut self.uses).is_ok());
        let indexes = self.uses.iter().map(|used| used.index).chain((!is_described).then_some(1));
        indexes.filter_map(|index| self.ranges.get(index)).map(move |&(start, end)| &resp[start as usize..end as usize])
    }
}

/// A buffer that effects are written to.
pub trait Sink {
    /// The buffer to which further bytes are appended.
    fn tail(&mut self) -> &mut Vec<u8>;

    #[inline]
    fn effect(&mut self, effect: Effect<'_>) {
        self.tail().extend_from_slice(effect.resp);
    }
}

impl Sink for Vec<u8> {
    #[inline]
    fn tail(&mut self) -> &mut Vec<u8> {
        self
    }
}

/// How a group of several commands begins and ends in the append-only file.
pub const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
pub const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// Room for what an effect has more than its command, such as an absolute time, bytes.
const REWRITTEN_BYTES: usize = 64;

/// [`Effects::clear`] frees buffer capacity beyond this size.
const KEPT_BYTES_MAX: usize = 1 << 20;
const KEPT_EFFECTS_MAX: usize = 1 << 14;

impl Effects {
    /// The effects until the matching [`Effects::end`] are one group. Groups within groups are part of the outermost.
    #[inline]
    pub fn begin(&mut self) {
        if self.depth == 0 {
            (self.fresh, self.group) = (true, Beginning { effects: self.index.len(), bytes: self.bytes.len() });
        }
        self.depth += 1;
    }

    /// Ends what [`Effects::begin`] began.
    #[inline]
    pub fn end(&mut self) {
        debug_assert!(self.depth > 0, "a group was begun");
        self.depth = self.depth.saturating_sub(1);
    }

    /// Whether a group has begun and not ended.
    pub fn is_in_group(&self) -> bool {
        self.depth > 0
    }

    /// Removes the open group and returns it, still open. The earlier groups stay. `None`: no group is open.
    pub fn split_off_group(&mut self) -> Option<Effects> {
        let _account = Account::Log.enter();
        let at = self.is_in_group().then_some(self.group)?;
        let shared = self.shared.split_off(self.shared_among(at.effects));
        let index: Vec<Mark> = self.index.drain(at.effects..).map(|mark| Mark { end: mark.end - at.bytes, ..mark }).collect();
        let bytes = self.bytes.split_off(at.bytes);
        let (fresh, depth) = (index.is_empty(), std::mem::take(&mut self.depth));
        Some(Effects { enabled: self.enabled, hidden: self.hidden, bytes, index, shared, depth, fresh, ..Effects::default() })
    }

    /// Adds an effect. `spec` describes the command, for finding its keys; `None`: the first argument is the only key.
    #[inline]
    pub fn push<'a>(&mut self, db: usize, spec: Option<&'static Spec>, args: impl ExactSizeIterator<Item = &'a [u8]>) {
        let _account = Account::Log.enter();
        write_command(&mut self.bytes, args);
        self.mark(db, spec);
    }

    /// Adds effects that `write` appends in RESP. `write` must report the end of each effect. The first argument of each effect
    /// must be its only key.
    pub fn push_written(&mut self, db: usize, write: impl FnOnce(&mut Vec<u8>, &mut dyn FnMut(usize))) {
        let _account = Account::Log.enter();
        let Effects { bytes, index, depth, fresh, hidden, .. } = self;
        let mut ended = |end| {
            index.push(Mark { end, db: db as u32, opens_group: *depth == 0 || *fresh, hidden: *hidden, spec: None });
            *fresh = false;
        };
        write(bytes, &mut ended);
        debug_assert_eq!(index.last().map_or(0, |mark| mark.end), bytes.len(), "every effect has its mark");
    }

    /// Adds a copy of another shard's effect.
    pub fn push_effect(&mut self, effect: Effect<'_>) {
        let _account = Account::Log.enter();
        match effect.shared {
            Some(shared) => self.shared.push(shared.clone()),
            None => self.bytes.extend_from_slice(effect.resp),
        }
        self.mark(effect.db, effect.spec);
    }

    /// Like [`Effects::push`], for a long command that is encoded already.
    pub fn push_shared(&mut self, db: usize, spec: Option<&'static Spec>, resp: Shared) {
        let _account = Account::Log.enter();
        self.shared.push(resp);
        self.mark(db, spec);
    }

    /// Like [`Effects::push`], for an effect of about `bytes`. Other buffers and ropes get it by reference.
    pub fn push_long<'a>(
        &mut self,
        db: usize,
        spec: Option<&'static Spec>,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
        bytes: usize,
    ) {
        let _account = Account::Log.enter();
        let mut long = Account::Shared.within(|| Vec::with_capacity(bytes + REWRITTEN_BYTES));
        write_command(&mut long, args);
        if long.len() < bytes / 2 {
            self.bytes.extend_from_slice(&long);
        } else {
            self.shared.push(long.into());
        }
        self.mark(db, spec);
    }

    /// The number of shared effects among the first `len`.
    fn shared_among(&self, len: usize) -> usize {
        if self.shared.is_empty() { 0 } else { self.iter().take(len).filter(|effect| effect.shared.is_some()).count() }
    }

    /// Copies the effects of another buffer to this one. If a group is open here they join it; otherwise they keep their groups.
    pub fn extend(&mut self, other: &Effects) {
        let _account = Account::Log.enter();
        let shift = self.bytes.len();
        self.bytes.extend_from_slice(&other.bytes);
        self.shared.extend_from_slice(&other.shared);
        for mark in &other.index {
            let opens_group = if self.depth == 0 { mark.opens_group } else { std::mem::take(&mut self.fresh) };
            self.index.push(Mark { end: mark.end + shift, opens_group, hidden: self.hidden, ..*mark });
        }
    }

    /// Like [`Effects::extend`], and clears the other buffer.
    pub fn append(&mut self, other: &mut Effects) {
        self.extend(other);
        other.clear();
    }

    /// Removes all but the first `len` effects.
    pub fn truncate(&mut self, len: usize) {
        self.fresh |= self.index.get(len..).is_some_and(|removed| removed.iter().any(|mark| mark.opens_group));
        self.shared.truncate(self.shared_among(len));
        self.index.truncate(len);
        self.bytes.truncate(self.index.last().map_or(0, |mark| mark.end));
    }

    #[inline]
    fn mark(&mut self, db: usize, spec: Option<&'static Spec>) {
        let opens_group = self.depth == 0 || self.fresh;
        self.fresh = false;
        self.index.push(Mark { end: self.bytes.len(), db: db as u32, opens_group, hidden: self.hidden, spec });
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Number of effects.
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Bytes of all effects as RESP, except shared ones.
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// What [`Effects::write_log`] copies, bytes, if it selects no database.
    pub fn logged_len(&self) -> usize {
        let blocks = self.index.windows(2).filter(|pair| pair[0].opens_group && !pair[1].opens_group).count();
        self.bytes.len() + blocks * (MULTI.len() + EXEC.len())
    }

    /// The effects in order.
    pub fn iter(&self) -> impl Iterator<Item = Effect<'_>> {
        let (mut start, mut all_shared) = (0, self.shared.iter());
        self.index.iter().map(move |mark| {
            let shared = if start == mark.end { all_shared.next() } else { None };
            let resp = shared.map_or(self.bytes.get(start..mark.end).unwrap_or_default(), |shared| shared);
            start = mark.end;
            Effect { db: mark.db as usize, resp, opens_group: mark.opens_group, spec: mark.spec, shared }
        })
    }

    /// A copy without the effects that a reader does not get. `None`: the reader gets all.
    pub fn without(&self, is_hidden: impl Fn(Hidden) -> bool) -> Option<Effects> {
        self.index.iter().find(|mark| is_hidden(mark.hidden))?;
        let mut rest = Effects { enabled: self.enabled, depth: 1, ..Effects::default() };
        for (effect, mark) in self.iter().zip(&self.index) {
            rest.fresh |= effect.opens_group;
            if !is_hidden(mark.hidden) {
                rest.push_effect(effect);
            }
        }
        rest.end();
        Some(rest)
    }

    /// A copy in the caller's account. All its effects are withheld from the destinations of `hidden` too.
    pub fn copy(&self, hidden: Hidden) -> Effects {
        let hide = |mark: &Mark| Mark { hidden: mark.hidden | hidden, ..*mark };
        let index = self.index.iter().map(hide).collect();
        Effects { bytes: self.bytes.clone(), index, shared: self.shared.clone(), ..Effects::default() }
    }

    /// From which destinations each effect is withheld.
    pub fn hidden(&self) -> impl Iterator<Item = Hidden> {
        self.index.iter().map(|mark| mark.hidden)
    }

    /// Bytes of all effects as RESP.
    pub fn total_bytes(&self) -> usize {
        self.bytes.len() + self.shared.iter().map(Shared::len).sum::<usize>()
    }

    /// Appends the effects in the form of an append-only file: with SELECT where the database changes, and with MULTI and EXEC
    /// around groups of more than one effect. `selected` is the database that the file has selected so far; `None` at its
    /// beginning.
    pub fn write_log(&self, selected: &mut Option<usize>, out: &mut impl Sink) {
        debug_assert_eq!(self.depth, 0, "a group is written whole");
        write_groups(self.iter(), selected, out);
    }

    /// Appends the effects for use inside a MULTI/EXEC block: with SELECT where the database changes, ignoring groups. `selected`
    /// as for [`Effects::write_log`].
    pub fn write_block(&self, selected: &mut Option<usize>, out: &mut impl Sink) {
        debug_assert_eq!(self.depth, 0, "a group is written whole");
        for effect in self.iter() {
            select(effect.db, selected, out.tail());
            out.effect(effect);
        }
    }

    /// Removes all effects. Up to a limit, their memory is kept for the next ones.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.index.clear();
        self.shared.clear();
        self.group = Beginning::default();
        self.bytes.shrink_to(KEPT_BYTES_MAX);
        self.index.shrink_to(KEPT_EFFECTS_MAX);
    }

    /// Removes and returns the effects with their memory. To reuse the memory read the effects in place, then call
    /// [`Effects::clear`].
    pub fn take(&mut self) -> Effects {
        debug_assert_eq!(self.depth, 0, "a group is taken whole");
        let enabled = self.enabled;
        std::mem::replace(self, Effects { enabled, ..Effects::default() })
    }
}

impl<'a> Effect<'a> {
    /// Whether the command changes data without naming a key, as FLUSHALL.
    pub fn is_keyless(&self) -> bool {
        self.spec.is_some_and(|spec| spec.keys.is_empty()) && !self.is_message()
    }

    /// Whether the command only publishes a message. A channel is no key, whatever its name is.
    fn is_message(&self) -> bool {
        self.spec.is_some_and(|spec| spec.channels != Channels::None)
    }

    /// The command's arguments. `ranges` is overwritten; callers reuse it to save allocations.
    pub fn args<'r>(&self, ranges: &'r mut Vec<(u32, u32)>) -> Args<'r>
    where
        'a: 'r,
    {
        ranges.clear();
        let mut at = line_end(self.resp, 0);
        while let Some(b'$') = self.resp.get(at) {
            let start = line_end(self.resp, at);
            let len = number(self.resp.get(at + 1..start).unwrap_or_default());
            let end = (start + len).min(self.resp.len());
            ranges.push((start as u32, end as u32));
            at = end + 2;
        }
        Args::new(self.resp, ranges)
    }
}

/// The position after the CR LF that ends the line at `from`.
fn line_end(resp: &[u8], from: usize) -> usize {
    memchr::memchr(b'\n', resp.get(from..).unwrap_or_default()).map_or(resp.len(), |len| from + len + 1)
}

/// The digits at the start of `text`.
fn number(text: &[u8]) -> usize {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0usize, |sum, digit| sum.saturating_mul(10).saturating_add(usize::from(digit - b'0')))
}

/// Appends SELECT, unless `selected` is that database already.
pub fn select(db: usize, selected: &mut Option<usize>, out: &mut Vec<u8>) {
    if selected.replace(db) != Some(db) {
        write_command(out, [&b"SELECT"[..], itoa::Buffer::new().format(db).as_bytes()].into_iter());
    }
}

/// See [`Effects::write_log`].
pub fn write_groups<'a>(effects: impl Iterator<Item = Effect<'a>>, selected: &mut Option<usize>, out: &mut impl Sink) {
    let mut effects = effects.peekable();
    while let Some(effect) = effects.next() {
        let is_last = effects.peek().is_none_or(|next| next.opens_group);
        select(effect.db, selected, out.tail());
        if effect.opens_group && !is_last {
            out.tail().extend_from_slice(MULTI);
        }
        out.effect(effect);
        if is_last && !effect.opens_group {
            out.tail().extend_from_slice(EXEC);
        }
    }
}

/// Appends a command in RESP.
#[inline]
pub fn write_command<'a>(out: &mut Vec<u8>, args: impl ExactSizeIterator<Item = &'a [u8]>) {
    let mut writer = Reply::new(out, false);
    writer.array(args.len());
    args.for_each(|arg| writer.bulk(arg));
}

/// The part of `buffer` that is the RESP encoding of `args`, if these lie in it in that form, and are most of it.
pub fn encoding_in<'a>(buffer: &Shared, args: impl ExactSizeIterator<Item = &'a [u8]>) -> Option<Shared> {
    let (mut between, mut range) = (format!("*{}", args.len()), None);
    for arg in args {
        between += &format!("\r\n${}\r\n", arg.len());
        let at = arg.as_ptr().addr().checked_sub(buffer.as_ptr().addr())?;
        let from = at.checked_sub(between.len())?;
        let range = range.get_or_insert(from..from);
        if range.end != from || buffer.get(from..at)? != between.as_bytes() {
            return None;
        }
        range.end = at + arg.len();
        between.clear();
    }
    let range = range.filter(|range| range.len() >= buffer.len() / 2 && buffer.get(range.end..range.end + 2) == Some(b"\r\n"))?;
    Some(buffer.slice(range.start..range.end + 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(effects: &mut Effects, db: usize, line: &str) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        effects.push(db, None, words.into_iter());
    }

    /// The commands of [`Effects::write_log`], one a line.
    fn lines(effects: &Effects, mut selected: Option<usize>) -> Vec<String> {
        let mut out = Vec::new();
        effects.write_log(&mut selected, &mut out);
        words(&out)
    }

    fn words(log: &[u8]) -> Vec<String> {
        let (mut lines, mut rest) = (Vec::new(), log);
        while !rest.is_empty() {
            let next = rest.windows(3).skip(1).position(|part| part == b"\n*1" || part == b"\n*2" || part == b"\n*3");
            let (command, more) = rest.split_at(next.map_or(rest.len(), |at| at + 2));
            let effect = Effect { db: 0, resp: command, opens_group: true, spec: None, shared: None };
            let mut ranges = Vec::new();
            lines.push(effect.args(&mut ranges).iter().map(|arg| String::from_utf8_lossy(arg)).collect::<Vec<_>>().join(" "));
            rest = more;
        }
        lines
    }

    #[test]
    fn a_request_is_its_own_effect_only_in_the_usual_encoding() {
        let found = |request: &'static str, words: &[&str]| {
            let buffer = Shared::from(request);
            let args = words.iter().map(|word| &buffer[request.find(word).expect("it is there")..][..word.len()]);
            encoding_in(&buffer, args)
        };
        let set = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n";
        assert_eq!(found(set, &["SET", "k", "value"]), Some(set.into()));
        assert_eq!(found(set, &["SET", "value"]), None);
        assert_eq!(found(set, &["SET", "k", "val"]), None);
        assert_eq!(found("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue..", &["SET", "k", "value"]), None);
        assert_eq!(found("SET k value\r\n", &["SET", "k", "value"]), None);
    }

    #[test]
    fn encoded_once_and_read_back() {
        let mut effects = Effects::default();
        effects.push(3, None, [&b"SET"[..], b"a\r\n$1\r\n", b""].into_iter());
        push(&mut effects, 0, "DEL k");
        let seen: Vec<_> = effects.iter().map(|effect| (effect.db, effect.resp.to_vec())).collect();
        assert_eq!(seen[0], (3, b"*3\r\n$3\r\nSET\r\n$7\r\na\r\n$1\r\n\r\n$0\r\n\r\n".to_vec()));
        assert_eq!(seen[1], (0, b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n".to_vec()));
        let mut ranges = Vec::new();
        let first = effects.iter().next().unwrap();
        assert_eq!(first.args(&mut ranges).iter().collect::<Vec<_>>(), [&b"SET"[..], b"a\r\n$1\r\n", b""]);
        assert_eq!((effects.len(), effects.bytes_len()), (2, seen[0].1.len() + seen[1].1.len()));
    }

    #[test]
    fn groups_of_more_than_one_are_wrapped_and_databases_selected() {
        let mut effects = Effects::default();
        push(&mut effects, 0, "SET a");
        effects.begin();
        effects.end();
        effects.begin();
        push(&mut effects, 0, "SET b");
        effects.end();
        effects.begin();
        push(&mut effects, 2, "DEL c");
        effects.begin();
        push(&mut effects, 2, "SET c");
        push(&mut effects, 1, "SET d");
        effects.end();
        effects.end();
        push(&mut effects, 1, "DEL e");
        push(&mut effects, 1, "DEL f");
        let wanted = ["SET a", "SET b", "SELECT 2", "MULTI", "DEL c", "SET c", "SELECT 1", "SET d", "EXEC", "DEL e", "DEL f"];
        assert_eq!(lines(&effects, Some(0)), wanted);
        assert_eq!(lines(&effects, None)[..2], ["SELECT 0", "SET a"]);
        let (mut out, mut selected) = (Vec::new(), Some(0));
        effects.write_block(&mut selected, &mut out);
        let wanted = ["SET a", "SET b", "SELECT 2", "DEL c", "SET c", "SELECT 1", "SET d", "DEL e", "DEL f"];
        assert_eq!((words(&out), selected), (wanted.map(str::to_owned).into(), Some(1)));
    }

    #[test]
    fn an_open_group_can_be_taken_away() {
        let mut effects = Effects::default();
        push(&mut effects, 0, "SET a");
        effects.begin();
        push(&mut effects, 0, "SET b");
        let mut taken = effects.split_off_group().expect("it is open");
        push(&mut effects, 0, "SET d");
        push(&mut taken, 0, "SET c");
        taken.end();
        assert_eq!(
            (lines(&effects, Some(0)), lines(&taken, Some(0))),
            (vec!["SET a".into(), "SET d".into()], ["MULTI", "SET b", "SET c", "EXEC"].map(String::from).into())
        );
    }

    #[test]
    fn appended_effects_keep_their_groups_or_join_one() {
        let two_groups = || {
            let mut effects = Effects::default();
            push(&mut effects, 0, "SET b");
            effects.begin();
            push(&mut effects, 0, "SET c");
            push(&mut effects, 0, "SET d");
            effects.end();
            effects
        };
        let mut effects = Effects::default();
        push(&mut effects, 0, "SET a");
        let mut other = two_groups();
        effects.append(&mut other);
        assert!(other.is_empty());
        assert_eq!(lines(&effects, Some(0)), ["SET a", "SET b", "MULTI", "SET c", "SET d", "EXEC"]);
        effects.clear();
        effects.begin();
        effects.append(&mut two_groups());
        effects.end();
        assert_eq!(lines(&effects, Some(0)), ["MULTI", "SET b", "SET c", "SET d", "EXEC"]);
    }

    #[test]
    fn memory_is_kept_up_to_a_bound() {
        let mut effects = Effects { enabled: true, ..Effects::default() };
        push(&mut effects, 0, "SET a");
        let capacity = effects.bytes.capacity();
        effects.clear();
        assert!(effects.is_empty() && effects.bytes.capacity() == capacity);
        effects.push(0, None, [&b"SET"[..], &vec![b'x'; 3 << 20]].into_iter());
        effects.clear();
        assert!(effects.bytes.capacity() <= KEPT_BYTES_MAX);
        push(&mut effects, 0, "SET a");
        assert_eq!((effects.take().len(), effects.len(), effects.enabled), (1, 0, true));
    }
}
