//! The order of a log's writes and syncs, with a disk that the test answers for.

use super::*;
use kvshard::command::ArgsBuf;

fn segment(seq: i64) -> Segment {
    Segment::new(tempfile::tempfile().expect("a temporary file"), SegmentSeq(seq), 0)
}

fn deletion(key: &str) -> Vec<Encoded> {
    Vec::from_iter(Encoded::command(0, ArgsBuf::from_slices(&[b"DEL", key.as_bytes()]).args()))
}

/// Completes a write successfully.
fn written(log: &mut Log, operation: Option<LogOperation>) -> String {
    let Some(LogOperation::Write { bytes, offset, .. }) = operation else { panic!("{operation:?} is no write") };
    let text = format!("{offset}: {}", String::from_utf8_lossy(&bytes.clone().into_vec()).replace("\r\n", " "));
    assert_eq!(log.written(SteadyMs(0), Ok(bytes.len()), bytes), Completed::Progress);
    text
}

#[test]
fn what_comes_during_a_write_goes_together_with_the_next() {
    let policy = AppendFsync::Always;
    let mut log = Log::default();
    log.append(0, None, &deletion("lost"));
    assert!(!log.is_pending() && log.next_operation(SteadyMs(0), policy, false).is_none());
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    let first = log.last_chunk;
    let write = log.next_operation(SteadyMs(0), policy, false);
    assert!(matches!(write, Some(LogOperation::Write { how: How::Through, .. })));
    log.append(0, None, &deletion("b"));
    log.append(0, None, &deletion("c"));
    assert!(log.durable() < first && log.next_operation(SteadyMs(0), policy, false).is_none(), "one at a time");
    let text = written(&mut log, write);
    assert!(text.starts_with("0: *2 $6 SELECT") && text.ends_with("$1 a "), "{text}");
    assert!(log.durable() == first && log.is_pending());
    let write = log.next_operation(SteadyMs(0), policy, false);
    assert_eq!(written(&mut log, write), "43: *2 $3 DEL $1 b *2 $3 DEL $1 c ");
    assert!(!log.is_pending() && log.is_idle(true));
    assert_eq!(log.bytes(), 43 + 40);
}

#[test]
fn a_mark_is_reached_when_all_before_it_is_on_disk() {
    let mut log = Log::default();
    let [nothing, first, second] = [(); 3].map(|()| Mark::new(1));
    log.mark(&nothing);
    assert!(log.next_synced_mark().is_some_and(|mark| Arc::ptr_eq(&mark, &nothing)), "nothing is logged");
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    log.mark(&first);
    let write = log.next_operation(SteadyMs(10), AppendFsync::EverySec, false);
    written(&mut log, write);
    assert!(!log.is_synced() && log.next_synced_mark().is_none(), "written is not on disk");
    assert!(matches!(log.next_operation(SteadyMs(SYNC_MS), AppendFsync::EverySec, false), Some(LogOperation::Sync { .. })));
    log.append(0, None, &deletion("b"));
    log.mark(&second);
    log.mark(&Mark::new(1));
    log.synced(SteadyMs(SYNC_MS), Ok(0));
    assert!(log.next_synced_mark().is_some_and(|mark| Arc::ptr_eq(&mark, &first)));
    let write = log.next_operation(SteadyMs(SYNC_MS), AppendFsync::No, false);
    written(&mut log, write);
    assert!(log.next_synced_mark().is_none());
    log.switch(Some(segment(2)), false);
    log.append(0, None, &deletion("c"));
    assert!(matches!(log.next_operation(SteadyMs(SYNC_MS), AppendFsync::No, false), Some(LogOperation::Sync { .. })));
    log.synced(SteadyMs(SYNC_MS), Ok(0));
    assert!(log.next_synced_mark().is_some_and(|mark| Arc::ptr_eq(&mark, &second)));
    let write = log.next_operation(SteadyMs(SYNC_MS), AppendFsync::Always, false);
    written(&mut log, write);
    assert!(log.is_synced() && log.next_synced_mark().is_none() && log.marks.is_empty(), "nobody waits for the last one");
}

/// Syncing the first segment does not make the second one durable.
#[test]
fn each_segment_is_synced() {
    let mut log = Log::default();
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    let write = log.next_operation(SteadyMs(0), AppendFsync::No, false);
    written(&mut log, write);
    log.switch(Some(segment(2)), false);
    log.append(0, None, &deletion("b"));
    let is_sync =
        |operation: Option<LogOperation>, seq| matches!(operation, Some(LogOperation::Sync { segment }) if segment.seq.0 == seq);
    assert!(is_sync(log.next_operation(SteadyMs(0), AppendFsync::No, false), 1));
    let write = log.next_operation(SteadyMs(0), AppendFsync::No, false);
    written(&mut log, write);
    log.synced(SteadyMs(0), Ok(0));
    assert!(!log.is_synced());
    // The second segment says that the first one is on disk.
    let write = log.next_operation(SteadyMs(0), AppendFsync::No, false);
    written(&mut log, write);
    assert!(is_sync(log.next_operation(SteadyMs(0), AppendFsync::No, true), 2));
    log.synced(SteadyMs(0), Ok(0));
    assert!(log.is_synced());
}

#[test]
fn a_segment_is_settled_only_when_all_before_it_are_synced() {
    let mut log = Log::default();
    for seq in 1..=3 {
        log.switch(Some(segment(seq)), false);
        log.append(0, None, &deletion("a"));
        if seq == 2 {
            assert!(matches!(log.next_operation(SteadyMs(0), AppendFsync::No, false), Some(LogOperation::Sync { .. })));
        }
        let write = log.next_operation(SteadyMs(0), AppendFsync::No, false);
        written(&mut log, write);
    }
    log.synced(SteadyMs(0), Ok(0));
    assert!(!log.is_pending(), "the second segment is only written");
    let sync = log.next_operation(SteadyMs(0), AppendFsync::No, false);
    assert!(matches!(sync, Some(LogOperation::Sync { segment }) if segment.seq.0 == 2));
    log.synced(SteadyMs(0), Ok(0));
    let write = log.next_operation(SteadyMs(0), AppendFsync::No, false);
    assert!(written(&mut log, write).ends_with(": #KVSETTLED "));
}

#[test]
fn a_failure_is_tried_again_from_the_same_offset() {
    let policy = AppendFsync::Always;
    let mut log = Log::default();
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    for (round, errno) in [(0, libc::ENOSPC), (1, libc::EIO)] {
        let Some(LogOperation::Write { bytes, offset: 0, .. }) = log.next_operation(SteadyMs(round * RETRY_MS), policy, false)
        else {
            panic!("a write")
        };
        let completed = log.written(SteadyMs(round * RETRY_MS), Err(errno), bytes);
        assert_eq!(completed, Completed::Failed { errno, writing: true });
        log.poll(SteadyMs(round * RETRY_MS), policy);
        assert_eq!(log.durable(), 0, "the writer waits");
        assert!(log.next_operation(SteadyMs((round + 1) * RETRY_MS - 1), policy, false).is_none() && log.is_pending());
    }
    log.append(0, None, &deletion("b"));
    let write = log.next_operation(SteadyMs(2 * RETRY_MS), policy, false);
    let text = written(&mut log, write);
    assert!(text.starts_with("0: ") && text.ends_with("$1 a *2 $3 DEL $1 b "), "{text}");
    assert!(!log.is_pending());
}

#[test]
fn only_always_waits_long_for_a_slow_write() {
    for policy in [AppendFsync::Always, AppendFsync::EverySec] {
        let mut log = Log::default();
        log.switch(Some(segment(1)), false);
        log.append(0, None, &deletion("a"));
        log.end_window(7);
        assert!(log.next_operation(SteadyMs(0), policy, false).is_some());
        log.poll(SteadyMs(PATIENCE_MS - 1), policy);
        assert!(!log.has_written_windows());
        log.poll(SteadyMs(PATIENCE_MS), policy);
        assert_eq!(log.take_written_windows().next(), (policy == AppendFsync::EverySec).then_some(7));
    }
}

#[test]
fn a_log_is_overdue_by_the_age_of_its_oldest_unwritten_change() {
    use crate::observe::clock::simulated;
    let policy = AppendFsync::EverySec;
    let mut log = Log::default();
    simulated::set(Some(Duration::ZERO));
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    let write = log.next_operation(SteadyMs(0), policy, false);
    log.poll(SteadyMs(PATIENCE_MS), policy);
    simulated::set(Some(UNWRITTEN_MAX / 2));
    log.append(0, None, &deletion("b"));
    log.poll(SteadyMs(PATIENCE_MS), policy);
    assert!(!log.is_overdue());
    simulated::set(Some(UNWRITTEN_MAX));
    assert!(log.is_overdue());
    written(&mut log, write);
    assert!(!log.is_overdue());
    simulated::set(Some(UNWRITTEN_MAX * 3 / 2));
    assert!(log.is_overdue(), "the time in the queue counts");
    simulated::set(None);
}

/// Regression: such a chunk waited for a sync although other cores had already seen its changes. Losing it made recovery drop
/// all their later changes too.
#[test]
fn what_was_appended_before_always_is_written_at_once() {
    let mut log = Log::default();
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    log.begin_always();
    log.append(0, None, &deletion("b"));
    let write = log.next_operation(SteadyMs(10), AppendFsync::Always, false);
    std::assert_matches!(write, Some(LogOperation::Write { how: How::AtOnce, .. }));
    assert!(written(&mut log, write).ends_with("$1 a ") && log.is_pending());
    assert!(matches!(log.next_operation(SteadyMs(10), AppendFsync::Always, false), Some(LogOperation::Sync { .. })));
}

/// Regression: data written before CONFIG SET appendfsync always was not synced until the next write, if at all.
#[test]
fn what_was_written_before_always_is_synced_first() {
    let mut log = Log::default();
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    let write = log.next_operation(SteadyMs(10), AppendFsync::EverySec, false);
    written(&mut log, write);
    log.append(0, None, &deletion("b"));
    let first = log.next_operation(SteadyMs(11), AppendFsync::Always, false);
    std::assert_matches!(first, Some(LogOperation::Sync { .. }));
    assert!(log.next_operation(SteadyMs(11), AppendFsync::Always, false).is_none(), "it is not overtaken");
    log.synced(SteadyMs(12), Ok(0));
    let then = log.next_operation(SteadyMs(12), AppendFsync::Always, false);
    std::assert_matches!(then, Some(LogOperation::Write { how: How::Through, .. }));
    written(&mut log, then);
    assert!(log.is_synced());
}

#[test]
fn a_second_passes_between_syncs_and_a_segment_is_synced_before_the_next() {
    let policy = AppendFsync::EverySec;
    let mut log = Log::default();
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    let write = log.next_operation(SteadyMs(10), policy, false);
    written(&mut log, write);
    assert!(!log.is_pending() && log.next_operation(SteadyMs(SYNC_MS - 1), policy, false).is_none());
    assert!(matches!(log.next_operation(SteadyMs(SYNC_MS), policy, false), Some(LogOperation::Sync { .. })));
    log.append(0, None, &deletion("b"));
    let write = log.next_operation(SteadyMs(SYNC_MS + 1), policy, false);
    std::assert_matches!(write, Some(LogOperation::Write { how: How::Beside, .. }));
    log.append(0, None, &deletion("c"));
    assert!(log.next_operation(SteadyMs(SYNC_MS + DELAYED_MS), policy, false).is_none());
    assert!(log.next_operation(SteadyMs(SYNC_MS + DELAYED_MS + 1), policy, false).is_none());
    assert_eq!(log.delayed_syncs, 1);
    written(&mut log, write);
    log.synced(SteadyMs(4000), Ok(0));
    assert!(!log.is_idle(true) && !log.is_synced(), "what was written beside the sync is not in it");
    let write = log.next_operation(SteadyMs(4000), policy, false);
    std::assert_matches!(write, Some(LogOperation::Write { how: How::AtOnce, .. }));
    written(&mut log, write);
    log.switch(Some(segment(2)), false);
    log.append(0, None, &deletion("d"));
    assert!(matches!(log.next_operation(SteadyMs(4001), policy, false), Some(LogOperation::Sync { .. })));
    let write = log.next_operation(SteadyMs(4001), policy, false);
    assert!(matches!(write, Some(LogOperation::Write { how: How::AtOnce, .. })), "another file: {write:?}");
    let text = written(&mut log, write);
    assert!(text.starts_with("0: #KVAFTER:@1^83 #KVSUM:1-1 ") && text.contains(" *2 $6 SELECT"), "{text}");
    log.synced(SteadyMs(4001), Ok(0));
    let write = log.next_operation(SteadyMs(4001), policy, false);
    assert!(written(&mut log, write).ends_with(": #KVSETTLED "));
    assert!(matches!(log.next_operation(SteadyMs(4002), policy, true), Some(LogOperation::Sync { .. })), "the end does not wait");
}

#[test]
fn what_a_failed_sync_has_lost_is_not_called_synced_before_a_base_has_it() {
    let policy = AppendFsync::EverySec;
    let mut log = Log::default();
    log.switch(Some(segment(1)), false);
    log.append(0, None, &deletion("a"));
    let mark = Mark::new(1);
    log.mark(&mark);
    let write = log.next_operation(SteadyMs(0), policy, false);
    written(&mut log, write);
    assert!(matches!(log.next_operation(SteadyMs(SYNC_MS), policy, false), Some(LogOperation::Sync { .. })));
    assert_eq!(log.synced(SteadyMs(SYNC_MS), Err(libc::EIO)), Completed::Failed { errno: libc::EIO, writing: false });
    // The kernel reports the error only once; the next sync has nothing to do.
    let again = SYNC_MS + RETRY_MS;
    assert!(matches!(log.next_operation(SteadyMs(again), policy, false), Some(LogOperation::Sync { .. })));
    assert_eq!(log.synced(SteadyMs(again), Ok(0)), Completed::Progress);
    assert!(log.is_failing() && log.next_synced_mark().is_none());
    log.switch(Some(segment(2)), false);
    log.append(0, None, &deletion("b"));
    let write = log.next_operation(SteadyMs(again), policy, false);
    written(&mut log, write);
    log.is_founded_anew(SegmentSeq(1));
    assert!(log.is_failing() && log.next_synced_mark().is_none(), "the base does not have that segment");
    log.is_founded_anew(SegmentSeq(2));
    assert!(!log.is_failing() && !log.is_synced());
    assert!(matches!(log.next_operation(SteadyMs(again), policy, false), Some(LogOperation::Sync { .. })));
    assert_eq!(log.synced(SteadyMs(again), Ok(0)), Completed::Progress);
    assert!(log.next_synced_mark().is_some_and(|synced| Arc::ptr_eq(&synced, &mark)));
}
