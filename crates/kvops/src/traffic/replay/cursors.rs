//! The cursors of one connection. A recorded cursor of SCAN, or id of XREAD, came from the recorded server, and means nothing to
//! another. So the connection goes on from where its own server has left it, as the application would.

use super::plan::Call;
use super::resp::Reply;
use super::rewrite::streams_position;
use crate::traffic::command::Words;
use std::borrow::Cow;
use std::collections::HashMap;

/// Most cursors of a connection. Beyond it, it forgets all.
const CURSORS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Cursors {
    /// By the key that is scanned or read. That of SCAN is `None`.
    by_key: HashMap<Option<Vec<u8>>, Vec<u8>>,
}

impl Cursors {
    /// The words to send.
    pub(super) fn apply<'a>(&self, call: &'a Call) -> Cow<'a, Words> {
        let mut words = Cow::Borrowed(&call.words);
        if let Some((key, at)) = scan(call).filter(|(_, at)| call.words[*at] != b"0") {
            words.to_mut()[at] = self.by_key.get(&key).cloned().unwrap_or_else(|| b"0".to_vec());
        } else if call.spec.name == "xread"
            && let Some(streams) = streams_position(&call.words)
        {
            let count = (call.words.len() - streams - 1) / 2;
            for key in streams + 1..=streams + count {
                let is_learnt = !matches!(&call.words[key + count][..], b"$" | b"+" | b"0" | b"0-0");
                if let Some(id) = self.by_key.get(&Some(call.words[key].clone())).filter(|_| is_learnt) {
                    words.to_mut()[key + count].clone_from(id);
                }
            }
        }
        words
    }

    pub(super) fn learn(&mut self, call: &Call, frame: &[u8]) {
        if self.by_key.len() >= CURSORS_MAX {
            self.by_key.clear();
        }
        if let Some((key, _)) = scan(call) {
            self.by_key.extend(super::resp::first_string(frame).map(|cursor| (key, cursor.to_vec())));
        } else if call.spec.name == "xread" {
            let reply = Reply::of(frame);
            let streams: Vec<&[Reply]> = match &reply {
                Reply::Nested(b'%', items) => items.chunks(2).collect(),
                _ => reply.items().iter().map(Reply::items).collect(),
            };
            for stream in streams {
                if let [key, entries] = stream
                    && let Some([id, ..]) = entries.items().last().map(Reply::items)
                {
                    self.by_key.insert(Some(key.bytes().to_vec()), id.bytes().to_vec());
                }
            }
        }
    }
}

/// The key of a scan, and the position of its cursor.
fn scan(call: &Call) -> Option<(Option<Vec<u8>>, usize)> {
    match (&*call.spec.name, &call.words[..]) {
        ("scan", [_, _, ..]) => Some((None, 1)),
        ("hscan" | "sscan" | "zscan", [_, key, _, ..]) => Some((Some(key.clone()), 2)),
        _ => None,
    }
}
