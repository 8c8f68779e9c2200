//! A data directory notices and mends damage, and does not mistake a power cut for damage.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::GroupId;
use quorate_storage::{
    Body, CheckpointMeta, CheckpointMode, CheckpointStore, CheckpointWrite, DataDir, DataDirError,
    DataMode, Disk as _, Entry, Fault, Findings, Identity, Index, Inventory, Keep, Log, LogConfig,
    PairReader, Record, Recovered, Scrubber, SimDisk, StateSource, Tag, replace_file,
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const STORE: [u8; 16] = [7; 16];
const GROUP: GroupId = GroupId::new(0);
const COVERED: Index = 30;
const LAST: Index = 36;

fn directory(disk: &SimDisk) -> Result<DataDir, DataDirError> {
    let identity = Identity {
        cluster: [1; 16],
        node: 1,
        driver: "raft".into(),
        groups: 1,
        machine: "".into(),
    };
    DataDir::open(Arc::new(disk.clone()), &identity, DataMode::Create, STORE)
}

fn inventory(disk: &SimDisk) -> Inventory {
    Inventory::new(Arc::new(disk.clone()), STORE)
}

fn mend(disk: &SimDisk, can_get_state: bool) -> Result<Vec<String>, DataDirError> {
    let source = if can_get_state { StateSource::Peers } else { StateSource::Nowhere };
    directory(disk)?.mend(&LogConfig::small(), source)
}

struct Node {
    log: Log,
    recovered: Recovered,
    checkpoints: Arc<CheckpointStore>,
    scrubber: Scrubber,
    findings: Vec<String>,
    directory: DataDir,
}

impl Node {
    fn open(disk: &SimDisk) -> Outcome<Self> {
        let mut directory = directory(disk)?;
        let checkpoints = Arc::new(CheckpointStore::open(
            directory.disk(),
            GROUP,
            CheckpointMode::Create,
            1 << 20,
        )?);
        let (log, mut recovered) = directory.open_log(LogConfig::small(), 0, BTreeMap::new())?;
        let (findings, recovered) =
            (directory.check(&log)?, recovered.remove(&GROUP).unwrap_or_default());
        let mut scrubber = Scrubber::new(&directory, log.reader(), vec![Arc::clone(&checkpoints)]);
        scrubber.record()?;
        Ok(Self { log, recovered, checkpoints, scrubber, findings, directory })
    }

    fn write(&mut self, record: Record) -> Outcome {
        self.log.submit(GROUP, vec![(0, true, record)])?;
        self.log.commit()?;
        while self.log.maintain()? {}
        Ok(self.scrubber.record()?)
    }

    fn checkpoint(&mut self, index: Index) -> Outcome {
        let [position, own, mark] = ["position", "", "members"].map(Bytes::from);
        let meta = CheckpointMeta { index, position, own, mark, state: [3; 32], log_watermark: 0 };
        let machine_pairs = vec![("key".into(), Some("<value>".into()))];
        self.checkpoints.write(CheckpointWrite { meta, machine_pairs, host_pairs: Vec::new() })?;
        Ok(self.scrubber.record()?)
    }

    fn scrub(&mut self) -> Findings {
        while !self.scrubber.step().unwrap() {}
        self.scrubber.record().unwrap();
        self.scrubber.findings()
    }
}

fn entry(index: Index) -> Entry {
    let body = Body::Frames(format!("{:1000}", format!("<{index}>")).into());
    Entry { index, tag: Tag::ZERO, head: Bytes::new(), body }
}

/// Two segments. The checkpoint was recorded when three further entries were in the log.
fn filled() -> (SimDisk, Node) {
    let disk = SimDisk::new(1);
    let mut node = Node::open(&disk).unwrap();
    inventory(&disk).write("STAGE", b"removed").unwrap();
    for index in 1..=LAST {
        node.write(Record::Put(entry(index))).unwrap();
        match index {
            25 => node.write(Record::State("<vote>".into())).unwrap(),
            33 => node.checkpoint(COVERED).unwrap(),
            _ => {}
        }
    }
    (disk, node)
}

fn find(disk: &SimDisk, dir: &str, text: &str) -> (String, u64) {
    let mut files = disk.files().into_iter().filter(|(path, _)| path.starts_with(dir));
    let position = |bytes: &[u8]| bytes.windows(text.len()).position(|it| it == text.as_bytes());
    files.find_map(|(path, bytes)| Some((path, position(&bytes)? as u64))).unwrap()
}

fn flip(disk: &SimDisk, dir: &str, text: &str) {
    let (path, at) = find(disk, dir, text);
    disk.flip_bits(&path, at, 1);
}

/// Checks that the node has its vote and these entries.
#[track_caller]
fn has_log_from(disk: &SimDisk, first: Index) {
    let Recovered { entries, state, .. } = Node::open(disk).unwrap().recovered;
    assert_eq!(state.unwrap(), "<vote>");
    assert!(entries.into_iter().eq((first..=LAST).map(entry)));
}

/// Cuts the power at each operation of `act`, and passes on what remains.
fn with_power_cuts(disk: &SimDisk, act: impl Fn(&SimDisk) -> Outcome, check: impl Fn(&SimDisk)) {
    for operation in 0.. {
        println!("the power fails at operation {operation}");
        let disk = disk.fork(Keep::All);
        disk.cut_at(operation);
        let outcome = act(&disk);
        [Keep::None, Keep::Random].into_iter().for_each(|keep| check(&disk.fork(keep)));
        if disk.ops() <= operation {
            return outcome.unwrap();
        }
    }
}

#[test]
fn start_mends_the_log_only_if_a_checkpoint_covers_the_damaged_entry() {
    let intact = filled().0;
    for index in 1..=LAST {
        let (disk, (path, at)) =
            (intact.fork(Keep::None), find(&intact, "log", &format!("<{index}>")));
        if index % 2 == 0 {
            disk.flip_bits(&path, at, 1)
        } else {
            disk.lose_sector(&path, at)
        }
        assert!(Node::open(&disk).is_err(), "{index}");
        let before = disk.files();
        if index <= COVERED {
            assert_eq!(mend(&disk, false).unwrap().len(), 1);
            assert!(disk.files()[&format!("damaged-1/{path}")] == before[&path]);
            has_log_from(&disk, index + 1);
        } else {
            assert!(mend(&disk, true).unwrap_err().damage().is_some(), "{index}");
            assert!(disk.files() == before);
        }
    }
}

#[test]
fn power_cuts_while_the_log_is_mended_lose_no_vote() {
    let disk = filled().0;
    flip(&disk, "log", "<vote>");
    with_power_cuts(
        &disk,
        |disk| Ok(mend(disk, false).map(drop)?),
        |disk| {
            mend(disk, false).unwrap();
            has_log_from(disk, 26);
        },
    );
}

#[test]
fn missing_segment_is_mended_only_if_it_is_covered() {
    let (old, new) = (filled().0, filled().0);
    old.remove("log/segment-0000000001").unwrap();
    mend(&old, false).unwrap();
    has_log_from(&old, 21);
    new.remove("log/segment-0000000002").unwrap();
    assert!(Node::open(&new).is_err() && mend(&new, true).is_err());
}

#[test]
fn power_cut_never_looks_like_damage() {
    let act = |disk: &SimDisk| {
        replace_file(disk, "STAGE", b"old")?;
        let mut node = Node::open(disk)?;
        node.write(Record::Put(entry(1)))?;
        node.checkpoint(1)?;
        inventory(disk).write("g0.note", b"first")?;
        Ok(inventory(disk).write("STAGE", b"new")?)
    };
    with_power_cuts(&SimDisk::new(1), act, |disk| {
        let mut node = Node::open(disk).unwrap();
        assert_eq!([node.scrub().new, node.findings].concat(), [""; 0]);
        assert_eq!(inventory(disk).read("STAGE").unwrap(), disk.files().remove("STAGE"));
    });
}

#[test]
fn each_small_file_and_copy_is_mended_at_a_start_and_in_a_scrub() {
    let intact = filled().0;
    let paths =
        intact.files().into_keys().filter(|it| it == "STAGE" || it.starts_with("inventory"));
    for (path, case) in paths.flat_map(|path| (0..6).map(move |case| (path.clone(), case))) {
        let disk = intact.fork(Keep::None);
        let running = (case < 3).then(|| Node::open(&disk).unwrap());
        match case % 3 {
            0 => disk.flip_bits(&path, 5, 1),
            1 => disk.lose_sector(&path, 0),
            _ => disk.remove(&path).unwrap(),
        }
        assert_eq!(inventory(&disk).read("STAGE").unwrap().unwrap(), b"removed");
        let mut node = running.unwrap_or_else(|| Node::open(&disk).unwrap());
        let findings = [node.scrub().new, node.findings].concat();
        assert!(matches!(&findings[..], [it] if it.starts_with(&path)), "{path}: {findings:?}");
        assert_eq!(disk.files()[&path], intact.files()[&path]);
    }
}

#[test]
fn inventory_without_an_intact_copy_is_not_absent() {
    for name in ["STAGE", "watermark"] {
        let disk = filled().0;
        (1..=2).for_each(|copy| disk.flip_bits(&format!("inventory/{name}.{copy}"), 5, 1));
        assert!(Node::open(&disk).is_err() && mend(&disk, true).is_err(), "{name}");
    }
}

#[test]
fn changes_of_an_older_program_are_no_damage() {
    let disk = filled().0;
    disk.remove(&disk.files().into_keys().find(|it| it.starts_with("switched-")).unwrap()).unwrap();
    replace_file(&disk, "STAGE", b"later").unwrap();
    assert_eq!(Node::open(&disk).unwrap().findings, [""; 0]);
    disk.remove("STAGE").unwrap();
    assert_eq!(inventory(&disk).read("STAGE").unwrap().unwrap(), b"later");
}

#[test]
fn running_log_leaves_damage_behind_once_it_is_trimmed() {
    let (disk, mut node) = filled();
    flip(&disk, "log", "<23>");
    disk.remove("MANIFEST").unwrap();
    let found = node.scrub();
    assert_eq!((found.new.len(), found.log), (2, Some([(GROUP, 23)].into())));
    node.write(Record::Trim { below: 24 }).unwrap();
    assert_eq!(node.scrubber.findings().log, Some(BTreeMap::new()));
    while node.log.maintain().unwrap() {}
    assert_eq!(node.scrub().log, None);
    has_log_from(&disk.fork(Keep::None), 24);
}

#[test]
fn damaged_checkpoint_is_found_behind_the_cache_and_goes_only_if_the_state_is_elsewhere() {
    let (disk, mut node) = filled();
    flip(&disk, "checkpoint", "<value>");
    assert_eq!(node.scrub().checkpoints, [GROUP].into());
    let with_whole_log = disk.fork(Keep::None);
    mend(&with_whole_log, false).unwrap();
    assert!(!with_whole_log.files().contains_key("checkpoint/g0.redb"));

    node.write(Record::Trim { below: 5 }).unwrap();
    assert!(matches!(mend(&disk.fork(Keep::None), false), Err(DataDirError::Lost { .. })));
    with_power_cuts(
        &disk,
        |disk| Ok(mend(disk, true).map(drop)?),
        |disk| {
            mend(disk, true).unwrap();
            let meta = Node::open(disk).unwrap().checkpoints.latest().unwrap();
            assert_eq!(
                (meta.index, meta.mark, meta.position),
                (COVERED, "members".into(), "".into())
            );
        },
    );
}

#[test]
fn all_data_is_set_aside_whole_but_at_most_three_times() {
    let disk = filled().0;
    let set_aside = |disk: &SimDisk| Ok(DataDir::set_all_aside(disk, Some(STORE))?);
    let mut before = disk.files();
    assert_ne!(before.extract_if(.., |path, _| path.starts_with("log/spare-")).count(), 0);
    with_power_cuts(&disk, set_aside, |disk| {
        set_aside(disk).unwrap();
        let moved = disk.files().into_iter();
        let moved =
            moved.map(|(path, it)| (path.split_once('/').map_or("LOCK", |it| it.1).into(), it));
        assert!(BTreeMap::from_iter(moved) == before);
    });
    for _ in 0..3 {
        set_aside(&disk).unwrap();
        assert_eq!(Node::open(&disk).unwrap().recovered.entries, []);
    }
    assert!(set_aside(&disk).is_err());
}

#[test]
fn damage_that_a_backup_reads_is_a_finding() {
    let (disk, mut node) = filled();
    node.checkpoints = Arc::new(
        CheckpointStore::open(Arc::new(disk.clone()), GROUP, CheckpointMode::ReadOnly, 0).unwrap(),
    );
    let mut scrubber =
        Scrubber::new(&node.directory, node.log.reader(), vec![Arc::clone(&node.checkpoints)]);
    flip(&disk, "checkpoint", "<value>");
    flip(&disk, "log", "<3>");
    let mut pairs = PairReader::machine(&node.checkpoints.pin().unwrap().unwrap());
    while pairs.next_pair().unwrap().is_some() {}
    assert!(!pairs.is_intact() && node.log.reader().read(GROUP, 3..4, 1).is_err());
    assert_eq!(scrubber.findings().new.len(), 2);
}

#[test]
fn reads_that_fail_for_a_while_are_no_damage() {
    let intact = filled().0;
    for (first, count) in
        (0..60).step_by(3).flat_map(|first| [1, 9, 100, 10_000].map(|it| (first, it)))
    {
        println!("{count} reads fail, from read {first} on");
        let disk = intact.fork(Keep::None);
        disk.interrupt_reads(first..first + count);
        match mend(&disk, true) {
            Ok(findings) => assert_eq!(findings, [""; 0]),
            Err(error) => assert!(count > 100 && error.damage().is_none(), "{error}"),
        }
        disk.interrupt_reads(0..0);
        let mut node = Node::open(&disk).unwrap();
        disk.interrupt_reads(first..first + count);
        while !node.scrubber.step().unwrap_or(false) {}
        assert_eq!(node.scrubber.findings().new, [""; 0]);
    }
}

/// btrfs keeps small files in its metadata, which stays in the cache while the device is gone.
#[test]
fn small_files_do_not_show_that_the_device_works() {
    let disk = filled().0.fork(Keep::None);
    for (path, bytes) in disk.files().iter().filter(|(_, bytes)| bytes.len() > 4096) {
        (0..bytes.len() as u64).step_by(512).for_each(|offset| disk.lose_sector(path, offset));
    }
    let error = mend(&disk, true).unwrap_err();
    assert!(error.damage().is_none(), "{error}");
    assert!(error.to_string().contains("other files are unreadable too"), "{error}");
}

#[test]
fn scrub_withdraws_its_finding_once_the_checkpoint_is_intact_again() {
    let (disk, mut node) = filled();
    let (path, at) = find(&disk, "checkpoint", "<value>");
    disk.flip_bits(&path, at, 1);
    assert_eq!(
        [node.scrub(), node.scrub()].map(|it| (it.new.len(), it.checkpoints.len())),
        [(1, 1), (0, 1)]
    );
    disk.flip_bits(&path, at, 1);
    assert_eq!(node.scrub().checkpoints, [].into());
}

/// A plain note that differs from its copies bars older programs.
#[test]
fn mending_that_is_refused_leaves_the_small_files_alone() {
    let disk = filled().0;
    inventory(&disk).write("g0.note", b"copied").unwrap();
    replace_file(&disk, "g0.note", b"barred").unwrap();
    flip(&disk, "log", &format!("<{LAST}>"));
    assert!(matches!(mend(&disk, true), Err(DataDirError::ShortLog { .. })));
    assert_eq!(disk.files()["g0.note"], b"barred");
}

/// Returns a node whose next step of maintenance sets its damaged segments aside.
fn before_setting_aside() -> (SimDisk, Node) {
    let after = |steps| {
        let (disk, mut node) = filled();
        flip(&disk, "log", "<23>");
        node.scrub();
        node.write(Record::Trim { below: 24 }).unwrap();
        node.scrubber.findings();
        (0..steps).for_each(|_| _ = node.log.maintain().unwrap());
        (disk, node)
    };
    after((0..).find(|steps| after(steps + 1).0.list("damaged-1").is_ok()).unwrap())
}

#[test]
fn segment_that_cannot_move_is_renamed_in_its_directory() {
    let (disk, mut node) = before_setting_aside();
    disk.fail_at(disk.ops(), Fault::Full);
    while node.log.maintain().unwrap() {}
    assert_eq!(node.scrub().log, None);
    assert!(disk.files().contains_key("log/damaged-1.segment-0000000002"));
    has_log_from(&disk.fork(Keep::None), 24);
}

#[test]
fn log_that_cannot_set_a_segment_aside_goes_on_and_tries_again() {
    let (disk, mut node) = before_setting_aside();
    disk.set_out_of_files(true);
    while node.log.maintain().unwrap() {}
    disk.set_out_of_files(false);
    let failure = node.write(Record::State("<vote>".into())).unwrap_err();
    assert!(failure.to_string().contains("set a corrupt segment aside"), "{failure}");
    while node.log.maintain().unwrap() {}
    assert_eq!(node.scrub().log, None);
    has_log_from(&disk.fork(Keep::None), 24);
}

#[test]
fn failed_attempts_to_set_all_data_aside_share_one_directory() {
    let intact = filled().0;
    for operation in 0..120 {
        let disk = intact.fork(Keep::None);
        disk.fail_at(operation, Fault::Full);
        assert!(DataDir::set_all_aside(&disk, Some(STORE)).is_err(), "{operation}");
        DataDir::set_all_aside(&disk, Some(STORE)).unwrap();
        assert_eq!(disk.list("").unwrap(), ["LOCK", "damaged-1"], "{operation}");
    }
}

#[test]
fn start_installs_a_snapshot_for_which_the_log_was_trimmed() {
    let (disk, mut node) = filled();
    let meta = CheckpointMeta { index: 35, ..node.checkpoints.latest().unwrap() };
    let _staged = node.checkpoints.stage().unwrap().finish(meta, Default::default()).unwrap();
    for (below, installed) in [(COVERED + 1, COVERED), (LAST, 35)] {
        node.write(Record::Trim { below }).unwrap();
        let disk = disk.fork(Keep::None);
        assert_eq!(mend(&disk, false).unwrap(), [""; 0]);
        let log = Node::open(&disk).unwrap().recovered;
        let mut store =
            CheckpointStore::open(Arc::new(disk), GROUP, CheckpointMode::Create, 0).unwrap();
        store.recover_for(&log).unwrap();
        assert_eq!(store.latest().unwrap().index, installed);
    }
}

#[test]
fn checkpoint_that_is_intact_again_returns_unless_the_node_has_joined_again() {
    for has_joined_again in [false, true] {
        let (disk, mut node) = filled();
        node.write(Record::Trim { below: 5 }).unwrap();
        let (disk, (path, at)) = (disk.fork(Keep::None), find(&disk, "checkpoint", "<value>"));
        disk.flip_bits(&path, at, 1);
        assert_eq!([mend(&disk, true), mend(&disk, true)].map(|it| it.unwrap().len()), [1, 0]);
        disk.flip_bits(&format!("damaged-1/{path}"), at, 1);
        if has_joined_again {
            disk.create_dir_all("damaged-2").unwrap();
            replace_file(&disk, "damaged-2/MANIFEST", b"").unwrap();
        }
        mend(&disk, true).unwrap();
        let meta = Node::open(&disk).unwrap().checkpoints.latest().unwrap();
        assert_eq!(meta.position.is_empty(), has_joined_again);
    }
}

#[test]
fn scrub_tells_whether_the_file_of_a_stopped_store_is_intact() {
    let (disk, mut node) = filled();
    node.checkpoints.pin().unwrap().unwrap().damaged();
    assert_eq!(node.scrub().intact, [GROUP].into());
    flip(&disk, "checkpoint", "<value>");
    let found = node.scrub();
    assert_eq!((found.checkpoints, found.intact), ([GROUP].into(), [].into()));
}
