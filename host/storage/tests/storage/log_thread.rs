//! The thread around the log.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_replicator::GroupId;
use quorate_storage::{
    Body, Disk, Entry, Fault, Health, Log, LogConfig, LogError, LogMode, LogThread, MemoryDisk,
    Opening, RealDisk, Record, Seq, SimDisk, Tag,
};

type Report = Result<Vec<(GroupId, Seq)>, LogError>;

fn open(disk: Arc<dyn Disk>, config: LogConfig) -> Log {
    let opening =
        Opening { store: [7; 16], durable_lsn: 0, floors: BTreeMap::new(), mode: LogMode::Create };
    Log::open(disk, config, &opening).unwrap().0
}

fn start(disk: Arc<dyn Disk>, config: LogConfig) -> (LogThread, Receiver<Report>) {
    start_log(open(disk, config))
}

fn start_log(log: Log) -> (LogThread, Receiver<Report>) {
    let (sender, reports) = channel();
    let on_durable = move |result: Result<&[(GroupId, Seq)], &LogError>| {
        // The test may already have dropped the receiver.
        drop(sender.send(result.map(<[_]>::to_vec).map_err(Clone::clone)));
    };
    (LogThread::start(log, Box::new(on_durable)).unwrap(), reports)
}

fn put(index: u64, bytes: usize) -> Record {
    let body = Body::Frames(Bytes::from(vec![index as u8; bytes]));
    Record::Put(Entry { index, tag: Tag::ZERO, head: Bytes::new(), body })
}

fn wait_for(reports: &Receiver<Report>, group: GroupId, seq: Seq) {
    loop {
        let durable = reports.recv().unwrap().unwrap();
        if durable.contains(&(group, seq)) {
            return;
        }
    }
}

#[test]
fn writer_panic_is_reported_as_a_fault() {
    let (sender, reports) = channel();
    let on_durable = move |result: Result<&[(GroupId, Seq)], &LogError>| match result {
        Ok(durable) => panic!("unexpected {durable:?}"),
        Err(error) => sender.send(error.to_string()).unwrap(),
    };
    let log = open(Arc::new(MemoryDisk::new()), LogConfig::small());
    let log = LogThread::start(log, Box::new(on_durable)).unwrap();
    log.submit(GroupId::new(0), vec![(1, true, put(1, 10))]).unwrap();
    let fault = reports.recv().unwrap();
    assert!(fault.contains("its thread panicked"), "{fault}");
    assert!(matches!(log.health(), Health::Faulted { .. }));
    assert!(matches!(log.close(), Err(LogError::Faulted { .. })));
}

#[test]
fn concurrent_writes_are_acknowledged_once_and_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(dir.path()));
    let (sender, reports) = channel();
    let last: Mutex<BTreeMap<GroupId, Seq>> = Mutex::default();
    let on_durable = move |result: Result<&[(GroupId, Seq)], &LogError>| {
        let mut last = last.lock().unwrap();
        for &(group, seq) in result.unwrap() {
            let before = last.insert(group, seq).unwrap_or(0);
            assert!(before < seq, "{group:?}: {seq} after {before}");
            if seq == 500 {
                sender.send(group).unwrap();
            }
        }
    };
    let log = open(Arc::clone(&disk), LogConfig::small());
    let thread = Arc::new(LogThread::start(log, Box::new(on_durable)).unwrap());
    let submitters: Vec<_> = (0..8)
        .map(|group| {
            let thread = Arc::clone(&thread);
            std::thread::spawn(move || {
                for seq in 1..=500 {
                    while let Err(error) =
                        thread.submit(GroupId::new(group), vec![(seq, true, put(seq, 100))])
                    {
                        assert!(matches!(error, LogError::Overloaded { .. }), "{error}");
                        std::thread::yield_now();
                    }
                }
            })
        })
        .collect();
    submitters.into_iter().for_each(|submitter| submitter.join().unwrap());
    let mut done: Vec<GroupId> = (0..8).map(|_| reports.recv().unwrap()).collect();
    done.sort();
    assert_eq!(done, (0..8).map(GroupId::new).collect::<Vec<_>>());
    let reader = thread.reader();
    Arc::into_inner(thread).unwrap().close().unwrap();
    for group in (0..8).map(GroupId::new) {
        let entries = reader.read(group, 1..501, usize::MAX).unwrap();
        assert_eq!(entries.len(), 500);
    }
}

#[test]
fn close_commits_unflushed_writes() {
    let disk = Arc::new(MemoryDisk::new());
    let (thread, reports) = start(Arc::clone(&disk) as Arc<dyn Disk>, LogConfig::small());
    let group = GroupId::new(1);
    thread.submit(group, vec![(1, false, put(1, 10)), (2, false, put(2, 10))]).unwrap();
    thread.close().unwrap();
    wait_for(&reports, group, 2);
    assert_eq!(open(disk, LogConfig::small()).reader().last(group), 2);
}

#[test]
fn whole_block_is_committed_without_a_flush() {
    let (config, group) = (LogConfig::small(), GroupId::new(0));
    let bytes = config.block_bytes_max;
    let (log, reports) = start(Arc::new(MemoryDisk::new()), config);
    // The writer falls asleep between most of these.
    for seq in 1..=50 {
        log.submit(group, vec![(seq, false, put(seq, bytes))]).unwrap();
        wait_for(&reports, group, seq);
    }
}

#[test]
fn callback_can_use_the_capacity_that_its_commit_has_freed() {
    let (mut config, group) = (LogConfig::small(), GroupId::new(0));
    config.queue_bytes_max = 2 * config.block_bytes_max;
    let bytes = config.block_bytes_max * 5 / 4;
    let ((report, reported), (resume, resumed)) = (channel(), channel::<()>());
    let on_durable = move |_: Result<&[(GroupId, Seq)], &LogError>| {
        let _ = report.send(());
        let _ = resumed.recv();
    };
    let log = open(Arc::new(MemoryDisk::new()), config);
    let log = LogThread::start(log, Box::new(on_durable)).unwrap();
    log.submit(group, vec![(1, true, put(1, bytes))]).unwrap();
    reported.recv().unwrap();
    log.submit(group, vec![(2, true, put(2, bytes))]).unwrap();
    drop(resume);
    log.close().unwrap();
}

#[test]
fn overloaded_log_refuses_writes() {
    let (release, released) = channel::<()>();
    let (sender, reports) = channel();
    // Block the writer in its first callback, so that later writes queue up.
    let on_durable = move |result: Result<&[(GroupId, Seq)], &LogError>| {
        sender.send(result.unwrap().to_vec()).unwrap();
        // Dropping the sender unblocks the writer.
        let _ = released.recv();
    };
    let log = open(Arc::new(MemoryDisk::new()), LogConfig::small());
    let thread = LogThread::start(log, Box::new(on_durable)).unwrap();
    let group = GroupId::new(1);
    thread.submit(group, vec![(1, true, put(1, 10))]).unwrap();
    assert_eq!(reports.recv().unwrap(), [(group, 1)]);
    let mut seq = 1;
    let error = loop {
        match thread.submit(group, vec![(seq + 1, true, put(seq + 1, 4000))]) {
            Ok(()) => seq += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, LogError::Overloaded { max: 262_144, .. }), "{error}");
    assert!(seq > 60, "the queue filled up to its limit: {seq}");
    drop(release);
    let last = reports.iter().flatten().find(|&(_, durable)| durable == seq);
    assert_eq!(last, Some((group, seq)));
    thread.close().unwrap();
}

#[test]
fn failed_sync_is_reported_once_and_stops_the_log() {
    let disk = SimDisk::new(1);
    let (thread, reports) = start(Arc::new(disk.clone()), LogConfig::small());
    let group = GroupId::new(1);
    thread.submit(group, vec![(1, true, put(1, 10))]).unwrap();
    wait_for(&reports, group, 1);
    for op in disk.ops()..disk.ops() + 1000 {
        disk.fail_at(op, Fault::Eio);
    }
    // The filler may have met the fault already.
    drop(thread.submit(group, vec![(2, true, put(2, 10))]));
    assert!(matches!(reports.recv().unwrap(), Err(LogError::Faulted { .. })));
    assert!(matches!(thread.health(), Health::Faulted { .. }));
    let again = thread.submit(group, vec![(3, true, put(3, 10))]);
    assert!(matches!(again, Err(LogError::Faulted { .. })));
    assert!(matches!(thread.close(), Err(LogError::Faulted { .. })));
    assert!(reports.recv().is_err(), "the fault is reported once");
}

#[test]
fn a_full_disk_is_waited_out() {
    let disk = SimDisk::new(1);
    let (thread, reports) = start(Arc::new(disk.clone()), LogConfig::small());
    let group = GroupId::new(1);
    let mut seq = 0;
    disk.set_capacity(Some(4 * (32 << 10)));
    loop {
        match thread.submit(group, vec![(seq + 1, true, put(seq + 1, 3000))]) {
            Ok(()) => {
                seq += 1;
                // The queue may accept a few writes before it learns that the disk is full.
                assert!(seq < 1000, "the disk is full by now");
            }
            Err(LogError::Full) => break,
            Err(LogError::Overloaded { .. }) => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(thread.health(), Health::Full);
    disk.set_capacity(None);
    wait_for(&reports, group, seq);
    loop {
        match thread.submit(group, vec![(seq + 1, true, put(seq + 1, 3000))]) {
            Ok(()) => break,
            Err(LogError::Full | LogError::Overloaded { .. }) => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
    wait_for(&reports, group, seq + 1);
    thread.close().unwrap();
}

/// Returns a disk with almost enough space for another segment, its log, and the last seq.
fn almost_full(segments: u64, group: GroupId) -> (SimDisk, Log, Seq) {
    let (disk, mut config) = (SimDisk::new(1), LogConfig::small());
    config.fill_bytes = 4096;
    let mut log = open(Arc::new(disk.clone()), config.clone());
    let mut seq = 0;
    while log.segment_bytes() < segments * config.segment_bytes {
        seq += 1;
        log.submit(group, vec![(seq, true, put(seq, 3000))]).unwrap();
        log.commit().unwrap();
    }
    disk.set_capacity(Some(disk.used() + config.segment_bytes - 1));
    (disk, log, seq)
}

#[test]
fn trim_without_flush_frees_space_on_a_full_disk() {
    let group = GroupId::new(1);
    for comes_before in [false, true] {
        let (_disk, log, seq) = almost_full(3, group);
        let (thread, reports) = start_log(log);
        while !comes_before && thread.health() != Health::Full {
            std::thread::yield_now();
        }
        thread.submit(group, vec![(seq + 1, false, Record::Trim { below: seq })]).unwrap();
        wait_for(&reports, group, seq + 1);
        while thread.health() != Health::Ok {
            std::thread::yield_now();
        }
        thread.submit(group, vec![(seq + 2, true, put(seq + 1, 3000))]).unwrap();
        wait_for(&reports, group, seq + 2);
        thread.close().unwrap();
    }
}

#[test]
fn blocked_writes_do_not_block_another_groups_trim() {
    let (group, other) = (GroupId::new(1), GroupId::new(2));
    let (disk, mut log, seq) = almost_full(3, other);
    // There is room for the reserve, and for nothing else.
    disk.set_capacity(Some(disk.used() + LogConfig::small().segment_bytes));
    while log.maintain().unwrap() {}
    assert_eq!(log.health(), Health::Full);
    let (thread, reports) = start_log(log);
    let taken = |index| thread.submit(group, vec![(index, true, put(index, 3000))]).is_ok();
    let last = (1..=20).take_while(|&index| taken(index)).last().unwrap();
    let trim = vec![(seq + 1, true, Record::Trim { below: seq })];
    while let Err(error) = thread.submit(other, trim.clone()) {
        assert!(matches!(error, LogError::Full | LogError::Overloaded { .. }), "{error}");
        std::thread::yield_now();
    }
    let mut awaited = BTreeMap::from([(group, last), (other, seq + 1)]);
    while !awaited.is_empty() {
        for (group, seq) in reports.recv().unwrap().unwrap() {
            awaited.retain(|it, last| (*it, *last) != (group, seq));
        }
    }
    thread.close().unwrap();
}
