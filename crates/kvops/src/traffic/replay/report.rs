//! The report of a replay as sentences and tables, which the terminal and the page show. All of its text is printable.

use super::advice;
use super::answers::Answers;
use super::figures::Figures;
use super::judge::Verdict;
use super::survey::Survey;
use crate::traffic::counted;
use crate::traffic::options::Pace;
use indicatif::{HumanBytes, HumanCount};
use std::fmt::Write;
use std::time::Duration;

/// What the terminal shows of the longer lists, and its width.
const SCREEN_FINDINGS: usize = 3;
const SCREEN_COSTS: usize = 5;
const SCREEN_CHARS: usize = 118;
/// With less CPU time than this, a server's figures are mostly noise.
const CPU_SECONDS_MIN: f64 = 0.2;
/// A client that works for this share of a run limits its rate.
const CLIENT_BUSY_SHARE: f64 = 0.8;
/// Applications get some errors on purpose. A greater share means that data or scripts are missing.
const FAILED_SHARE_MAX: f64 = 0.05;

/// The first row has the headings, and the first column the names.
pub(super) type Table = Vec<Vec<String>>;

pub(super) struct Report {
    /// What was replayed, and how.
    pub setting: Vec<String>,
    pub answers: Vec<String>,
    pub findings: Vec<Example>,
    pub servers: Table,
    pub costs: Table,
    pub notes: Vec<String>,
    pub verdict: Vec<String>,
    /// The other server's first, if there is one.
    pub runs: Vec<Figures>,
    pub pace: Pace,
}

pub(super) struct Example {
    pub title: String,
    pub command: String,
    /// Each server's name and reply.
    pub replies: Vec<(String, String)>,
}

impl Report {
    /// `runs`: the other server's if there is one, then kvcore's by their cores. `setup`: a sentence on the servers.
    pub(super) fn new(survey: &Survey, setup: String, answers: &Answers, runs: Vec<Figures>, pace: Pace) -> Report {
        let other = runs.iter().find(|run| run.cores.is_none());
        let own: Vec<_> = runs.iter().filter(|run| run.cores.is_some()).collect();
        let (chosen, choice) = advice::choose(&own, pace);
        let mut verdict = vec![choice];
        verdict.extend(other.into_iter().flat_map(|other| advice::compare(chosen, other, pace)));
        let recording = format!(
            "Replayed {} of {}, recorded from {} in {:.1?}, {}.",
            counted(survey.commands, "command"),
            counted(survey.connections, "connection"),
            survey.source,
            survey.length(),
            if pace == Pace::Fast { "as fast as it goes" } else { "at the recorded pace" },
        );
        Report {
            setting: vec![recording, setup],
            answers: sentences(answers, other),
            findings: examples(answers, other),
            servers: servers(&runs),
            costs: costs(chosen, other),
            notes: notes(survey, answers, &runs, pace),
            verdict,
            runs,
            pace,
        }
    }

    /// The report for a terminal.
    pub(super) fn screen(&self) -> String {
        let mut answers = self.answers.clone();
        for example in self.findings.iter().take(SCREEN_FINDINGS) {
            answers.push(cut(&format!("  {}: {}", example.title, example.command), SCREEN_CHARS));
            let replies =
                example.replies.iter().map(|(server, reply)| format!("{server}: {}", cut(reply, 90 / example.replies.len())));
            answers.push(format!("    {}", replies.collect::<Vec<_>>().join("  |  ")));
        }
        if let Some(rest) = self.findings.get(SCREEN_FINDINGS..).filter(|rest| !rest.is_empty()) {
            let titles: Vec<_> = rest.iter().map(|example| &*example.title).collect();
            answers.push(cut(&format!("  {} more, which --page shows: {}", rest.len(), titles.join("; ")), SCREEN_CHARS));
        }
        let costs = aligned(&self.costs[..self.costs.len().min(1 + SCREEN_COSTS)]);
        let ending = [&self.notes[..], &self.verdict].concat();
        [self.setting.clone(), answers, aligned(&self.servers), costs, ending].map(|lines| lines.join("\n")).join("\n\n")
    }

    pub(super) fn csv(&self) -> String {
        let mut text =
            "server,cores,commands,errors,seconds,cpu_seconds,p50_us,p99_us,p999_us,used_bytes,resident_bytes\n".to_owned();
        for run in &self.runs {
            let Figures {
                commands, errors, seconds, cpu_seconds, latency_us: [p50, p99, p999], used_bytes, resident_bytes, ..
            } = run;
            let server = if run.cores.is_some() { "kvcore".to_owned() } else { run.label.replace([',', '"'], " ") };
            let cores = run.cores.map(|cores| cores.to_string()).unwrap_or_default();
            let _never_fails = writeln!(
                text,
                "{server},{cores},{commands},{errors},{seconds:.6},{cpu_seconds:.6},{p50},{p99},{p999},{used_bytes},{resident_bytes}"
            );
        }
        text
    }
}

fn sentences(answers: &Answers, other: Option<&Figures>) -> Vec<String> {
    let refused = format!("kvcore refuses {}", counted(answers.refused, "command"));
    let mut lines = vec![match other {
        None if answers.refused == 0 => "kvcore knows all commands. Give --beside to compare its replies.".to_owned(),
        None => format!("{refused}. Give --beside to compare its replies."),
        Some(other) if answers.findings.is_empty() => format!("kvcore refuses no command, and answers as {} does.", other.label),
        Some(other) => format!("{refused}, and answers {} differently from {}.", HumanCount(answers.different), other.label),
    }];
    if answers.excused > 0 {
        let count = HumanCount(answers.excused);
        lines.push(format!(
            "Not counted: differences by time, chance or order, or after an earlier one in the same keys ({count})."
        ));
    }
    lines
}

/// The refusals first, and the most frequent first among each kind.
fn examples(answers: &Answers, other: Option<&Figures>) -> Vec<Example> {
    let mut findings: Vec<_> = answers.findings.iter().collect();
    findings.sort_by_key(|((verdict, _), finding)| (*verdict, std::cmp::Reverse(finding.count)));
    let servers = ["kvcore"].into_iter().chain(other.map(|other| &*other.label)).map(str::to_owned);
    let examples = findings.into_iter().map(|((verdict, name), finding)| Example {
        title: format!(
            "{} {name} x{}",
            if *verdict == Verdict::Refused { "refused" } else { "different" },
            HumanCount(finding.count)
        ),
        command: format!("first at command {}: {}", HumanCount(finding.position), finding.command),
        replies: servers.clone().zip(finding.replies.iter().cloned()).collect(),
    });
    examples.collect()
}

fn servers(runs: &[Figures]) -> Table {
    let headings = ["", "commands/s", "CPU/command", "CPUs", "median", "99 %", "99.9 %", "memory", "resident"];
    let mut table = vec![headings.map(String::from).to_vec()];
    for run in runs {
        let mut row = vec![run.label.clone(), HumanCount(run.per_second() as u64).to_string(), micros(run.cpu_us_per_command())];
        row.push(format!("{:.2}", run.cpus()));
        row.extend(run.latency_us.map(|latency| micros(latency as f64)));
        row.extend([run.used_bytes, run.resident_bytes].map(|bytes| HumanBytes(bytes).to_string()));
        table.push(row);
    }
    table
}

/// The commands by the time that kvcore has counted for them.
fn costs(own: &Figures, other: Option<&Figures>) -> Table {
    let mut table = vec![["costliest commands", "calls", "in all", &own.label].map(String::from).to_vec()];
    table[0].extend(other.map(|other| other.label.clone()));
    let mut costs: Vec<_> = own.costs.iter().filter(|(_, (calls, _))| *calls > 0.0).collect();
    costs.sort_by(|(_, (_, one)), (_, (_, other))| other.total_cmp(one));
    for (name, (calls, usec)) in costs {
        let mut row = vec![name.clone(), HumanCount(*calls as u64).to_string(), micros(*usec)];
        for run in [Some(own), other].into_iter().flatten() {
            let cost = run.costs.get(name).filter(|(calls, _)| *calls > 0.0);
            row.push(cost.map_or("-".to_owned(), |(calls, usec)| format!("{} each", micros(usec / calls))));
        }
        table.push(row);
    }
    table
}

/// What limits the worth of the report.
fn notes(survey: &Survey, answers: &Answers, runs: &[Figures], pace: Pace) -> Vec<String> {
    let mut notes = Vec::new();
    if !survey.is_whole {
        notes.push("The recording is cut short. It was replayed as far as it goes.".to_owned());
    }
    if !answers.left_out.is_empty() {
        let names: Vec<_> = answers.left_out.iter().map(|(name, count)| format!("{name} x{}", HumanCount(*count))).collect();
        notes.push(cut(&format!("Not sent: {}.", names.join(", ")), SCREEN_CHARS));
    }
    if !survey.missing_scripts.is_empty() {
        let scripts = counted(survey.missing_scripts.len() as u64, "script");
        notes.push(format!("The recording lacks the text of {scripts}. The inner commands ran, but not the Lua around them."));
    }
    if answers.failed as f64 > FAILED_SHARE_MAX * survey.commands as f64 {
        let failed = counted(answers.failed, "command");
        notes.push(format!("{failed} failed on every server. Is --data a snapshot from the start of the recording?"));
    }
    if runs.iter().any(|run| run.cpu_seconds < CPU_SECONDS_MIN) {
        notes.push("This is too little work for reliable figures. Record for longer.".to_owned());
    }
    if runs.iter().any(|run| run.client_cpu_seconds > CLIENT_BUSY_SHARE * run.seconds) {
        notes.push("The replay's own thread was full, and has limited throughput and latency. Go by CPU time.".to_owned());
    }
    let is_behind = |run: &&Figures| pace == Pace::Recorded && run.seconds > 1.05 * survey.length().as_secs_f64() + 0.5;
    let behind: Vec<_> = runs.iter().filter(is_behind).map(|run| format!("{} ({:.1} s)", run.label, run.seconds)).collect();
    if !behind.is_empty() {
        notes.push(format!("Behind the recorded pace: {}.", behind.join("; ")));
    }
    notes
}

pub(super) fn micros(micros: f64) -> String {
    format!("{:.1?}", Duration::try_from_secs_f64(micros / 1e6).unwrap_or_default())
}

fn cut(line: &str, chars_max: usize) -> String {
    if line.chars().count() <= chars_max {
        line.to_owned()
    } else {
        line.chars().take(chars_max - 3).chain("...".chars()).collect()
    }
}

fn aligned(table: &[Vec<String>]) -> Vec<String> {
    let width = |column: usize| table.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let cell = |(column, text): (usize, &String)| match column {
        0 => format!("{text:<0$}", width(0)),
        _ => format!("{text:>0$}", width(column)),
    };
    table.iter().map(|row| row.iter().enumerate().map(cell).collect::<Vec<_>>().join("  ")).collect()
}
