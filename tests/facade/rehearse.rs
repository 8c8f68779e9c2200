//! Rehearsals of a bank's history with changed rules.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::builtin::{Difference, DifferenceKind, Rehearsal, RehearsalReport, ReplayedOutcome};
use quorate::frame::SessionId;
use quorate::status::GroupStatus;
use quorate::*;
use quorate_conformance::until;
use tempfile::TempDir;

const WITHIN: Duration = Duration::from_secs(120);

/// How a version of the bank differs from the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    First,
    /// Compares with `>` in place of `>=`, so that an account cannot be emptied.
    Stricter,
    RefusesLargeAmounts,
    KnowsNoWithdrawals,
    PanicsWhenEmptied,
    RecordsChanges,
    ForgetsCheckpoints,
}

/// The bank of `examples/custom_state_machine.rs`, with one account.
#[derive(Debug)]
struct Bank {
    version: Version,
    balance: i64,
}

fn bank(version: Version) -> impl Fn(GroupId) -> Box<dyn StateMachine> {
    move |_| Box::new(Bank { version, balance: 0 })
}

fn amount(frame: &Frame) -> i64 {
    str::from_utf8(&frame.payload).unwrap().trim().parse().unwrap()
}

impl StateMachine for Bank {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for BatchFrame { frame, .. } in batch.frames {
            let after = self.balance + amount(frame);
            assert!(after != 0 || self.version != Version::PanicsWhenEmptied, "emptied");
            if if self.version == Version::Stricter { after > 0 } else { after >= 0 } {
                self.balance = after;
            }
            if self.version == Version::RecordsChanges {
                outcomes.change(b"balance");
            }
            outcomes.answer(format!("balance {}", self.balance));
        }
    }

    fn knows(&self, frame: &Frame) -> Result<(), String> {
        let is_known = self.version != Version::KnowsNoWithdrawals || amount(frame) > 0;
        is_known.then_some(()).ok_or_else(|| "a withdrawal".into())
    }

    fn validate(&self, frame: &Frame) -> Result<(), String> {
        let is_valid = self.version != Version::RefusesLargeAmounts || amount(frame) < 500;
        is_valid.then_some(()).ok_or_else(|| "too large".into())
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new([Pair::put("balance", self.balance.to_le_bytes().to_vec())].into_iter())
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        while let Some((_, value)) = reader.next()? {
            if self.version != Version::ForgetsCheckpoints {
                self.balance = i64::from_le_bytes((*value).try_into().unwrap());
            }
        }
        Ok(())
    }
}

/// A data directory that the first version of the bank writes.
struct History(TempDir);

impl History {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    async fn open(&self, change: impl FnOnce(&mut Config)) -> Node<()> {
        let mut config = Config::in_dir(self.path());
        (config.log.segment_bytes, config.log.block_bytes_max) = (8 << 20, 4 << 20);
        config.log.spares = 1;
        config.checkpoint.interval = Duration::from_secs(100_000);
        change(&mut config);
        Node::open_with(config, Bank { version: Version::First, balance: 0 }).await.unwrap()
    }

    /// Proposes each list of amounts as one batch. Returns the positions of all frames.
    async fn write(&self, batches: &[&[&str]]) -> Vec<Position> {
        let node = self.open(|_| {}).await;
        let positions = propose(&node, batches).await;
        node.close().await.unwrap();
        positions
    }

    /// Stores a checkpoint of everything so far. Keeps the log, or trims it.
    async fn checkpoint(&self, trims: bool) {
        let node = self.open(|config| {
            config.checkpoint.interval = Duration::from_millis(1);
            config.retain.bytes = if trims { 0 } else { 1 << 30 };
        });
        let node = node.await;
        let last = propose(&node, &[&["1"], &["-1"]]).await[1].index;
        let status = || node.status().groups[0].clone();
        let is_done = |it: &GroupStatus| it.checkpoint >= last && (!trims || it.log_first > 1);
        until("a checkpoint is stored", WITHIN, status, is_done).await;
        node.close().await.unwrap();
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let directories = ["", "log", "checkpoint"].map(|name| self.path().join(name));
        let paths = directories.into_iter().flat_map(|path| fs::read_dir(path).unwrap());
        let files = paths.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
        let name = |path: &Path| path.strip_prefix(self.path()).unwrap().to_owned();
        files.map(|path| (name(&path), fs::read(&path).unwrap())).collect()
    }

    fn copy(&self) -> Self {
        let copy = Self::new();
        for (name, content) in self.files() {
            let path = copy.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        copy
    }

    fn rehearse(&self, version: Version) -> RehearsalReport {
        Rehearsal::new(self.path(), &bank(version)).run().unwrap().remove(0)
    }

    fn compare(&self, version: Version) -> RehearsalReport {
        let (new, first) = (bank(version), bank(Version::First));
        Rehearsal::new(self.path(), &new).previous(&first).run().unwrap().remove(0)
    }
}

async fn propose(node: &Node<()>, batches: &[&[&str]]) -> Vec<Position> {
    let (session, shard) = (SessionId::random().unwrap(), ShardKey::new("bank", "ann").unwrap());
    let _ =
        node.backend().propose(Frame::open_session(session, shard.clone()), WITHIN).await.unwrap();
    let (mut serials, mut positions) = (1.., Vec::new());
    for amounts in batches {
        let frames = amounts.iter().zip(&mut serials).map(|(amount, serial)| {
            Frame::new(FrameId { session, serial }, shard.clone(), amount.to_string())
        });
        for decision in node.backend().propose_many(frames.collect(), WITHIN).await.unwrap() {
            let Decision::Accept(commit) = decision else { panic!("{decision:?}") };
            positions.push(commit.position);
        }
    }
    positions
}

#[track_caller]
fn named(report: &RehearsalReport) -> (Position, &Difference) {
    let difference = report.difference.as_ref().expect("a difference");
    (difference.frame().unwrap_or_else(|| panic!("{difference}")).position, difference)
}

fn reply(text: &'static str) -> ReplayedOutcome {
    ReplayedOutcome::Reply(text.into())
}

#[tokio::test]
async fn first_frame_with_another_outcome_is_named_and_nothing_is_written() {
    let history = History::new();
    let at = history.write(&[&["100"], &["-30"], &["-70"], &["900"], &["-900"], &["5"]]).await;
    let before = history.files();

    let same = history.rehearse(Version::First);
    assert_eq!((&same.difference, same.replayed_from), (&None, 0));
    assert_eq!((same.frames_compared, same.frames_not_compared), (5, 1));
    assert_eq!((same.compared_through, same.log_last), (at[4].index, at[5].index));

    let stricter = history.rehearse(Version::Stricter);
    let (position, difference) = named(&stricter);
    assert_eq!((position, &difference.frames[0].outcome), (at[2], &reply("balance 70")));
    let text = difference.to_string();
    assert!(text.starts_with(&format!("frame {position} has another outcome")), "{text}");
    assert!(text.contains(r#"payload  "-70""#) && text.contains("program version"), "{text}");

    assert_eq!(named(&history.rehearse(Version::RefusesLargeAmounts)).0, at[3]);
    let unknown = history.rehearse(Version::KnowsNoWithdrawals);
    assert_eq!(named(&unknown).0, at[1]);
    assert_eq!(named(&unknown).1.kind, DifferenceKind::Unknown { reason: "a withdrawal".into() });
    let panicked = history.rehearse(Version::PanicsWhenEmptied);
    assert_eq!(named(&panicked).0, at[2]);
    assert_eq!(named(&panicked).1.kind, DifferenceKind::Panic { message: "emptied".into() });
    assert_eq!(named(&history.compare(Version::RecordsChanges)).1.kind, DifferenceKind::Changes);
    assert!(history.files() == before, "a rehearsal changed the directory");
}

#[tokio::test]
async fn only_the_previous_machine_names_a_frame_within_a_batch() {
    let history = History::new();
    let amounts = [&["1"; 29][..], &["-30", "7"]].concat();
    let at = history.write(&[&["1"], &amounts, &["1"]]).await;

    let range = history.rehearse(Version::Stricter).difference.unwrap();
    assert_eq!((range.frame(), range.candidates, range.frames.len()), (None, 31, 20));
    assert_eq!(range.batches, at[30].index..=at[30].index);

    let exact = history.compare(Version::Stricter);
    assert_eq!(named(&exact).0, at[30]);
    assert_eq!(named(&exact).1.kind, DifferenceKind::Outcome { previous: reply("balance 0") });

    let (first, stricter) = (bank(Version::First), bank(Version::Stricter));
    let swapped = Rehearsal::new(history.path(), &first).previous(&stricter).run().unwrap_err();
    assert!(swapped.to_string().contains("does not reproduce the history"), "{swapped}");
}

#[tokio::test]
async fn last_batch_is_compared_only_with_the_previous_machine_or_a_checkpoint() {
    let history = History::new();
    let at = history.write(&[&["5"], &["-5"]]).await;
    let alone = history.rehearse(Version::Stricter);
    assert_eq!((alone.difference, alone.frames_not_compared), (None, 1));
    assert_eq!(named(&history.compare(Version::Stricter)).0, at[1]);

    let history = History::new();
    history.checkpoint(false).await;
    assert!(history.rehearse(Version::Stricter).difference.is_some());
}

#[tokio::test]
async fn checkpoint_is_restored_even_if_the_whole_log_is_there() {
    let history = History::new();
    history.write(&[&["5"]]).await;
    history.checkpoint(false).await;
    let at = history.write(&[&["2"], &["3"]]).await;
    assert_eq!(history.rehearse(Version::First).replayed_from, 0);
    let forgetful = history.rehearse(Version::ForgetsCheckpoints);
    assert_eq!(named(&forgetful).0, at[0]);
    assert!(named(&forgetful).1.replayed_from > 0);
}

#[tokio::test]
async fn trimmed_history_is_replayed_from_the_checkpoint_of_an_earlier_copy() {
    let history = History::new();
    history.write(&[&["5"]]).await;
    let too_old = history.copy();
    // Only the log of an earlier run is trimmed, since it is so small.
    history.checkpoint(false).await;
    history.checkpoint(true).await;
    let earlier = history.copy();
    let at = history.write(&[&["-5"], &["5"]]).await;
    history.checkpoint(false).await;

    let alone = history.rehearse(Version::Stricter);
    assert!(alone.difference.is_none() && alone.replayed_from > at[1].index, "{alone:?}");
    let stricter = bank(Version::Stricter);
    let since = |copy: &History| Rehearsal::new(history.path(), &stricter).since(copy.path()).run();
    assert_eq!(named(&since(&earlier).unwrap()[0]).0, at[0]);

    let foreign = History::new();
    foreign.write(&[]).await;
    let refusals = [
        (&too_old, "use a newer copy"),
        (&foreign, "another cluster"),
        (&History::new(), "MANIFEST"),
    ];
    for (copy, words) in refusals {
        let error = since(copy).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}
