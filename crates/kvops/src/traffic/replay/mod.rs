//! `kvcore --replay`: sends a recording to servers of its own, and reports their answers and their cost.
//!
//! One run compares replies, and one more for each server measures. They are apart because replies can be compared only if the
//! commands run one at a time, and cost can be measured only if they do not. Each run has fresh servers, and reads the file anew.
//!
//! | file | job |
//! |---|---|
//! | `survey` | reads the recording once ahead |
//! | `lineup`, `server` | say which servers run; start and end them |
//! | `catalog`, `plan`, `rewrite` | decide what is sent |
//! | `session`, `cursors`, `resp` | are a recorded client's connection |
//! | `check`, `answers`, `judge`, `divergence` | compare replies |
//! | `measure`, `precedence`, `figures` | measure |
//! | `advice`, `report`, `page` | tell the user |

mod advice;
mod answers;
mod catalog;
mod check;
mod cursors;
mod divergence;
mod figures;
mod judge;
mod lineup;
mod measure;
mod page;
mod plan;
mod precedence;
mod report;
mod resp;
mod rewrite;
mod server;
mod session;
mod survey;

pub(super) use server::become_server;

use super::options::Pace;
use super::{Options, counted, create_private};
use crate::Trouble;
use crate::info::Fields;
use crate::terminal::{print, say};
use answers::Referee;
use catalog::Catalog;
use figures::Figures;
use indicatif::{HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};
use lineup::Contestant;
use plan::{Plan, Terms};
use report::Report;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use server::Server;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use survey::Survey;
use tempfile::NamedTempFile;

/// Most connections to one server. With those that are being closed, they stay below the default of `maxclients`.
const CONNECTIONS_MAX: u64 = 8000;

/// A file that the user has asked for. It is made before the work, so that a bad path shows at once, and gets its name after it.
struct Output<'a> {
    path: &'a Path,
    draft: NamedTempFile,
}

/// Returns whether kvcore has refused nothing, and has answered the same.
pub(super) async fn run(path: &Path, options: &Options) -> Result<bool, Trouble> {
    let survey = Survey::read(path)?;
    let beside = Contestant::beside(options, &survey)?;
    let own = options.core_counts()?.into_iter().map(|cores| Contestant::kvcore(options, &survey, cores));
    let mut own = own.collect::<Result<Vec<_>, _>>()?;
    let page = options.page.as_deref().map(|path| Output::new(path, options)).transpose()?;
    let csv = options.csv.as_deref().map(|path| Output::new(path, options)).transpose()?;
    let runs = u32::from(options.rounds.get()) * (own.len() + beside.iter().len()) as u32;
    if options.pace == Pace::Recorded {
        let length = HumanDuration(survey.length().saturating_mul(runs));
        say(&format!("Comparing replies, then measuring for {length}. --pace fast does not wait between commands."));
    }
    let bar = progress_bar(survey.commands * (1 + u64::from(runs)));
    let terms =
        Terms { is_checked: true, pins_stream_ids: is_snapshot_older(options, &survey), connections_max: connections_max() };

    bar.set_message("comparing replies");
    let (servers, catalog) = start_for_check(&mut own, beside.as_ref(), &survey).await?;
    let setup = describe(&servers[0], &own[0], beside.as_ref()).await?;
    let referee = Referee::new(&servers, &catalog, &survey).await?;
    let answers = check::run(Plan::new(&survey, &catalog, terms)?, &servers, referee, &bar).await?;
    drop(servers);

    // The servers take turns, so that a slow moment of the machine hits them all.
    let mut rounds: Vec<(&Contestant, Vec<Figures>)> = beside.iter().chain(&own).map(|one| (one, Vec::new())).collect();
    for _ in 0..options.rounds.get() {
        for (contestant, measured) in &mut rounds {
            let server = Server::start(contestant, &survey).await?;
            bar.set_message(format!("measuring {}", server.label()));
            let plan = Plan::new(&survey, &catalog, Terms { is_checked: false, ..terms })?;
            measured.push(measure::run(plan, server, contestant.cores, options.pace, survey.length(), &bar).await?);
        }
    }
    bar.finish_and_clear();

    let medians = rounds.into_iter().map(|(_, measured)| median(measured)).collect();
    let report = Report::new(&survey, setup, &answers, medians, options.pace);
    let printed = print(&report.screen());
    page.map_or(Ok(()), |page| page.write(&page::render(&report)))?;
    csv.map_or(Ok(()), |csv| csv.write(&report.csv()))?;
    printed.map(|()| answers.findings.is_empty())
}

/// Starts kvcore with the most cores, and the other server, and asks them for their commands. From now on kvcore answers in the
/// other's version.
async fn start_for_check(
    own: &mut [Contestant],
    beside: Option<&Contestant>,
    survey: &Survey,
) -> Result<(Vec<Server>, Catalog), Trouble> {
    let mut servers = Vec::new();
    if let Some(beside) = beside {
        let server = Server::start(&beside.for_check(), survey).await?;
        let info = server.info("server").await?;
        for contestant in &mut *own {
            contestant.answer_as(Fields::of_lines(&info).text("redis_version"));
        }
        servers.push(server);
    }
    servers.insert(0, Server::start(&own[own.len() - 1].for_check(), survey).await?);
    let mut catalog = Catalog::default();
    for (index, server) in servers.iter().enumerate() {
        catalog.add(&server.demand(&["COMMAND"]).await?, index == 0);
    }
    Ok((servers, catalog))
}

/// A sentence on the data and the settings of the servers. `server` has loaded the data.
async fn describe(server: &Server, own: &Contestant, beside: Option<&Contestant>) -> Result<String, Trouble> {
    let keyspace = server.info("keyspace").await?;
    let keys: f64 = Fields::of_lines(&keyspace).lists("db").map(|(_, counts)| counts.amount("keys")).sum();
    let data = if own.data.is_some() { format!("with {}", counted(keys as u64, "key")) } else { "empty (no --data)".to_owned() };
    let theirs = beside.map_or(&own.lines, |beside| &beside.lines);
    let (shared, only_own): (Vec<&String>, _) = own.lines.iter().partition(|line| theirs.contains(line));
    let only_theirs = theirs.iter().filter(|line| !own.lines.contains(line)).collect();
    let mut parts = vec![format!("Each server started {data}")];
    for (who, lines) in [("all", shared), ("kvcore", only_own), ("the other", only_theirs)] {
        if !lines.is_empty() {
            parts.push(format!("{who} with {}", lines.into_iter().map(String::as_str).collect::<Vec<_>>().join(", ")));
        }
    }
    Ok(parts.join("; ") + ".")
}

fn progress_bar(commands: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {percent}% {msg}").expect("a valid template");
    let bar = ProgressBar::new(commands).with_style(style).with_finish(ProgressFinish::AndClear);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

/// The round of median CPU time. There is at least one.
fn median(mut rounds: Vec<Figures>) -> Figures {
    rounds.sort_by(|one, other| one.cpu_seconds.total_cmp(&other.cpu_seconds));
    rounds.swap_remove(rounds.len() / 2)
}

/// Whether the snapshot, if there is one, is known to be from before the recording.
fn is_snapshot_older(options: &Options, survey: &Survey) -> bool {
    let written = |path: &Path| path.metadata().and_then(|file| file.modified()).ok()?.duration_since(UNIX_EPOCH).ok();
    options
        .data
        .as_deref()
        .is_none_or(|path| written(path).is_some_and(|time| time < Duration::from_micros(survey.first_unix_us)))
}

/// Raises the limit on open files, which the servers inherit. Returns for how many connections to each of two servers it has room.
fn connections_max() -> usize {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let _stays = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (files.saturating_sub(measure::WINDOW.into()) / 2).clamp(files.min(1024) / 4, CONNECTIONS_MAX) as usize
}

fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl<'a> Output<'a> {
    fn new(path: &'a Path, options: &Options) -> Result<Output<'a>, Trouble> {
        let is_input = |input: &Path| path.canonicalize().is_ok_and(|path| input.canonicalize().is_ok_and(|input| input == path));
        if options.replay.iter().chain(&options.data).any(|input| is_input(input)) {
            return Err(format!("{} would be overwritten by the report", path.display()));
        }
        if path.metadata().is_ok_and(|file| !file.is_file()) {
            return Err(format!("{} is no regular file", path.display()));
        }
        let draft = tempfile::Builder::new().make_in(path.parent().unwrap_or(path), create_private);
        Ok(Output { path, draft: draft.map_err(|error| format!("{}: {error}", path.display()))? })
    }

    fn write(mut self, text: &str) -> Result<(), Trouble> {
        let written: io::Result<_> = self.draft.write_all(text.as_bytes()).and_then(|()| Ok(self.draft.persist(self.path)?));
        written.map(drop).map_err(|error| format!("{}: {error}", self.path.display()))
    }
}
