//! `--shift-expiries`: gives keys, fields and members the time to live that they had at the restored moment.

use crate::Trouble;
use crate::dump::FIELD_EXPIRIES;
use crate::scratch::Scratch;
use crate::selection::Selection;
use crate::snapshot::Batch;
use crate::writes::number;

/// `second`: the moment. What had expired by then stays so.
pub(crate) async fn expiries(
    node: &mut Scratch,
    selection: Selection<'_>,
    second: i64,
    milliseconds: i64,
) -> Result<(), Trouble> {
    let shifted = |time: i64| (time / 1000 >= second).then(|| time.saturating_add(milliseconds).to_string().into_bytes());
    let mut snapshot = node.snapshot(selection).await?;
    while let Some(Batch { database, keys, .. }) = snapshot.next_batch()? {
        let kinds = node.ask_each(database, &keys, &["TYPE"]).await?;
        let dumps = node.dumps(database, &keys).await?;
        let mut commands = Vec::new();
        for ((key, kind), dump) in keys.iter().zip(kinds).zip(dumps) {
            let Some(dump) = dump else { continue };
            if matches!(kind.bytes(), b"hash" | b"set") {
                commands.extend(dump.commands(key).into_iter().flatten().filter(|words| FIELD_EXPIRIES.contains(&&words[0][..])));
            }
            commands.extend(dump.expiry.map(|time| vec![b"PEXPIREAT".to_vec(), key.clone(), time.to_string().into_bytes()]));
        }
        let mut count = 0;
        for mut words in commands {
            if let Some(time) = number(&words[2]).and_then(shifted) {
                words[2] = time;
                node.queue(&words);
                count += 1;
            }
        }
        for _ in 0..count {
            node.reply().await?;
        }
    }
    Ok(())
}
