//! Vector sets: their elements, vectors and attributes. The graphs differ even between Redis and its own replica.

use super::digest::hash;
use super::node::Command;
use super::report::NAMES;
use super::values::{Finding, Found, Look, Slices, difference, same};
use crate::client::Value;
use crate::terminal::quoted;

impl Look<'_> {
    /// Both have as many elements, so they are the same if one has all of the other's.
    pub(crate) async fn vector_set(&self) -> Found {
        let infos = self.both(self.command("VINFO")).await?;
        for name in ["quant-type", "vector-dim", "projection-input-dim"] {
            if let [Some(a), Some(b)] = infos.each_ref().map(|info| info.field(name)) {
                same(name, [a, b])?;
            }
        }
        let (side, (_, mut slices), mut last) = (self.side_that_lists().await?, self.measure("VCARD").await?, None);
        loop {
            let names = self.one(side, self.range(last.as_ref(), slices.count)).await?;
            let [a, b] = [0, 1].map(|side| self.contents(side, names.items()));
            let both = [a.await?, b.await?];
            for ((name, a), b) in names.items().iter().zip(both[0].items().chunks(2)).zip(both[1].items().chunks(2)) {
                if let Some(text) = what_differs([a, b]) {
                    return Err(difference(format!("element {} {text}", quoted(name.bytes())), name, &[a, b]));
                }
            }
            if names.items().len() < slices.count {
                return Ok(());
            }
            last = names.items().last().cloned();
            slices.adapt(&both);
        }
    }

    pub(crate) async fn digest_of_vector_set(&self, side: usize, slices: &mut Slices<'_>) -> u64 {
        let (mut digest, mut last) = (hash(self.rounds.ask(side, self.command("VINFO")).await), None);
        loop {
            let names = self.rounds.ask(side, self.range(last.as_ref(), slices.count)).await;
            let contents = self.contents(side, names.items()).await.unwrap_or(Value::Nil);
            digest = names.items().iter().zip(contents.items().chunks(2)).fold(digest, |digest, element| hash((digest, element)));
            if names.items().len() < slices.count {
                return digest;
            }
            last = names.items().last().cloned();
            slices.adapt(&[contents]);
        }
    }

    /// Redis has VRANGE since 8.4.
    async fn side_that_lists(&self) -> Found<usize> {
        for side in [0, 1] {
            if !self.rounds.ask(side, self.range(None, 1)).await.is_unknown_command() {
                return Ok(side);
            }
        }
        Err(Finding::Unreadable("a vector set cannot be compared without VRANGE".to_owned()))
    }

    fn range(&self, after: Option<&Value>, count: usize) -> Command {
        let start = after.map_or(b"-".to_vec(), |name| [b"(", name.bytes()].concat());
        self.command("VRANGE").with([&start[..], b"+", count.to_string().as_bytes()])
    }

    /// Queues the questions for an array that has each element's vector, and then its attributes.
    fn contents(&self, side: usize, names: &[Value]) -> impl Future<Output = Found<Value>> {
        let commands =
            |name: &Value| [self.command("VEMB").with([name.bytes(), b"RAW"]), self.command("VGETATTR").with([name.bytes()])];
        let queued: Vec<_> = names.iter().flat_map(commands).map(|command| self.one(side, command)).collect();
        async {
            let mut replies = Vec::new();
            for reply in queued {
                replies.push(reply.await?);
            }
            Ok(Value::Array(replies))
        }
    }
}

/// Each side has an element's vector and attributes.
fn what_differs(sides: [&[Value]; 2]) -> Option<String> {
    if let Some(lacking) = sides.iter().position(|element| element[0].items().is_empty()) {
        return Some(format!("is only in {}", NAMES[1 - lacking]));
    }
    // Behind the quantization and the bytes come the norm and the range, which makes print differently.
    let [a, b] = sides.map(|element| {
        let numbers = element[0].items().iter().skip(2).map(|number| number.text().parse().map(f32::to_bits).ok());
        (element[0].items().get(..2), numbers.collect::<Vec<_>>())
    });
    if a != b {
        return Some("has different vectors".to_owned());
    }
    (sides[0][1].bytes() != sides[1][1].bytes()).then(|| "has different attributes".to_owned())
}
