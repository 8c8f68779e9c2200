//! Simulates whole nodes whose application panics or differs, and an operator who responds.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Channel, NodeId, TransportExt as _};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::coverage::Coverage;
use crate::lies;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};
use crate::whole_nodes::ledger::{Command, Program, TRIGGER};
use crate::whole_nodes::{Cluster, PATIENCE, SPARES, approvals, healing};

/// Runs one seed, and passes a description of each fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_mistakes(
    driver: Driver,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Coverage, Violation> {
    TRIGGER.set(0);
    in_paused_time(async {
        let mut cluster = Cluster::draw(driver, &[1, 1, 2, 3], seed, trace);
        // Each start follows a power cut, after which a single node would refuse another program.
        cluster.hosts.config.consent = "replay".into();
        let outcome = episodes(&mut cluster).await;
        cluster.end(outcome).await
    })
}

async fn episodes(cluster: &mut Cluster<'_>) -> Checked {
    cluster.start_all(Program::Usual).await?;
    let has_risen = |it: &Cluster<'_>| it.ids.iter().all(|id| it.status(*id).protocol >= Some(5));
    cluster.until("the protocol version never rises", has_risen).await?;
    for spare in SPARES {
        let ms = cluster.rng.u64(..1500);
        cluster.run_for(ms).await?;
        cluster.check_ledgers().await?;
        match cluster.rng.u8(..if cluster.hosts.driver == Driver::Local { 3 } else { 7 }) {
            0 => panic(cluster, Command::Panic).await,
            // A database has no deadlines.
            1 if cluster.has_databases => panic(cluster, Command::Panic).await,
            1 => panic(cluster, Command::LightFuse).await,
            2 => panic_in_replay(cluster).await,
            3 => odd_value(cluster).await,
            4 if cluster.ids.len() == 3 && !cluster.has_databases => {
                copied_odd_value(cluster).await
            }
            _ => odd_reply(cluster).await,
        }?;
        cluster.may_stop.clear();
        cluster.serves("the cluster does not go on").await?;
        let any = cluster.any_running();
        match cluster.rng.u8(..6) {
            0 | 1 => cluster.start_all(Program::Usual).await?,
            2 => cluster.interrupt(any).await?,
            3 => {
                // A machine may be lost only once the repaired ones have their state again.
                cluster.check_ledgers().await?;
                match cluster.hosts.driver {
                    Driver::Local => {}
                    Driver::Raft => healing::join(cluster, spare).await?,
                    Driver::Quorum => approvals::add_validator(cluster, spare).await?,
                }
            }
            _ => {}
        }
    }
    cluster.check_ledgers().await
}

/// Returns how many steps the nodes have skipped, all together.
fn skipped(cluster: &Cluster<'_>) -> usize {
    cluster.ids.iter().map(|id| cluster.note(*id).skipped.len()).sum()
}

/// Approves the skip of the step at which a node has halted, if it has.
fn approve(cluster: &Cluster<'_>, id: NodeId) {
    if let Some(panic) = cluster.note(id).panic {
        cluster.notes(id).approve(panic.skip.position).expect("the disk works");
    }
}

async fn skips_nothing(cluster: &mut Cluster<'_>, when: &str) -> Checked {
    let before = skipped(cluster);
    cluster.run_for(1000).await?;
    if skipped(cluster) == before {
        Ok(())
    } else {
        violation(format!("a step was skipped {when}"))
    }
}

/// A command or its deadline panics on all nodes.
async fn panic(cluster: &mut Cluster<'_>, command: Command) -> Checked {
    cluster.record(if matches!(command, Command::Panic) {
        "commands that panic"
    } else {
        "deadlines that panic"
    });
    let (before, absent) = (skipped(cluster), cluster.any_running());
    let is_absent = cluster.ids.len() > 2 && cluster.rng.bool();
    if is_absent {
        cluster.crash(absent).await;
    }
    cluster.send(cluster.group, command, PATIENCE);
    let all_halt = |it: &Cluster<'_>| it.running.keys().all(|id| it.status(*id).halt.is_some());
    cluster.until("a node never halts", all_halt).await?;
    if let Some(other) = cluster.groups().find(|it| *it != cluster.group) {
        cluster.record("halts beside other groups");
        cluster.serves_in("a halt stops another group", other).await?;
    }
    let first = cluster.any_running();
    if cluster.rng.bool() {
        cluster.start(first, Program::Usual).await?;
    }
    skips_nothing(cluster, "without an approval").await?;
    approve(cluster, first);
    if is_absent {
        skips_nothing(cluster, "while a member was down").await?;
        cluster.start(absent, Program::Usual).await?;
    }
    if cluster.hosts.driver == Driver::Quorum {
        cluster.until("a late node never halts", all_halt).await?;
        claim_completion(cluster, first);
        skips_nothing(cluster, "on the word of one validator").await?;
        let waits =
            |it: &Cluster<'_>| it.status(first).halt.is_some_and(|it| it.contains("not agreed"));
        cluster.until("an approval has no effect", waits).await?;
        cluster.start(first, Program::Corrected).await?;
        cluster.ids.iter().for_each(|id| approve(cluster, *id));
    }
    if cluster.rng.bool() {
        let ms = cluster.rng.u64(..400);
        cluster.run_for(ms).await?;
    } else {
        await_rewind(cluster, first).await;
    }
    cluster.start(first, Program::Usual).await?;
    cluster.until("the step is never skipped", |it| skipped(it) == before + it.ids.len()).await
}

/// Lets a halted validator claim that it has completed the step, if the others tolerate a liar.
fn claim_completion(cluster: &mut Cluster<'_>, liar: NodeId) {
    if let Some(panic) = cluster.note(liar).panic.filter(|_| cluster.ids.len() > 3) {
        cluster.record("false claims of a completion");
        let lie = lies::standing(panic.skip, "Completed").encode(cluster.group);
        cluster.hosts.transport(liar).broadcast(Channel::Control, &lie);
    }
}

/// Waits, for a second at most, until a node has agreed to a skip but has not yet passed the step.
async fn await_rewind(cluster: &mut Cluster<'_>, id: NodeId) {
    for _ in 0..1000 {
        let Some(panic) = cluster.note(id).panic else { return };
        sleep(Duration::from_millis(1)).await;
        let has_agreed = cluster.note(id).skipped.contains(&panic.skip);
        if has_agreed && cluster.status(id).applied < panic.skip.position.index {
            return cluster.record("power cuts during rewinds");
        }
    }
}

/// Adds the entry at which the faulty programs go wrong.
fn trigger(cluster: &mut Cluster<'_>) -> u64 {
    cluster.last_entry += 1;
    TRIGGER.set(cluster.last_entry);
    cluster.send(cluster.group, Command::Add(cluster.last_entry), PATIENCE);
    cluster.last_entry
}

/// A new program panics at a command that the old one has acknowledged.
async fn panic_in_replay(cluster: &mut Cluster<'_>) -> Checked {
    cluster.record("panics in a replay");
    let entry = trigger(cluster);
    cluster
        .until("a write is never acknowledged", |it| it.acknowledged.contains_key(&entry))
        .await?;
    cluster.may_stop.extend(cluster.ids.clone());
    cluster.start_all(Program::Broken).await?;
    cluster.run_for(1000).await?;
    cluster.ids.iter().for_each(|id| approve(cluster, *id));
    skips_nothing(cluster, "although it was acknowledged").await?;
    cluster.start_all(Program::Usual).await
}

/// Starts a faulty program on one node, which often leads.
async fn start_odd(cluster: &mut Cluster<'_>, program: Program) -> Checked<NodeId> {
    TRIGGER.set(0);
    let odd = cluster.any_running();
    cluster.may_stop.insert(odd);
    cluster.start(odd, program).await?;
    cluster.serves("a restart stops the cluster").await?;
    if cluster.running[&odd]
        .backend
        .admin()
        .campaign(cluster.group, Duration::from_secs(1))
        .await
        .is_ok()
    {
        cluster.record("odd leaders");
    }
    Ok(odd)
}

async fn repair(cluster: &mut Cluster<'_>, id: NodeId) -> Checked {
    cluster.record("repairs");
    cluster.crash(id).await;
    cluster.give_up_state(id);
    cluster.start(id, Program::Usual).await
}

/// One node gives another reply, perhaps while too few others run to outvote it.
async fn odd_reply(cluster: &mut Cluster<'_>) -> Checked {
    cluster.record("odd replies");
    let odd = start_odd(cluster, Program::OddReply).await?;
    if cluster.hosts.driver == Driver::Raft && (cluster.ids.len() == 2 || cluster.rng.bool()) {
        return tie(cluster, odd).await;
    }
    trigger(cluster);
    cluster.until("the odd node never stops", |it| it.has_stopped(odd)).await?;
    cluster.serves("the majority does not go on").await?;
    repair(cluster, odd).await?;
    // The power may fail around the restore.
    if cluster.rng.bool() { cluster.interrupt(odd).await } else { Ok(()) }
}

async fn tie(cluster: &mut Cluster<'_>, odd: NodeId) -> Checked {
    cluster.record("ties");
    let others = cluster.ids.iter().copied().filter(|id| *id != odd);
    let absent: Vec<_> = others.take((cluster.ids.len() - 1) / 2).collect();
    for id in &absent {
        cluster.crash(*id).await;
    }
    trigger(cluster);
    cluster
        .until("the difference is never noticed", |it| it.status(odd).difference.is_some())
        .await?;
    if cluster.running[&odd].backend.admin().checkpoint(Duration::from_millis(500)).await.is_ok() {
        return violation("a state without a majority became a checkpoint");
    }
    let is_paused =
        |it: &Cluster<'_>, id| it.status(id).reason.is_some_and(|it| it.contains("majority"));
    cluster
        .until("a tie pauses nothing", |it| it.running.keys().all(|id| is_paused(it, *id)))
        .await?;
    let is_operator_first = absent.is_empty() || cluster.rng.bool();
    if is_operator_first {
        repair(cluster, odd).await?;
        cluster.serves("the operator cannot end a tie").await?;
    }
    for id in absent {
        cluster.start(id, Program::Usual).await?;
    }
    if is_operator_first {
        return Ok(());
    }
    cluster.until("a further voter does not end a tie", |it| it.has_stopped(odd)).await?;
    repair(cluster, odd).await
}

/// Like [`Cluster::until`]. Databases are compared only on demand, so the operator asks meanwhile.
async fn compare_until(
    cluster: &mut Cluster<'_>,
    failure: &str,
    is_done: impl Fn(&Cluster<'_>) -> bool,
) -> Checked {
    let mut operator = JoinSet::<()>::new();
    if cluster.has_databases {
        let (id, group) = (cluster.any_running(), cluster.group);
        let node = Arc::clone(&cluster.running[&id].backend);
        operator.spawn(async move {
            loop {
                sleep(Duration::from_millis(500)).await;
                // The status of each node shows the result.
                let _ = node.admin().compare_state(group, PATIENCE).await;
            }
        });
    }
    cluster.until(failure, is_done).await
}

/// Starts a node that will compute another value. Then waits until no node's values count as a
/// copy from a snapshot.
async fn start_odd_value(cluster: &mut Cluster<'_>) -> Checked<NodeId> {
    let odd = start_odd(cluster, Program::OddValue).await?;
    let applied = cluster.ids.iter().map(|id| cluster.status(*id).applied).max();
    let is_own =
        |it: &Cluster<'_>, id| Some(it.status(id).applied) >= applied && !it.note(id).is_copy;
    compare_until(cluster, "a node never catches up", |it| it.ids.iter().all(|id| is_own(it, *id)))
        .await?;
    Ok(odd)
}

/// Two nodes have different values, and the third needs a snapshot.
async fn copied_odd_value(cluster: &mut Cluster<'_>) -> Checked {
    cluster.record("odd values beside a snapshot");
    let odd = start_odd_value(cluster).await?;
    let receiver = cluster.ids[usize::from(cluster.ids[0] == odd)];
    cluster.crash(receiver).await;
    let entry = trigger(cluster);
    cluster
        .until("a write is never acknowledged", |it| it.acknowledged.contains_key(&entry))
        .await?;
    let both_know = |it: &Cluster<'_>| {
        it.ids.iter().all(|id| *id == receiver || it.status(*id).difference.is_some())
    };
    let is_known_before = cluster.rng.bool();
    cluster.until("the values are never compared", |it| !is_known_before || both_know(it)).await?;
    if is_known_before && cluster.rng.bool() {
        cluster.start(odd, Program::OddValue).await?;
    }
    repair(cluster, receiver).await?;
    cluster.until("a snapshot hides the difference", both_know).await?;
    cluster.run_for(3000).await?;
    if is_known_before && !cluster.note(receiver).is_state_lost {
        return violation("values without a majority became a snapshot");
    }
    cluster.crash(odd).await;
    repair(cluster, receiver).await?;
    repair(cluster, odd).await
}

/// One node has another value, which no reply shows.
async fn odd_value(cluster: &mut Cluster<'_>) -> Checked {
    cluster.record("odd values");
    let odd = start_odd_value(cluster).await?;
    trigger(cluster);
    let name = if cluster.has_databases { "the database" } else { "acme/books" };
    let is_named = |it: &Cluster<'_>| it.status(odd).difference.is_some_and(|it| it.contains(name));
    compare_until(cluster, "the value is never named", is_named).await?;
    if cluster.hosts.driver == Driver::Raft && cluster.ids.len() > 2 {
        compare_until(cluster, "the odd node never stops", |it| it.has_stopped(odd)).await?;
        cluster.start(odd, Program::Usual).await?;
        cluster.run_for(1).await?;
        if !cluster.has_stopped(odd) {
            return violation("a restart makes a node forget that its value is wrong");
        }
    }
    repair(cluster, odd).await
}
