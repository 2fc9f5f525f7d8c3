//! One series. It changes no other: what its rules give, it returns.

use super::labels::Labels;
use super::rule::{Edit, Partner, Rule};
use super::samples::{Sample, SampleReader, Samples};
use crate::error::Error;
use crate::keyspace::Value;
use crate::series_settings::{DuplicatePolicy, SeriesOptions};

const DUPLICATE: Error = Error::Text(
    "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, or either current or new value is \
     NaN and DUPLICATE_POLICY is MAX/MIN/SUM",
);

/// Changes for the destinations of rules, each with its key.
pub(super) type Outputs = Vec<(Box<[u8]>, Edit)>;

#[derive(Clone)]
pub struct Series {
    pub(super) samples: Samples,
    pub(super) options: SeriesOptions,
    pub(super) labels: Labels,
    /// Its own key, which Redis's format repeats.
    pub(super) key: Box<[u8]>,
    pub(super) source: Option<Partner>,
    pub(super) rules: Vec<Rule>,
}

impl Series {
    pub const TYPE_NAME: &str = super::IDENTITY.name;

    pub(super) fn new(key: &[u8], options: SeriesOptions, labels: Labels) -> Series {
        Series { samples: Samples::default(), options, labels, key: key.into(), source: None, rules: Vec::new() }
    }

    pub fn of(value: Value<'_>) -> Option<&Series> {
        if let Value::Extension(value) = value { value.downcast() } else { None }
    }

    pub fn labels(&self) -> &Labels {
        &self.labels
    }

    pub fn last(&self) -> Option<Sample> {
        self.samples.last()
    }

    /// The key whose rule writes this series, unless that key has gone.
    pub fn source(&self) -> Option<&[u8]> {
        self.source.as_ref().map(|source| &*source.key)
    }

    /// What the rule for a destination has of its unfinished bucket.
    pub fn open_bucket(&self, destination: &[u8]) -> Option<Sample> {
        self.rule_for(destination)?.open_bucket(&self.samples)
    }

    pub(super) fn rule_for(&self, destination: &[u8]) -> Option<&Rule> {
        self.rules.iter().find(|rule| *rule.destination.key == *destination)
    }

    pub(super) fn partners(&self) -> impl Iterator<Item = &Partner> {
        self.source.iter().chain(self.rules.iter().map(|rule| &rule.destination))
    }

    pub(super) fn partners_mut(&mut self) -> impl Iterator<Item = &mut Partner> {
        self.source.iter_mut().chain(self.rules.iter_mut().map(|rule| &mut rule.destination))
    }

    pub(super) fn retain_partners(&mut self, keeps: impl Fn(&[u8]) -> bool) {
        self.source.take_if(|source| !keeps(&source.key));
        self.rules.retain(|rule| keeps(&rule.destination.key));
        self.rules.shrink_to_fit();
    }

    /// The first time within the retention.
    pub(super) fn earliest(&self) -> u64 {
        self.last()
            .filter(|_| self.options.retention_ms > 0)
            .map_or(0, |last| last.time.saturating_sub(self.options.retention_ms))
    }

    /// The destination and the start of each rule's bucket at `time` in which the series has no sample.
    pub(super) fn empty_buckets(&self, time: u64) -> Vec<(Box<[u8]>, u64)> {
        let mut reader = SampleReader::of_all(&self.samples);
        let mut found = Vec::new();
        for rule in &self.rules {
            let [start, last] = rule.buckets.around(time);
            if reader.find(Some([start, last]), true, |_| true).is_none() {
                found.push((rule.destination.key.clone(), start));
            }
        }
        found
    }

    pub(super) fn has_sample_at(&self, time: u64) -> bool {
        SampleReader::of_all(&self.samples).find(Some([time; 2]), false, |_| true).is_some()
    }

    /// Whether IGNORE drops the sample.
    pub(super) fn ignores(&self, sample: Sample, policy: DuplicatePolicy) -> bool {
        let is_near = |last: Sample| {
            sample.time.checked_sub(last.time).is_some_and(|later| later <= self.options.ignored_ms)
                && (sample.value - last.value).abs() <= self.options.ignored_difference
        };
        policy == DuplicatePolicy::Last && self.source.is_none() && self.last().is_some_and(is_near)
    }

    /// Returns the sample as it is stored. Without a policy it replaces any other.
    pub(super) fn add(
        &mut self,
        sample: Sample,
        policy: Option<DuplicatePolicy>,
        outputs: &mut Outputs,
    ) -> Result<Sample, Error> {
        let earlier = self.last().map(|last| last.time);
        let is_newest = earlier.is_none_or(|earlier| earlier < sample.time);
        let former = self.earliest();
        let mut replaces = false;
        let value = self.samples.upsert(sample.time, |old| {
            replaces = old.is_some();
            old.zip(policy).map_or(Ok(sample.value), |(old, policy)| resolve(policy, old, sample.value))
        })?;
        let earliest = self.earliest();
        for rule in &mut self.rules {
            let edits = if is_newest {
                Vec::from_iter(rule.append(&self.samples, sample, earlier).map(Edit::Set))
            } else if replaces {
                rule.after_upsert(&self.samples, sample.time, earliest)
            } else {
                rule.after_insert(&self.samples, sample, earliest)
            };
            outputs.extend(edits.into_iter().map(|edit| (rule.destination.key.clone(), edit)));
        }
        if earliest > 0 {
            let needed = self.rules.iter().map(|rule| rule.first_needed(&self.samples, former, earliest));
            self.samples.trim(needed.fold(earliest, u64::min));
        }
        Ok(Sample { value, ..sample })
    }

    /// Returns the number of changed samples.
    pub(super) fn apply(&mut self, edit: Edit, outputs: &mut Outputs) -> usize {
        let span = match edit {
            Edit::Set(sample) => return usize::from(self.add(sample, None, outputs).is_ok()),
            Edit::Remove(span) => span,
        };
        let removed = self.samples.remove(span[0], span[1]);
        let earliest = self.earliest();
        for rule in self.rules.iter_mut().filter(|_| removed > 0) {
            let edits = rule.after_removal(&self.samples, span, earliest);
            outputs.extend(edits.into_iter().map(|edit| (rule.destination.key.clone(), edit)));
        }
        removed
    }
}

fn resolve(policy: DuplicatePolicy, old: f64, new: f64) -> Result<f64, Error> {
    match policy {
        DuplicatePolicy::Block => Err(DUPLICATE),
        DuplicatePolicy::First => Ok(if old.is_nan() { new } else { old }),
        DuplicatePolicy::Last => Ok(if new.is_nan() { old } else { new }),
        _ if old.is_nan() != new.is_nan() => Err(DUPLICATE),
        DuplicatePolicy::Min => Ok(if old < new { old } else { new }),
        DuplicatePolicy::Max => Ok(if old > new { old } else { new }),
        DuplicatePolicy::Sum => Ok(old + new),
    }
}
