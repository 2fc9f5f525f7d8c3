//! `kvcore --record`: writes what MONITOR shows to a file, and stops if that hurts the server.
//!
//! One connection reads the lines (`line`), which become entries (`transcript`). Another watches the server (`probe`).

mod line;
mod probe;
mod transcript;

use super::file::Writer;
use super::{Options, Split, Stop, create_private, random_word};
use crate::Trouble;
use crate::access::Access;
use crate::client::{Stream, Value, within};
use crate::terminal::{print, printable, say};
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use line::Line;
use probe::Probe;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::{interval, sleep, timeout};
use transcript::Transcript;

/// Longest line: the longest value of Redis, with four characters for each byte, and some more.
const LINE_BYTES_MAX: u64 = 3 << 30;
/// The server holds the lines that the recorder has not read. This limit needs no permission.
const LAG_MAX: Duration = Duration::from_secs(5);
/// A recorder that is killed loses no more than this.
const FLUSH_PERIOD: Duration = Duration::from_millis(250);
const READ_BYTES: usize = 256 << 10;

const COST: &str = "MONITOR makes the server format and send every command, which can halve the throughput of a busy one.\n\
    The recording stops by itself if the server's replies get slow, its main thread gets full, or lines pile up in it.";
const LIMITS: &str =
    "MONITOR does not show replies, administrative or refused commands, or subscriptions made before the recording.";

/// The connection in MONITOR, and what has come of it.
struct Recorder {
    stream: BufReader<Box<dyn Stream>>,
    /// The part of a line that has come.
    line: Vec<u8>,
    transcript: Transcript,
    split: Split,
    /// The last word of the recorder's own commands.
    mark: String,
    /// The connection's CLIENT ID, if the user may ask for it.
    id: Option<i64>,
    began: Instant,
}

/// Returns whether the recording has lasted as long as the user wanted.
pub(super) async fn run(path: &Path, access: &Access, options: &Options, split: Split, stop: &mut Stop) -> Result<bool, Trouble> {
    let unwritable = |error: io::Error| format!("{}: {error}", path.display());
    let file = create_private(path).map_err(unwritable)?;
    let endpoint = &access.address.endpoint;
    let begun = tokio::select! {
        begun = begin(file, access, split) => begun.map_err(|why| format!("{endpoint}: {why}")),
        () = stop.signalled() => Err("it was interrupted".to_owned()),
    };
    let (mut recorder, mut probe) = begun.inspect_err(|_| drop(std::fs::remove_file(path)))?;
    say(&format!("Recording {endpoint} for {}. Ctrl-C ends it earlier.\n{COST}", humantime::format_duration(options.length)));
    let monitor_id = recorder.id;
    let mut early_end = tokio::select! {
        why = recorder.follow(options.length) => Some(why),
        why = probe.watch(options.max_delay, monitor_id) => Some(why),
        () = sleep(options.length) => None,
        () = stop.signalled() => None,
    };
    let lasted = recorder.began.elapsed();
    if early_end.is_none() {
        early_end = recorder.read_the_rest().await.err();
    }
    let Recorder { stream, mut transcript, .. } = recorder;
    drop(stream);
    if !transcript.unseen_scripts().is_empty() {
        probe.renew(access.connect(endpoint)).await;
    }
    let scripts = probe.scripts(transcript.unseen_scripts()).await;
    transcript.finish(scripts).map_err(unwritable)?;
    if let Some(why) = &early_end {
        print(&format!("The recording has stopped early: {why}."))?;
    }
    print(&summary(path, &transcript, lasted, probe.cost()))?;
    Ok(early_end.is_none())
}

/// Learns what the server tells about itself, and starts MONITOR.
async fn begin(file: File, access: &Access, split: Split) -> Result<(Recorder, Probe), Trouble> {
    let mark = random_word()?;
    let mut probe = Probe::new(access.connect(&access.address.endpoint).await?, mark.clone());
    let description = probe.describe().await?;
    if description.is_clustered {
        say("Warning: this is a node of a cluster. Only its own traffic is recorded.");
    }
    probe.take_baseline().await?;
    let text = |error: io::Error| error.to_string();
    let mut writer = Writer::new(file).map_err(text)?;
    for entry in &description.entries {
        writer.write(entry).map_err(text)?;
    }
    let mut client = access.connect(&access.address.endpoint).await?;
    let id = within(access.timeout, client.call(&["CLIENT", "ID"])).await.map_err(text)?.text().parse().ok();
    if let Value::Error(error) = within(access.timeout, client.call(&["MONITOR"])).await.map_err(text)? {
        return Err(format!("it refuses MONITOR: {}", printable(error)));
    }
    let stream: Box<dyn Stream> = Box::new(client.into_stream().await.map_err(text)?);
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    let transcript = Transcript::new(writer, description.resp3_addresses);
    Ok((Recorder { stream, line: Vec::new(), transcript, split, mark, id, began: Instant::now() }, probe))
}

impl Recorder {
    /// Records until it cannot go on, and says why. It may be given up at any time.
    async fn follow(&mut self, length: Duration) -> String {
        let style = ProgressStyle::with_template("{wide_bar} {elapsed}, {msg}").expect("a valid template");
        let bar = ProgressBar::new(length.as_millis() as u64).with_style(style).with_finish(ProgressFinish::AndClear);
        let mut ticks = interval(FLUSH_PERIOD);
        loop {
            let why = tokio::select! {
                read = self.read_lines() => read.err().unwrap_or_else(|| "the server has closed the connection".to_owned()),
                _ = ticks.tick() => match self.transcript.flush() {
                    Ok(()) => {
                        let commands = HumanCount(self.transcript.commands());
                        bar.set_message(format!("{commands} commands, {}", HumanBytes(self.transcript.written_bytes())));
                        bar.set_position(self.began.elapsed().as_millis() as u64);
                        continue;
                    }
                    Err(error) => error.to_string(),
                },
            };
            return why;
        }
    }

    /// Ends MONITOR, and records the lines that are on their way.
    async fn read_the_rest(&mut self) -> Result<(), Trouble> {
        let quit = format!("*2\r\n$4\r\nQUIT\r\n${}\r\n{}\r\n", self.mark.len(), self.mark);
        let rest = async {
            let sent = async { self.stream.write_all(quit.as_bytes()).await.and(self.stream.flush().await) }.await;
            sent.map_err(|error| error.to_string())?;
            self.read_lines().await
        };
        timeout(LAG_MAX, rest).await.unwrap_or(Ok(()))
    }

    /// Records lines until the connection ends, or a command is answered.
    async fn read_lines(&mut self) -> Result<(), Trouble> {
        loop {
            let room = LINE_BYTES_MAX - self.line.len() as u64;
            let read = (&mut self.stream).take(room).read_until(b'\n', &mut self.line).await;
            read.map_err(|error| format!("the connection is lost: {error}"))?;
            let Some(text) = self.line.strip_suffix(b"\r\n").filter(|text| *text != b"+OK" && !text.starts_with(b"-")) else {
                return Ok(());
            };
            let line = Line::parse(text, self.split).ok_or("the server has sent a line that is not in MONITOR's form")?;
            if line.words.last().is_none_or(|word| word != self.mark.as_bytes()) {
                let lag = self.transcript.add(line, self.began.elapsed());
                if lag.map_err(|error| error.to_string())? > LAG_MAX {
                    return Err(format!("the recorder is more than {} seconds behind the server", LAG_MAX.as_secs()));
                }
            }
            self.line.clear();
            self.line.shrink_to(READ_BYTES);
            // Lines in the buffer need no waiting, and the probe must have its turns.
            tokio::task::coop::consume_budget().await;
        }
    }
}

fn summary(path: &Path, transcript: &Transcript, lasted: Duration, cost: Option<String>) -> String {
    let mut lines = vec![format!(
        "Recorded {} of {} in {lasted:.1?}: {} ({}). It holds your keys and values, but no login.",
        super::counted(transcript.commands(), "command"),
        super::counted(transcript.connections(), "connection"),
        path.display(),
        HumanBytes(transcript.written_bytes()),
    )];
    lines.extend(cost);
    lines.push(LIMITS.to_owned());
    if !transcript.unseen_scripts().is_empty() {
        lines.push(format!(
            "The server does not show the text of {} loaded earlier. A replay runs the inner commands instead.",
            super::counted(transcript.unseen_scripts().len() as u64, "script")
        ));
    }
    if transcript.has_unix_clients() {
        lines.push("MONITOR cannot tell the clients of a Unix socket apart, so they count as one connection.".to_owned());
    }
    lines.join("\n")
}
