//! Draws a rolling upgrade of three replicas, with rollbacks and old backups.

use bytes::Bytes;
use fastrand::Rng;
use quorate_host_core::catch_panic;
use quorate_replicator::{Frame, FrameId, LogTime, SessionId, ShardKey, StateMachine};
use quorate_shard::state::wire;
use quorate_shard::{Shards, envelope};

use super::cause::Cause;
use super::examination::Finding;
use super::program::Program;
use super::replica::{Checkpoint, Fault, Logged, ORG, Replica};
use crate::coverage::Coverage;

const REPLICAS: usize = 3;

/// The number of events that a report lists.
const EVENTS_MAX: usize = 12;

/// Describes an invariant that a value of the new program breaks.
type Broken<'a> = &'a dyn Fn(&Shards, &ShardKey) -> Option<String>;

pub(super) fn run(
    programs: [&Program; 2],
    seed: u64,
    broken: Broken<'_>,
    coverage: &mut Coverage,
) -> Result<(), Finding> {
    let (replicas, log, backups, namespaces, events) = Default::default();
    let mut run =
        Run { rng: Rng::with_seed(seed), replicas, log, backups, namespaces, events, coverage };
    let ran = catch_panic(|| run.all_phases(programs, broken));
    let ran = ran.unwrap_or_else(|panic| Err((Cause::Panic, format!("it panics: {panic}"))));
    ran.map_err(|(cause, problem)| {
        let first = run.events.len().saturating_sub(EVENTS_MAX);
        let events = run.events.into_iter().enumerate().skip(first);
        Finding {
            history: events.map(|(number, it)| (format!("step {number}"), it)).collect(),
            cause,
            problem,
        }
    })
}

struct Run<'a> {
    rng: Rng,
    replicas: Vec<Replica<'a>>,
    log: Vec<Logged<'a>>,
    backups: Vec<Checkpoint>,
    namespaces: Vec<ShardKey>,
    events: Vec<String>,
    coverage: &'a mut Coverage,
}

impl<'a> Run<'a> {
    fn all_phases(
        &mut self,
        [old, new]: [&'a Program; 2],
        broken: Broken<'_>,
    ) -> Result<(), Fault> {
        for _ in 0..REPLICAS {
            self.replicas.push(Replica::start(old, Checkpoint::default(), &mut [])?);
        }
        self.backups.push(Checkpoint::default());
        self.activate(old)?;
        for replica in 0..REPLICAS {
            self.work()?;
            self.restart(replica, new, "upgrades")?;
            if self.rng.bool() {
                self.work()?;
                self.restart(replica, old, "rollbacks")?;
                self.work()?;
                self.restart(replica, new, "upgrades")?;
            }
        }
        // A migration could hide a difference.
        self.compare(new)?;
        self.activate(new)?;
        self.work()?;
        self.compare(new)?;
        let broken = self.namespaces.iter().find_map(|it| broken(&self.replicas[0].shards, it));
        broken.map_or(Ok(()), |problem| Err((Cause::Invariant, problem)))
    }

    fn restart(
        &mut self,
        replica: usize,
        program: &'a Program,
        case: &'static str,
    ) -> Result<(), Fault> {
        self.coverage.count(case);
        self.events.push(format!("node {} starts {}", replica + 1, program.label));
        let checkpoint = self.replicas[replica].checkpoint.clone();
        Replica::start(program, checkpoint, &mut self.log).map(|it| self.replicas[replica] = it)
    }

    fn activate(&mut self, program: &Program) -> Result<(), Fault> {
        let frame = frame(&namespace(0), program.definition.clone());
        self.decide(frame, format!("the activation of {}", program.label))
    }

    /// Lets clients of the running programs send some commands, also to a new namespace.
    fn work(&mut self) -> Result<(), Fault> {
        self.namespaces.push(namespace(self.namespaces.len()));
        for _ in 0..self.rng.usize(1..24) {
            let number = if self.rng.bool() { 0 } else { self.rng.usize(..self.namespaces.len()) };
            self.propose(&namespace(number))?;
            if let Some(replica) = self.replicas.get_mut(self.rng.usize(..4 * REPLICAS)) {
                replica.store();
                self.backups.push(replica.checkpoint.clone());
            }
        }
        Ok(())
    }

    fn propose(&mut self, namespace: &ShardKey) -> Result<(), Fault> {
        let [client, node] = [(); 2].map(|()| &self.replicas[self.rng.usize(..REPLICAS)]);
        let (mut command, since, description) =
            (client.program.draw)(&mut self.rng, &client.shards, namespace);
        if node.shards.types().iter().all(|it| it.active_version < Some(since)) {
            self.coverage.count("commands refused until the activation");
            return Ok(());
        }
        loop {
            let body = (client.program.type_name, Bytes::copy_from_slice(command.bytes()));
            let (frame, machine) =
                (frame(namespace, envelope::encode_op(wire::COMMAND, &body)), &node.machine);
            let checked = machine.knows(&frame).and_then(|()| machine.validate(&frame));
            match checked.and_then(|()| machine.admits(&frame, u8::MAX)) {
                Ok(()) => return self.decide(frame, format!("{description} in {namespace}")),
                Err(reason) if command.omit_lacking_field(&reason) => {}
                Err(_) => break,
            }
        }
        self.coverage.count("commands refused until the activation");
        Ok(())
    }

    fn decide(&mut self, frame: Frame, description: String) -> Result<(), Fault> {
        let soon = self
            .log
            .last()
            .map_or(LogTime::ZERO, |last| last.log_time)
            .plus_ms(self.rng.u64(..500));
        let deadline = self.replicas[0].machine.next_deadline().filter(|_| self.rng.u8(..8) == 0);
        let log_time = deadline.map_or(soon, |deadline| deadline.max(soon));
        self.events.push(description.clone());
        self.log.push(Logged { frame, log_time, description, first: None });
        self.replicas.iter_mut().try_for_each(|replica| replica.catch_up(&mut self.log))
    }

    /// Compares the replicas, which all run `program`, and two backups that it restores.
    fn compare(&mut self, program: &'a Program) -> Result<(), Fault> {
        let mut restored = Vec::new();
        for backup in [0, self.rng.usize(..self.backups.len())] {
            self.coverage.count("old backups");
            restored.push(Replica::start(program, self.backups[backup].clone(), &mut self.log)?);
        }
        let nodes = self.replicas[1..].iter().map(|it| (it, "a node that was upgraded later"));
        for (other, label) in nodes.chain(restored.iter().map(|it| (it, "a restored backup"))) {
            for namespace in &self.namespaces {
                let [first, other] =
                    [&self.replicas[0], other].map(|it| (program.view)(&it.shards, namespace));
                if first != other {
                    let difference = first.difference("node 1", &other, label);
                    return Err((Cause::ChangedRule, format!("in {namespace}, {difference}")));
                }
            }
        }
        Ok(())
    }
}

fn namespace(number: usize) -> ShardKey {
    ShardKey::new(ORG, &number.to_string()).expect("the name is valid")
}

fn frame(namespace: &ShardKey, operation: Bytes) -> Frame {
    Frame::new(
        FrameId { session: SessionId::new([1; 16]), serial: 1 },
        namespace.clone(),
        operation,
    )
}
