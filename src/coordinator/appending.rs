//! What the coordinator does for the append-only file: gives the cores their segments, and writes the base of a rewrite.

use super::Coordinator;
use super::aof::{Aof, temporary_base};
use super::loading::LoadError;
use super::snapshot::{Form, SaveError, Target};
use crate::exchange::backup::BackupState;
use crate::exchange::coordinator::{Snapshot, ToCore};
use crate::exchange::durability::Segment;
use crate::observe::log;
use crate::persistence::digests::DigestSum;
use crate::persistence::disk::FileLayer;
use crate::persistence::manifest::{BaseFormat, Manifest};
use crate::persistence::recovery::Contents;
use crate::persistence::windows;
use crate::wait;
use kvconfig::Config;
use kvshard::ShardId;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Coordinator {
    /// Makes every core append to its segment, before the first client is served. `manifest` is the loaded manifest, and
    /// `loaded` are its segments.
    pub(super) fn begin_appending(
        &mut self,
        disk: &mut impl FileLayer,
        manifest: Manifest,
        loaded: &[Contents],
    ) -> Result<(), LoadError> {
        let config = self.node.current_config();
        let cores = self.to_cores.cores();
        let mut aof = Aof::new(&config, manifest);
        let segments =
            self.first_segments(disk, &mut aof, &config, loaded).map_err(|error| LoadError::Fatal(error.to_string()))?;
        let persistence = &self.node.persistence;
        persistence.set_segments(segments.iter().map(|segment| segment.seq).collect());
        let appended: u64 = segments.iter().map(|segment| segment.len()).sum();
        let settled = aof.settled(cores);
        let base = aof.base_digest();
        let digests = loaded.iter().map(|own| (own.segment, own.trail.digest()));
        let last_number = windows::last_number(loaded);
        let earlier = DigestSum::of(digests.clone().filter(|(seq, _)| *seq < segments[0].seq));
        {
            let mut status = persistence.aof();
            status.base = base;
            (status.settled, status.base_bytes) = (settled, settled.bytes + appended);
        }
        persistence.is_founded.store(true, Ordering::Release);
        persistence.logging.store(true, Ordering::Release);
        let (done, all) = crossbeam_channel::bounded(cores);
        for (core, segment) in ShardId::all(cores).zip(segments) {
            let digest = digests.clone().find(|(seq, _)| *seq == segment.seq).map_or(0, |(_, digest)| digest);
            self.to_cores
                .tell(core, ToCore::Append { segment: Box::new(segment), digest, earlier, last_number, done: done.clone() });
        }
        drop(done);
        // A core that has exited drops its sender.
        while wait::receive_within(&all, Duration::from_secs(60)).is_ok() {}
        self.aof = Some(aof);
        Ok(())
    }

    /// Reopens the previous run's segments, or creates new ones. If there are no files at all, first writes an empty base.
    fn first_segments(
        &self,
        disk: &mut impl FileLayer,
        aof: &mut Aof,
        config: &Config,
        loaded: &[Contents],
    ) -> Result<Vec<Segment>, SaveError> {
        aof.make_directory(disk).map_err(SaveError::Aof)?;
        if aof.is_empty() {
            let format = base_format(config);
            let base = aof.next_base(format).map_err(SaveError::Aof)?;
            log::notice(&format!("Creating AOF base file {} on server start", file_name(&base)));
            self.write_empty(disk, Target { temporary: &temporary_base(), path: &base, form: form_of(format) })?;
            aof.replace_base(disk, format, i64::MAX).map_err(SaveError::Aof)?;
        }
        let cores = self.to_cores.cores();
        if let Some(segments) = aof.reopen_segments(cores, |_| cores == 1) {
            return Ok(segments);
        }
        match aof.open_segments(disk, cores, "server start") {
            Err(error) if error.is_disk_full() => {
                log::warning(&format!("{error}. Trying to go on in the last AOF incr files."));
                let windows_of = |seq| loaded.iter().find(|own| own.segment == seq).map(|own| &own.windows);
                let may_go_on = |seq| windows_of(seq).is_some_and(|windows| !windows.has_tail());
                let mut segments = aof.reopen_segments(cores, may_go_on).ok_or(SaveError::Aof(error))?;
                for segment in &mut segments {
                    segment.is_guarded = windows_of(segment.seq).is_some_and(|windows| windows.is_guarded());
                }
                Ok(segments)
            }
            opened => opened.map_err(SaveError::Aof),
        }
    }

    fn aof(&mut self) -> &mut Aof {
        let config = self.node.current_config();
        let aof = self.aof.get_or_insert_with(|| Aof::on_disk(&config));
        aof.follow_dir(&config);
        aof
    }

    /// Creates segments, and sends them to the requesting core.
    pub(super) fn open_segments(&mut self, disk: &mut impl FileLayer, core: ShardId, turning_on: bool, why: &str) {
        let cores = self.to_cores.cores();
        if turning_on {
            self.aof().wait_for_base();
            self.node.persistence.is_founded.store(false, Ordering::Release);
        }
        let aof = self.aof();
        let opened = aof.make_directory(disk).and_then(|()| aof.open_segments(disk, cores, why));
        let settled = aof.settled(cores);
        match &opened {
            Ok(_) => self.node.persistence.aof().settled = settled,
            Err(error) => log::warning(&error.to_string()),
        }
        self.to_cores.tell(core, ToCore::Segments(opened.ok()));
    }

    /// Writes the base of a rewrite, and puts it in place.
    pub(super) fn write_base(
        &mut self,
        disk: &mut impl FileLayer,
        snapshot: &Snapshot,
        first_kept: i64,
    ) -> Result<(), SaveError> {
        let format = if snapshot.is_for_commands { BaseFormat::Commands } else { BaseFormat::Rdb };
        let is_for_backup = self.node.persistence.is_saving_for_backup();
        if is_for_backup && !self.node.current_config().appendonly && self.aof().awaits_base() {
            return self.write_base_of_temporary_log(disk, snapshot, format, first_kept);
        }
        let aof = self.aof();
        aof.make_directory(disk).map_err(SaveError::Aof)?;
        let (base, form) = (aof.next_base(format).map_err(SaveError::Aof)?, form_of(format));
        let temporary = temporary_base();
        self.write(disk, snapshot, Target { temporary: &temporary, path: &base, form })?;
        let (temporary, name) = (temporary.display(), file_name(&base));
        log::notice(&format!("Successfully renamed the temporary AOF base file {temporary} into {name}"));
        let logging = self.node.persistence.logging.load(Ordering::Acquire);
        let cores = if logging { self.to_cores.cores() } else { 0 };
        self.aof().replace_base(disk, format, first_kept).map_err(SaveError::Aof)?;
        self.node.persistence.aof().is_temporary = false;
        self.remove_history(disk);
        if is_for_backup {
            self.pin_base(disk, &base, format, first_kept);
        }
        let aof = self.aof();
        // As in Redis, growth counts from the size of all files. Otherwise the segments' headers could be enough for the next rewrite.
        let (settled, all) = (aof.settled(cores), aof.settled(0));
        let base = aof.base_digest();
        // With appending off, no segments follow the base.
        if first_kept < i64::MAX {
            self.node.persistence.first_kept.store(first_kept, Ordering::Release);
        }
        let mut status = self.node.persistence.aof();
        status.base = base;
        // Stays false if the log is about to be disabled and restarted: nothing may rely on the log until then.
        self.node.persistence.is_founded.store(!status.begins_anew, Ordering::Release);
        self.node.persistence.lacks_base.fetch_and(status.begins_anew, Ordering::Release);
        (status.settled, status.base_bytes) = (settled, all.bytes);
        Ok(())
    }

    /// Writes a base that only the backup gets. The stored manifest, which may be that of an older data set, stays as it is.
    fn write_base_of_temporary_log(
        &mut self,
        disk: &mut impl FileLayer,
        snapshot: &Snapshot,
        format: BaseFormat,
        first_kept: i64,
    ) -> Result<(), SaveError> {
        // The log may be switched off at any moment, and must then be known as temporary.
        self.node.persistence.aof().is_temporary = true;
        let base = temporary_base();
        self.write(disk, snapshot, Target { temporary: &base, path: &base, form: form_of(format) })?;
        self.pin_base(disk, &base, format, first_kept);
        let _gone_already = disk.remove(&base);
        Ok(())
    }

    pub(super) fn remove_temporary_log(&mut self, disk: &mut impl FileLayer) {
        self.aof().forget_unstored(disk);
    }

    /// Removes the files that rewrites have replaced, unless a backup has yet to copy them.
    pub(super) fn remove_history(&mut self, disk: &mut impl FileLayer) {
        let is_needed = self.node.persistence.backup().state == BackupState::Incrementing;
        let keeps = is_needed || self.node.current_config().aof_disable_auto_gc;
        // The removal stores the manifest.
        if !keeps && self.aof.is_some() && !self.aof().awaits_base() {
            self.aof().remove_history(disk);
        }
    }

    /// Cleans up after a failed rewrite. If the rewrite was to write the log's first base, its segments are deleted and the log
    /// starts over. The log also starts over if only the final sync failed, as a power failure could restore the old manifest.
    pub(super) fn forget_unstored(&mut self, disk: &mut impl FileLayer) {
        let was_unstored = self.aof().forget_unstored(disk);
        let persistence = &self.node.persistence;
        if was_unstored || (persistence.logging.load(Ordering::Acquire) && !persistence.is_founded.load(Ordering::Acquire)) {
            persistence.aof().begins_anew = true;
        }
    }
}

fn base_format(config: &Config) -> BaseFormat {
    if config.aof_use_rdb_preamble { BaseFormat::Rdb } else { BaseFormat::Commands }
}

fn form_of(format: BaseFormat) -> Form {
    match format {
        BaseFormat::Rdb => Form::RdbBase,
        BaseFormat::Commands => Form::Commands,
    }
}

fn file_name(path: &Path) -> String {
    String::from_utf8_lossy(path.file_name().map_or(&[][..], OsStr::as_bytes)).into_owned()
}
