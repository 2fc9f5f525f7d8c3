//! Keyspace events, and the messages that announce them.
//!
//! | letter | channel | message |
//! |---|---|---|
//! | `K` | `__keyspace@0__:key` | `hset` |
//! | `E` | `__keyevent@0__:hset` | `key` |
//! | `S` | `__subkeyspace@0__:key` | `hset\|1:a,2:bc` |
//! | `T` | `__subkeyevent@0__:hset` | `3:key\|1:a,2:bc` |
//! | `I` | `__subkeyspaceitem@0__:key`, a line feed and one field | `hset` |
//! | `V` | `__subkeyspaceevent@0__:hset\|key` | `1:a,2:bc` |

use crate::settings::NotifyFlags;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub class: NotifyFlags,
    pub name: &'static str,
    pub db: usize,
    pub key: Box<[u8]>,
    /// The fields of a hash, or members of a set, that have changed. Empty unless one of [`NotifyFlags::SUBKEY_CHANNELS`] is on.
    pub fields: Box<[Box<[u8]>]>,
}

impl Event {
    /// Calls `publish` with each channel that `notify` selects, and its message.
    pub fn for_each_message(&self, notify: NotifyFlags, mut publish: impl FnMut(&[u8], &[u8])) {
        let (name, key) = (self.name.as_bytes(), &*self.key);
        let channel = |kind: &str, rest: &[u8]| [format!("__{kind}@{}__:", self.db).as_bytes(), rest].concat();
        if notify.any(NotifyFlags::KEYSPACE) {
            publish(&channel("keyspace", key), name);
        }
        if notify.any(NotifyFlags::KEYEVENT) {
            publish(&channel("keyevent", name), key);
        }
        if self.fields.is_empty() {
            return;
        }
        let fields = self.fields.iter().map(|field| with_length(field)).collect::<Vec<_>>().join(&b',');
        if notify.any(NotifyFlags::SUBKEYSPACE) {
            publish(&channel("subkeyspace", key), &[name, b"|", &fields].concat());
        }
        if notify.any(NotifyFlags::SUBKEYEVENT) {
            publish(&channel("subkeyevent", name), &[&with_length(key)[..], b"|", &fields].concat());
        }
        // With a line feed in the key, a subscriber could not tell where the field begins.
        if notify.any(NotifyFlags::SUBKEYSPACE_ITEM) && !key.contains(&b'\n') {
            let of_key = channel("subkeyspaceitem", key);
            self.fields.iter().for_each(|field| publish(&[&of_key[..], b"\n", field].concat(), name));
        }
        if notify.any(NotifyFlags::SUBKEYSPACE_EVENT) {
            publish(&channel("subkeyspaceevent", &[name, b"|", key].concat()), &fields);
        }
    }
}

fn with_length(text: &[u8]) -> Vec<u8> {
    [itoa::Buffer::new().format(text.len()).as_bytes(), b":", text].concat()
}
