//! Operations to be written and read by the tests of this module.

use super::legacy::spanning::{Operation, OperationId, OtherPart, Redundancy, SegmentPart, annotate};
use super::segment::SegmentSeq;
use kvshard::Effects;

/// (database, arguments)
pub(crate) type OwnedEffect = (usize, Vec<Vec<u8>>);

/// Builds effects with one group per effect.
pub(crate) fn built(owned: &[OwnedEffect]) -> Effects {
    let mut effects = Effects::default();
    owned.iter().for_each(|(db, args)| effects.push(*db, None, args.iter().map(Vec::as_slice)));
    effects
}

/// An operation with owned arguments, and the segment of each part.
#[derive(Clone, Debug)]
pub(crate) struct Owned {
    pub id: u64,
    pub parts: Vec<(i64, Vec<OwnedEffect>)>,
    /// The segment lengths that the operation saw, indexed by sequence number.
    pub seen_bytes: Vec<u64>,
    pub redundancy: Redundancy,
}

impl Owned {
    /// Each part in words: `segment: command; command`, all in database 0.
    pub(crate) fn new(id: u64, parts: &[(i64, &str)]) -> Owned {
        let command = |text: &str| (0, text.trim().split(' ').map(|word| word.as_bytes().to_vec()).collect());
        let parts = parts.iter().map(|(seq, text)| (*seq, text.split(';').map(command).collect()));
        Owned { id, parts: parts.collect(), seen_bytes: Vec::new(), redundancy: Redundancy::Full }
    }

    /// Operation 5, in segments 1 and 2, with arguments longer than a line.
    pub(crate) fn of_several_lines() -> Owned {
        let part = |byte: u8| vec![(0, vec![vec![byte; 3000]])];
        Owned { id: 5, parts: vec![(1, part(b'k')), (2, part(0))], seen_bytes: Vec::new(), redundancy: Redundancy::Full }
    }

    pub(crate) fn with<T>(&self, act: impl FnOnce(&Operation<'_>) -> T) -> T {
        let effects: Vec<Effects> = self.parts.iter().map(|(_, effects)| built(effects)).collect();
        let part = |((seq, _), effects): (&(i64, Vec<OwnedEffect>), _)| SegmentPart {
            segment: SegmentSeq(*seq),
            seen_bytes: self.seen_bytes(*seq),
            effects,
        };
        let parts: Vec<_> = self.parts.iter().zip(&effects).map(part).collect();
        act(&Operation { id: OperationId(self.id), parts: &parts, redundancy: self.redundancy })
    }

    pub(crate) fn seen_bytes(&self, seq: i64) -> u64 {
        self.seen_bytes.get(seq as usize).copied().unwrap_or(0)
    }

    pub(crate) fn other(&self, seq: i64) -> OtherPart {
        OtherPart { segment: SegmentSeq(seq), seen_bytes: self.seen_bytes(seq), commands: self.commands(seq), is_required: false }
    }

    pub(crate) fn lines(&self, own: i64) -> Vec<Vec<u8>> {
        let mut out = Vec::new();
        self.with(|operation| annotate(operation, SegmentSeq(own), &mut out));
        out.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect()
    }

    /// The operation's effects on segment `seq`, encoded as that segment's commands.
    pub(crate) fn commands(&self, seq: i64) -> Vec<u8> {
        let mut out = Vec::new();
        self.with(|operation| {
            operation.effects_of(SegmentSeq(seq)).expect("a change").write_block(&mut None, &mut out);
        });
        out
    }
}
