//! The tier's file, the buffers of its transfers, and the threads that carry these out for callers without a ring.

use crate::core::counters::{BUCKETS, bucket};
use crate::observe::clock::Moment;
use crate::observe::log;
use crate::observe::watchdog::{Importance, WatchedQueue};
use crate::wait;
use crossbeam_channel::{Sender, unbounded};
use crossbeam_utils::CachePadded;
use kvconfig::structures::os_reason;
use kvheap::Account;
use kvshard::ShardId;
use kvshard::tier::{BLOCK_BYTES_MIN, Disk, Progress, Transfer};
use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_setfl, fstatfs, statx};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The transfers that are under way at once without a ring.
pub(crate) const THREADS: usize = 16;
/// So many nodes may share a directory.
const FILES_MAX: usize = 1024;
/// The log has at most one line about failed transfers in this time.
const WARNING_PAUSE: Duration = Duration::from_secs(10);
/// The alignment of the buffers' addresses that O_DIRECT needs.
pub(crate) const ALIGNMENT: usize = 4096;

type Job = Box<dyn FnOnce() + Send>;

pub(crate) struct TierFile {
    file: Arc<File>,
    path: PathBuf,
    is_direct: bool,
    block_bytes: usize,
    /// `None`: there are no threads.
    jobs: Option<Sender<Job>>,
    /// For each core, and then for the callers that block.
    figures: Vec<CachePadded<Mutex<TransferFigures>>>,
    warned: Mutex<Option<Moment>>,
}

/// Counters since the start or the last CONFIG RESETSTAT.
#[derive(Clone)]
pub(crate) struct TransferFigures {
    /// The reads of values, their total time, and the number of reads for which a core has blocked.
    pub reads: u64,
    pub read_nanos: u64,
    pub read_histogram: [u32; BUCKETS],
    pub blocking_reads: u64,
    /// Bytes read, including the reads of compactions.
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub read_errors: u64,
    pub write_errors: u64,
}

/// A piece of a transfer as the kernel takes it.
pub(crate) struct DirectIo {
    pub buffer: Vec<u8>,
    pub offset: u64,
    pub is_write: bool,
}

/// The part of a transfer's buffer that the kernel uses: O_DIRECT needs an aligned address.
pub(crate) fn window(buffer: &[u8]) -> Range<usize> {
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    start..start + buffer.len() - ALIGNMENT
}

impl DirectIo {
    /// `buffer`: an empty one, or for a read that of an earlier read.
    pub(crate) fn of(transfer: &Transfer, mut buffer: Vec<u8>) -> DirectIo {
        let piece = transfer.piece();
        let bytes = (piece.end - piece.start) as usize + ALIGNMENT;
        Account::Other.within(|| buffer.reserve_exact(bytes.saturating_sub(buffer.len())));
        buffer.resize(bytes, 0);
        let window = window(&buffer);
        transfer.fill(&mut buffer[window]);
        DirectIo { buffer, offset: piece.start, is_write: transfer.is_write() }
    }

    /// Blocks. Returns the number of bytes, which may be fewer than the piece has.
    pub(crate) fn run(&mut self, file: &File) -> io::Result<usize> {
        let window = window(&self.buffer);
        let bytes = &mut self.buffer[window];
        if self.is_write { file.write_at(bytes, self.offset) } else { file.read_at(bytes, self.offset) }
    }
}

impl TierFile {
    /// Creates the first of `kvcore-0.tier`, `kvcore-1.tier` … that no running node has. With no `threads`, callers do their own transfers.
    pub(crate) fn create(directory: &Path, cores: usize, threads: usize) -> io::Result<TierFile> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut paths = (0..FILES_MAX).map(|number| directory.join(format!("kvcore-{number}.tier")));
        let (file, path) = loop {
            let path = paths.next().ok_or(io::ErrorKind::AlreadyExists)?;
            if let Some(file) = create_unless_used(&path)? {
                break (file, path);
            }
        };
        let is_direct = fcntl_setfl(&file, OFlags::DIRECT).is_ok();
        if !is_direct {
            log::warning("The file system of tiering-dir has no O_DIRECT, so cold values also take room in the page cache.");
        }
        if fstatfs(&file).is_ok_and(|system| system.f_type == libc::TMPFS_MAGIC) {
            log::warning("tiering-dir is on a tmpfs, so cold values still take memory, and count against a container's limit.");
        }
        let block_bytes = block_bytes_of(&file);
        read_back(&file, block_bytes).inspect_err(|_| _ = fs::remove_file(&path))?;
        let (jobs, queue) = unbounded::<Job>();
        for queue in std::iter::repeat_n(queue, threads) {
            std::thread::Builder::new().name("kvcore-tier".to_owned()).spawn(move || {
                for job in WatchedQueue::new(Importance::Auxiliary, queue) {
                    job();
                }
            })?;
        }
        let figures = (0..=cores).map(|_| CachePadded::default()).collect();
        Ok(TierFile {
            file: Arc::new(file),
            path,
            is_direct,
            block_bytes,
            jobs: (threads > 0).then_some(jobs),
            figures,
            warned: Mutex::default(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct
    }

    pub(crate) fn block_bytes(&self) -> usize {
        self.block_bytes
    }

    /// Has a thread carry a transfer out, and call `then`.
    pub(crate) fn begin(&self, mut io: DirectIo, then: impl FnOnce(io::Result<usize>, Vec<u8>) + Send + 'static) {
        let file = self.file.clone();
        self.spawn(move || then(io.run(&file), io.buffer));
    }

    /// Has a thread run a job that waits for a disk.
    pub(crate) fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        match &self.jobs {
            Some(jobs) => jobs.send(Box::new(job)).expect("the threads run as long as their queue is open"),
            None => job(),
        }
    }

    /// Gives a transfer the result of its piece. Returns the transfer if it has further pieces. `core`: `None` if the caller has
    /// blocked.
    #[must_use]
    pub(crate) fn advance(
        &self,
        core: Option<ShardId>,
        transfer: Transfer,
        result: io::Result<usize>,
        buffer: &[u8],
        nanos: u64,
    ) -> Option<Transfer> {
        if result.as_ref().is_err_and(|error| matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock)) {
            return Some(transfer);
        }
        let bytes = transfer.bytes();
        let is_write = transfer.is_write();
        let is_fetch = transfer.is_fetch();
        let (has_succeeded, is_complete) =
            match transfer.advance(result.as_ref().ok().map(|done| &buffer[window(buffer)][..*done])) {
                Progress::Continues(transfer) => return Some(transfer),
                Progress::Succeeded => (true, true),
                Progress::Damaged => (false, true),
                Progress::Failed => (false, false),
            };
        let mut figures = wait::lock(self.figures_of(core));
        match is_write {
            true if has_succeeded => figures.written_bytes += bytes as u64,
            true => figures.write_errors += 1,
            false if has_succeeded => figures.read_bytes += bytes as u64,
            false => figures.read_errors += 1,
        }
        if is_fetch {
            figures.reads += 1;
            figures.read_nanos += nanos;
            let count = &mut figures.read_histogram[bucket(nanos)];
            *count = count.saturating_add(1);
        }
        drop(figures);
        if !has_succeeded {
            self.warn(is_write, result.err(), is_complete);
        }
        None
    }

    fn figures_of(&self, core: Option<ShardId>) -> &Mutex<TransferFigures> {
        &self.figures[core.map_or(self.figures.len() - 1, ShardId::index)]
    }

    #[cold]
    fn warn(&self, is_write: bool, error: Option<io::Error>, is_complete: bool) {
        let mut warned = wait::lock(&self.warned);
        if warned.is_some_and(|at| at.elapsed() < WARNING_PAUSE) {
            return;
        }
        *warned = Some(Moment::now());
        let otherwise = if is_complete { "the checksum is wrong" } else { "the transfer has ended early" };
        let reason = error.map_or(otherwise.to_owned(), |error| os_reason(&error));
        let (verb, effect) = match is_write {
            true => ("write", "The values stay in memory, and maxmemory-policy applies"),
            false => ("read", "Commands and saves that need the value fail"),
        };
        log::warning(&format!("Cannot {verb} {}: {reason}. {effect}.", self.path.display()));
    }

    pub(crate) fn figures(&self) -> TransferFigures {
        let mut sum = TransferFigures::default();
        for figures in self.figures.iter().map(|figures| wait::lock(figures)) {
            sum.reads += figures.reads;
            sum.read_nanos += figures.read_nanos;
            sum.read_histogram.iter_mut().zip(figures.read_histogram).for_each(|(sum, count)| *sum = sum.saturating_add(count));
            sum.blocking_reads += figures.blocking_reads;
            sum.read_bytes += figures.read_bytes;
            sum.written_bytes += figures.written_bytes;
            sum.read_errors += figures.read_errors;
            sum.write_errors += figures.write_errors;
        }
        sum
    }

    pub(crate) fn reset_figures(&self) {
        self.figures.iter().for_each(|figures| *wait::lock(figures) = TransferFigures::default());
    }
}

impl Default for TransferFigures {
    fn default() -> TransferFigures {
        TransferFigures {
            reads: 0,
            read_nanos: 0,
            read_histogram: [0; BUCKETS],
            blocking_reads: 0,
            read_bytes: 0,
            written_bytes: 0,
            read_errors: 0,
            write_errors: 0,
        }
    }
}

/// The alignment of offsets and lengths that O_DIRECT needs for a file. Linux reports that alignment from 6.1 on.
fn block_bytes_of(file: &File) -> usize {
    let told = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).map_or(0, |status| status.stx_dio_offset_align);
    (told as usize).next_power_of_two().max(BLOCK_BYTES_MIN)
}

/// Fails if a block that was written beside another one cannot be read alone. A disk that is full now may have room later.
fn read_back(file: &File, block_bytes: usize) -> io::Result<()> {
    let mut buffer = vec![0; 2 * block_bytes + ALIGNMENT];
    let window = window(&buffer);
    let blocks = &mut buffer[window];
    blocks[block_bytes..].fill(0xA5);
    match file.write_all_at(blocks, 0) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Err(error),
        Err(_) => return file.set_len(0),
        Ok(()) => {}
    }
    let (read, written) = blocks.split_at_mut(block_bytes);
    file.read_exact_at(read, block_bytes as u64)?;
    if read != written {
        return Err(io::Error::other("the disk does not give back what was written"));
    }
    file.set_len(0)
}

/// Creates and locks a new file. The file of a node that has crashed is replaced and not reused, because other processes may have
/// it open.
fn create_unless_used(path: &Path) -> io::Result<Option<File>> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    if let Ok(former) = File::options().read(true).custom_flags(flags).open(path)
        && former.try_lock().is_ok()
    {
        fs::remove_file(path)?;
    }
    let file = match File::options().read(true).write(true).create_new(true).mode(0o600).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(None),
        file => file?,
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

pub(super) struct BlockingReads(pub Arc<TierFile>);

impl Disk for BlockingReads {
    fn read_now(&self, read: Transfer) {
        let file = &self.0;
        let began = Moment::now();
        let mut rest = Some(read);
        while let Some(read) = rest {
            let mut io = DirectIo::of(&read, Vec::new());
            let result = io.run(&file.file);
            rest = file.advance(None, read, result, &io.buffer, began.elapsed().as_nanos() as u64);
        }
        wait::lock(file.figures_of(None)).blocking_reads += 1;
    }

    fn read_all(&self, mut reads: Vec<Transfer>) {
        let file = &self.0;
        let began = Moment::now();
        while !reads.is_empty() {
            let (report, results) = unbounded();
            for transfer in reads.drain(..) {
                let io = DirectIo::of(&transfer, Vec::new());
                let report = report.clone();
                file.begin(io, move |result, buffer| _ = report.send((transfer, result, buffer)));
            }
            drop(report);
            for (transfer, result, buffer) in results {
                reads.extend(file.advance(None, transfer, result, &buffer, began.elapsed().as_nanos() as u64));
            }
        }
    }
}
