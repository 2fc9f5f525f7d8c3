//! Fetching `/metrics`, and reading Prometheus's text format.

use std::collections::BTreeMap;

use crate::harness::http;

/// The body of a response with the status 200. `credentials`: `user:password`, or empty.
pub(crate) fn get(port: u16, path: &str, credentials: &str) -> Option<String> {
    let login = if credentials.is_empty() { String::new() } else { http::basic(credentials) + "\r\n" };
    // In HTTP/1.0 no server sends its body in chunks.
    let answer = http::send(port, format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1\r\n{login}\r\n").as_bytes())?;
    (answer.status == 200).then_some(answer.body)
}

pub(crate) type Labels = BTreeMap<String, String>;

pub(crate) struct Scrape {
    pub text: String,
    /// By name and labels.
    pub series: BTreeMap<(String, Labels), f64>,
    /// By the name of a family.
    pub types: BTreeMap<String, String>,
}

impl Scrape {
    #[track_caller]
    pub(crate) fn of(port: u16) -> Scrape {
        Scrape::with(port, "")
    }

    /// Fails if a series is there twice.
    #[track_caller]
    pub(crate) fn with(port: u16, credentials: &str) -> Scrape {
        let text = get(port, "/metrics", credentials).expect("metrics are served");
        let (mut series, mut types) = (BTreeMap::new(), BTreeMap::new());
        for line in text.lines() {
            if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
                assert!(types.insert(name.to_owned(), kind.to_owned()).is_none(), "twice: {line}");
            } else if !line.starts_with('#') {
                let (head, value) = line.rsplit_once(' ').unwrap();
                let (name, rest) = head.split_once('{').unwrap_or((head, "}"));
                assert!(series.insert((name.to_owned(), labels(rest)), value.parse().unwrap()).is_none(), "twice: {line}");
            }
        }
        Scrape { text, series, types }
    }

    /// The values of a metric's series that have these labels.
    pub(crate) fn all(&self, metric: &str, wanted: &[(&str, &str)]) -> Vec<f64> {
        let has = |labels: &Labels| wanted.iter().all(|(name, value)| labels.get(*name).is_some_and(|other| other == value));
        self.series.iter().filter(|((name, labels), _)| name == metric && has(labels)).map(|(_, value)| *value).collect()
    }

    /// The value of the only such series.
    #[track_caller]
    pub(crate) fn one(&self, metric: &str, wanted: &[(&str, &str)]) -> f64 {
        let all = self.all(metric, wanted);
        assert_eq!(all.len(), 1, "{metric} {wanted:?}");
        all[0]
    }
}

/// Reads `name="value",…}`. Bounds of buckets get one spelling.
fn labels(mut text: &str) -> Labels {
    let mut labels = Labels::new();
    while text != "}" {
        let (name, rest) = text.trim_start_matches(',').split_once("=\"").unwrap();
        let (mut letters, mut value) = (rest.chars(), String::new());
        loop {
            match letters.next().unwrap() {
                '"' => break,
                '\\' => value.push(letters.next().map(|letter| if letter == 'n' { '\n' } else { letter }).unwrap()),
                letter => value.push(letter),
            }
        }
        labels.insert(name.to_owned(), if name == "le" { value.parse::<f64>().unwrap().to_string() } else { value });
        text = letters.as_str();
    }
    labels
}
