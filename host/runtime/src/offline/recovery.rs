//! Continues from what one stopped node has, in a new timeline.
//!
//! Even the only voter needs a new timeline: it may be an old copy of a node that has decided more.

use std::collections::BTreeMap;

use quorate_host_core::{
    GroupStores, HandOver, HostCore, Note, OtherOutcomes, RecoveredCheckpoint, ReplayReplica,
};
use quorate_replicator::{GroupId, OpenError, Position};
use quorate_storage::{DataDir, LogReader};

use crate::disk::databases::open_copy;
use crate::disk::edits::{self, Edits, Found};
use crate::offline::{Offline, corrupt, turn, unreplayable};
use crate::threads::waiters::NoResponders;

/// The newest state of a group.
enum Newest {
    Replayed(Box<HostCore<NoResponders>>),
    /// The log ends before the checkpoint or the database.
    Stored(Box<ReplayReplica>),
}

pub(crate) struct Forked {
    pub(crate) groups: Vec<HandOver>,
    /// The first difference of each group. The operator must accept all of them.
    pub(crate) other_outcomes: Vec<OtherOutcomes>,
    pub(crate) edits: Vec<Found>,
}

impl Offline<'_> {
    /// Replays the whole log, without the panicking steps at `skip`, and hands all groups over.
    /// `damage` says why the log may be incomplete.
    pub(crate) fn fork(
        &self,
        (directory, guard): (&DataDir, &Edits),
        log: &LogReader,
        damage: Option<String>,
        mut groups: Vec<GroupStores>,
        mut notes: BTreeMap<GroupId, Note>,
        skip: &[Position],
    ) -> Result<Forked, OpenError> {
        let is_empty = |(number, stored): (u32, &GroupStores)| {
            stored.checkpoints.latest().is_none() && log.last(GroupId::new(number)) == 0
        };
        if let Some(damage) = damage.as_ref().filter(|_| (0..).zip(&groups).all(is_empty)) {
            return Err(corrupt(format!(
                "{damage}, and no checkpoint or intact entry is left to continue from; restore a \
                 backup"
            )));
        }
        for stored in &mut groups {
            let taken = self.driver.take_for_decided(self.env.node, &mut stored.recovered);
            taken.map_err(|problem| OpenError::Driver {
                driver: self.driver.name().into(),
                problem,
            })?;
        }
        let (mut unused, mut forked_at) = (skip.to_vec(), BTreeMap::new());
        // No group forks before all are replayed, because they settle torn moves together.
        let (states, edits) = 'replay: loop {
            let (mut states, mut edits) = (Vec::new(), Vec::new());
            for ((number, stored), mut machine) in (0..).zip(&groups).zip(self.machines(true)?) {
                let (group, last) = (GroupId::new(number), log.last(GroupId::new(number)));
                let is_behind = stored.checkpoints.latest().is_some_and(|it| it.index > last);
                if is_behind || (damage.is_some() && last == 0) {
                    let mut checkpoint = open_copy(group, &mut *machine, stored.checkpoint()?)?;
                    let checkpoint = checkpoint.as_mut().map(RecoveredCheckpoint::stored);
                    let mut replica = ReplayReplica::new(group, machine, checkpoint)?;
                    edits.extend(Found::of_replica(&mut replica));
                    states.push(Newest::Stored(replica.into()));
                    continue;
                }
                let skipped = &mut notes.entry(group).or_default().skipped;
                let mut core = self.begin(group, machine, stored, directory, Vec::new())?;
                edits.extend(guard.prepare(&mut core, edits::replayed(stored))?.map(|it| it.0));
                core.leave_out(skipped.clone(), forked_at.get(&group).copied());
                core.tolerate_other_outcomes();
                if let Err(error) = turn(&mut core) {
                    let culprit = core
                        .culprit()
                        .filter(|it| skip.contains(&it.position) && !skipped.contains(it))
                        .ok_or(error)?;
                    unused.retain(|position| *position != culprit.position);
                    forked_at.entry(group).or_insert(culprit.position.index);
                    skipped.push(culprit.clone());
                    continue 'replay;
                }
                states.push(Newest::Replayed(core.into()));
            }
            break (states, edits);
        };
        guard.check_offline(&edits)?;
        check_all_used(&unused)?;
        let found = Vec::from_iter(states.iter().filter_map(|state| match state {
            Newest::Replayed(core) => core.other_outcomes().cloned(),
            Newest::Stored(_) => None,
        }));
        let timeline = self.timeline_fork()?(match &states[0] {
            Newest::Replayed(core) => core.status().timeline,
            Newest::Stored(replica) => replica.timeline(),
        });
        let forked = states.into_iter().map(|state| match state {
            Newest::Replayed(core) => core.fork(timeline),
            Newest::Stored(replica) => replica.fork(self.env.node, timeline),
        });
        let mut forked: Vec<_> = forked.collect::<Result<_, _>>().map_err(unreplayable)?;
        if let Some(damage) = damage {
            for left in &mut forked {
                // The new epoch has used one index.
                let kept = left.state.position.index - 1;
                left.missing = Some(format!("the batches after index {kept}, because {damage}"));
            }
        }
        Ok(Forked { groups: forked, other_outcomes: found, edits })
    }
}

/// Fails if the operator has named a step that the replay has not skipped.
pub(crate) fn check_all_used(unused: &[Position]) -> Result<(), OpenError> {
    let Some(position) = unused.first() else { return Ok(()) };
    Err(OpenError::Config { problem: format!("nothing panics at {position}") })
}
