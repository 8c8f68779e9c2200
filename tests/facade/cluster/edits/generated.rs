//! Deploys edits between generated programs, and rolls them back.
//!
//! 1. Every serving node reads what was written, unless a newer version has dropped it.
//! 2. After a refusal, its advice restores the service and the data.
//! 3. A program that reads all stored fields starts.
//! 4. No node with the right values is outvoted.
//! 5. A deployment leaves at most one copy, and after a `close` nothing is applied again.
//!
//! The only losses that go unnoticed are those that serde hides.

mod programs;
mod site;

use std::collections::BTreeMap;

use quorate::NodeId;
use quorate_conformance::budget;
use tokio::time::sleep;

use self::programs::{AnyValue, Field, Program, Read, edits};
use self::site::Site;
use super::problem;
use crate::cluster::{MINUTE, shard};

const FIRST: NodeId = NodeId::new(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Close,
    CrashAfterCheckpoint,
    CrashBeforeCheckpoint,
    CrashLoop,
}

/// The nodes, and what they must hold.
struct Story {
    site: Site,
    /// The content of each field, and the program that has written it.
    model: BTreeMap<Field, (u64, Program)>,
    writes: u64,
    /// The steps so far, which a failing test prints.
    steps: Vec<String>,
}

impl Drop for Story {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.steps.join("\n"));
        }
    }
}

impl Story {
    fn new(site: Site, title: String) -> Self {
        Self { site, model: BTreeMap::new(), writes: 0, steps: vec![title] }
    }

    async fn write(&mut self, id: NodeId, field: Field, is_zero: bool) {
        self.writes += 1;
        let number = if is_zero { 0 } else { self.writes };
        let state = self.site.node(id).state::<AnyValue>(&shard()).within(MINUTE);
        state.propose((field, number)).await.unwrap();
        self.model.insert(field, (number, self.site.program(id)));
    }

    /// Writes all fields of the program that all nodes run, and stores them in checkpoints.
    async fn fill(&mut self, is_zero: bool) {
        self.steps.push(format!("all fields are written; zero: {is_zero}"));
        for field in self.site.program(FIRST).fields() {
            self.write(FIRST, field, is_zero).await;
        }
        for id in self.site.ids() {
            let node = self.site.node(id);
            node.ready(MINUTE).await.unwrap();
            node.checkpoint(MINUTE).await.unwrap();
        }
    }

    /// Returns the fields that a node has lost, although its version has not dropped them.
    async fn losses(&self, id: NodeId) -> Vec<Field> {
        let state = self.site.node(id).state::<AnyValue>(&shard()).within(MINUTE);
        let read = state.query(Read).await.unwrap_or_else(|error| panic!("{id}: {error}"));
        let program = self.site.program(id);
        let lost = self.model.iter().filter(|(field, (number, writer))| {
            let is_dropped = program.version > writer.version && !program.reads(writer, **field);
            read.get(field).unwrap_or(&0) != number && !is_dropped
        });
        lost.map(|(field, _)| *field).collect()
    }

    async fn check(&self) {
        for id in self.site.ids() {
            assert_eq!(self.losses(id).await, [], "{id}");
        }
    }

    /// Adds a learner that gets a snapshot, because a restarted leader sends no older log.
    async fn join(&mut self, program: Program) -> (NodeId, Result<(), String>) {
        for id in self.site.ids() {
            self.site.start(id, self.site.program(id), "").await.unwrap();
        }
        let (id, started) = self.site.join(program).await;
        self.steps.push(format!("{id} joins with {program}: {started:?}"));
        (id, started)
    }

    /// Restarts a node with `program`. After a refusal, it runs the earlier one again.
    async fn deploy(&mut self, id: NodeId, program: Program, stop: Stop) -> Result<(), String> {
        self.steps.push(format!("{id} gets {program} after {stop:?}"));
        let (earlier, node) = (self.site.program(id), self.site.node(id));
        match stop {
            Stop::Close => node.close().await.unwrap(),
            Stop::CrashAfterCheckpoint => node.checkpoint(MINUTE).await.unwrap(),
            _ => self.write(id, Field::Common, false).await,
        }
        let copies = self.site.copies();
        if let Err(refusal) = self.site.start(id, program, "").await {
            self.steps.push(refusal.clone());
            self.site.start(id, earlier, "").await.unwrap();
            return Err(refusal);
        }
        let replayed = problem(&self.site.node(id), "commands_reapplied");
        assert!(stop != Stop::Close || replayed.is_none(), "{replayed:?}");
        for _ in 0..if stop == Stop::CrashLoop { 3 } else { 0 } {
            self.write(id, Field::Common, false).await;
            self.site.start(id, program, "").await.unwrap();
        }
        assert!(self.site.copies() <= copies + 1);
        Ok(())
    }
}

fn reads_all(old: &Program, new: &Program) -> bool {
    old.fields().all(|field| new.reads(old, field))
}

/// Returns whether `new` must start on the data of `old`. Only the first item of a list has zeros.
fn is_innocent(old: &Program, new: &Program) -> bool {
    let has_base_shape = new.has_base_schema() && new.fragment != "Unwritten";
    let looks_like_a_loss = match old.fragment {
        // Nothing shows that the constant was derived, unless the shape stays.
        "Derived" => !has_base_shape,
        // Nothing shows that a field was skipped, unless the shape changes.
        "Skipping" => has_base_shape && new.fragment != "Skipping" && old.place == "a list",
        "Unwritten" => has_base_shape,
        _ => false,
    };
    let keeps_all = new.version == old.version && reads_all(old, new) && !looks_like_a_loss;
    new.version > old.version || keeps_all
}

#[tokio::test(start_paused = true)]
async fn each_edit_keeps_the_data_or_is_refused_unless_serde_hides_the_loss() {
    let (edits, mut refused, mut unnoticed) = (edits(), 0, 0);
    assert_eq!(edits.len(), 1936);
    // A prime step meets each fragment in each place.
    for [old, new] in edits.into_iter().step_by(budget(7, 1, 1)) {
        let mut story = Story::new(Site::simulated("local", 1, old).await, old.to_string());
        story.fill(false).await;
        let Err(refusal) = story.deploy(FIRST, new, Stop::Close).await else {
            let is_whole = reads_all(&old, &new);
            let is_reported = problem(&story.site.node(FIRST), "fields_dropped").is_some();
            assert_eq!(!is_whole && !is_reported, !is_whole && new.hides_losses());
            let may_lose = !is_whole && new.hides_losses();
            // A program with the active shape starts, and keeps a copy.
            let has_copy = is_reported && new.fragment == "Unwritten";
            assert!(story.losses(FIRST).await.is_empty() || may_lose || has_copy);
            unnoticed += usize::from(may_lose);
            continue;
        };
        refused += 1;
        assert!(!is_innocent(&old, &new));
        story.check().await;
        if new.version == old.version {
            let consent = refusal.split('"').nth(1).unwrap();
            story.site.start(FIRST, new, consent).await.unwrap();
            let is_reported = problem(&story.site.node(FIRST), "fields_dropped").is_some();
            assert!(is_reported || reads_all(&old, &new));
        }
    }
    println!("{refused} edits are refused, and {unnoticed} lose data unnoticed");
}

/// Rolls an edit out to some nodes, back, and forward again.
async fn roll(story: &mut Story, [old, new]: [Program; 2], rng: &mut fastrand::Rng, joins: bool) {
    use Stop::*;
    let stops = [Close, CrashAfterCheckpoint, CrashBeforeCheckpoint, CrashLoop];
    story.fill(rng.u8(..4) == 0).await;
    let ids = story.site.ids();
    for (turn, program) in [new, old, new].into_iter().enumerate().take(rng.usize(1..=3)) {
        for id in &ids[..rng.usize(1..=ids.len())] {
            let has_content = story.model.values().all(|(number, _)| *number > 0);
            let refusal = story.deploy(*id, program, stops[rng.usize(..4)]).await.err();
            let must_start = turn == 0 && has_content && is_innocent(&old, &new);
            assert!(refusal.is_none() || !must_start);
            story.check().await;
        }
        if rng.bool() {
            story.steps.push("a minute passes".into());
            sleep(MINUTE).await;
        }
        if joins && story.site.ids() == ids && rng.u8(..3) == 0 {
            let [first, other] = if rng.bool() { [old, new] } else { [new, old] };
            let (id, started) = story.join(first).await;
            if started.is_err() {
                story.site.start(id, other, "").await.unwrap();
            }
        }
        story.check().await;
        if story.site.ids().iter().all(|id| story.site.program(*id).to_string() == new.to_string())
            && rng.bool()
        {
            story.fill(rng.u8(..4) == 0).await;
        }
    }
    sleep(MINUTE).await;
    story.check().await;
}

/// Draws an edit in which serde hides no loss, in either direction.
fn draw(rng: &mut fastrand::Rng) -> [Program; 2] {
    // The members of a cluster refuse `Unwritten`, which a test of its own shows.
    let is_visible = |old: &Program, new: &Program| {
        (reads_all(old, new) || !new.hides_losses()) && new.fragment != "Unwritten"
    };
    let mut all = edits();
    all.retain(|[old, new]| {
        old.version <= new.version && is_visible(old, new) && is_visible(new, old)
    });
    rng.choice(all).unwrap()
}

#[tokio::test(start_paused = true)]
async fn members_lose_nothing_in_rollouts_and_rollbacks() {
    for seed in 0..budget(12, 100, 300) {
        let mut rng = fastrand::Rng::with_seed(seed);
        // In one executable, members with the same shape would compare their encodings.
        let differs = |[old, new]: &[Program; 2]| {
            old.version != new.version || !old.has_base_schema() || !new.has_base_schema()
        };
        let edit = std::iter::repeat_with(|| draw(&mut rng)).find(differs).unwrap();
        let driver = if seed % 4 == 3 { "quorum" } else { "raft" };
        let site = Site::simulated(driver, 3, edit[0]).await;
        let mut story = Story::new(site, format!("seed {seed}, {driver}, {}", edit[0]));
        roll(&mut story, edit, &mut rng, driver == "raft").await;
    }
}

#[tokio::test(start_paused = true)]
async fn single_node_loses_nothing_in_deployments_and_rollbacks() {
    for seed in 0..budget(12, 60, 200) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (edit, driver) = (draw(&mut rng), ["local", "raft", "quorum"][seed as usize % 3]);
        let site = Site::real(driver, edit[0]).await;
        let mut story = Story::new(site, format!("seed {seed}, {driver}, {}", edit[0]));
        roll(&mut story, edit, &mut rng, false).await;
    }
}

fn program(wanted: (&str, u32)) -> Program {
    edits().into_iter().map(|[it, _]| it).find(|it| (it.fragment, it.version) == wanted).unwrap()
}

#[tokio::test(start_paused = true)]
async fn member_refuses_a_field_that_its_migration_would_miss() {
    let old = program(("Base", 1));
    let mut story = Story::new(Site::simulated("raft", 3, old).await, old.to_string());
    story.fill(false).await;
    let refusal = story.deploy(FIRST, program(("Unwritten", 2)), Stop::Close).await.unwrap_err();
    assert!(refusal.contains("`skip_serializing`"), "{refusal}");
    story.check().await;
}

#[tokio::test(start_paused = true)]
async fn new_member_refuses_a_snapshot_that_lacks_a_field_or_would_lose_one() {
    let [old, moved, removed] = [("Base", 1), ("Moved", 1), ("Removed", 2)].map(program);
    let mut story = Story::new(Site::simulated("raft", 3, old).await, old.to_string());
    story.fill(false).await;
    let (id, started) = story.join(moved).await;
    assert!(started.unwrap_err().contains("neither reads nor writes the stored field `x`"));
    story.site.start(id, old, "").await.unwrap();
    story.check().await;

    // The learner holds the activation back.
    for id in [1, 2, 3].map(NodeId::new) {
        story.deploy(id, removed, Stop::Close).await.unwrap();
        story.write(id, Field::Common, false).await;
        story.site.node(id).checkpoint(MINUTE).await.unwrap();
    }
    let (_, started) = story.join(old).await;
    assert!(started.unwrap_err().contains("without the field `x`"));
}

#[tokio::test(start_paused = true)]
async fn majority_that_has_dropped_a_field_refuses_the_rollback_and_a_correction() {
    let drops = |[old, new]: &[Program; 2]| {
        ["Base", "Skipping"].contains(&old.fragment)
            && (old.version, new.version, new.fragment) == (1, 2, "Removed")
    };
    for [old, new] in edits().into_iter().filter(drops) {
        let mut story = Story::new(Site::simulated("raft", 3, old).await, old.to_string());
        story.fill(false).await;
        let majority = [1, 2].map(NodeId::new);
        for id in majority {
            story.deploy(id, new, Stop::Close).await.unwrap();
            story.write(id, Field::Common, false).await;
        }
        let corrected = edits()
            .into_iter()
            .map(|[_, it]| it)
            .find(|it| (it.fragment, it.version, it.place) == ("Base", 2, old.place));
        for (id, program) in majority.into_iter().zip([old, corrected.unwrap()]) {
            let refusal = story.deploy(id, program, Stop::Close).await.err();
            story.check().await;
            let refusal = refusal.unwrap();
            assert!(refusal.contains("repair --group g0") && !refusal.contains("CONSENT"));
        }
    }
}
