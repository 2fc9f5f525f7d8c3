//! The options of time series that the configuration shares with commands.

use crate::number::parse_u64;
use std::sync::Arc;

/// The `ts-*` directives.
#[derive(Clone, Debug, Default)]
pub struct SeriesSettings {
    pub options: SeriesOptions,
    pub policy: CompactionPolicy,
}

#[derive(Clone, Copy, Debug)]
pub struct SeriesOptions {
    /// 0: samples stay.
    pub retention_ms: u64,
    /// These two shape the series in files, and not in memory.
    pub chunk_bytes: u32,
    pub is_compressed: bool,
    pub duplicates: DuplicatePolicy,
    /// IGNORE: a sample so near to the last one is dropped.
    pub ignored_ms: u64,
    pub ignored_difference: f64,
}

impl SeriesOptions {
    pub const BAD_CHUNK_SIZE: &str = "TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]";

    pub fn checked_chunk_bytes(bytes: i64) -> Option<u32> {
        u32::try_from(bytes).ok().filter(|bytes| (48..=1 << 20).contains(bytes) && bytes.is_multiple_of(8))
    }
}

impl Default for SeriesOptions {
    fn default() -> Self {
        SeriesOptions {
            retention_ms: 0,
            chunk_bytes: 4096,
            is_compressed: true,
            duplicates: DuplicatePolicy::Block,
            ignored_ms: 0,
            ignored_difference: 0.0,
        }
    }
}

/// An enum whose variants have names, and are numbered from 1 in files.
macro_rules! numbered {
    ($type:ident { $($variant:ident = $name:literal),* }) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $type {
            $($variant),*
        }

        impl $type {
            const ALL: &[$type] = &[$($type::$variant),*];

            pub fn name(self) -> &'static str {
                [$($name),*][self as usize]
            }

            pub fn named(name: &[u8]) -> Option<$type> {
                Self::ALL.iter().copied().find(|known| name.eq_ignore_ascii_case(known.name().as_bytes()))
            }

            pub(crate) fn number(self) -> u64 {
                self as u64 + 1
            }

            pub(crate) fn numbered(number: u64) -> Option<$type> {
                Self::ALL.iter().copied().find(|known| known.number() == number)
            }
        }
    };
}

numbered!(DuplicatePolicy { Block = "block", Last = "last", First = "first", Min = "min", Max = "max", Sum = "sum" });

numbered!(Aggregator {
    Min = "min", Max = "max", Sum = "sum", Avg = "avg", Count = "count", First = "first", Last = "last", Range = "range",
    StdP = "std.p", StdS = "std.s", VarP = "var.p", VarS = "var.s", Twa = "twa", CountNan = "countnan", CountAll = "countall"
});

/// The rules of a series that its first sample creates. The default has no shared block, as each transaction copies the settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CompactionPolicy(Option<Arc<[DefaultRule]>>);

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DefaultRule {
    pub aggregator: Aggregator,
    pub bucket_ms: u64,
    pub retention_ms: u64,
    pub alignment_ms: u64,
}

const UNITS: [(u8, u64); 5] = [(b'd', 86_400_000), (b'h', 3_600_000), (b'M', 60_000), (b's', 1000), (b'm', 1)];

impl CompactionPolicy {
    /// `max:1M:1h;twa:1d:0m:6h`: aggregator, bucket, retention and alignment of each rule.
    pub fn parse(text: &[u8]) -> Option<CompactionPolicy> {
        let rules = text.split(|&byte| byte == b';').filter(|rule| !rule.is_empty()).map(DefaultRule::parse);
        Some(CompactionPolicy(Some(rules.collect::<Option<Arc<[_]>>>()?).filter(|rules| !rules.is_empty())))
    }

    pub fn rules(&self) -> &[DefaultRule] {
        self.0.as_deref().unwrap_or_default()
    }

    pub fn text(&self) -> String {
        Vec::from_iter(self.rules().iter().map(DefaultRule::text)).join(";")
    }
}

impl DefaultRule {
    fn parse(text: &[u8]) -> Option<DefaultRule> {
        let mut fields = text.split(|&byte| byte == b':');
        let aggregator = Aggregator::named(fields.next()?)?;
        let mut durations = fields.map(|field| {
            let (unit, digits) = field.split_last()?;
            let (_, unit_ms) = UNITS.iter().find(|(known, _)| known == unit)?;
            parse_u64(digits)?.checked_mul(*unit_ms).filter(|&ms| ms <= i64::MAX as u64)
        });
        let rule = DefaultRule {
            aggregator,
            bucket_ms: durations.next()??,
            retention_ms: durations.next()??,
            alignment_ms: durations.next().unwrap_or(Some(0))?,
        };
        (rule.bucket_ms > 0 && durations.next().is_none()).then_some(rule)
    }

    fn text(&self) -> String {
        let durations = [self.bucket_ms, self.retention_ms].into_iter().chain(Some(self.alignment_ms).filter(|&ms| ms > 0));
        durations.fold(self.aggregator.name().to_owned(), |text, ms| {
            let (unit, unit_ms) =
                UNITS.into_iter().find(|&(_, unit_ms)| ms > 0 && ms.is_multiple_of(unit_ms)).unwrap_or((b'm', 1));
            format!("{text}:{}{}", ms / unit_ms, char::from(unit))
        })
    }
}
