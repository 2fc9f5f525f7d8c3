//! The series of one scrape, and their text format.
//!
//! Clients and peers choose some label values: error codes, a replica's address. So values and series are bounded here, and two
//! series that end up with the same labels become one. Prometheus would refuse the second.

use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType, Quantile, Summary};
use std::collections::BTreeMap;

/// Most label sets of one metric. More than there are commands.
pub(crate) const SERIES_MAX: usize = 1024;
/// A longer label value is cut. A host name has at most 253.
const LABEL_CHARS_MAX: usize = 256;

pub(crate) type Labels<'a> = &'a [(&'static str, &'a str)];

#[derive(Default)]
pub(crate) struct Families {
    by_name: BTreeMap<String, Family>,
    /// Series beyond [`SERIES_MAX`].
    dropped: usize,
}

struct Family {
    help: String,
    series: BTreeMap<Vec<(&'static str, String)>, Sample>,
}

pub(crate) enum Sample {
    Gauge(f64),
    Counter(f64),
    /// The points are quantiles with their values.
    Summary(Distribution),
    /// The points are upper bounds with cumulative counts.
    Histogram(Distribution),
}

pub(crate) struct Distribution {
    pub count: f64,
    pub sum: f64,
    pub points: Vec<(f64, f64)>,
}

impl Families {
    /// Without a value there is no series.
    pub(crate) fn gauge(&mut self, name: &str, help: &str, labels: Labels<'_>, value: impl Into<Option<f64>>) {
        value.into().into_iter().for_each(|value| self.add(name, help, labels, Sample::Gauge(value)));
    }

    /// Without a value there is no series.
    pub(crate) fn counter(&mut self, name: &str, help: &str, labels: Labels<'_>, value: impl Into<Option<f64>>) {
        value.into().into_iter().for_each(|value| self.add(name, help, labels, Sample::Counter(value)));
    }

    /// Counters with the same labels are added up. Of other samples the first stays.
    pub(crate) fn add(&mut self, name: &str, help: &str, labels: Labels<'_>, sample: Sample) {
        let new = || Family { help: help.to_owned(), series: BTreeMap::new() };
        let series = &mut self.by_name.entry(name.to_owned()).or_insert_with(new).series;
        let labels: Vec<_> = labels.iter().map(|(name, value)| (*name, value.chars().take(LABEL_CHARS_MAX).collect())).collect();
        let is_full = series.len() == SERIES_MAX;
        match (series.get_mut(&labels), sample) {
            (Some(Sample::Counter(sum)), Sample::Counter(value)) => *sum += value,
            (Some(_), _) => {}
            (None, _) if is_full => self.dropped += 1,
            (None, sample) => _ = series.insert(labels, sample),
        }
    }

    pub(crate) fn into_text(mut self) -> prometheus::Result<String> {
        let help = "Series that were left out, because their metric has too many.";
        self.gauge("kvcore_scrape_dropped_series", help, &[], self.dropped as f64);
        let mut text = String::new();
        for (name, Family { help, series }) in self.by_name {
            let mut family = MetricFamily::default();
            family.set_name(name);
            family.set_help(help);
            for (labels, sample) in series {
                let mut metric = Metric::from_label(labels.into_iter().map(label).collect());
                family.set_field_type(sample.write(&mut metric));
                family.mut_metric().push(metric);
            }
            TextEncoder.encode_utf8(&[family], &mut text)?;
        }
        Ok(text)
    }
}

impl Sample {
    fn write(self, metric: &mut Metric) -> MetricType {
        match self {
            Sample::Gauge(value) => {
                let mut gauge = Gauge::default();
                gauge.set_value(value);
                metric.set_gauge(gauge);
                MetricType::GAUGE
            }
            Sample::Counter(value) => {
                let mut counter = Counter::default();
                counter.set_value(value);
                metric.set_counter(counter);
                MetricType::COUNTER
            }
            Sample::Summary(Distribution { count, sum, points }) => {
                let mut summary = Summary::default();
                summary.set_sample_count(count as u64);
                summary.set_sample_sum(sum);
                summary.set_quantile(points.into_iter().map(quantile).collect());
                metric.set_summary(summary);
                MetricType::SUMMARY
            }
            Sample::Histogram(Distribution { count, sum, points }) => {
                let mut histogram = Histogram::default();
                histogram.set_sample_count(count as u64);
                histogram.set_sample_sum(sum);
                histogram.set_bucket(points.into_iter().map(bucket).collect());
                metric.set_histogram(histogram);
                MetricType::HISTOGRAM
            }
        }
    }
}

fn label((name, value): (&str, String)) -> LabelPair {
    let mut pair = LabelPair::default();
    pair.set_name(name.to_owned());
    pair.set_value(value);
    pair
}

fn quantile((rank, value): (f64, f64)) -> Quantile {
    let mut quantile = Quantile::default();
    quantile.set_quantile(rank);
    quantile.set_value(value);
    quantile
}

fn bucket((bound, count): (f64, f64)) -> Bucket {
    let mut bucket = Bucket::default();
    bucket.set_upper_bound(bound);
    bucket.set_cumulative_count(count as u64);
    bucket
}

/// 1 or 0.
pub(crate) fn flag(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_stay_text_and_equal_ones_make_one_series() {
        let mut families = Families::default();
        let long = "é".repeat(LABEL_CHARS_MAX);
        for (text, value) in [("a\"} 1\nb\\", 1.0), (&format!("{long}x"), 2.0), (&format!("{long}y"), 3.0)] {
            families.counter("c", "", &[("l", text)], value);
            families.gauge("g", "", &[("l", text)], value);
        }
        let text = families.into_text().unwrap();
        let lines: Vec<_> = text.lines().filter(|line| !line.starts_with(['#', 'k'])).collect();
        let [c, g] = ["c", "g"].map(|name| format!(r#"{name}{{l="a\"}} 1\nb\\"}} 1"#));
        assert_eq!(lines, [c, format!("c{{l=\"{long}\"}} 5"), g, format!("g{{l=\"{long}\"}} 2")]);
    }

    #[test]
    fn series_beyond_the_limit_are_counted() {
        let mut families = Families::default();
        (0..SERIES_MAX + 3).for_each(|number| families.gauge("g", "", &[("l", &number.to_string())], 1.0));
        let text = families.into_text().unwrap();
        assert_eq!(text.lines().filter(|line| line.starts_with("g{")).count(), SERIES_MAX);
        assert!(text.ends_with("\nkvcore_scrape_dropped_series 3\n"));
    }
}
