//! Requirements derived from known failures of other logs.
//!
//! The numbers refer to the list in `docs/decisions/0002`. The checkpoint tests also cover 6, 7 and
//! 12, and the data directory tests cover 10 and 11.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::GroupId;
use quorate_storage::{
    Disk, Fault, Health, Keep, Log, LogConfig, LogError, LogMode, OpenMode, Opening, Record,
    Recovered, SECTOR_BYTES, SimDisk,
};

use super::model::Model;
use super::workload::{Opened, Progress, Workload, config, open, opening, put, run};

const KEEPS: [Keep; 3] = [Keep::None, Keep::All, Keep::Random];

fn open_with(disk: &SimDisk, durable_lsn: u64) -> Opened {
    let opening = Opening { durable_lsn, ..opening(LogMode::Existing) };
    Log::open(Arc::new(disk.clone()), config(), &opening)
}

/// A copy of all files, on a disk of its own.
fn copy_of(disk: &SimDisk) -> SimDisk {
    disk.fork(Keep::All)
}

fn segments(disk: &SimDisk) -> Vec<String> {
    let files = disk.files().into_keys();
    files.filter(|path| path.starts_with("log/segment-")).collect()
}

/// Fills `segments_wanted` segments with puts and states. Returns the disk and the records.
fn filled(segments_wanted: usize, close: bool) -> (SimDisk, Progress) {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let mut index = 0;
    while segments(&disk).len() < segments_wanted || index % 7 != 0 {
        index += 1;
        let state = Record::State(Bytes::from(index.to_string()));
        let records = [put(index, 0, 300), put(index, 1, 200), state];
        progress.submit(&mut log, GroupId::new(1), &records, true).unwrap();
        progress.commit(&mut log).unwrap();
    }
    if close {
        log.close().unwrap();
    }
    (disk, progress)
}

fn is_whole(progress: &Progress, found: &BTreeMap<GroupId, Recovered>) -> bool {
    Model::of(&progress.submitted).recovered() == *found
}

/// Cuts the power at each operation of a workload and checks recovery. Returns the operation count.
fn cut_everywhere(workload: &Workload, keep: Keep) -> u64 {
    for cut in 0.. {
        let disk = SimDisk::new(cut);
        disk.cut_at(cut);
        let mut progress = Progress::default();
        let ran = open(&disk).and_then(|(mut log, _)| run(&mut log, workload, &mut progress));
        disk.reboot(keep);
        let (mut log, found) =
            open(&disk).unwrap_or_else(|error| panic!("cut at {cut}, {keep:?}: {error}"));
        let kept = progress.prefix(&found);
        let kept = kept.unwrap_or_else(|| {
            panic!(
                "cut at {cut}, {keep:?}: {} of {} acked",
                progress.acked,
                progress.submitted.len()
            )
        });
        // Writes after the recovery must survive another crash.
        let mut progress = progress.after_crash(kept);
        progress.submit(&mut log, GroupId::new(9), &[put(1, 0, 50)], true).unwrap();
        progress.commit(&mut log).unwrap();
        while log.maintain().unwrap() {}
        drop(log);
        disk.power_cut(Keep::None);
        let (_, found) = open(&disk).unwrap();
        assert!(is_whole(&progress, &found), "cut at {cut}, {keep:?}: lost after the crash");
        if ran.is_ok() {
            return cut;
        }
    }
    unreachable!("the range has no end")
}

#[test]
fn must_01_a_failure_at_any_operation_is_sticky() {
    let workload = Workload::random(5, 40);
    for fault in [Fault::Eio, Fault::Short] {
        for at in 0.. {
            let disk = SimDisk::new(at);
            let (mut log, _) = open(&disk).unwrap();
            let mut progress = Progress::default();
            disk.fail_at(disk.ops() + at, fault);
            let ran = run(&mut log, &workload, &mut progress);
            if let Err(error) = &ran {
                assert!(matches!(error, LogError::Faulted { .. }), "fault at {at}: {error}");
                let ops = disk.ops();
                let submitted = progress.submitted.len();
                let again = progress.submit(&mut log, GroupId::new(0), &[put(1, 0, 1)], true);
                assert!(matches!(again, Err(LogError::Faulted { .. })));
                assert!(matches!(log.commit(), Err(LogError::Faulted { .. })));
                assert!(matches!(log.maintain(), Err(LogError::Faulted { .. })));
                assert!(matches!(log.close(), Err(LogError::Faulted { .. })));
                assert!(matches!(log.health(), Health::Faulted { .. }));
                assert_eq!(disk.ops(), ops, "nothing is written after a fault");
                assert_eq!(progress.submitted.len(), submitted);
            }
            drop(log);
            for keep in KEEPS {
                let (_, found) = open(&disk.fork(keep)).unwrap();
                assert!(progress.prefix(&found).is_some(), "fault at {at}, {keep:?}");
            }
            if ran.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn must_01_records_of_a_failed_sync_are_never_acknowledged() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let group = GroupId::new(1);
    log.submit(group, vec![(1, true, put(1, 0, 100))]).unwrap();
    assert!(log.commit_write().unwrap());
    disk.fail_at(disk.ops(), Fault::Eio);
    log.commit_sync().unwrap_err();
    assert!(matches!(log.commit(), Err(LogError::Faulted { .. })));
    assert_eq!(log.reader().last(group), 0, "readers do not see it either");
}

#[test]
fn must_02_damage_anywhere_in_a_closed_log_is_found() {
    let (disk, progress) = filled(3, true);
    for path in segments(&disk) {
        let sectors = disk.files()[&path].len() / SECTOR_BYTES;
        for sector in 0..sectors {
            let from = (sector * SECTOR_BYTES) as u64;
            for flip in [None, Some(0), Some(200), Some(511)] {
                let damaged = copy_of(&disk);
                match flip {
                    None => damaged.zero(&path, from..from + SECTOR_BYTES as u64),
                    Some(at) => damaged.flip_bits(&path, from + at, 0x10),
                }
                match open_with(&damaged, 0) {
                    Ok((_, found)) => {
                        assert!(is_whole(&progress, &found), "{path} {sector} {flip:?}: it shrank");
                    }
                    Err(LogError::Corrupt { .. }) => {}
                    Err(error) => panic!("{path} {sector} {flip:?}: {error}"),
                }
            }
        }
    }
}

#[test]
fn must_02_only_a_last_block_above_the_watermark_counts_as_torn() {
    let (disk, progress) = filled(3, false);
    let durable = open_with(&copy_of(&disk), 0).unwrap().0.durable_lsn();
    let before_last = Model::of(&progress.submitted[..progress.submitted.len() - 3]).recovered();
    let mut shrunk = 0;
    for path in segments(&disk) {
        for sector in 0..disk.files()[&path].len() / SECTOR_BYTES {
            let from = (sector * SECTOR_BYTES) as u64;
            let damaged = copy_of(&disk);
            damaged.zero(&path, from..from + SECTOR_BYTES as u64);
            match open_with(&damaged.fork(Keep::All), 0) {
                Ok((_, found)) if is_whole(&progress, &found) => continue,
                Ok((_, found)) => {
                    assert_eq!(found, before_last, "{path} {sector}");
                    shrunk += 1;
                }
                Err(LogError::Corrupt { .. }) => {}
                Err(error) => panic!("{path} {sector}: {error}"),
            }
            // With the watermark, recovery reports the loss of the last block.
            let opened = open_with(&damaged, durable);
            assert!(matches!(opened, Err(LogError::Corrupt { .. })), "{path} {sector}");
        }
    }
    assert!(shrunk > 0, "the last block looks torn when it is corrupt");
}

#[test]
fn must_02_a_missing_segment_is_found() {
    let (disk, progress) = filled(4, false);
    let names = segments(&disk);
    let durable = open_with(&copy_of(&disk), 0).unwrap().0.durable_lsn();
    for (at, name) in names.iter().enumerate() {
        let damaged = copy_of(&disk);
        damaged.remove(name).unwrap();
        // Only the watermark reveals that the newest segment is missing.
        let opened = open_with(&damaged, durable);
        assert!(matches!(opened, Err(LogError::Corrupt { .. })), "segment {at}");
    }
    let (_, found) = open_with(&disk, durable).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_02_error_names_location_and_remedy() {
    let (disk, _) = filled(3, true);
    let path = &segments(&disk)[1];
    disk.flip_bits(path, 1034, 1);
    let message = open_with(&disk, 0).map(drop).unwrap_err().to_string();
    assert!(message.contains("of segment 2"), "{message}");
    assert!(message.contains("restore a backup"), "{message}");
}

#[test]
fn must_03_stale_bytes_of_a_recycled_segment_are_never_valid() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let mut recycled = 0;
    for index in 1..400 {
        let trim = Record::Trim { below: index };
        progress.submit(&mut log, GroupId::new(1), &[put(index, 0, 700), trim], true).unwrap();
        let before = segments(&disk);
        progress.commit(&mut log).unwrap();
        while log.maintain().unwrap() {}
        recycled += usize::from(segments(&disk)[0] != before[0]);
        for keep in KEEPS {
            let (_, found) = open(&disk.fork(keep)).unwrap();
            assert!(is_whole(&progress, &found), "index {index}, {keep:?}");
        }
    }
    assert!(recycled > 5, "segments have been used again: {recycled}");
    assert!(disk.used() <= 8 * (16 << 10), "disk usage is bounded: {}", disk.used());
}

#[test]
fn must_03_segment_is_released_only_after_a_durable_block() {
    let (disk, progress) = filled(3, false);
    let (mut log, _) = open(&disk).unwrap();
    let group = GroupId::new(1);
    let known = progress.submitted.len();
    let mut restarted = progress.after_crash(known);
    restarted.submit(&mut log, group, &[Record::Trim { below: 1000 }], true).unwrap();
    restarted.commit(&mut log).unwrap();
    // A pending write keeps maintenance from writing its own block.
    restarted.submit(&mut log, group, &[Record::State(Bytes::from("waits"))], false).unwrap();
    for _ in 0..10 {
        log.maintain().unwrap();
        for keep in KEEPS {
            let (_, found) = open(&disk.fork(keep)).unwrap();
            assert!(restarted.prefix(&found).is_some(), "{keep:?}");
        }
    }
    assert!(
        segments(&disk).contains(&"log/segment-0000000001".to_owned()),
        "still named as needed"
    );
    restarted.submit(&mut log, group, &[], true).unwrap();
    while log.has_pending() {
        restarted.durable(&log.commit().unwrap());
    }
    while log.maintain().unwrap() {}
    assert_eq!(segments(&disk).len(), 1);
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&restarted, &found));
}

#[test]
fn must_03_a_block_from_elsewhere_is_not_valid() {
    // Append a valid old block to the newest segment, as recycling or a misdirected write could.
    let (disk, progress) = filled(3, false);
    let names = segments(&disk);
    let files = disk.files();
    for from in &names {
        for sector in 1..files[from].len() / SECTOR_BYTES - 4 {
            let at = sector * SECTOR_BYTES;
            let block = &files[from][at..at + 4 * SECTOR_BYTES];
            let newest = &files[&names[2]];
            let end = newest.chunks(SECTOR_BYTES).rposition(|s| s.iter().any(|&b| b != 0)).unwrap();
            let damaged = copy_of(&disk);
            let file = damaged.open(&names[2], OpenMode::Write).unwrap();
            file.write_at(((end + 1) * SECTOR_BYTES) as u64, block).unwrap();
            let (_, found) = open_with(&damaged, 0).unwrap();
            assert!(is_whole(&progress, &found), "from {from} {sector}");
        }
    }
}

#[test]
fn must_03_a_segment_of_another_store_is_refused() {
    let (disk, _) = filled(2, true);
    let other = Opening { store: [9; 16], ..opening(LogMode::Existing) };
    let error = Log::open(Arc::new(disk), config(), &other).map(drop).unwrap_err();
    assert!(matches!(error, LogError::OtherStore { .. }), "{error}");
}

#[test]
fn must_04_losing_unsynced_names_loses_no_record() {
    // Drop all unsynced data after every step of a log that rotates segments often.
    let workload = Workload::random(11, 120);
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    for (group, records, _) in &workload.submissions {
        progress.submit(&mut log, *group, records, true).unwrap();
        progress.commit(&mut log).unwrap();
        let (_, found) = open(&disk.fork(Keep::None)).unwrap();
        assert!(is_whole(&progress, &found));
        log.maintain().unwrap();
        let (_, found) = open(&disk.fork(Keep::None)).unwrap();
        assert!(is_whole(&progress, &found));
    }
    assert!(segments(&disk).len() > 1, "segments have changed");
}

#[test]
fn must_05_a_vote_is_durable_when_it_is_reported_and_keeps_its_order() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let group = GroupId::new(1);
    let mut votes = Vec::new();
    for round in 0..60_u64 {
        let note = Bytes::from(format!("vote of round {round}"));
        let state = Bytes::from(format!("locked in round {round}"));
        let writes = vec![
            (2 * round + 1, true, Record::Note { index: 1, note: note.clone() }),
            (2 * round + 2, true, Record::State(state.clone())),
        ];
        log.submit(group, writes).unwrap();
        assert_eq!(log.commit().unwrap(), [(group, 2 * round + 2)]);
        votes.push((1, note));
        for keep in KEEPS {
            let (_, found) = open(&disk.fork(keep)).unwrap();
            assert_eq!(found[&group].notes, votes);
            assert_eq!(found[&group].state.as_ref(), Some(&state));
        }
        // A crash between the write and the sync leaves either the old or the new state.
        log.submit(group, vec![(0, true, Record::State(Bytes::new()))]).unwrap();
        log.commit_write().unwrap();
        for keep in KEEPS {
            let (_, found) = open(&disk.fork(keep)).unwrap();
            assert_eq!(found[&group].notes, votes);
            let now = found[&group].state.as_ref().unwrap();
            assert!(*now == state || now.is_empty());
        }
        log.commit_sync().unwrap();
        while log.maintain().unwrap() {}
    }
}

#[test]
fn must_05_votes_too_large_for_a_head_do_not_stop_the_log() {
    let (stuck, other) = (GroupId::new(0), GroupId::new(1));
    let mut submissions = Vec::new();
    for round in 0..30_u8 {
        // Heads with the notes of a height and heads without them take turns.
        let index = 1 + u64::from(round / 15);
        let note = Record::Note { index, note: Bytes::from(vec![round; 1000]) };
        submissions.push((stuck, vec![Record::Trim { below: index }, note], true));
        let index = 1 + u64::from(round);
        submissions.push((other, vec![put(index, 0, 100), Record::Trim { below: index }], true));
    }
    let workload = Workload { submissions };
    cut_everywhere(&workload, Keep::Random);
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    run(&mut log, &workload, &mut progress).unwrap();
    assert!(segments(&disk).len() > 1, "the votes are where they were");
    drop(log);
    let (mut log, found) = open(&disk).unwrap();
    assert!(is_whole(&progress, &found));
    // Once the height is trimmed, its notes pin no segments.
    let known = progress.submitted.len();
    let mut progress = progress.after_crash(known);
    progress.submit(&mut log, stuck, &[Record::Trim { below: 3 }], true).unwrap();
    progress.commit(&mut log).unwrap();
    while log.maintain().unwrap() {}
    assert_eq!(segments(&disk).len(), 1);
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_05_oversized_states_recover_with_larger_segments() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let mut index = 0;
    let error = loop {
        index += 1;
        for group in 0..6 {
            let state = Record::State(Bytes::from(vec![group as u8; 1700]));
            progress.submit(&mut log, GroupId::new(group), &[state], true).unwrap();
        }
        progress.submit(&mut log, GroupId::new(9), &[put(index, 0, 900)], true).unwrap();
        if let Err(error) = progress.commit(&mut log) {
            break error.to_string();
        }
        assert!(index < 100, "a segment is full by now");
    };
    assert!(error.contains("raise log.segment_bytes"), "{error}");
    drop(log);
    let mut config = config();
    config.segment_bytes *= 2;
    let opened = Log::open(Arc::new(disk.clone()), config, &opening(LogMode::Existing));
    let (mut log, found) = opened.unwrap();
    let known = progress.prefix(&found).expect("all that was durable is there");
    let mut progress = progress.after_crash(known);
    progress.submit(&mut log, GroupId::new(9), &[put(index + 1, 0, 900)], true).unwrap();
    progress.commit(&mut log).unwrap();
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_05_votes_from_before_a_head_without_notes_are_found() {
    let [many, few, old, other] = [0, 1, 2, 3].map(GroupId::new);
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let note = |bytes| Record::Note { index: 1, note: Bytes::from(vec![7; bytes]) };
    progress.submit(&mut log, few, &[note(4)], true).unwrap();
    for _ in 0..8 {
        progress.submit(&mut log, many, &[note(1000)], true).unwrap();
        progress.commit(&mut log).unwrap();
    }
    let mut index = 0;
    for wanted in [2, 3] {
        while segments(&disk).len() < wanted {
            index += 1;
            let records = [put(index, 0, 900), Record::Trim { below: index + 1 }];
            progress.submit(&mut log, other, &records, true).unwrap();
            progress.commit(&mut log).unwrap();
        }
        if wanted == 2 {
            // Pin the second segment. The remaining votes fit into the head of the third, which
            // releases the first.
            progress.submit(&mut log, old, &[put(1, 0, 100)], true).unwrap();
            progress.submit(&mut log, many, &[Record::Trim { below: 2 }], true).unwrap();
            progress.commit(&mut log).unwrap();
        }
    }
    while log.maintain().unwrap() {}
    assert_eq!(segments(&disk).len(), 2);
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_06_reset_and_state_are_atomic() {
    let group = GroupId::new(1);
    let before: Vec<Record> = (1..=6).map(|index| put(index, 0, 200)).collect();
    let reset = vec![
        Record::Reset { index: 100 },
        Record::State(Bytes::from("term of the snapshot")),
        put(101, 0, 10),
    ];
    for keep in KEEPS {
        for cut in 0.. {
            let disk = SimDisk::new(cut);
            let (mut log, _) = open(&disk).unwrap();
            let mut progress = Progress::default();
            progress.submit(&mut log, group, &before, true).unwrap();
            progress.commit(&mut log).unwrap();
            disk.cut_at(disk.ops() + cut);
            let submitted = progress.submit(&mut log, group, &reset, true);
            let ran = submitted.and_then(|()| progress.commit(&mut log));
            drop(log);
            disk.reboot(keep);
            let (_, found) = open(&disk).unwrap();
            let kept = progress.prefix(&found).unwrap();
            assert!(
                kept == 6 || kept == 9,
                "cut at {cut}, {keep:?}: a part of it is there: {kept}"
            );
            if ran.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn must_07_no_acknowledged_record_is_lost_and_none_is_made_up() {
    for seed in 0..4 {
        let workload = Workload::random(seed, 45);
        for keep in KEEPS {
            let cuts = cut_everywhere(&workload, keep);
            assert!(cuts > 100, "seed {seed}, {keep:?}: only {cuts} operations");
        }
    }
}

#[test]
fn must_08_a_full_disk_leaves_a_reserve_and_heals() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    while log.maintain().unwrap() {}
    disk.set_capacity(Some(disk.used()));
    let group = GroupId::new(1);
    let mut progress = Progress::default();
    let mut index = 0;
    // Submit proposals while the log is healthy.
    while log.health() == Health::Ok {
        index += 1;
        progress.submit(&mut log, group, &[put(index, 0, 900)], true).unwrap();
        progress.commit(&mut log).unwrap();
        while log.maintain().unwrap() {}
        assert!(index < 1000, "the disk is full by now");
    }
    assert_eq!(log.health(), Health::Full);
    // Votes and states still find room, and recovery needs none.
    for vote in 0..8_u64 {
        let note = Bytes::from(vote.to_string());
        progress.submit(&mut log, group, &[Record::Note { index: index + 1, note }], true).unwrap();
        progress.commit(&mut log).unwrap();
    }
    let reopened = disk.fork(Keep::None);
    reopened.set_capacity(Some(reopened.used()));
    let (_, found) = open(&reopened).unwrap();
    assert!(is_whole(&progress, &found));
    // If the caller ignores the health, the log refuses whole submissions and loses nothing.
    loop {
        let taken = progress.submitted.len();
        match progress.submit(&mut log, group, &[put(index + 1, 0, 900)], true) {
            Ok(()) => index += 1,
            Err(LogError::Full) => {
                assert_eq!(progress.submitted.len(), taken);
                break;
            }
            Err(error) => panic!("{error}"),
        }
        progress.commit(&mut log).unwrap();
    }
    // A trim releases segments for reuse, so the log recovers without new disk space.
    progress.submit(&mut log, group, &[Record::Trim { below: index + 2 }], true).unwrap();
    index += 1;
    progress.commit(&mut log).unwrap();
    while log.maintain().unwrap() {}
    assert_eq!(log.health(), Health::Ok);
    for _ in 0..20 {
        index += 1;
        progress.submit(&mut log, group, &[put(index, 0, 900)], true).unwrap();
        progress.commit(&mut log).unwrap();
        if index % 4 == 0 {
            progress.submit(&mut log, group, &[Record::Trim { below: index }], true).unwrap();
            progress.commit(&mut log).unwrap();
        }
        while log.maintain().unwrap() {}
    }
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

/// Fills the last segment of a full disk with no-op trims. Trim number `last_of` releases all
/// entries instead. Returns the number of accepted trims, and the health after maintenance.
fn fill_with_trims(last_of: Option<u32>) -> (u32, Health) {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    while log.maintain().unwrap() {}
    disk.set_capacity(Some(disk.used()));
    let group = GroupId::new(1);
    let mut progress = Progress::default();
    let mut index = 1;
    while progress.submit(&mut log, group, &[put(index, 0, 900)], true).is_ok() {
        progress.commit(&mut log).unwrap();
        log.maintain().unwrap();
        index += 1;
    }
    let mut taken = 0;
    loop {
        let below = if last_of == Some(taken + 1) { index } else { 1 };
        match progress.submit(&mut log, group, &[Record::Trim { below }], true) {
            Ok(()) => taken += 1,
            Err(LogError::Full) => break,
            Err(error) => panic!("{error}"),
        }
        progress.commit(&mut log).unwrap();
        if below == index {
            break;
        }
    }
    while log.maintain().unwrap() {}
    (taken, log.health())
}

#[test]
fn must_08_last_trim_that_fits_releases_segments() {
    let (taken, health) = fill_with_trims(None);
    assert_eq!(health, Health::Full);
    assert!(taken > 0);
    assert_eq!(fill_with_trims(Some(taken)), (taken, Health::Ok));
}

#[test]
fn must_08_a_full_disk_heals_when_others_make_room() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    disk.set_capacity(Some(disk.used() + 1000));
    assert!(!log.maintain().unwrap());
    assert_eq!(log.health(), Health::Full);
    let leftovers = disk.files().into_keys().filter(|path| path.contains(".tmp")).count();
    assert_eq!(leftovers, 0, "a partial spare is removed");
    disk.set_capacity(None);
    while log.maintain().unwrap() {}
    assert_eq!(log.health(), Health::Ok);
}

#[test]
fn must_08_no_room_at_any_step_of_a_spare_leaks_no_file() {
    let spares = |disk: &SimDisk| disk.files().keys().filter(|path| path.contains("spare")).count();
    for at in 0.. {
        let disk = SimDisk::new(1);
        let (mut log, _) = open(&disk).unwrap();
        let failing = disk.ops() + at;
        disk.fail_at(failing, Fault::Full);
        while log.maintain().unwrap() {}
        if disk.ops() <= failing {
            assert!(at > 0, "the log prepares spares");
            break;
        }
        assert_eq!(log.health(), Health::Full, "full at {at}");
        while log.maintain().unwrap() {}
        assert_eq!(log.health(), Health::Ok, "full at {at}");
        assert_eq!(spares(&disk), config().spares, "full at {at}");
    }
}

#[test]
fn must_08_room_for_a_part_of_a_segment_uses_up_no_reserve() {
    let (disk, mut config) = (SimDisk::new(1), config());
    config.fill_bytes = 4096;
    let opened = Log::open(Arc::new(disk.clone()), config, &opening(LogMode::Create));
    let (mut log, _) = opened.unwrap();
    while log.maintain().unwrap() {}
    disk.set_capacity(Some(disk.used() + 8192));
    let group = GroupId::new(1);
    let mut progress = Progress::default();
    let mut index = 1;
    for _ in 0..200 {
        match progress.submit(&mut log, group, &[put(index, 0, 900)], true) {
            Ok(()) => index += 1,
            Err(error) => assert!(matches!(error, LogError::Full), "{error}"),
        }
        progress.commit(&mut log).unwrap();
        log.maintain().unwrap();
    }
    progress.submit(&mut log, group, &[Record::Trim { below: index }], true).unwrap();
    progress.commit(&mut log).unwrap();
    while log.maintain().unwrap() {}
    assert_eq!(log.health(), Health::Ok);
}

#[test]
fn must_08_log_recovers_from_the_open_file_limit() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let group = GroupId::new(1);
    let mut index = 0;
    for _ in 0..3 {
        while log.maintain().unwrap() {}
        disk.set_out_of_files(true);
        loop {
            match progress.submit(&mut log, group, &[put(index + 1, 0, 900)], true) {
                Ok(()) => index += 1,
                Err(LogError::Full) => break,
                Err(error) => panic!("{error}"),
            }
            progress.commit(&mut log).unwrap();
            while log.maintain().unwrap() {}
            assert!(index < 1000, "no segment is made any more");
        }
        assert_eq!(log.health(), Health::Full);
        disk.set_out_of_files(false);
        while log.maintain().unwrap() {}
        assert_eq!(log.health(), Health::Ok);
    }
    // Old segments are used again without being opened.
    disk.set_out_of_files(true);
    for _ in 0..100 {
        index += 1;
        let records = [put(index, 0, 900), Record::Trim { below: index }];
        progress.submit(&mut log, group, &records, true).unwrap();
        progress.commit(&mut log).unwrap();
        while log.maintain().unwrap() {}
    }
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

/// An idle group's record in the oldest segment would otherwise pin all segments.
#[test]
fn must_08_full_disk_heals_despite_an_idle_group() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let (idle, busy) = (GroupId::new(0), GroupId::new(1));
    let mut progress = Progress::default();
    progress.submit(&mut log, idle, &[put(1, 0, 100)], true).unwrap();
    progress.commit(&mut log).unwrap();
    while log.maintain().unwrap() {}
    disk.set_capacity(Some(disk.used() + config().segment_bytes));
    let mut index = 0;
    for _ in 0..3 {
        while log.health() == Health::Ok {
            index += 1;
            progress.submit(&mut log, busy, &[put(index, 0, 900)], true).unwrap();
            progress.commit(&mut log).unwrap();
            while log.maintain().unwrap() {}
            assert!(index < 1000, "the disk is full by now");
        }
        progress.submit(&mut log, busy, &[Record::Trim { below: index }], true).unwrap();
        progress.commit(&mut log).unwrap();
        while log.maintain().unwrap() {}
        assert_eq!(log.health(), Health::Ok);
    }
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_08_no_room_at_any_operation_loses_nothing() {
    let workload = Workload::random(3, 40);
    for at in 0.. {
        let disk = SimDisk::new(at);
        let (mut log, _) = open(&disk).unwrap();
        let mut progress = Progress::default();
        disk.fail_at(disk.ops() + at, Fault::Full);
        let ops = disk.ops();
        let ran = run(&mut log, &workload, &mut progress);
        match &ran {
            Ok(()) | Err(LogError::Full | LogError::Faulted { .. }) => {}
            Err(error) => panic!("full at {at}: {error}"),
        }
        for keep in KEEPS {
            let (_, found) = open(&disk.fork(keep)).unwrap();
            assert!(progress.prefix(&found).is_some(), "full at {at}, {keep:?}");
        }
        if disk.ops() - ops < at {
            break;
        }
    }
}

#[test]
fn must_09_a_disk_that_becomes_read_only_is_a_fault() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    progress.submit(&mut log, GroupId::new(1), &[put(1, 0, 10)], true).unwrap();
    progress.commit(&mut log).unwrap();
    disk.set_read_only(true);
    progress.submit(&mut log, GroupId::new(1), &[put(2, 0, 10)], true).unwrap();
    assert!(matches!(progress.commit(&mut log), Err(LogError::Faulted { .. })));
    disk.set_read_only(false);
    assert!(matches!(log.commit(), Err(LogError::Faulted { .. })), "the fault is permanent");
}

#[test]
fn must_09_a_log_on_a_read_only_disk_can_be_read() {
    let (disk, progress) = filled(3, true);
    disk.set_read_only(true);
    let opened = Log::open(Arc::new(disk.clone()), config(), &opening(LogMode::ReadOnly));
    let (mut log, found) = opened.unwrap();
    assert!(is_whole(&progress, &found));
    let refused = log.submit(GroupId::new(1), vec![(1, true, put(1, 0, 1))]);
    assert!(matches!(refused, Err(LogError::ReadOnly)));
    assert!(matches!(log.maintain(), Err(LogError::ReadOnly)));
}

#[test]
fn must_09_a_read_error_is_never_the_end_of_the_log() {
    let (disk, _) = filled(3, true);
    for path in segments(&disk) {
        let failing = copy_of(&disk);
        failing.fail_reads(&path, 600..601);
        let opened = open_with(&failing, 0);
        assert!(matches!(opened, Err(LogError::Io { .. })), "{path}");
    }
}

#[test]
fn must_09_damage_found_while_reading_names_the_group() {
    let (disk, _) = filled(3, true);
    let (log, _) = open_with(&disk, 0).unwrap();
    let reader = log.reader();
    let path = &segments(&disk)[0];
    for at in 512..disk.files()[path].len() as u64 {
        if at % 97 == 0 {
            disk.flip_bits(path, at, 0xff);
        }
    }
    let group = GroupId::new(1);
    let error = reader.read(group, 1..10, usize::MAX).unwrap_err();
    assert!(
        matches!(error, LogError::Corrupt { segment: 1, group: Some(found), .. } if found == group),
        "{error}"
    );
}

/// The checksum of a run is valid at any offset in its segment.
#[test]
fn must_09_reader_detects_misdirected_writes() {
    let (disk, _) = filled(3, true);
    let (group, path) = (GroupId::new(1), &segments(&disk)[0]);
    let read = |log: &Log| log.reader().read(group, 1..10, usize::MAX);
    let right = read(&open_with(&copy_of(&disk), 0).unwrap().0).unwrap();
    let bytes = disk.files()[path].clone();
    // Each block has two sectors.
    let blocks = || bytes.windows(2 * SECTOR_BYTES).step_by(SECTOR_BYTES).enumerate().skip(1);
    let mut found = 0;
    for (to, _) in blocks().take(12) {
        for (_, written) in blocks().take(24) {
            let damaged = copy_of(&disk);
            let (log, _) = open_with(&damaged, 0).unwrap();
            damaged.overwrite(path, (to * SECTOR_BYTES) as u64, written);
            match read(&log) {
                Ok(read) => assert_eq!(read, right),
                Err(LogError::Corrupt { .. }) => found += 1,
                Err(error) => panic!("{error}"),
            }
        }
    }
    assert!(found > 0, "some misdirected writes were detected");
}

#[test]
fn must_11_a_later_format_is_refused_with_what_to_do() {
    let (disk, _) = filled(2, true);
    for (at, value) in [(8, 2_u32), (12, 1)] {
        let later = copy_of(&disk);
        let path = &segments(&later)[0];
        let mut header = later.files()[path][..SECTOR_BYTES].to_vec();
        header[at..at + 4].copy_from_slice(&value.to_le_bytes());
        let crc = crc32fast::hash(&header[..SECTOR_BYTES - 4]);
        header[SECTOR_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        later.open(path, OpenMode::Write).unwrap().write_at(0, &header).unwrap();
        let error = open_with(&later, 0).map(drop).unwrap_err();
        assert!(matches!(error, LogError::Newer { .. }), "{error}");
        assert!(error.to_string().contains("start it with the version that wrote it"), "{error}");
    }
}

/// Checks that the log stays bounded while an idle group retains `old` and others write and trim.
fn assert_log_stays_bounded(config: &LogConfig, old: &[Record]) {
    let disk = SimDisk::new(1);
    let opened =
        Log::open(Arc::new(disk.clone()), config.clone(), &opening(LogMode::Create)).unwrap();
    let (mut log, mut progress, idle) = (opened.0, Progress::default(), GroupId::new(0));
    // Interleave the records with those of another group.
    for (round, record) in (1..).zip(old) {
        progress.submit(&mut log, idle, std::slice::from_ref(record), true).unwrap();
        progress.submit(&mut log, GroupId::new(20), &[put(round, 0, 900)], true).unwrap();
        progress.commit(&mut log).unwrap();
    }
    let trim = Record::Trim { below: old.len() as u64 + 1 };
    progress.submit(&mut log, GroupId::new(20), &[trim], true).unwrap();
    for round in 0..300 {
        let hot = GroupId::new(1 + round % 9);
        let index = u64::from(1 + round / 9);
        let records = [put(index, 0, 900), Record::Trim { below: index }];
        progress.submit(&mut log, hot, &records, true).unwrap();
        progress.commit(&mut log).unwrap();
        while log.maintain().unwrap() {}
        let budget = config.pinned_bytes_max + 3 * config.segment_bytes;
        assert!(log.segment_bytes() <= budget, "round {round}: {}", log.segment_bytes());
        if round % 10 == 0 {
            for keep in KEEPS {
                let (_, found) = open(&disk.fork(keep)).unwrap();
                assert!(is_whole(&progress, &found), "round {round}, {keep:?}");
            }
        }
    }
    let read = log.reader().read(idle, 1..100, usize::MAX).unwrap();
    assert_eq!(read, Model::of(&progress.submitted).group(idle).read(1));
}

#[test]
fn must_13_a_group_that_lags_does_not_hold_back_the_segments() {
    let mut old: Vec<Record> = (1..=5).flat_map(|i| [put(i, 1, 100), put(i, 2, 50)]).collect();
    let tag = super::workload::tag(2);
    old.push(Record::Decide { index: 1, tag, proof: Bytes::from("proof") });
    old.push(Record::Note { index: 1, note: Bytes::from("of a decided index") });
    old.push(Record::Note { index: 4, note: Bytes::from("one") });
    old.push(Record::Note { index: 4, note: Bytes::from("two") });
    assert_log_stays_bounded(&config(), &old);
}

#[test]
fn must_13_half_live_segments_are_copied_forward() {
    let old: Vec<Record> = (1..=12).map(|index| put(index, 0, 900)).collect();
    assert_log_stays_bounded(&config(), &old);
}

#[test]
fn must_13_entry_larger_than_a_block_is_copied_forward() {
    let mut config = config();
    config.block_bytes_max = 4096;
    assert_log_stays_bounded(&config, &[put(1, 0, 5000)]);
}

#[test]
fn must_13_the_notes_of_decided_indexes_are_not_kept() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let group = GroupId::new(1);
    let notes_of = |index| (0..8).map(move |_| Record::Note { index, note: Bytes::from("vote") });
    for index in 1..=200 {
        let mut records = vec![put(index, 1, 50)];
        records.extend(notes_of(index));
        let tag = super::workload::tag(1);
        records.push(Record::Decide { index, tag, proof: Bytes::new() });
        // A note that arrives after the decision is dropped, too.
        records.extend(notes_of(index).take(1));
        progress.submit(&mut log, group, &records, true).unwrap();
        progress.commit(&mut log).unwrap();
        while log.maintain().unwrap() {}
    }
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(found[&group].notes.is_empty());
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_13_live_records_are_not_copied_endlessly() {
    // Live records exceed `pinned_bytes_max`. The host must handle that; the log must not keep
    // rewriting them.
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let group = GroupId::new(1);
    for index in 1..=200 {
        progress.submit(&mut log, group, &[put(index, 0, 900)], true).unwrap();
        progress.commit(&mut log).unwrap();
        for step in 0.. {
            assert!(step < 20, "maintenance does not end");
            if !log.maintain().unwrap() {
                break;
            }
        }
    }
    assert!(log.segment_bytes() > config().pinned_bytes_max);
    let written = 200 * 1024 + 5 * config().segment_bytes;
    assert!(log.segment_bytes() <= written, "{}", log.segment_bytes());
}

#[test]
fn must_13_a_power_cut_while_records_are_copied_forward_loses_none() {
    let idle = GroupId::new(0);
    let mut submissions: Vec<(GroupId, Vec<Record>, bool)> = vec![(
        idle,
        vec![
            put(1, 1, 100),
            put(1, 2, 100),
            put(2, 1, 50),
            Record::Note { index: 1, note: Bytes::from("one") },
            Record::Note { index: 1, note: Bytes::from("two") },
        ],
        true,
    )];
    for index in 1..=90 {
        let records = vec![put(index, 0, 900), Record::Trim { below: index }];
        submissions.push((GroupId::new(1), records, true));
    }
    let workload = Workload { submissions };
    // Cut the power once at each operation; the seed selects the surviving sectors.
    cut_everywhere(&workload, Keep::Random);
}

#[test]
fn must_14_lengths_are_validated_before_use() {
    let (disk, progress) = filled(2, true);
    let path = segments(&disk)[1].clone();
    let mut refused = 0;
    // Overwrite each four-byte word of the first blocks with the maximum length.
    for at in (512..3072).step_by(4) {
        let damaged = copy_of(&disk);
        let file = damaged.open(&path, OpenMode::Write).unwrap();
        file.write_at(at, &[0xff; 4]).unwrap();
        match open_with(&damaged, 0) {
            Err(LogError::Corrupt { .. }) => refused += 1,
            Ok((_, found)) => assert!(is_whole(&progress, &found), "at {at}: padding is ignored"),
            Err(error) => panic!("at {at}: {error}"),
        }
    }
    assert!(refused > 200, "{refused}");
}

/// Checks recovery when the heads of all retained segments have a first index far below their
/// entries, and only a trim at the end of the log explains the gap.
fn assert_recovers_after_index_gap(segments_kept: usize) {
    let disk = SimDisk::new(1);
    let mut unpinned = config();
    unpinned.pinned_bytes_max = u64::MAX;
    let open = |disk: SimDisk, floor| {
        let floors = BTreeMap::from([(GroupId::new(1), floor)]);
        let opening = Opening { floors, ..opening(LogMode::Create) };
        Log::open(Arc::new(disk), unpinned.clone(), &opening)
    };
    let (mut log, _) = open(disk.clone(), 0).unwrap();
    let mut progress = Progress::default();
    let group = GroupId::new(1);
    let many: Vec<Record> = (1..=30_000).map(|index| put(index, 0, 0)).collect();
    progress.submit(&mut log, group, &many, true).unwrap();
    progress.commit(&mut log).unwrap();
    let before = segments(&disk).len();
    let (mut index, mut first) = (30_000, 0);
    while segments(&disk).len() < before + segments_kept || index % 8 != 0 {
        index += 1;
        if first + 1 == index && segments(&disk).len() > before {
            // The heads that follow repeat it.
            let note = Record::Note { index: 40_000, note: Bytes::from("early") };
            progress.submit(&mut log, group, &[note], true).unwrap();
        }
        let note = Record::Note { index: index + 1, note: Bytes::from("note") };
        let decide = Record::Decide { index, tag: super::workload::tag(0), proof: Bytes::new() };
        progress.submit(&mut log, group, &[put(index, 0, 900), note, decide], true).unwrap();
        progress.commit(&mut log).unwrap();
        if segments(&disk).len() == before {
            first = index + 1;
        }
    }
    progress.submit(&mut log, group, &[Record::Trim { below: first }], true).unwrap();
    progress.commit(&mut log).unwrap();
    while log.maintain().unwrap() {}
    drop(log);
    assert_eq!(segments(&disk).len(), segments_kept);
    for floor in [first, index] {
        let (log, found) = open(disk.fork(Keep::None), floor).unwrap();
        assert_eq!(found[&group].entries.len() as u64, index - floor);
        let all = log.reader().read(group, first..index + 1, usize::MAX).unwrap();
        assert_eq!(all, Model::of(&progress.submitted).group(group).read(first));
    }
    let (mut log, found) = open(disk.clone(), 0).unwrap();
    assert!(is_whole(&progress, &found));
    // The recovered live counts are correct, so another trim releases the segments.
    let known = progress.submitted.len();
    let mut progress = progress.after_crash(known);
    progress.submit(&mut log, group, &[Record::Trim { below: index + 1 }], true).unwrap();
    progress.commit(&mut log).unwrap();
    while log.maintain().unwrap() {}
    drop(log);
    assert_eq!(segments(&disk).len(), 1);
    let (_, found) = open(disk, 0).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_14_the_largest_block_fits_behind_the_largest_head() {
    let disk = SimDisk::new(1);
    let mut config = config();
    config.block_bytes_max = config.segment_bytes as usize / 2;
    let opened = Log::open(Arc::new(disk.clone()), config, &opening(LogMode::Create));
    let (mut log, _) = opened.unwrap();
    let mut progress = Progress::default();
    let group = GroupId::new(1);
    progress.submit(&mut log, group, &[Record::State(vec![1; 6100].into())], true).unwrap();
    progress.commit(&mut log).unwrap();
    let many: Vec<Record> = (1..=1000).map(|index| put(index, 0, 64)).collect();
    progress.submit(&mut log, group, &many, true).unwrap();
    progress.commit(&mut log).unwrap();
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_14_index_far_above_the_segment_head_is_valid() {
    assert_recovers_after_index_gap(1);
    assert_recovers_after_index_gap(3);
}

#[test]
fn must_14_large_index_that_was_cut_is_valid() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let group = GroupId::new(1);
    let many: Vec<Record> = (1..=30_000).map(|index| put(index, 0, 0)).collect();
    progress.submit(&mut log, group, &many, true).unwrap();
    let note = Record::Note { index: 1, note: Bytes::from("note") };
    let records = [put(30_001, 0, 900), note, Record::Cut { from: 1 }, put(1, 1, 10)];
    progress.submit(&mut log, group, &records, true).unwrap();
    progress.commit(&mut log).unwrap();
    while log.maintain().unwrap() {}
    assert_eq!(segments(&disk).len(), 1);
    let (_, found) = open(&disk.fork(Keep::None)).unwrap();
    assert!(is_whole(&progress, &found));
}

#[test]
fn must_14_oversized_records_are_refused_and_large_submissions_are_split() {
    let disk = SimDisk::new(1);
    let (mut log, _) = open(&disk).unwrap();
    let mut progress = Progress::default();
    let group = GroupId::new(1);
    let too_large = progress.submit(&mut log, group, &[put(1, 0, 10), put(2, 0, 9000)], true);
    assert!(matches!(too_large, Err(LogError::TooLarge { .. })));
    assert!(!log.has_pending(), "no write was queued");
    let gap = progress.submit(&mut log, group, &[put(1 << 40, 0, 10)], true);
    assert!(matches!(gap, Err(LogError::Gap { last: 0, .. })), "{gap:?}");
    let many: Vec<Record> = (1..=60).map(|index| put(index, 0, 600)).collect();
    progress.submit(&mut log, group, &many, true).unwrap();
    let mut commits = 0;
    while log.wants_commit() {
        let durable = log.commit().unwrap();
        progress.durable(&durable);
        commits += 1;
        let (_, found) = open(&disk.fork(Keep::None)).unwrap();
        assert_eq!(progress.prefix(&found), Some(progress.acked));
    }
    assert!(commits >= 60 * 600 / (4 << 10), "{commits}");
    assert_eq!(progress.acked, 60);
}

#[test]
fn must_15_the_time_of_a_flush_is_known_when_a_log_is_open() {
    let disk = SimDisk::new(1);
    let (log, _) = open(&disk).unwrap();
    assert!(log.flush_latency().is_some(), "of the first block of a new log");
    drop(log);
    let (log, _) = open(&disk).unwrap();
    assert!(log.flush_latency().is_some(), "of the last block, written again");
    drop(log);
    let (log, _) = Log::open(Arc::new(disk), config(), &opening(LogMode::ReadOnly)).unwrap();
    assert_eq!(log.flush_latency(), None, "nothing is flushed");
}
