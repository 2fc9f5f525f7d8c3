//! One look at a stream: its entries, its counters, its groups and their pending entries.
//!
//! Left out is what differs between a primary and its own replica, or between makes: idle times, consumers without pending entries,
//! and a group's `entries-read` and `lag`.

use super::node::Command;
use super::values::{Found, Look, Slices, difference, malformed, same};
use crate::client::Value;
use crate::terminal::{printable, quoted};

/// No range can begin after this id.
const ID_MAX: &[u8] = b"18446744073709551615-18446744073709551615";

impl Look<'_> {
    pub(crate) async fn stream(&self) -> Found {
        let (_, mut slices) = self.measure("XLEN").await?;
        let (infos, groups) = (self.both(self.command("XINFO STREAM")), self.both(self.command("XINFO GROUPS")));
        same_fields(&["last-generated-id", "entries-added", "max-deleted-entry-id"], "", infos.await?.each_ref())?;
        let groups = groups.await?;
        let entries = |start: &[u8], count: &[u8]| self.command("XRANGE").with([start, b"+", b"COUNT", count]);
        self.by_id("entry", entries, &mut slices, |id, [a, b]| {
            if a == b { Ok(()) } else { Err(difference(format!("entry {} differs", printable(id)), id, &[a, b])) }
        })
        .await?;
        // Groups are listed in the order of their names.
        let [a, b] = groups.each_ref().map(Value::items);
        same("the number of groups", [a, b].map(|groups| Value::Integer(groups.len() as i64)).each_ref())?;
        for (a, b) in a.iter().zip(b) {
            self.group([a, b], &mut slices).await?;
        }
        Ok(())
    }

    async fn group(&self, infos: [&Value; 2], slices: &mut Slices<'_>) -> Found {
        same_fields(&["name"], " of a group", infos)?;
        let name = infos[0].field("name").map(Value::bytes).unwrap_or_default();
        let of_group = format!(" of group {}", quoted(name));
        same_fields(&["last-delivered-id", "pending"], &of_group, infos)?;
        let pending = |start: &[u8], count: &[u8]| self.command("XPENDING").with([name, start, b"+", count]);
        self.by_id(&format!("pending entry{of_group}"), pending, slices, |id, entries| {
            let [[_, consumer_a, _, count_a, ..], [_, consumer_b, _, count_b, ..]] = entries else {
                return Err(malformed("XPENDING"));
            };
            let location = |what| format!("the {what} of pending entry {}{of_group}", printable(id));
            same(&location("consumer"), [consumer_a, consumer_b])?;
            same(&location("delivery count"), [count_a, count_b])
        })
        .await
    }

    /// Reads entries that begin with their id. `range` makes the command from a start and a count.
    async fn by_id(
        &self,
        what: &str,
        range: impl Fn(&[u8], &[u8]) -> Command,
        slices: &mut Slices<'_>,
        check: impl Fn(&[u8], [&[Value]; 2]) -> Found,
    ) -> Found {
        let (mut start, none) = (b"-".to_vec(), Value::Bytes(b"none".to_vec()));
        loop {
            let count = slices.count;
            let replies = self.both(range(&start, count.to_string().as_bytes())).await?;
            let [a, b] = replies.each_ref().map(Value::items);
            let length = a.len().max(b.len());
            for index in 0..length {
                let entries = [a, b].map(|entries| entries.get(index).map(Value::items).unwrap_or_default());
                let ids = entries.map(|entry| entry.first().unwrap_or(&none));
                if ids[0] != ids[1] {
                    return same(&format!("the next {what}"), ids);
                }
                check(ids[0].bytes(), entries)?;
                start = [b"(", ids[0].bytes()].concat();
            }
            if length < count || start.ends_with(ID_MAX) {
                return Ok(());
            }
            slices.adapt(&replies);
        }
    }
}

/// Compares fields of two replies to XINFO. `suffix` follows a field's name in a finding.
fn same_fields(names: &[&str], suffix: &str, [a, b]: [&Value; 2]) -> Found {
    names.iter().try_for_each(|name| {
        let values = a.field(name).zip(b.field(name)).ok_or_else(|| malformed("XINFO"))?;
        same(&format!("`{name}`{suffix}"), values.into())
    })
}
