//! A panic of the application, in a shell that runs jobs and stores notes.

use std::time::Duration;

use quorate_driver_local::{Local, LocalConfig};
use quorate_host_core::{HostCore, Note, Stamp, Start};
use quorate_replicator::application::{Application, Culprit, Step};
use quorate_replicator::*;
use quorate_storage::Recovered;

use crate::harness::{Harness, Journal, config, frame};

/// A journal that blames the first command of a batch for a panic.
#[derive(Debug, Default)]
struct Blaming(Journal);

impl StateMachine for Blaming {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.0.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.0.begin_checkpoint()
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.0.restore(reader)
    }

    fn may_block(&self) -> bool {
        false
    }

    fn application(&mut self) -> Option<ApplicationHooks<'_>> {
        Some(self)
    }
}

impl Application for Blaming {
    fn take_culprit(&mut self) -> Option<Culprit> {
        Some(Culprit { step: Step::Frame(0), description: "a line".into() })
    }
}

fn open() -> Harness {
    let start = Start {
        members: vec![config().node],
        incarnation: [1; 16],
        seed: 1,
        machine: Box::new(Blaming::default()),
        checkpoint: None,
        log: Recovered::default(),
    };
    let mut node = Harness::open(config());
    node.core = HostCore::open(config(), &Local, &LocalConfig::default(), start, node.now).unwrap();
    node.core.enable_jobs();
    node.core.enable_notes(Note::default());
    node
}

fn read(node: &mut Harness) {
    let bound = Duration::from_secs(9);
    node.core.read(node.now, Consistency::Bounded(bound), node.now + bound, 0, &mut node.effects);
}

#[test]
fn bounded_read_waits_until_the_rewind_has_rebuilt_the_state() {
    let mut node = open();
    node.open_session(1);
    let _ = node.decide(frame(1, 1, "first")).unwrap();
    read(&mut node);
    node.run();
    assert!(matches!(node.reads.pop(), Some((_, Ok(_)))));
    assert!(matches!(node.decide(frame(1, 2, "panic")), Err(ProposeError::Faulted { .. })));
    node.turn();
    assert!(node.effects.reads_approval && !node.effects.rewinds);
    node.core.set_approval(node.effects.note.take().unwrap().panic.map(|it| it.skip.position));
    node.turn();
    assert!(node.effects.rewinds);

    // The state is first half changed, and then as old as the checkpoint.
    read(&mut node);
    let log = node.entries.clone();
    let read_log = move |range: std::ops::Range<u64>| {
        Ok(log.iter().filter(|entry| range.contains(&entry.index)).cloned().collect())
    };
    node.core.rewind(node.now, None, Box::new(read_log), &mut node.effects);
    read(&mut node);
    node.turn();
    let job = node.effects.job.take().unwrap();
    assert_eq!(node.reads, []);

    node.core.job_finished(node.now, job.run(Stamp::default(), &mut || true), &mut node.effects);
    node.turn();
    assert!(matches!(node.reads[..], [(_, Ok(_)), (_, Ok(_))]), "{:?}", node.reads);
}
