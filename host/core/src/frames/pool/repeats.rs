//! Keeps a proposer from putting a frame into the log that is already on its way there.
//!
//! A *repeat* has the id and the content of a placed frame. It is released, so that the decision of
//! that frame answers it. If that frame is lost instead, the repeat is offered again.

use std::collections::{HashMap, VecDeque};

use quorate_replicator::{Frame, FrameId};

use super::pending::Pending;
use super::waiters::Waiters;

type ById<'a> = HashMap<FrameId, &'a Frame, foldhash::fast::RandomState>;

fn by_id<'a>(frames: impl Iterator<Item = &'a Pending>) -> ById<'a> {
    frames.map(|it| (it.frame().id, it.frame())).collect()
}

/// A frame that settles more is no repeat, because it may fit into its session only then.
fn is_repeat(known: &ById<'_>, pending: &Pending) -> bool {
    known.get(&pending.frame().id) == Some(&pending.frame())
}

/// Removes the runs from `batch` that repeat `placed` frames or earlier ones, and returns them.
pub(super) fn extract<'a>(
    batch: &mut Vec<Pending>,
    placed: impl Iterator<Item = &'a Pending>,
    waiters: &mut Waiters,
) -> Vec<Pending> {
    let (mut known, mut verdicts) = (by_id(placed), Vec::with_capacity(batch.len()));
    while let rest @ [first, ..] = &batch[verdicts.len()..] {
        let run = &rest[..first.frame().run().min(rest.len())];
        verdicts.resize(verdicts.len() + run.len(), run.iter().all(|it| is_repeat(&known, it)));
        known.extend(run.iter().map(|it| (it.frame().id, it.frame())));
    }
    let mut verdicts = verdicts.into_iter();
    let mut repeats = Vec::from_iter(batch.extract_if(.., |_| verdicts.next() == Some(true)));
    repeats.iter_mut().for_each(|pending| waiters.release(pending));
    repeats
}

/// Releases the `idle` repeats of a batch that is being delivered.
pub(super) fn release(idle: &mut VecDeque<Pending>, delivered: &[Pending], waiters: &mut Waiters) {
    let known = by_id(delivered.iter());
    idle.iter_mut().filter(|it| is_repeat(&known, it)).for_each(|it| waiters.release(it));
}
