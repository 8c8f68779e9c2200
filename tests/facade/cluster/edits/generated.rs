//! Deploys edits between generated programs, and rolls them back.
//!
//! 1. Every serving node reads what was acknowledged, unless `REMOVED` or an override drops it.
//! 2. On a single node, a kill gives the verdict and the values of a close.
//! 3. A program that reads and writes all stored fields starts.
//! 4. After a refusal, the earlier program has the data, and the advice works.
//! 5. A rehearsal fails whenever the start does.
//! 6. No node with the right values is outvoted.
//!
//! The module `results` adds large values, power cuts, and a kill at each disk operation.

mod programs;
mod site;

use std::collections::BTreeMap;

use quorate::NodeId;
use quorate_conformance::budget;
use tokio::time::sleep;

use self::programs::{AnyValue, Field, Program, Read, edits};
use self::site::Site;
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
        let program = self.site.program(id);
        self.model.insert(field, (number + program.fee, program));
    }

    /// Writes all fields of the program that all nodes run.
    async fn write_all(&mut self, is_zero: bool) {
        self.steps.push(format!("all fields are written; zero: {is_zero}"));
        for field in self.site.program(FIRST).fields() {
            self.write(FIRST, field, is_zero).await;
        }
    }

    /// Writes all fields, and stores them in checkpoints.
    async fn fill(&mut self, is_zero: bool) {
        self.write_all(is_zero).await;
        for id in self.site.ids() {
            let node = self.site.node(id);
            node.ready(MINUTE).await.unwrap();
            node.checkpoint(MINUTE).await.unwrap();
        }
    }

    /// Returns the fields that a node has lost, although its program does not declare that.
    async fn losses(&self, id: NodeId) -> Vec<Field> {
        let state = self.site.node(id).state::<AnyValue>(&shard()).within(MINUTE);
        let read = state.query(Read).await.unwrap_or_else(|error| panic!("{id}: {error}"));
        let program = self.site.program(id);
        let lost = self.model.iter().filter(|(field, (number, writer))| {
            read.get(field).unwrap_or(&0) != number && !program.declares(writer, **field)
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
        let rehearsed = self.site.rehearse(program).await;
        let started = self.site.start(id, program, "").await;
        assert!(rehearsed.is_none_or(|it| it == started.is_ok()), "{rehearsed:?}, {started:?}");
        if let Err(refusal) = started {
            self.steps.push(refusal.clone());
            self.site.start(id, earlier, "").await.unwrap();
            return Err(refusal);
        }
        for _ in 0..if stop == Stop::CrashLoop { 3 } else { 0 } {
            self.write(id, Field::Common, false).await;
            self.site.start(id, program, "").await.unwrap();
        }
        assert_eq!(self.site.copies(), 0);
        Ok(())
    }
}

fn keeps_all(old: &Program, new: &Program) -> bool {
    old.fields().all(|field| new.reads(old, field) || new.declares(old, field))
}

/// Returns whether `new` must start on the data of `old`. Only the first item of a list has zeros.
fn is_innocent(old: &Program, new: &Program) -> bool {
    let has_active_shape = new.has_base_schema() && new.version == old.version;
    let looks_like_a_loss = match old.fragment {
        // Nothing shows that the constant was derived, unless the shape stays.
        "Derived" => !has_active_shape && new.fragment != "Derived",
        // Nothing shows that a field was skipped, unless the shape changes.
        "Skipping" => has_active_shape && new.fragment != "Skipping" && old.place == "a list",
        "Unwritten" => has_active_shape && new.fragment != "Unwritten",
        _ => false,
    };
    new.version >= old.version && keeps_all(old, new) && !looks_like_a_loss
}

/// Returns whether `new` has started on the data of `old`, after a close or after a kill.
async fn starts([old, new]: [Program; 2], stop: Stop) -> bool {
    let mut story = Story::new(Site::on_simulated_disk(old).await, old.to_string());
    story.write_all(false).await;
    let deployed = story.deploy(FIRST, new, stop).await;
    story.check().await;
    let Err(refusal) = deployed else { return true };
    assert!(!is_innocent(&old, &new) || stop != Stop::Close && old.fragment == "Derived");
    if new.version >= old.version {
        story.site.start(FIRST, new, refusal.split('"').nth(1).unwrap()).await.unwrap();
    }
    false
}

#[tokio::test(start_paused = true)]
async fn each_edit_keeps_the_data_or_is_refused_after_a_close_and_after_a_kill() {
    let (edits, mut refused) = (edits(), 0);
    assert_eq!(edits.len(), 3700);
    // A prime step meets each fragment in each place.
    for edit @ [old, new] in edits.into_iter().step_by(budget(13, 1, 1)) {
        let after_close = starts(edit, Stop::Close).await;
        let after_kill = starts(edit, Stop::CrashBeforeCheckpoint).await;
        // Only a checkpoint knows the active shape, which tells these from a loss.
        let needs_shape = ["Derived", "Skipping", "Unwritten"].contains(&old.fragment);
        assert!(after_close == after_kill || needs_shape, "{old} to {new}");
        refused += usize::from(!after_close);
    }
    println!("{refused} edits are refused");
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
            let must_start =
                turn == 0 && has_content && is_innocent(&old, &new) && old.fragment != "Derived";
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

fn draw(rng: &mut fastrand::Rng) -> [Program; 2] {
    let mut all = edits();
    all.retain(|[old, new]| old.version <= new.version);
    rng.choice(all).unwrap()
}

#[tokio::test(start_paused = true)]
async fn members_lose_nothing_in_rollouts_and_rollbacks() {
    for seed in 0..budget(12, 100, 300) {
        let mut rng = fastrand::Rng::with_seed(seed);
        // In one executable, members with the same shape would compare their encodings.
        // Their rules must be the same, too.
        let differs = |[old, new]: &[Program; 2]| {
            let has_same_shape = old.has_base_schema() && new.has_base_schema()
                || old.hides_fields() && new.hides_fields();
            (old.version != new.version || !has_same_shape) && old.fee == new.fee
        };
        let edit = std::iter::repeat_with(|| draw(&mut rng)).find(differs).unwrap();
        let driver = if seed % 4 == 3 { "quorum" } else { "raft" };
        let site = Site::simulated(driver, 3, edit[0]).await;
        let mut story = Story::new(site, format!("seed {seed}, {driver}, {}", edit[0]));
        // The manual lists that a node cannot tell whether a snapshot lacks a hidden field.
        let joins = driver == "raft" && !edit.iter().any(Program::hides_fields);
        roll(&mut story, edit, &mut rng, joins).await;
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
    let [old, moved, removed] = [("Base", 1), ("Moved", 1), ("Declared", 2)].map(program);
    let mut story = Story::new(Site::simulated("raft", 3, old).await, old.to_string());
    story.fill(false).await;
    let (id, started) = story.join(moved).await;
    assert!(started.unwrap_err().contains("would lose the stored field `x`"));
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
            && (old.version, new.version, new.fragment) == (1, 2, "Declared")
            && !new.hides_fields()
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
