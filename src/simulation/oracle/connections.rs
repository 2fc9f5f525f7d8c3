//! Tells the checks of the [one order](crate::simulation::precedence) in which order each connection has sent its commands.

use super::{Oracle, Ran, command_of};
use crate::simulation::workload;
use kvshard::effects::write_command;
use kvshard::keyspace::ClientId;
use kvshard::{Args, Flags};

/// A connection's latest command that has run, and its latest write with a unique value.
#[derive(Default)]
pub(super) struct Latest {
    transaction: Option<usize>,
    write: Option<Vec<u8>>,
}

impl Oracle {
    /// Notes that a connection has sent this command after all that were noted before.
    pub(super) fn note_sent(&mut self, client: ClientId, ran: &Ran) {
        // A blocked client's command has not had its effect yet.
        if ran.reply.is_none() || ran.transaction == 0 {
            return;
        }
        let latest = self.latest.entry(client).or_default();
        if let Some(earlier) = latest.transaction.replace(ran.transaction) {
            self.precedence.add(
                earlier,
                ran.transaction,
                format!("client {} then sends {}", client.0, super::shown(ran.args.args())),
            );
            self.history.follows(earlier, ran.transaction);
        }
        if ran.effect.is_some() && ran.args.args().iter().any(workload::is_unique) {
            let mut write = Vec::new();
            write_command(&mut write, ran.args.args().iter());
            if let Some(earlier) = latest.write.replace(write.clone()) {
                self.precedence.sent(earlier, write);
            }
        }
    }

    /// Forgets the latest run of a read whose reply the client does not get.
    pub(super) fn discard(&mut self, client: ClientId, args: Args<'_>) {
        let all = self.ran.entry(client).or_default();
        let at = all.iter().rposition(|ran| ran.args.args().iter().eq(args.iter()));
        if at
            .and_then(|at| all.remove(at))
            .is_some_and(|ran| ran.effect.is_some() && command_of(&args[0]).spec.flags.has(Flags::WRITE))
        {
            self.faults.push(format!("client {}: the reply of {} is discarded", client.0, super::shown(args)));
        }
    }

    /// Notes the order of the commands that a connection has no replies to, when its node has ended.
    pub(crate) fn note_unanswered(&mut self, client: ClientId, sent: &[&[Vec<u8>]]) {
        let ran = self.ran.remove(&client).unwrap_or_default();
        // Of two equal commands, either may have been refused.
        for words in sent.iter().filter(|words| sent.iter().filter(|other| other == words).count() == 1) {
            let is_this = |ran: &&Ran| workload::as_sent(ran.args.args()).iter().eq(words.iter().map(Vec::as_slice));
            if let Some(ran) = ran.iter().find(is_this) {
                self.note_sent(client, ran);
            }
        }
        // The client may still read replies to these.
        self.ran.insert(client, ran.into_iter().map(|ran| Ran { transaction: 0, ..ran }).collect());
    }
}
